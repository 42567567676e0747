"""Many clients that take turns to write, and all log in again after a change of the primary."""

import threading
import time
from bisect import bisect_left
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from random import randrange
from typing import Self

import psycopg

from .cluster import conninfo
from .network import Host
from .waiting import wait_for

CONCURRENT_LOGINS = 10
WINDOW, RECOVERED_SHARE = 1.0, 0.9


class ReconnectingLoad:
    """Runs during a `with` block, on the server that `primary` returns.

    Each statement is due on a random client, and is dropped if that one has no connection. The throughput is therefore
    back only when nearly all clients are.
    """

    def __init__(self, host: Host, address: str, clients: int, rate: int, statement: Callable[[], str]) -> None:
        self._host, self._clients, self._rate, self._statement = host, clients, rate, statement
        self.primary: Callable[[], str] = lambda: address
        self._connections: dict[int, psycopg.Connection] = {}
        self._opened: list[psycopg.Connection] = []
        self._commits: list[float] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        wait_for("the clients have connected", lambda: len(self._connections) == self._clients)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        wait_for("the clients' statements have ended", lambda: not self._thread.is_alive())
        for connection in self._opened:
            connection.close()

    def recovered_at(self, since: float) -> float | None:
        """The middle of the first second with most of the due commits, counted from a commit after `since`."""
        commits = sorted(commit for commit in self._commits if commit >= since)
        wanted = RECOVERED_SHARE * self._rate * WINDOW
        starts = (at for n, at in enumerate(commits) if bisect_left(commits, at + WINDOW) - n >= wanted)
        return next((start + WINDOW / 2 for start in starts), None)

    def _run(self) -> None:
        server, due = "", time.monotonic()
        with ThreadPoolExecutor(CONCURRENT_LOGINS) as logins, ThreadPoolExecutor(self._clients) as statements:
            while not self._stop.wait(max(0, due - time.monotonic())):
                due += 1 / self._rate
                if server != self.primary():
                    server, self._connections = self.primary(), {}
                    for client in range(self._clients):
                        logins.submit(self._log_in, client, server)
                if connection := self._connections.get(randrange(self._clients)):
                    statements.submit(self._write, connection)

    def _log_in(self, client: int, server: str) -> None:
        with self._host.entered():
            connection = psycopg.connect(conninfo(server), autocommit=True)
        self._opened.append(connection)
        self._connections[client] = connection

    def _write(self, connection: psycopg.Connection) -> None:
        with suppress(psycopg.OperationalError):
            connection.execute(self._statement().encode())
            self._commits.append(time.monotonic())
