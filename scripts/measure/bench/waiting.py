"""Waits with a deadline."""

import random
import time
from collections.abc import Callable
from typing import TypeVar

from .model import BenchError

T = TypeVar("T")


def wait_for(what: str, check: Callable[[], T | None], timeout: float = 120, interval: float = 0.1) -> T:
    """Polls until `check` returns a true value, and returns that."""
    deadline = time.monotonic() + timeout
    while time.monotonic() < deadline:
        if found := check():
            return found
        time.sleep(interval)
    raise BenchError(f"timed out after {timeout:g} s waiting until {what}")


def random_phase(period: float) -> None:
    """Sleeps so that the next event falls at a random point of a cycle of this length."""
    time.sleep(random.uniform(0, period))
