"""The latency of a synchronous commit, with the configuration of `tamada init`."""

from collections.abc import Iterator
from statistics import mean

from .. import pgbench
from ..cluster import POSTGRES_PORT
from ..init_cluster import InitCluster
from ..job import Environment
from ..model import Sample, System

CLIENT_COUNTS = (1, 4)


def commit_latency(env: Environment) -> Iterator[Sample]:
    """A session with `synchronous_commit = local` commits as in an asynchronous cluster."""
    cluster = InitCluster(env, System.TAMADA)
    cluster.bootstrap()
    address = cluster.wait_for_quorum().host.address
    pgbench.initialize(cluster, address, POSTGRES_PORT)
    for _ in range(env.settings.runs):
        # The machine's speed drifts, so a repetition consists of short turns.
        turns: dict[str, list[dict[str, float]]] = {"on": [], "local": []}
        for _ in range(env.settings.seconds):
            for level, measured in turns.items():
                measured.append({f"ms_{n}": pgbench.latency_ms(cluster, address, n, level) for n in CLIENT_COUNTS})
        for level, measured in turns.items():
            values = {name: mean(turn[name] for turn in measured) for name in measured[0]}
            yield Sample(f"commit-latency-{level}", System.TAMADA, values)
