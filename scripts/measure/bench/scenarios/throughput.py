"""`pgbench -S` and a large COPY through the router and through HAProxy, in turns against the same server."""

import time
from collections.abc import Iterator
from statistics import mean

from .. import pgbench, proxies
from ..cluster import POSTGRES_PORT, Cluster, conninfo
from ..job import Environment
from ..model import Sample, System
from ..usage import cpu_seconds

ROW_BYTES = 8192


def _select(cluster: Cluster, proxy: proxies.Proxy) -> dict[str, float]:
    before = cpu_seconds(proxy.process.pid)
    rate, count = pgbench.select_only(cluster, proxy.host.address, proxy.port)
    return {"select_tps": rate, "select_cpu_us": (cpu_seconds(proxy.process.pid) - before) / count * 1e6}


def _copy(cluster: Cluster, proxy: proxies.Proxy) -> dict[str, float]:
    settings = cluster.env.settings
    # Generated rows in binary format cost the server little, which leaves the proxy a large share of the work.
    rows = f"select repeat('x', {ROW_BYTES}) from generate_series(1, {settings.copy_mib * 2**20 // ROW_BYTES})"
    psql = [settings.pg_bin / "psql", "-Xo/dev/null", f"-ccopy ({rows}) to stdout (format binary)"]
    before, start = cpu_seconds(proxy.process.pid), time.monotonic()
    cluster.app.run([*map(str, psql), conninfo(proxy.host.address, proxy.port)])
    seconds, cpu = time.monotonic() - start, cpu_seconds(proxy.process.pid) - before
    return {"copy_mib_per_s": settings.copy_mib / seconds, "copy_cpu_s_per_gib": cpu / settings.copy_mib * 1024}


def throughput(env: Environment) -> Iterator[Sample]:
    systems = env.settings.systems
    cluster = Cluster(env, systems[0], size=1)
    cluster.start()
    server, host = cluster.members[0], env.network.add_host("proxy")
    pgbench.initialize(cluster, server.host.address, POSTGRES_PORT)
    cluster.sql(server, "checkpoint")
    start = {System.TAMADA: proxies.start_router, System.PEER: proxies.start_haproxy}
    turns = [(system, start[system](cluster, host)) for system in systems]
    for _, proxy in turns:
        pgbench.select_only(cluster, host.address, proxy.port)
    for _ in range(env.settings.runs):
        # The machine's speed drifts by more than the proxies differ, so a repetition consists of short turns.
        measured: dict[System, list[dict[str, float]]] = {system: [] for system in systems}
        for _ in range(env.settings.seconds):
            for system, proxy in turns:
                measured[system].append(_select(cluster, proxy) | _copy(cluster, proxy))
            turns.reverse()
        for system, parts in measured.items():
            yield Sample("throughput", system, {name: mean(part[name] for part in parts) for name in parts[0]})
