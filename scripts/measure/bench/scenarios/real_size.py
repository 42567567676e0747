"""A large database with many tables and connections, from its clone to its major upgrade, at the timeouts of `init`.

The job fails if a step times out, shows no progress, loses a commit, or has a promotion or restart that is not due.
"""

import json
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from itertools import product

from .. import tables
from ..client import Writer
from ..cluster import POSTGRES_PORT, SCOPE, Cluster, Member
from ..init_cluster import InitCluster
from ..job import Environment
from ..model import BenchError, Sample, System
from ..observer import Observer
from ..pgbench import Load
from ..tables import CLIENTS, CONNECTIONS, DIRTY_PAGES, TABLES, pgbench_options
from ..waiting import wait_for
from .major_upgrade import NEW, OLD

# Two members, a rewritten table, the WAL and the backups; and what is left for others.
DISK_PER_GIB, DISK_RESERVE_GIB = 2.7, 8
MAX_SILENCE = 30
# Every limit in docs/reference/deadlines.md that counts from the last progress logs this, and so does a stall.
STALL_MESSAGE = "no progress for"


def primary_identity(cluster: Cluster) -> tuple[int, str]:
    """The primary's timeline, and when its postmaster was started."""
    query = "select pg_walfile_name(pg_current_wal_lsn()), pg_postmaster_start_time()"
    segment, started = cluster.sql(cluster.wait_for_primary(), query).split("|")
    return int(segment[:8], 16), started


def needed_gib(size_gib: float) -> float:
    return size_gib * DISK_PER_GIB + DISK_RESERVE_GIB


