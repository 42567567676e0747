"""A server that completes PostgreSQL's startup handshake and then only holds the connection: `stand_in.py PORT`.

Ten thousand real backends would need more memory than a small machine has.
"""

import asyncio
import struct
import sys
from typing import cast

AUTHENTICATION_OK = b"R" + struct.pack("!II", 8, 0)
READY_FOR_QUERY = b"Z" + struct.pack("!I", 5) + b"I"


class Backend(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._started = False

    def data_received(self, data: bytes) -> None:
        """Answers the startup message, and anything later with ReadyForQuery."""
        if not self._started:
            key_data = b"K" + struct.pack("!III", 12, self._transport.get_extra_info("peername")[1], 0)
            self._transport.write(AUTHENTICATION_OK + key_data + READY_FOR_QUERY)
            self._started = True
        else:
            self._transport.write(READY_FOR_QUERY)


async def serve(port: int) -> None:
    server = await asyncio.get_running_loop().create_server(Backend, "0.0.0.0", port)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
