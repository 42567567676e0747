"""The floor of a change of the primary: a script does it on two servers, while their agents are stopped.

The script prepares as Tamada does, and has its sessions open beforehand. It has no lock to hand over, and takes none
of the precautions against a second failure or a diverged standby.
"""

import os
import re
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

import psycopg

from .cluster import POSTGRES_PORT, Member, conninfo
from .init_cluster import InitCluster
from .network import Command, as_user
from .waiting import wait_for

CHECKPOINTS = 4
END_AUTOVACUUM = "select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'autovacuum worker'"
HAS_REPLAYED = "select pg_last_wal_receive_lsn() - pg_last_wal_replay_lsn() < 2^20"
# The probes of `fast_failover`.
PROBE_INTERVAL, PROBE_TIMEOUT, PROBES = 0.15, 0.025, 8
# The state in pg_control follows the system identifier and two version numbers.
STATE_OFFSET, SHUT_DOWN = 16, 1

_poll = partial(wait_for, interval=0.005)


class BarePair:
    def __init__(self, cluster: InitCluster, primary: Member) -> None:
        self._cluster = cluster
        self.old, (self.new,) = primary, cluster.replicas(primary)
        with cluster.app.entered():
            self._session = psycopg.connect(conninfo(self.new.host.address), autocommit=True)
        self._startup = int(self._query("select pid from pg_stat_activity where backend_type = 'startup'"))
        self._upstream = self._query("show primary_conninfo")

    def _query(self, statement: str) -> str:
        """The first value from the standby that is to be promoted. It is empty for false, and without a row."""
        row = self._session.execute(statement.encode()).fetchone()
        return str(row[0]) if row and row[0] else ""

    def _program(self, member: Member, name: str, *options: str) -> Command:
        settings, data = self._cluster.env.settings, self._cluster.data_dir(member.host)
        return as_user(settings.user, [settings.pg_bin / name, "-D", data, *options])

    def _configure(self, member: Member, **parameters: str) -> None:
        """The agent writes the file again when it is back."""
        file = self._cluster.data_dir(member.host) / "postgresql.conf"
        kept = [line for line in file.read_text().splitlines() if not line.startswith(tuple(parameters))]
        file.write_text("\n".join([*kept, *(f"{name} = '{value}'" for name, value in parameters.items()), ""]))

    def switch_over(self, before_stop: Callable[[], object] = lambda: None) -> None:
        """Promotes once the standby has the shutdown checkpoint, without waiting for the primary's exit."""
        data = self._cluster.data_dir(self.old.host)
        with self._cluster.app.entered(), psycopg.connect(conninfo(self.old.host.address), autocommit=True) as session:
            for _ in range(CHECKPOINTS):
                session.execute("checkpoint")
                _poll("the standby has replayed", lambda: self._query(HAS_REPLAYED))
                session.execute(END_AUTOVACUUM)
        before_stop()
        os.kill(int((data / "postmaster.pid").read_text().split()[0]), signal.SIGINT)
        _poll("the primary has shut down", lambda: (data / "global/pg_control").read_bytes()[STATE_OFFSET] == SHUT_DOWN)
        control = self.old.host.run(self._program(self.old, "pg_controldata"))
        (last,) = re.findall(r"Latest checkpoint location: +(\S+)", control)
        _poll("the standby has all WAL", lambda: self._query(f"select pg_last_wal_receive_lsn() > '{last}'"))
        self._promote()

    def _promote(self) -> None:
        def is_primary() -> str:
            # The startup process may otherwise sleep for wal_retrieve_retry_interval.
            with suppress(ProcessLookupError):
                os.kill(self._startup, signal.SIGHUP)
            return self._query("select not pg_is_in_recovery()")

        self._query("select pg_promote(wait => false)")
        _poll("the standby is promoted", is_primary)

    def follow(self) -> None:
        """Makes the former primary the synchronous standby, and runs the checkpoint that a rewind would need."""
        old, new, data = self.old.host, self.new.host, self._cluster.data_dir(self.old.host)
        wait_for("the former primary has exited", lambda: not (data / "postmaster.pid").exists(), interval=0.02)
        password = (self._cluster.home(new) / "pgpass").read_text().split(":")[-1].strip()
        upstream = f"{self._upstream} host={new.address} application_name={old.name} password={password}"
        self._configure(self.old, primary_conninfo=upstream, synchronous_standby_names="")
        old.run(as_user(self._cluster.env.settings.user, ["touch", data / "standby.signal"]))
        old.spawn("agent", self._program(self.old, "pg_ctl", "start")).wait()
        wait_for("it streams", lambda: self._query("select state = 'streaming' from pg_stat_replication"))
        self._configure(self.new, synchronous_standby_names=f"ANY 1 ({old.name})")
        self._query("select pg_reload_conf()")
        self._session.execute("checkpoint")

    def take_over(self) -> float:
        """Promotes when the primary's host is silent, and returns the time of a new client's first commit."""

        def answers() -> bool:
            with self.new.host.entered(), socket.socket() as probe:
                probe.settimeout(PROBE_TIMEOUT)
                return probe.connect_ex((self.old.host.address, POSTGRES_PORT)) == 0

        wait_for("the host is silent", lambda: not any(answers() for _ in range(PROBES)), interval=PROBE_INTERVAL)
        self._promote()
        with self._cluster.app.entered(), psycopg.connect(conninfo(self.new.host.address), autocommit=True) as client:
            client.execute("insert into probe values (-1)")
            return time.monotonic()

    def close(self) -> None:
        self._session.close()


def stop_agents(cluster: InitCluster) -> None:
    """An agent leaves its server running if it stops in pause."""
    primary = cluster.wait_for_primary()
    cluster.app.run(cluster.ctl_command("pause", "--wait"))
    for member in (primary, *cluster.replicas(primary)):
        assert member.agent
        member.agent.terminate()
        member.agent.wait(60)
        member.agent = None


@contextmanager
def without_agents(cluster: InitCluster) -> Iterator[BarePair]:
    """The block must promote the standby."""
    pair = BarePair(cluster, cluster.wait_for_quorum())
    stop_agents(cluster)
    yield pair
    pair.close()
    for member in cluster.members:
        cluster.start_member(member)
    wait_for(f"{pair.new.host.name} has the lock", lambda: cluster.primary() is pair.new)
    cluster.app.run(cluster.ctl_command("resume"))
