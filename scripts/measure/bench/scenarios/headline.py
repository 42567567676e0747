"""The README's figures: the same events under Tamada, Patroni and a bare script, on the cluster of headline_cluster.py.

The job fails if an acknowledged row is lost.
"""

import os
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle, islice

import psycopg

from .. import tables
from ..application import Application
from ..bare_script import BareScript
from ..client import Writer
from ..cluster import POSTGRES_PORT, Member
from ..driver_cases import Driver
from ..headline_cluster import IS_SYNCHRONOUS, HeadlineCluster
from ..init_cluster import INIT_TIMING
from ..installed_cluster import POOLER_PORT
from ..job import Environment, Job
from ..managers import Manager, Patroni, Tamada
from ..model import BenchError, Sample, Settings, System
from ..network import VIP, Host
from ..pgbench import Load
from ..waiting import random_phase, wait_for
from .resources import idle_usage

PREFIX = "headline-"
SWITCHOVERS = 5
KEPT_WAL_MIB, SEGMENT_MIB = 2048, 16
# Between the first returns and those that they are compared with.
FAILOVERS = 10
WAL_MIB = "select sum(size) / 2^20 from pg_ls_waldir()"
IS_ARCHIVED = "select 1 where not exists (select from pg_ls_archive_statusdir() where name like '%.ready')"
TIMEOUT = 3600

Values = dict[str, float]


