"""Which jobs make up each scenario, and which of them may run side by side."""

from collections.abc import Collection
from functools import partial

from .job import Job
from .model import System
from .scenarios import idle, pgbouncer, throughput, vip_overlap, write_gap
from .scenarios.vip_overlap import Fault
from .scenarios.write_gap import Route

SCENARIOS = ("switchover-vip", "switchover-router", "pgbouncer", "silent-host", "vip-overlap", "throughput", "idle")


def stages(scenarios: Collection[str], systems: Collection[System]) -> list[list[Job]]:
    """The stages run one after another, and the jobs of a stage at the same time.

    A job that measures fractions of a second or loads the machine has a stage to itself.
    """
    tamada, peer = System.TAMADA in systems, System.PEER in systems
    planned: list[list[Job]] = []

    def switchover(route: Route, system: System) -> Job:
        return Job(f"switchover-{route}-{system}", partial(write_gap.switchover, route, system))

    def pooled(route: Route, system: System) -> Job:
        return Job(f"pgbouncer-{route}-{system}", partial(pgbouncer.switchovers, route, system))

    def overlap(fault: Fault, system: System) -> Job:
        return Job(f"vip-overlap-{fault}-{system}", partial(vip_overlap.overlap, fault, system), in_memory=True)

    routes = [route for route in Route if f"switchover-{route}" in scenarios]
    if tamada:
        planned += [[switchover(route, System.TAMADA)] for route in routes]
    if peer:
        planned.append([switchover(route, System.PEER) for route in routes])
    if "pgbouncer" in scenarios and tamada:
        planned += [[pooled(route, System.TAMADA)] for route in Route]
    if "pgbouncer" in scenarios and peer:
        # The VIP is the faster of the peer's two routes.
        planned.append([pooled(Route.VIP, System.PEER)])
    if "silent-host" in scenarios and tamada:
        planned.append([Job(f"silent-host-{route}-tamada", partial(write_gap.silent_host, route)) for route in Route])
    if "vip-overlap" in scenarios:
        peer_only = (Fault.PATRONI_KILLED, Fault.PATRONI_FROZEN)
        planned.append([overlap(f, s) for s in systems for f in Fault if s is System.PEER or f not in peer_only])
    if "throughput" in scenarios:
        planned.append([Job("throughput", throughput.throughput, in_memory=True)])
    if "idle" in scenarios:
        planned.append([Job("idle", idle.idle_connections, in_memory=True)])
    return [stage for stage in planned if stage]
