"""A major upgrade with the tables and clients of `real-size`, but little data: by Tamada, and by a bare script."""

import os
from collections.abc import Iterator
from dataclasses import replace

from ..bare_upgrade import BareUpgrade
from ..client import Writer
from ..cluster import POSTGRES_PORT, Member, conninfo
from ..init_cluster import InitCluster
from ..job import Environment
from ..model import BenchError, Sample, System
from ..network import Command
from ..pgbench import Load
from ..tables import (
    BATCH,
    CLIENTS,
    CONNECTIONS,
    CREATE,
    TABLES,
    parameter_edits,
    pgbench_options,
)
from ..waiting import wait_for
from .major_upgrade import NEW, OLD, await_version, request_upgrade

# As many rows as a small table has at 10 GiB, so that pg_upgrade has as many statistics to carry over.
FILL = CREATE.partition(";")[0] + "; insert into t{number} select generate_series(1, 65), 0, '';"


def _start(env: Environment) -> InitCluster:
    assert env.settings.majors
    env = replace(env, settings=replace(env.settings, pg_bin=env.settings.majors / f"{OLD}/bin"))
    cluster = InitCluster(env, System.TAMADA, has_witness=True)
    cluster.bootstrap(edits=parameter_edits())
    primary = cluster.wait_for_quorum()
    for first in range(0, TABLES, BATCH):
        cluster.sql(primary, "".join(FILL.format(number=number) for number in range(first, first + BATCH)))
    psql: Command = [env.settings.pg_bin / "psql", "-Xc", "set synchronous_commit = off", "-c", "vacuum analyze"]
    cluster.app.run([*psql, conninfo(primary.host.address)])
    # In a database that has run for a while, neither server has all its files to write.
    for member in (primary, *cluster.replicas(primary)):
        os.sync()
        cluster.sql(member, "checkpoint")
    return cluster


def _connect_clients(cluster: InitCluster, primary: Member) -> Writer:
    Load(cluster, primary.host.address, POSTGRES_PORT, *pgbench_options(cluster.env), clients=CONNECTIONS)
    wait_for("the clients have connected", lambda: int(cluster.sql(primary, CLIENTS)) == CONNECTIONS, interval=0.5)
    return Writer(cluster.app, cluster.addresses(), POSTGRES_PORT)


def by_tamada(env: Environment) -> Iterator[Sample]:
    cluster = _start(env)
    primary = cluster.wait_for_quorum()
    with _connect_clients(cluster, primary) as writer:
        await_version(cluster, request_upgrade(cluster, f"--to={NEW}", "--without-backup"), NEW)
        writer.wait_for_commits()
    values = {"gap_s": writer.longest_shutdown_gap(), "lost_commits": writer.lost_commits(cluster)}
    yield Sample("upgrade-tables", System.TAMADA, values)


def floor(env: Environment) -> Iterator[Sample]:
    assert env.settings.majors
    cluster = _start(env)
    script = BareUpgrade(cluster, env.settings.majors / f"{NEW}/bin")
    with _connect_clients(cluster, script.primary) as writer:
        script.prepare()
        seconds = script.upgrade()
        writer.wait_for_commits()
    if cluster.sql(script.primary, "select sync_state from pg_stat_replication").strip() != "quorum":
        raise BenchError("the script's primary has committed without a synchronous standby")
    yield Sample("upgrade-floor", System.TAMADA, {"gap_s": writer.longest_shutdown_gap(), "pg_upgrade_s": seconds})
