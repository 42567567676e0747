"""The results of the scenario `drivers`: a table with a column for each driver, and its targets."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import product
from math import inf
from typing import Self

from .driver_cases import PLANNED, Driver, Event, Route, case
from .model import Sample, System
from .report import Table, quantity

SECTION = "drivers"
HEADER = "| | pgJDBC, HikariCP | node-postgres | psycopg_pool | SQLAlchemy | Django | asyncpg |\n" + "|---" * 7 + "|\n"
FAST_GAP_SECONDS = 1.2
AFTER_MOVE_SECONDS = 2
# A slow machine meets this too, unless only the last of the new owner's resets has worked.
LATEST_AFTER_MOVE_SECONDS = 20
# And this, unless a route has missed the new leader. It is over twice the longest lease, and the stall timeout.
LONGEST_GAP_SECONDS = 30

LEADER_LOSSES = (Event.LEADER_LOST, Event.LEADER_LOST_FAST)

EVENTS = {
    Event.LEADER_LOST: "Leader's host lost",
    Event.LEADER_LOST_FAST: "Leader's host lost, `fast_failover`",
    Event.REPLICA_LOST: "Replica's host lost",
    Event.DISK_HANGS: "Leader's disk hangs",
    Event.SWITCHOVER: "Switchover",
    Event.ROLLING_RESTART: "Rolling restart",
    Event.MAJOR_UPGRADE: "Major upgrade",
}
# Tamada's, and Patroni's.
ROUTES = {
    Route.ROUTER: ("application host", "HAProxy"),
    Route.REPLICAS: ("read-only port", "HAProxy to the replicas"),
    Route.POOLER: ("pooler", "HAProxy + PgBouncer"),
    Route.VIP: ("virtual IP", "vip-manager"),
}


def _seconds(gap: float) -> str:
    return "never" if gap == inf else quantity(round(gap, 2), "s")


@dataclass(frozen=True)
class Cell:
    """The worst figures among the runs. The gap is infinite if the application did not recover."""

    gap: float
    errors: int
    hung: int
    lost: int

    @classmethod
    def of(cls, runs: Sequence[dict[str, float]]) -> Self:
        gap = max(run["gap_s"] if run["recovered"] else inf for run in runs)
        return cls(gap, *(int(max(run[name] for run in runs)) for name in ("errors", "hung", "lost")))

    def __str__(self) -> str:
        counts = [(self.errors, "{} failed"), (self.hung, "**{} hung**"), (self.lost, "**{} lost**")]
        return ", ".join([_seconds(self.gap), *(text.format(count) for count, text in counts if count)])


def title(event: Event, route: Route, system: System) -> str:
    ours, peers = ROUTES[route]
    return f"**{EVENTS[event]}**: {ours}" if system is System.TAMADA else f"{EVENTS[event]}: Patroni + {peers}"


def _runs(samples: Sequence[Sample], name: str, system: System) -> list[dict[str, float]]:
    return [sample.values for sample in samples if (sample.case, sample.system) == (name, system)]


def _after_move(runs: Sequence[dict[str, float]]) -> float | None:
    return max((inf if run["hung"] else run["after_move_s"] for run in runs if "after_move_s" in run), default=None)


def table(samples: Sequence[Sample]) -> Table:
    rows = []
    for event, route, system in product(Event, Route, System):
        columns = [_runs(samples, case(event, route, driver), system) for driver in Driver]
        rows.append([title(event, route, system), *(str(Cell.of(runs)) if runs else "" for runs in columns)])
        if (route, system) == (Route.VIP, System.TAMADA):
            waits = ("" if wait is None else _seconds(wait) for wait in map(_after_move, columns))
            rows.append(["from the address's move until the last old request fails", *waits])
    return rows


def _measured(samples: Sequence[Sample]) -> Iterator[tuple[Event, Route, Driver, list[dict[str, float]]]]:
    for event, route, driver in product(Event, Route, Driver):
        if runs := _runs(samples, case(event, route, driver), System.TAMADA):
            yield event, route, driver, runs


def _is_resettable(route: Route, driver: Driver) -> bool:
    """Django connects for each request, and the next owner of the address misses one of the last milliseconds."""
    return (route, driver) != (Route.VIP, Driver.DJANGO)


def violations(samples: Sequence[Sample]) -> list[str]:
    """What must not happen under Tamada, however slow the machine is."""
    found = []
    for event, route, driver, runs in _measured(samples):
        cell = Cell.of(runs)
        is_late = cell.gap > LONGEST_GAP_SECONDS or (_after_move(runs) or 0) > LATEST_AFTER_MOVE_SECONDS
        hangs = (cell.hung or is_late) and _is_resettable(route, driver)
        if cell.gap == inf or cell.lost or hangs or (cell.errors and route is Route.POOLER and event in PLANNED):
            found.append(f"{case(event, route, driver)}: {cell}")
        if route is Route.VIP and event in LEADER_LOSSES and any("after_move_s" not in run for run in runs):
            found.append(f"{case(event, route, driver)}: the address was not seen to move")
    return found


def missed_times(samples: Sequence[Sample]) -> list[str]:
    found = []
    for event, route, driver, runs in _measured(samples):
        name, gap, wait = case(event, route, driver), Cell.of(runs).gap, _after_move(runs) or 0
        if event is Event.LEADER_LOST_FAST and gap > FAST_GAP_SECONDS:
            found.append(f"{name}: the write gap is above {FAST_GAP_SECONDS} s ({_seconds(gap)})")
        if wait > AFTER_MOVE_SECONDS and _is_resettable(route, driver):
            found.append(f"{name}: a request waited over {AFTER_MOVE_SECONDS} s after the move ({_seconds(wait)})")
    return found
