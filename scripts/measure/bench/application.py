"""An application on a real driver (../drivers): gives it requests at a fixed rate, and records how each one ends."""

import threading
import time
from dataclasses import dataclass
from itertools import count, pairwise
from pathlib import Path
from typing import Self

from .driver_cases import Driver
from .model import BenchError
from .network import Command, Host
from .waiting import wait_for

SOURCES = Path(__file__).parents[1] / "drivers"
SCHEMA = """
create table requests (number int primary key);
create function read(number int, seconds int) returns void language sql as 'select pg_sleep(seconds)';
create function write(number int, seconds int) returns void language sql
  as 'insert into requests select number from pg_sleep(seconds)';
grant insert on requests to public;
"""

REQUEST_INTERVAL = 0.05
# Like a web server with this many workers, the application takes no further request while so many are open.
WORKERS = 16
# Slow statements overlap, so that one always awaits its result with nothing left to retransmit.
SLOW_SECONDS, SLOW_EVERY = 1, 10
# Enough for the drivers that prepare a statement only after its fifth use on a connection.
STEADY_REQUESTS = 30
# Longer than the 30 s for which the pools let a request wait for a connection, and than a failover under Patroni.
HUNG_AFTER_SECONDS = 45

# Each request of all applications has its own number.
_numbers = count()


@dataclass
class Request:
    began: float
    ended: float | None = None
    error: str | None = None

    def has_succeeded(self) -> bool:
        return self.ended is not None and self.error is None

    def last_open(self) -> float:
        return time.monotonic() if self.ended is None else self.ended

    def has_hung(self) -> bool:
        return self.last_open() - self.began > HUNG_AFTER_SECONDS


def _program(driver: Driver, installed: Path, url: str, function: str) -> Command:
    if driver is Driver.JDBC:
        # The optimizing compiler would compete with the cluster for the processors.
        return ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{installed}/java:{installed}/java/*", "App", url, function]
    if driver is Driver.NODE:
        return ["env", f"NODE_PATH={installed}/node/node_modules", "node", SOURCES / "app.js", url, function]
    return [installed / "python/bin/python", SOURCES / "app.py", url, function, driver]


class Application:
    """Runs during a `with` block, which begins once requests succeed. `function` is one of SCHEMA."""

    def __init__(self, host: Host, driver: Driver, installed: Path, url: str, function: str) -> None:
        self._name = f"{driver} on {host.name}"
        self._log = host.log_file(driver)
        self._process = host.spawn(driver, _program(driver, installed, url, function), has_pipes=True)
        self._requests: dict[int, Request] = {}
        self._is_ready = False
        self._stop = threading.Event()
        self._stopped_at = 0.0
        self._sender = threading.Thread(target=self._send, daemon=True)
        self._receiver = threading.Thread(target=self._receive, daemon=True)

    def __enter__(self) -> Self:
        self._receiver.start()
        wait_for(f"{self._name} has started", lambda: self._check_process() or self._is_ready)
        self._sender.start()
        wait_for(f"{self._name} is served", lambda: self.errors() or self.is_served(since=0))
        if errors := self.errors():
            raise BenchError(f"{self._name} fails in a healthy cluster: {errors[0]}")
        return self

    def __exit__(self, *_: object) -> None:
        self.stop_requests()
        self._process.kill()
        self._process.wait()
        self._receiver.join()

    def _check_process(self) -> bool:
        if self._process.poll() is not None:
            raise BenchError(f"{self._name} exited with code {self._process.returncode}; see {self._log}")
        return False

    def _all(self) -> list[Request]:
        return list(self._requests.values())

    def _send(self) -> None:
        assert self._process.stdin
        while not self._stop.wait(REQUEST_INTERVAL):
            if sum(request.ended is None for request in self._all()) < WORKERS:
                number, seconds = next(_numbers), 0 if len(self._requests) % SLOW_EVERY else SLOW_SECONDS
                self._requests[number] = Request(time.monotonic())
                self._process.stdin.write(b"%d %d\n" % (number, seconds))
                self._process.stdin.flush()

    def _receive(self) -> None:
        assert self._process.stdout
        self._is_ready = self._process.stdout.readline() == b"ready\n"
        for line in self._process.stdout:
            number, _, result = line.decode().strip().partition(" ")
            request, now = self._requests[int(number)], time.monotonic()
            request.error, request.ended = None if result == "ok" else result, now
            if request.error is not None:
                self.log(f"request {number} failed after {now - request.began:.3f} s: {result}")

    def log(self, text: str) -> None:
        with self._log.open("a") as log:
            print(f"{time.time():.3f} {text}", file=log)

    def is_served(self, since: float) -> bool:
        """Whether a number of requests that began after this time have succeeded."""
        self._check_process()
        return sum(request.began > since and request.has_succeeded() for request in self._all()) >= STEADY_REQUESTS

    def stop_requests(self) -> None:
        if not self._stop.is_set():
            self._stopped_at = time.monotonic()
            self._stop.set()
            self._sender.join()

    def is_drained(self) -> bool:
        self._check_process()
        return all(request.ended is not None or request.has_hung() for request in self._all())

    def errors(self) -> list[str]:
        return [request.error for request in self._all() if request.error is not None]

    def hung(self) -> int:
        return sum(request.has_hung() for request in self._all())

    def acknowledged(self) -> set[int]:
        return {number for number, request in list(self._requests.items()) if request.has_succeeded()}

    def longest_gap(self, since: float) -> float:
        """The longest time without a success that ends after `since`."""
        ends = sorted(request.last_open() for request in self._all() if request.has_succeeded())
        until = self._stopped_at or time.monotonic()
        times = [*(end for end in ends if end < until), until]
        return max(later - earlier for earlier, later in pairwise(times) if later >= since)

    def longest_vain_wait(self, since: float) -> float:
        """How long after `since` a request still waited that was open then, and did not succeed."""
        doomed = (request for request in self._all() if request.began < since and not request.has_succeeded())
        return max([0, *(request.last_open() - since for request in doomed)])
