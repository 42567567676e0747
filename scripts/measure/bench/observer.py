"""Watches a long step from outside: whether it shows progress, and whether the machine is starved."""

import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Self

from .init_cluster import InitCluster
from .model import BenchError

WHY_INTERVAL = 5


def _shows_progress(text: str) -> bool:
    """A copy has figures. Of any other step, `why` says what it waits for, and warns if that makes no progress."""
    why = json.loads(text)
    return why["code"] != "step-stalled" and bool(why["progress"] or " is in progress: " in (why["cause"] or ""))


class Observer:
    """Watches during a `with` block, and logs the output of `tamadactl why`."""

    def __init__(self, cluster: InitCluster) -> None:
        self._cluster = cluster
        self._stop = threading.Event()
        tasks = [(self._look_for_progress, 1), (self._log_why, WHY_INTERVAL), (self._sync, 0.2), (self._sleep, 0)]
        self._threads = [threading.Thread(target=self._repeat, args=task, daemon=True) for task in tasks]
        self._progressed_at = time.monotonic()
        self._printed = self._output_size()
        # The longest time in which neither `why`, a log nor tamadactl showed progress.
        self.silence = 0.0
        # The longest fsync of a small file beside the data, and the longest delay of a thread that was ready to run.
        self.fsync = 0.0
        self.delay = 0.0

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        failed = not all(thread.is_alive() for thread in self._threads)
        self._stop.set()
        for thread in self._threads:
            thread.join()
        if failed:
            raise BenchError("the observer has failed; see job.log")

    def _repeat(self, task: Callable[[], None], interval: float) -> None:
        while not self._stop.wait(interval):
            task()

    def _output_size(self) -> int:
        """Grows with the output of tamadactl, and with the progress that the agents log."""
        log = self._cluster.app.log_file("tamadactl")
        agents = (member.host.log_file("agent").read_bytes() for member in self._cluster.members)
        return (log.stat().st_size if log.exists() else 0) + sum(text.count(b" progress of ") for text in agents)

    def _look_for_progress(self) -> None:
        responses = [self._cluster.get(member, "/tamada/why") for member in self._cluster.members if member.agent]
        is_reported = any(status == 200 and _shows_progress(text) for status, text in responses)
        printed, now = self._output_size(), time.monotonic()
        self.silence = max(self.silence, now - self._progressed_at)
        if is_reported or printed > self._printed:
            self._progressed_at, self._printed = now, printed

    def _log_why(self) -> None:
        with suppress(BenchError), self._cluster.app.log_file("why").open("a") as log:
            print(time.strftime("%T"), self._cluster.output("why"), file=log)

    def _sync(self) -> None:
        start = time.monotonic()
        with (self._cluster.env.network.directory / "fsync-probe").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())
        self.fsync = max(self.fsync, time.monotonic() - start)

    def _sleep(self) -> None:
        due = time.monotonic() + 0.1
        time.sleep(0.1)
        self.delay = max(self.delay, time.monotonic() - due)
