"""The floor of a major upgrade: a script takes a primary and its synchronous standby to the new version.

It does before the pause all that Tamada does there, and gives pg_upgrade the same options. It keeps no marker, compares
no file, and reads the primary's new catalogs from the shared disk instead of the network.
"""

import os
import shutil
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from .bare_script import CHECKPOINTS, END_AUTOVACUUM
from .cluster import Member
from .init_cluster import InitCluster
from .model import BenchError
from .network import as_user, run
from .waiting import wait_for

MAX_JOBS = 4
QUIET = "-c ssl=off -c synchronous_standby_names= -c max_worker_processes=0 -c jit=off -c shared_buffers=128MB"
NEW_OPTIONS = f"{QUIET} -c wal_recycle=off -c max_wal_size=128MB"
OUTPUT = "pg_upgrade_output.d"


def stop_agents(cluster: InitCluster) -> None:
    """An agent leaves its server running if it stops in pause."""
    primary = cluster.wait_for_primary()
    cluster.app.run(cluster.ctl_command("pause", "--wait"))
    for member in (primary, *cluster.replicas(primary)):
        assert member.agent
        member.agent.terminate()
        member.agent.wait(60)
        member.agent = None


class BareUpgrade:
    def __init__(self, cluster: InitCluster, new_bin: Path) -> None:
        """Stops the agents, and creates the new cluster."""
        self._cluster, self._bin, self._user = cluster, new_bin, cluster.env.settings.user
        self.primary = cluster.wait_for_quorum()
        (self._standby,) = cluster.replicas(self.primary)
        stop_agents(cluster)
        self._run("initdb", "--no-sync", "--username=postgres", "--encoding=UTF8", self._new(self.primary))

    def _old(self, member: Member) -> Path:
        return self._cluster.data_dir(member.host)

    def _new(self, member: Member) -> Path:
        return self._cluster.home(member.host) / "new"

    def _run(self, program: str, *options: str | Path) -> None:
        host = self.primary.host
        if host.spawn(program, as_user(self._user, [self._bin / program, *options])).wait(600) != 0:
            raise BenchError(f"{program} failed; see {host.log_file(program)}")

    def prepare(self) -> None:
        """Leaves the two shutdowns and the sync little to write, and brings the inodes into the cache."""
        for member in self._cluster.members:
            run(["find", self._old(member) / "base", "-ignore_readdir_race", "-links", "+1"])
        sql = partial(self._cluster.sql, self.primary)
        for _ in range(2):
            sql("checkpoint")
            self._await_replay(sql("select pg_current_wal_lsn()").strip())
            self._cluster.sql(self._standby, "checkpoint")
            os.sync()
        for _ in range(CHECKPOINTS):
            sql(f"{END_AUTOVACUUM}; checkpoint")

    def _await_replay(self, position: str) -> None:
        query = f"select 1 from pg_stat_replication where replay_lsn >= '{position}'"
        wait_for("the standby has replayed", lambda: self._cluster.sql(self.primary, query))

    def upgrade(self) -> float:
        """Returns the seconds of pg_upgrade, as soon as both servers are starting."""
        self._stop(self.primary)
        with ThreadPoolExecutor() as pool:
            stopped, start = pool.submit(self._stop, self._standby), time.monotonic()
            self._pg_upgrade()
            seconds = time.monotonic() - start
            stopped.result()
            shutil.rmtree(self._new(self.primary) / OUTPUT)
            synced = pool.submit(self._sync)
            self._link(str(self._new(self.primary)), str(self._old(self._standby)), str(self._new(self._standby)))
            synced.result()
        shutil.copy(self._old(self._standby) / "standby.signal", self._new(self._standby))
        shutil.chown(self._new(self._standby) / "standby.signal", self._user)
        self._sync()
        self._start(self.primary)
        self._start(self._standby, "--primary_slot_name=", "--wal_retrieve_retry_interval=10ms")
        return seconds

    def _stop(self, member: Member) -> None:
        """pg_ctl would look only ten times a second."""
        file = self._old(member) / "postmaster.pid"
        os.kill(int(file.read_text().split()[0]), signal.SIGINT)
        wait_for(f"{member.host.name} has stopped", lambda: not file.exists(), interval=0.005)

    def _pg_upgrade(self) -> None:
        new = self._new(self.primary)
        self._run(
            "pg_upgrade",
            *("--link", "--no-sync", "--retain", "--username=postgres"),
            f"--jobs={min(len(os.sched_getaffinity(0)), MAX_JOBS)}",
            f"--old-bindir={self._cluster.env.settings.pg_bin}",
            f"--old-datadir={self._old(self.primary)}",
            f"--new-datadir={new}",
            f"--old-options={QUIET} -c hba_file={new}/pg_hba.conf",
            f"--new-options={NEW_OPTIONS}",
        )

    def _link(self, model: str, old: str, new: str) -> None:
        """What `rsync --hard-links --size-only` does in pg_upgrade's manual. From version 15, files keep their names."""
        owner = os.stat(model)
        os.mkdir(new, 0o700)
        os.chown(new, owner.st_uid, owner.st_gid)
        for entry in os.scandir(model):
            source, target = f"{old}/{entry.name}", f"{new}/{entry.name}"
            if entry.is_dir():
                self._link(entry.path, source, target)
            elif entry.stat().st_nlink == 1:
                shutil.copyfile(entry.path, target)
                os.chown(target, owner.st_uid, owner.st_gid)
            elif not entry.name.endswith(("_fsm", "_vm")) or os.path.exists(source):
                os.link(source, target)

    def _sync(self) -> None:
        run(["sync", "--file-system", self._new(self.primary)])

    def _start(self, member: Member, *options: str) -> None:
        configuration = f"--config-file={self._old(member)}/postgresql.conf"
        command = as_user(self._user, [self._bin / "postgres", "-D", self._new(member), configuration, *options])
        member.host.spawn("postgres", command)
