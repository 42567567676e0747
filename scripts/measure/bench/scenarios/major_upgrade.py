"""`tamadactl upgrade` from PostgreSQL 15 to 18, under a client that writes through PgBouncer."""

import os
import time
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .. import proxies
from ..client import Writer
from ..cluster import conninfo
from ..init_cluster import InitCluster
from ..job import Environment
from ..model import BenchError, Sample, System
from ..network import Process
from ..usage import peak_rss_mib, process_name
from ..waiting import wait_for

OLD, NEW = 15, 18
UPGRADE_TIMEOUT = 900
# Each row takes an eighth of a page.
ROWS_PER_MIB = 1024


@dataclass(frozen=True)
class Database:
    name: str
    # Each has a primary key and a TOAST table, and so at least four files.
    tables: int
    mib: int


SMALL = Database("small", tables=100, mib=100)
DATABASES = (SMALL, Database("large", tables=100, mib=2048), Database("many-files", tables=5000, mib=0))


def _start(database: Database, env: Environment) -> InitCluster:
    assert env.settings.majors
    env = replace(env, settings=replace(env.settings, pg_bin=env.settings.majors / f"{OLD}/bin"))
    cluster = InitCluster(env, System.TAMADA)
    cluster.bootstrap(sections=proxies.pgbouncer_section(cluster.app))
    primary = cluster.wait_for_quorum()
    rows = f"select generate_series(1, {database.mib * ROWS_PER_MIB // database.tables}), repeat('x', 970)"
    batch = database.tables // 100
    for first in range(0, database.tables, batch):
        create = "create table t{0} (id int primary key, filler text); insert into t{0} {1};"
        cluster.sql(primary, "".join(create.format(number, rows) for number in range(first, first + batch)))
        # Three members share the disk. Gigabytes of dirty pages would delay the store's fsync beyond the ttl.
        os.sync()
    end = cluster.sql(primary, "select pg_current_wal_lsn()").strip()
    replayed = f"select count(*) from pg_stat_replication where replay_lsn >= '{end}'"
    wait_for("the replicas have caught up", lambda: int(cluster.sql(primary, replayed)) == 2)
    proxies.start_pgbouncer(cluster, cluster.app, cluster.app.address, proxies.start_router(cluster, cluster.app).port)
    cluster.wait_for_quorum()
    return cluster


def request_upgrade(cluster: InitCluster, *options: str) -> Process:
    return cluster.app.spawn("tamadactl", cluster.ctl_command("upgrade", "--force", *options))


def await_version(cluster: InitCluster, request: Process, major: int) -> None:
    if request.wait(UPGRADE_TIMEOUT) != 0:
        raise BenchError(f"tamadactl failed; see {cluster.app.log_file('tamadactl')}")
    version = int(cluster.sql(cluster.wait_for_primary(), "show server_version_num"))
    if version // 10_000 != major:
        raise BenchError(f"the primary has version {version} instead of {major}")


def upgrade(database: Database, env: Environment) -> Iterator[Sample]:
    cluster = _start(database, env)
    with Writer(cluster.app, cluster.app.address, proxies.PGBOUNCER_PORT) as writer:
        await_version(cluster, request_upgrade(cluster, f"--to={NEW}"), NEW)
        writer.wait_for_commits()
    values = {
        "gap_s": writer.longest_gap(),
        "failed_transactions": writer.failed_transactions + writer.refused_connections,
        "lost_commits": writer.lost_commits(cluster),
        "peak_rss_mib": max(peak_rss_mib(pid) for member in cluster.members for pid in member.agent_pids()),
    }
    yield Sample(f"upgrade-{database.name}", System.TAMADA, values)


def _seconds_until_writable(cluster: InitCluster, option: str) -> float:
    """From the start of the command to a commit on the old version."""
    insert = f"insert into probe select -1 where version() like 'PostgreSQL {OLD}.%'"
    target = f"{conninfo(cluster.addresses())} target_session_attrs=read-write"

    def commits() -> bool:
        try:
            return "INSERT 0 1" in cluster.app.run([cluster.env.settings.pg_bin / "psql", "-Xc", insert, target])
        except BenchError:
            return False

    start, request = time.monotonic(), request_upgrade(cluster, option)
    wait_for("the old version commits", commits, interval=0.05)
    seconds = time.monotonic() - start
    await_version(cluster, request, OLD)
    return seconds


def ways_back(env: Environment) -> Iterator[Sample]:
    """Aborts an upgrade while pg_upgrade runs, and rolls a second one back."""
    cluster = _start(SMALL, env)
    primary = cluster.wait_for_quorum()
    postmaster = Path("/proc", cluster.sql(primary, "select pg_read_file('postmaster.pid')").split()[0])
    aborted = request_upgrade(cluster, f"--to={NEW}")
    wait_for("the primary has stopped", lambda: not postmaster.exists())
    wait_for("pg_upgrade runs", lambda: "pg_upgrade" in map(process_name, primary.host.pids()))
    abort = _seconds_until_writable(cluster, "--abort")
    aborted.wait(UPGRADE_TIMEOUT)
    cluster.wait_for_quorum()
    await_version(cluster, request_upgrade(cluster, f"--to={NEW}"), NEW)
    values = {"abort_s": abort, "rollback_s": _seconds_until_writable(cluster, "--rollback")}
    yield Sample("upgrade-ways-back", System.TAMADA, values)
