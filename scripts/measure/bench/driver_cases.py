"""What the scenario `drivers` can combine: an event, a route and a driver."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import product

from .model import System


class Driver(StrEnum):
    JDBC = "jdbc"
    NODE = "node"
    PSYCOPG = "psycopg"
    SQLALCHEMY = "sqlalchemy"
    DJANGO = "django"
    ASYNCPG = "asyncpg"


class Route(StrEnum):
    # An application host: `tamada init client`, or HAProxy.
    ROUTER = "router"
    # Its read-only port.
    REPLICAS = "replicas"
    # An application host with PgBouncer.
    POOLER = "pooler"
    VIP = "vip"


class Event(StrEnum):
    LEADER_LOST = "leader-lost"
    LEADER_LOST_FAST = "leader-lost-fast"
    REPLICA_LOST = "replica-lost"
    DISK_HANGS = "disk-hangs"
    SWITCHOVER = "switchover"
    ROLLING_RESTART = "rolling-restart"
    MAJOR_UPGRADE = "major-upgrade"

    def exists_under(self, system: System) -> bool:
        return system is System.TAMADA or self not in (Event.LEADER_LOST_FAST, Event.MAJOR_UPGRADE)


PLANNED = (Event.SWITCHOVER, Event.ROLLING_RESTART, Event.MAJOR_UPGRADE)
USUAL_ROUTES = {
    Event.LEADER_LOST: (Route.ROUTER, Route.POOLER, Route.VIP),
    Event.LEADER_LOST_FAST: (Route.ROUTER, Route.VIP),
    Event.REPLICA_LOST: (Route.ROUTER, Route.REPLICAS),
    Event.DISK_HANGS: (Route.ROUTER,),
    **dict.fromkeys(PLANNED, (Route.POOLER,)),
}


@dataclass(frozen=True)
class Trial:
    """One event, under an application for each of these routes and drivers."""

    event: Event
    routes: tuple[Route, ...]
    drivers: tuple[Driver, ...]


def case(event: Event, route: Route, driver: Driver) -> str:
    return f"drivers-{event}-{route}-{driver}"


def trials(
    events: Sequence[str], routes: Sequence[str], drivers: Sequence[str], *, are_together: bool, runs: int
) -> list[Trial]:
    """An empty list selects all. An event is tried on its usual routes, unless both events and routes are named."""
    chosen_drivers = tuple(driver for driver in Driver if not drivers or driver in drivers)
    planned = []
    for event in (event for event in Event if not events or event in events):
        possible = [route for route in Route if route is not Route.REPLICAS or event is Event.REPLICA_LOST]
        candidates = possible if events and routes else USUAL_ROUTES[event]
        chosen_routes = tuple(route for route in candidates if not routes or route in routes)
        if not are_together:
            planned += [Trial(event, (r,), (d,)) for r, d in product(chosen_routes, chosen_drivers)]
        elif chosen_routes:
            planned.append(Trial(event, chosen_routes, chosen_drivers))
    return planned * runs
