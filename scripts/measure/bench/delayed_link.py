"""A link that delays packets. It relays frames between two TAP devices, because not every kernel has netem."""

import fcntl
import os
import select
import struct
import threading
import time
from collections import deque

from .network import Host, run

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002
MAX_FRAME = 65536


def _tap(name: str, bridge: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    run(["ip", "link", "set", "dev", name, "master", bridge, "up"])
    return device


class DelayedLink:
    """Affects what the host sends, until `remove` is called or the job ends."""

    def __init__(self, host: Host, delay: float) -> None:
        self._host, self._delay = host, delay
        self._bridge = f"{host.name}-link"
        run(["ip", "link", "add", self._bridge, "up", "type", "bridge"])
        self._near, self._far = _tap(f"{host.name}-near", self._bridge), _tap(f"{host.name}-far", "switch")
        self._is_removed = False
        self._thread = threading.Thread(target=self._relay, daemon=True)
        self._thread.start()
        run(["ip", "link", "set", "dev", host.name, "master", self._bridge])

    def remove(self) -> None:
        self._is_removed = True
        self._thread.join()
        for device in (self._near, self._far):
            os.close(device)
        self._host.connect()
        run(["ip", "link", "delete", self._bridge])

    def _relay(self) -> None:
        delayed: deque[tuple[float, bytes]] = deque()
        while not self._is_removed:
            timeout = max(0, delayed[0][0] - time.monotonic()) if delayed else 0.1
            readable = select.select([self._near, self._far], [], [], timeout)[0]
            if self._far in readable:
                os.write(self._near, os.read(self._far, MAX_FRAME))
            if self._near in readable:
                frame = os.read(self._near, MAX_FRAME)
                delayed.append((time.monotonic() + self._delay, frame))
            while delayed and delayed[0][0] <= time.monotonic():
                os.write(self._far, delayed.popleft()[1])
