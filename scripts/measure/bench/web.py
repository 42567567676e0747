"""HTTP requests from a host."""

import http.client
import json
import ssl

from .network import Host


def request(
    source: Host,
    address: str,
    port: int,
    path: str,
    body: object = None,
    timeout: float = 2,
    tls: ssl.SSLContext | None = None,
) -> tuple[int, str]:
    """Sends a GET, or a POST if there is a body. Without a response, the status is 0 and the text is the error."""
    if tls is None:
        connection = http.client.HTTPConnection(address, port, timeout=timeout)
    else:
        connection = http.client.HTTPSConnection(address, port, timeout=timeout, context=tls)
    try:
        with source.entered():
            connection.connect()
        if body is None:
            connection.request("GET", path)
        else:
            connection.request("POST", path, json.dumps(body))
        response = connection.getresponse()
        return response.status, response.read().decode()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)
    finally:
        connection.close()