class LifeCycle:
    def __init__(self, env: Environment) -> None:
        assert env.settings.majors
        env = replace(env, settings=replace(env.settings, pg_bin=env.settings.majors / f"{OLD}/bin"))
        self.cluster = InitCluster(env, System.TAMADA, has_witness=True)
        self.problems: list[str] = []
        self.totals = {"size_gib": 0.0, "lost_commits": 0.0, "silence_s": 0.0, "fsync_s": 0.0}
        self._size = env.settings.size_gib
        self._timeout = 600 + 120 * self._size
        self._writers: list[Writer] = []
        self._load: Load | None = None

    def _sql(self, statement: str) -> str:
        return self.cluster.sql(self.cluster.wait_for_primary(), statement).strip()

    def _ctl(self, *words: str) -> None:
        try:
            code = self.cluster.app.spawn("tamadactl", self.cluster.ctl_command(*words)).wait(self._timeout)
        except subprocess.TimeoutExpired:
            raise BenchError(f"tamadactl {words[0]} has not ended within {self._timeout:g} s") from None
        if code != 0:
            raise BenchError(f"tamadactl {words[0]} failed; see {self.cluster.app.log_file('tamadactl')}")

    def fill(self) -> Member:
        """Fills the primary alone, and returns the other member, which is stopped and has no data."""
        cluster, settings = self.cluster, self.cluster.env.settings
        backup = {"pgbackrest": {"program": str(settings.pgbackrest)}}
        cluster.bootstrap(sections={"backup": backup}, edits=tables.parameter_edits())
        (replica,) = cluster.replicas(cluster.wait_for_quorum())
        assert replica.agent
        replica.agent.terminate()
        replica.agent.wait(60)
        replica.kill()
        shutil.rmtree(cluster.data_dir(replica.host))
        for statements in tables.creations(self._size):
            self._sql(statements)
            os.sync()
        self.totals["size_gib"] = int(self._sql("select pg_database_size('postgres')")) / 2**30
        return replica

    def _connect_clients(self) -> None:
        """A client of pgbench ends at its first error, so each step gets new ones."""
        cluster = self.cluster
        if self._load:
            self._load.kill()
        wait_for("the clients have left", lambda: int(self._sql(CLIENTS)) == 0, interval=0.5)
        address = cluster.wait_for_primary().host.address
        self._load = Load(cluster, address, POSTGRES_PORT, *pgbench_options(cluster.env), clients=CONNECTIONS)
        wait_for("the clients have connected", lambda: int(self._sql(CLIENTS)) == CONNECTIONS, interval=0.5)

    def _writer(self) -> Writer:
        self._writers.append(Writer(self.cluster.app, self.cluster.addresses(), POSTGRES_PORT))
        return self._writers[-1]

    def _stalls(self) -> list[str]:
        logs = (member.host.log_file("agent").read_text(errors="replace") for member in self.cluster.members)
        return [line for log in logs for line in log.splitlines() if STALL_MESSAGE in line]

    def step(
        self,
        name: str,
        action: Callable[[], None],
        *,
        prepare: Callable[[], None] = lambda: None,
        timeline: int | None = None,
        has_writer: bool = True,
    ) -> Sample:
        """`timeline` is the one that the step begins. Without it, the primary must keep running."""
        self._connect_clients()
        before, stalls = primary_identity(self.cluster), set(self._stalls())
        prepare()
        with self._writer() if has_writer else nullcontext() as writer, Observer(self.cluster) as observer:
            start = time.monotonic()
            action()
            values = {"seconds": time.monotonic() - start}
            if writer:
                writer.wait_for_commits()
                values["gap_s"] = writer.longest_shutdown_gap()
        after = primary_identity(self.cluster)
        lost = sum(writer.lost_commits(self.cluster) for writer in self._writers)
        found = [line for line in self._stalls() if line not in stalls][:1]
        if after[0] != (timeline or before[0]):
            found.append(f"the primary is on timeline {after[0]} instead of {timeline or before[0]}")
        elif timeline is None and after != before:
            found.append("the primary was restarted")
        if lost > self.totals["lost_commits"]:
            found.append(f"{lost - self.totals['lost_commits']:g} commits are lost")
        if observer.silence > MAX_SILENCE:
            found.append(f"no progress was shown for {observer.silence:.0f} s")
        machine = f"longest fsync {observer.fsync:.1f} s, longest wait for a CPU {observer.delay:.1f} s"
        self.problems += [f"{name}: {problem} ({machine})" for problem in found]
        values |= {"lost_commits": lost, "silence_s": observer.silence, "fsync_s": observer.fsync}
        self.totals |= {key: max(total, values.get(key, 0)) for key, total in self.totals.items()}
        return Sample(f"real-size-{name}", System.TAMADA, values | {"delay_s": observer.delay})

    def next_timeline(self) -> int:
        return primary_identity(self.cluster)[0] + 1

    def rejoin(self, member: Member) -> None:
        self.cluster.start_member(member)
        is_synchronous = partial(self.cluster.is_synchronous_standby, member)
        wait_for(f"{member.host.name} is a synchronous standby", is_synchronous, self._timeout, interval=0.5)

    def dirty_pages(self) -> None:
        """Gives the next checkpoint, crash recovery and rewind every page of a large table."""
        self._sql(DIRTY_PAGES)
        self.cluster.wait_for_quorum()

    def rewrite_table(self) -> None:
        self._sql("vacuum full t2")

    def switch_over(self) -> None:
        (candidate,) = self.cluster.replicas(self.cluster.wait_for_primary())
        self._ctl("switchover", "--force")
        wait_for(f"{candidate.host.name} is the primary", lambda: self.cluster.primary() is candidate)
        self.cluster.wait_for_quorum()

    def lose(self, primary: Member) -> None:
        primary.host.power_off()
        primary.kill()
        self._writers[-1].wait_for_commits()
        primary.host.connect()

    def set_up_backups(self) -> None:
        repository = self.cluster.env.network.directory / "repository"
        repository.mkdir()
        shutil.chown(repository, self.cluster.env.settings.user)
        self._ctl("backups", "setup", "--force", f"--repo={repository}")

    def wait_for_backups(self, count: int) -> None:
        def is_taken() -> bool:
            status, text = self.cluster.get(self.cluster.wait_for_primary(), "/tamada/backups?archive=false")
            return status == 200 and len(json.loads(text)["backups"]) >= count

        wait_for("the leader has taken its backup", is_taken, self._timeout, interval=3)

    def recover(self) -> Sample:
        """Undoes a DROP TABLE. The commits before it are in the WAL archive, and not in the backup."""
        with self._writer():
            self.dirty_pages()
            # The target must be in a later second than the backup's end.
            time.sleep(2)
        target = self._sql("select now()")

        def drop_table() -> None:
            self._sql("drop table t0")

        def restore() -> None:
            self._ctl("pitr", SCOPE, "--force", f"--target-time={target}")
            self.cluster.wait_for_quorum()

        sample = self.step("pitr", restore, prepare=drop_table, timeline=self.next_timeline(), has_writer=False)
        self.check_rows("pitr")
        return sample

    def upgrade(self) -> None:
        self._ctl("upgrade", "--force", f"--to={NEW}")
        self.cluster.wait_for_quorum()

    def finalize(self) -> None:
        self._ctl("upgrade", "--force", "--finalize")
        for member in self.cluster.members:
            if int(self.cluster.sql(member, "show server_version_num")) // 10_000 != NEW:
                self.problems.append(f"upgrade: {member.host.name} does not run version {NEW}")
        self.check_rows("upgrade")

    def check_rows(self, step: str) -> None:
        """In the table that was dropped, the updated one, the rewritten one, and a small one."""
        for member, table in product(self.cluster.members, (0, 1, 2, TABLES - 1)):
            rows = int(self.cluster.sql(member, f"select count(*) from t{table}"))
            if rows != (expected := tables.rows(table, self._size)):
                self.problems.append(f"{step}: t{table} on {member.host.name} has {rows} of {expected} rows")


def life_cycle(env: Environment) -> Iterator[Sample]:
    run = LifeCycle(env)
    empty = run.fill()
    yield run.step("clone", partial(run.rejoin, empty))
    yield run.step("switchover", run.switch_over, prepare=run.dirty_pages, timeline=run.next_timeline())
    lost = run.cluster.wait_for_quorum()
    yield run.step("failover", partial(run.lose, lost), prepare=run.dirty_pages, timeline=run.next_timeline())
    yield run.step("rewind", partial(run.rejoin, lost), prepare=run.rewrite_table)
    if "pg_rewind exit code=0" not in lost.host.log_file("agent").read_text(errors="replace"):
        run.problems.append(f"rewind: {lost.host.name} has rejoined without pg_rewind")
    yield run.step("backup", run.set_up_backups, timeline=run.next_timeline())
    yield run.recover()
    run.wait_for_backups(2)
    yield run.step("upgrade", run.upgrade, timeline=1)
    run.wait_for_backups(1)
    run.finalize()
    yield Sample("real-size", System.TAMADA, run.totals)
    if run.problems:
        raise BenchError("; ".join(run.problems))
