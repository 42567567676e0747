"""The client that measures the write gap: it commits a row every few milliseconds, and reconnects after any error."""

import select
import threading
import time
from contextlib import suppress
from itertools import count, pairwise
from typing import Self

from psycopg import OperationalError, pq
from psycopg.pq.abc import PGconn

from .cluster import Cluster, Member, conninfo
from .model import BenchError
from .network import Host
from .waiting import wait_for

# A connection to a silent host fails after about a second, whether or not data is in flight.
OPTIONS = "target_session_attrs=read-write tcp_user_timeout=1000 keepalives_idle=1 keepalives_interval=1"
CONNECT_TIMEOUT = 2.0
RESPONSE_TIMEOUT = 2.0
COMMIT_INTERVAL = 0.004
RETRY_INTERVAL = 0.01

# Each row of all writers has its own number.
_numbers = count()


class Writer:
    """Writes from the start of the `with` block, which waits for a first commit, to its end."""

    def __init__(self, host: Host, address: str, port: int, interval: float = COMMIT_INTERVAL, login: str = "") -> None:
        self._host = host
        self._addresses = address.split(",")
        self._port = port
        self._interval = interval
        self._login = login
        self._commits: list[float] = []
        self._acknowledged: set[int] = set()
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self.refused_connections = 0
        self.failed_transactions = 0

    def __enter__(self) -> Self:
        self._thread.start()
        self.wait_for_commits()
        self._commits = self._commits[-1:]
        self.refused_connections = self.failed_transactions = 0
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join(timeout=5)

    def wait_for_commits(self, timeout: float = 120) -> None:
        """Waits for several new commits, because the first may have been in flight before the call."""
        wanted = len(self._commits) + 10
        wait_for("the client commits", lambda: len(self._commits) >= wanted, timeout)

    def try_to_commit(self, timeout: float) -> bool:
        """The same, but returns whether the commits came in time."""
        with suppress(BenchError):
            self.wait_for_commits(timeout)
            return True
        return False

    def longest_gap(self, since: float = 0) -> float:
        return max(later - earlier for earlier, later in pairwise(self._commits) if later >= since)

    def longest_shutdown_gap(self, since: float = 0) -> float:
        """A session that is being shut down may acknowledge its last commit late, so one commit does not end a gap."""
        spans = zip(self._commits, self._commits[2:], strict=False)
        return max(later - earlier for earlier, later in spans if later >= since)

    def lost_commits(self, cluster: Cluster, primary: Member | None = None) -> int:
        """The acknowledged rows that the primary does not have."""
        present = cluster.sql(primary or cluster.wait_for_primary(), "select number from probe")
        return len(self._acknowledged - set(map(int, present.split())))

    def _run(self) -> None:
        with self._host.entered():
            while not self._stop.is_set():
                connection = pq.PGconn.connect_start(self._next_conninfo().encode())
                if self._connect(connection):
                    self._write(connection)
                else:
                    self.refused_connections += 1
                    self._log(connection)
                connection.finish()
                time.sleep(RETRY_INTERVAL)

    def _next_conninfo(self) -> str:
        return f"{conninfo(','.join(self._addresses), self._port)} {OPTIONS} {self._login}"

    def _execute(self, connection: PGconn, statement: bytes) -> bool:
        return connection.exec_(statement).status == pq.ExecStatus.COMMAND_OK

    def _connect(self, connection: PGconn) -> bool:
        deadline = time.monotonic() + CONNECT_TIMEOUT
        timeout, reads = CONNECT_TIMEOUT, False
        while connection.status != pq.ConnStatus.BAD:
            sockets = [connection.socket]
            if not any(select.select(sockets if reads else [], [] if reads else sockets, [], timeout)):
                return False
            state = connection.connect_poll()
            if state == pq.PollingStatus.OK:
                return True
            timeout, reads = max(0, deadline - time.monotonic()), state == pq.PollingStatus.READING
        return False

    def _write(self, connection: PGconn) -> None:
        while not self._stop.is_set():
            number = next(_numbers)
            if not self._execute(connection, b"insert into probe values (%d)" % number):
                self.failed_transactions += 1
                self._log(connection)
                return
            self._commits.append(time.monotonic())
            self._acknowledged.add(number)
            time.sleep(self._interval)

    def _log(self, connection: PGconn) -> None:
        error = " ".join(connection.error_message.decode().split()) or "timeout"
        with self._host.log_file("client").open("a") as log:
            print(f"{time.time():.3f} {self._thread.name}: {error}", file=log)


class ImpatientWriter(Writer):
    """For a server that hangs while its kernel still answers: gives a statement up, and tries the next host first."""

    def _next_conninfo(self) -> str:
        self._addresses.append(self._addresses.pop(0))
        return super()._next_conninfo()

    def _execute(self, connection: PGconn, statement: bytes) -> bool:
        deadline = time.monotonic() + RESPONSE_TIMEOUT
        statuses: list[int] = []
        try:
            connection.send_query(statement)
            while True:
                while connection.is_busy():
                    if not select.select([connection.socket], [], [], max(0, deadline - time.monotonic()))[0]:
                        return False
                    connection.consume_input()
                if (result := connection.get_result()) is None:
                    return statuses == [pq.ExecStatus.COMMAND_OK]
                statuses.append(result.status)
        except OperationalError:
            return False