@dataclass
class Events:
    cluster: HeadlineCluster
    manager: Manager

    def _ready(self) -> Member:
        """Waits for a synchronous standby, and returns the primary. No run inherits the writes of the one before."""

        def find() -> Member | None:
            owner = self.cluster.vip_owner()
            if owner is None or not self.manager.could_promote(self.cluster.other(owner)):
                return None
            with suppress(psycopg.OperationalError), self.cluster.session(owner) as session:
                if session.execute(IS_SYNCHRONOUS).fetchone() and session.execute(IS_ARCHIVED).fetchone():
                    return owner
            return None

        primary = wait_for("the cluster is ready", find, interval=0.3)
        for member in (primary, self.cluster.other(primary)):
            self.cluster.sql(member, "checkpoint")
        os.sync()
        return primary

    def _application(self, host: Host, driver: Driver, url: str, function: str) -> Application:
        assert self.cluster.env.settings.drivers
        return Application(host, driver, self.cluster.env.settings.drivers, url, function)

    def _writer(self) -> Writer:
        return Writer(self.cluster.app, VIP, POSTGRES_PORT, login=self.cluster.login)

    def _require_rows(self, primary: Member, writer: Writer | None, *applications: Application) -> None:
        acknowledged = {number for application in applications for number in application.acknowledged()}
        lost = len(acknowledged - set(map(int, self.cluster.sql(primary, "select number from requests").split())))
        if lost := lost + (writer.lost_commits(self.cluster, primary) if writer else 0):
            raise BenchError(f"{lost} commits are lost")

    def idle(self, runs: int) -> Iterator[Values]:
        self._ready()
        # The first period has the work that follows the set-up.
        idle_usage()
        for _ in range(runs):
            ((cpu, memory),) = idle_usage(self.manager.pids())
            yield {"cpu_ms_per_s": cpu, "pss_mib": memory}

    def switchovers(self, runs: int) -> Iterator[Values]:
        def count_clients(primary: Member) -> int:
            return int(self.cluster.sql(primary, tables.CLIENTS))

        for _ in range(runs):
            yield self._switch_over(count_clients)

    def pooled_switchovers(self, runs: int) -> Iterator[Values]:
        host, url = self.cluster.pooler, self.cluster.url("localhost", POOLER_PORT)
        self._ready()
        with self.manager.pooled(), self.cluster.console() as console, ExitStack() as running:

            def count_clients(_: Member) -> int:
                return sum("pgbench" in row for row in console.execute("SHOW CLIENTS"))

            applications = [running.enter_context(self._application(host, d, url, "write_now")) for d in Driver]
            for _ in range(runs):
                yield self._switch_over(count_clients, *applications)

    def _switch_over(self, count_clients: Callable[[Member], int], *pooled: Application) -> Values:
        """With applications, all clients use the pooler."""
        cluster, primary = self.cluster, self._ready()
        successor = cluster.other(primary)
        host, address, port = (
            (cluster.pooler, "localhost", POOLER_PORT) if pooled else (cluster.app, VIP, POSTGRES_PORT)
        )
        options = tables.pgbench_options(cluster.env)
        load = Load(cluster, address, port, *options, clients=tables.CONNECTIONS, host=host, login=cluster.login)
        wait_for("the clients have connected", lambda: count_clients(primary) >= tables.CONNECTIONS, interval=1)
        earlier = sum(len(application.errors()) for application in pooled)
        # The writer connects last, because a shutdown ends the newest session first.
        with Writer(host, address, port, login=cluster.login) as writer:
            cluster.sql(primary, tables.DIRTY_PAGES)
            writer.wait_for_commits()
            began = time.monotonic()
            self.manager.switch_over(primary, is_pooled=bool(pooled))
            wait_for("the address has moved", lambda: cluster.vip_owner() is successor)
            writer.wait_for_commits()
            ended = time.monotonic()
            wait_for("the applications are served", lambda: all(each.is_served(ended) for each in pooled))
        gap = max([writer.longest_shutdown_gap(began), *(application.longest_gap(began) for application in pooled)])
        errors = load.abort() + writer.failed_transactions + writer.refused_connections
        self._require_rows(successor, writer, *pooled)
        return {"gap_s": gap, "errors": errors + sum(len(application.errors()) for application in pooled) - earlier}

    def _lose(self, primary: Member, wait_until_served: Callable[[], object]) -> None:
        """The host has a commit that its standby lacks, so it always needs a rewind."""
        with self.cluster.session(primary) as session, self.manager.watching(primary):
            session.execute("set synchronous_commit = local")
            random_phase(INIT_TIMING.loop_wait)
            primary.host.disconnect()
            session.execute("insert into probe values (-1)")
            primary.host.power_off()
            primary.kill()
            wait_until_served()

    def _bring_back(self, member: Member) -> Values:
        leader = self.cluster.other(member)
        with self.cluster.session(leader) as session:
            # A real host boots for longer than the first checkpoint of the new leader takes.
            session.execute("checkpoint")
            (wal_mib,) = session.execute(WAL_MIB).fetchone() or [0]
            member.host.connect()
            booted = time.monotonic()
            self.manager.boot(member)
            wait_for("it is synchronous", lambda: session.execute(IS_SYNCHRONOUS).fetchone(), 300, interval=0.02)
            wait_for("it can be promoted", partial(self.manager.could_promote, member), interval=0.02)
            return {"return_s": time.monotonic() - booted, "wal_mib": float(wal_mib)}

    def lost_hosts(self, runs: int) -> Iterator[Values]:
        """The drivers take turns."""
        for driver in islice(cycle(Driver), runs):
            yield self._lost_host(driver)

    def _lost_host(self, driver: Driver) -> Values:
        primary = self._ready()
        with self._application(self.cluster.app, driver, self.cluster.url(VIP, POSTGRES_PORT), "write") as application:
            began = time.monotonic()
            self._lose(primary, lambda: wait_for("it is served", partial(application.is_served, time.monotonic())))
            application.stop_requests()
            wait_for("all requests have ended or hang", application.is_drained)
        self._require_rows(self.cluster.other(primary), None, application)
        values = {"gap_s": application.longest_gap(began), "hung": application.hung()}
        return values | {"errors": len(application.errors())} | self._bring_back(primary)

    def keep_wal(self) -> None:
        self.manager.set_parameter("wal_keep_size", f"{KEPT_WAL_MIB}MB")
        with self.cluster.session(self._ready()) as session:
            is_set = f"select 1 from pg_settings where name = 'wal_keep_size' and setting = '{KEPT_WAL_MIB}'".encode()
            wait_for("wal_keep_size is set", lambda: session.execute(is_set).fetchone())
            for _ in range(KEPT_WAL_MIB // SEGMENT_MIB):
                session.execute("select txid_current(), pg_switch_wal()")

    def returns(self, runs: int) -> Iterator[Values]:
        for _ in range(runs):
            primary = self._ready()
            with self._writer() as writer:
                self._lose(primary, writer.wait_for_commits)
                values = self._bring_back(primary)
            self._require_rows(self.cluster.other(primary), writer)
            yield values


def runs(event: str, system: System, settings: Settings) -> int:
    """The floor has as many as Tamada."""
    switchovers = max(settings.runs, SWITCHOVERS)
    ours = {
        "switchover": switchovers,
        "pooler": switchovers,
        "lost-host": 2 * settings.runs,
        "fast-failover": settings.failovers,
        "return-between": FAILOVERS - settings.runs,
    }
    return ours.get(event, settings.runs) if system is System.TAMADA else settings.runs


def _events(manage: type[Manager], env: Environment) -> Iterator[tuple[str, Callable[[int], Iterator[Values]]]]:
    cluster = HeadlineCluster(env)
    events = Events(cluster, manage(cluster))
    if manage is not BareScript:
        yield "idle", events.idle
    yield "switchover", events.switchovers
    yield "pooler", events.pooled_switchovers
    yield "lost-host", events.lost_hosts
    if manage is not Patroni:
        with events.manager.fast_failover():
            yield "fast-failover", events.lost_hosts
    events.keep_wal()
    yield "return", events.returns
    if manage is Tamada:
        yield "return-between", events.returns
        yield "return-later", events.returns


def _measure(manage: type[Manager], env: Environment) -> Iterator[Sample]:
    system, suffix = System.PEER if manage is Patroni else System.TAMADA, "-floor" if manage is BareScript else ""
    for event, repeat in _events(manage, env):
        for values in repeat(runs(event, system, env.settings)):
            yield Sample(PREFIX + event + suffix, system, values)


def _baseline(env: Environment) -> Iterator[Sample]:
    """The idle figures of another binary, on the cluster that it sets up itself."""
    cluster = HeadlineCluster(env.with_baseline())
    for values in Events(cluster, Tamada(cluster)).idle(env.settings.runs):
        yield Sample(f"{PREFIX}idle-baseline", System.TAMADA, values)


def jobs(systems: Collection[System], *, has_baseline: bool) -> list[Job]:
    measures: dict[str, Callable[[Environment], Iterator[Sample]]] = {}
    if System.TAMADA in systems:
        measures |= {"baseline": _baseline} if has_baseline else {}
        measures |= {"tamada": partial(_measure, Tamada), "floor": partial(_measure, BareScript)}
    if System.PEER in systems:
        measures["peer"] = partial(_measure, Patroni)
    return [Job(f"headline-{name}", measure, timeout=TIMEOUT) for name, measure in measures.items()]
