"""The short tables of the guide and the README.

Both sum up the published table of the scenario `drivers`, so they cover all drivers after a run of only some.
"""

from collections.abc import Sequence
from math import inf

from .application import HUNG_AFTER_SECONDS
from .driver_cases import PLANNED, Event, Route
from .driver_report import EVENTS, ROUTES, Cell, title
from .model import BenchError, System
from .report import Table, quantity

GUIDE = [
    (Event.LEADER_LOST, Route.VIP),
    (Event.LEADER_LOST, Route.ROUTER),
    (Event.LEADER_LOST, Route.POOLER),
    (Event.LEADER_LOST_FAST, Route.VIP),
    (Event.LEADER_LOST_FAST, Route.ROUTER),
    (Event.DISK_HANGS, Route.ROUTER),
    (Event.REPLICA_LOST, Route.ROUTER),
    (Event.SWITCHOVER, Route.POOLER),
    (Event.ROLLING_RESTART, Route.POOLER),
    (Event.MAJOR_UPGRADE, Route.POOLER),
]
README = [
    ("The leader's host is lost (virtual IP)", Event.LEADER_LOST, Route.VIP),
    ("The same, with `fast_failover`", Event.LEADER_LOST_FAST, Route.VIP),
    ("The leader's disk hangs (application host)", Event.DISK_HANGS, Route.ROUTER),
    ("Switchover (pooler)", Event.SWITCHOVER, Route.POOLER),
    ("Major upgrade (pooler)", Event.MAJOR_UPGRADE, Route.POOLER),
]


def guide(drivers: Table) -> Table:
    rows = []
    for event, route in GUIDE:
        cells = _cells(drivers, event, route, System.TAMADA)
        errors = [cell.errors for cell in cells]
        failed = ", ".join([_range(str(min(errors)), str(max(errors))), *_worse_than_errors(cells)])
        rows.append([EVENTS[event], ROUTES[route][0], _gaps(cells), failed])
    return rows


def readme(drivers: Table) -> Table:
    def figure(event: Event, route: Route, system: System) -> str:
        if not event.exists_under(system):
            return "not available"
        cells = _cells(drivers, event, route, system)
        # A fault always fails the running requests. A planned change behind a pooler should fail none.
        failed = [f"{sum(cell.errors for cell in cells) or 'none'} failed"] if event in PLANNED else []
        return ", ".join([_gaps(cells), *failed, *_worse_than_errors(cells)])

    return [[name, *(figure(event, route, system) for system in System)] for name, event, route in README]


def _cells(drivers: Table, event: Event, route: Route, system: System) -> list[Cell]:
    wanted = title(event, route, system)
    texts = next((texts for name, *texts in drivers if name == wanted), [""])
    if not all(texts):
        raise BenchError(f"nothing was published, because this row lacks a driver: {wanted}")
    return list(map(Cell.parse, texts))


def _range(least: str, most: str) -> str:
    return least if least == most else f"{least} to {most}"


def _gaps(cells: Sequence[Cell]) -> str:
    gaps = sorted(cell.gap for cell in cells)
    least, most = (f"over {HUNG_AFTER_SECONDS}" if gap == inf else quantity(gap, "") for gap in (gaps[0], gaps[-1]))
    return f"{_range(least, most)} s"


def _worse_than_errors(cells: Sequence[Cell]) -> list[str]:
    """Totals over all drivers."""
    counts = {"hung": sum(cell.hung for cell in cells), "lost": sum(cell.lost for cell in cells)}
    return [f"{count} {word}" for word, count in counts.items() if count]
