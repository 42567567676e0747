"""A process's memory and CPU time."""

import ctypes
import os
import time
from collections.abc import Sequence
from pathlib import Path

# One HA cycle of the default timing, so that each period contains the same work.
IDLE_SECONDS = 10


def pss_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def _status(pid: int, field: str) -> int:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:"))


def peak_rss_mib(pid: int) -> float:
    return _status(pid, "VmHWM") / 1024


def cpu_seconds(pid: int) -> float:
    """The CPU time of all threads, also those that have ended."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def process_name(pid: int) -> str:
    """Empty if the process has exited."""
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return ""


def idle_usage(*groups: Sequence[int]) -> list[tuple[float, float]]:
    """For each group of processes, the sums of CPU time in ms per second and of PSS in MiB."""
    before = [sum(map(cpu_seconds, pids)) for pids in groups]
    time.sleep(IDLE_SECONDS)
    return [
        ((sum(map(cpu_seconds, pids)) - start) * 1000 / IDLE_SECONDS, sum(map(pss_mib, pids)))
        for pids, start in zip(groups, before, strict=True)
    ]
