"""The README's figures: the same events under Tamada, Patroni and a bare script, on the cluster of headline_cluster.py.

The job fails if an acknowledged row is lost.
"""

import os
import socket
import sys
import time
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import partial
from itertools import cycle, islice

import psycopg

from .. import tables
from ..application import Application
from ..bare_script import CLOSED_PORT, BareScript
from ..client import Writer
from ..cluster import COMMON_TIMING, POSTGRES_PORT, Member, Timing
from ..delayed_link import DelayedLink
from ..driver_cases import Driver
from ..headline_cluster import IS_SYNCHRONOUS, HeadlineCluster
from ..init_cluster import INIT_TIMING
from ..installed_cluster import POOLER_PORT
from ..job import Environment, Job
from ..managers import Manager, Patroni, Tamada
from ..model import BenchError, Sample, Settings, System
from ..network import VIP, Host
from ..pgbench import Load
from ..usage import idle_usage
from ..waiting import random_phase, wait_for

PREFIX = "headline-"
SWITCHOVERS = 5
KEPT_WAL_MIB, SEGMENT_MIB = 2048, 16
# Between the first returns and those that they are compared with.
FAILOVERS = 10
WAL_MIB = "select sum(size) / 2^20 from pg_ls_waldir()"
IS_ARCHIVED = "select 1 where not exists (select from pg_ls_archive_statusdir() where name like '%.ready')"
TIMEOUT = 3600
WITNESS_ROUND_TRIP = 0.04
# What `tamada init` wrote up to release 0.5.0.
SHORT_TTL = Timing(ttl=3, loop_wait=1, retry_timeout=1)
# In seconds. Bisection needs four steps for these.
OUTAGES = (0.5, 1, 1.5, 2, 2.5, 3, 3.5, 4, 5, 6, 7, 8, 9, 10, 12)
# Of one length: for a step of the bisection, and in all for the result.
OUTAGES_PER_STEP, OUTAGES_PER_RESULT = 2, 10
# Patroni demotes after `retry_timeout`, so for the outages it gets the longest that its `ttl` allows.
PATIENT_TIMING = replace(COMMON_TIMING, retry_timeout=9)
# With these, a session survives a silent link for minutes. After an outage it retransmits within RESUME_SECONDS.
NO_TCP_TIMEOUTS = "tcp_user_timeout=0 keepalives=0"
RESUME_SECONDS = 20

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

        primary = wait_for("the cluster is ready", find, 300, interval=0.3)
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

    def lost_hosts_at_short_ttl(self, runs: int) -> Iterator[Values]:
        self.manager.set_timing(SHORT_TTL)
        yield from self.lost_hosts(runs)
        self.manager.set_timing(self.cluster.timing)

    def lost_hosts_with_distant_witness(self, runs: int) -> Iterator[Values]:
        link = DelayedLink(self.cluster.dcs_host, delay=WITNESS_ROUND_TRIP)
        for values in self.lost_hosts(runs):
            yield values | {"round_trip_s": self._witness_round_trip()}
        link.remove()

    def _witness_round_trip(self) -> float:
        def refusal() -> float:
            with self.cluster.app.entered(), suppress(ConnectionRefusedError):
                began = time.monotonic()
                socket.create_connection((self.cluster.dcs_host.address, CLOSED_PORT), timeout=10).close()
            return time.monotonic() - began

        # The first also waits for ARP.
        return min(refusal(), refusal())

    def _outlasts(self, seconds: float, timing: Timing) -> bool:
        """Whether a session on the virtual IP survives an outage of the primary's link without an error."""
        primary, login = self._ready(), f"{self.cluster.login} {NO_TCP_TIMEOUTS}"
        with Writer(self.cluster.app, VIP, POSTGRES_PORT, interval=0.05, login=login) as writer:
            random_phase(timing.loop_wait)
            began = time.monotonic()
            primary.host.disconnect()
            time.sleep(seconds)
            primary.host.connect()
            # A leader that has not renewed its lock by then has stopped.
            time.sleep(max(0, began + timing.ttl - time.monotonic()))
            has_survived = not writer.failed_transactions and writer.try_to_commit(RESUME_SECONDS)
        has_survived = has_survived and not writer.failed_transactions
        print(f"outage of {seconds:g} s: {'no stop' if has_survived else 'stop'}", file=sys.stderr)
        self._require_rows(self._ready(), writer)
        return has_survived

    def longest_outage(self, timing: Timing) -> float:
        """Bisects OUTAGES, and then steps down to the first length that causes no stop in many more outages."""

        def stops(seconds: float, count: int = OUTAGES_PER_STEP) -> bool:
            return not all(self._outlasts(seconds, timing) for _ in range(count))

        remaining = OUTAGES_PER_RESULT - OUTAGES_PER_STEP
        for seconds in reversed(OUTAGES[: bisect_left(OUTAGES, True, key=stops)]):
            if not stops(seconds, remaining):
                return seconds
            remaining = OUTAGES_PER_RESULT
        return 0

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
    """The floor and the baseline have as many as Tamada."""
    if event == "outage":
        return 1
    ours = {
        **dict.fromkeys(("switchover", "pooler"), max(settings.runs, SWITCHOVERS)),
        **dict.fromkeys(("lost-host", "distant-witness", "short-ttl"), 2 * settings.runs),
        "fast-failover": settings.failovers,
        "return-between": FAILOVERS - settings.runs,
    }
    return ours.get(event, settings.runs) if system is System.TAMADA else settings.runs


class Subject(StrEnum):
    TAMADA = "tamada"
    # An earlier binary, on the cluster that its own `tamada init` sets up.
    BASELINE = "baseline"
    FLOOR = "floor"
    PEER = "peer"

    @property
    def system(self) -> System:
        return System.PEER if self is Subject.PEER else System.TAMADA

    def case(self, event: str) -> str:
        return PREFIX + event + (f"-{self}" if self in (Subject.BASELINE, Subject.FLOOR) else "")


def _start(subject: Subject, env: Environment, *, has_tables: bool = True) -> Events:
    cluster = HeadlineCluster(env.with_baseline() if subject is Subject.BASELINE else env, has_tables=has_tables)
    if subject is not Subject.BASELINE and cluster.timing != INIT_TIMING:
        raise BenchError(f"`tamada init` wrote {cluster.timing}, but the labels and the floor have {INIT_TIMING}")
    others: dict[Subject, Callable[[HeadlineCluster], Manager]] = {Subject.FLOOR: BareScript, Subject.PEER: Patroni}
    return Events(cluster, others.get(subject, Tamada)(cluster))


def _events(subject: Subject, events: Events) -> Iterator[tuple[str, Callable[[int], Iterator[Values]]]]:
    if subject is not Subject.FLOOR:
        yield "idle", events.idle
    yield "switchover", events.switchovers
    yield "pooler", events.pooled_switchovers
    # The baseline's lost hosts count for the row that has its `ttl`.
    yield "short-ttl" if events.cluster.timing == SHORT_TTL else "lost-host", events.lost_hosts
    if subject is not Subject.PEER:
        with events.manager.fast_failover():
            yield "fast-failover", events.lost_hosts
    if subject in (Subject.TAMADA, Subject.PEER):
        yield "distant-witness", events.lost_hosts_with_distant_witness
    if subject is Subject.TAMADA:
        yield "short-ttl", events.lost_hosts_at_short_ttl
    events.keep_wal()
    yield "return", events.returns
    if subject in (Subject.TAMADA, Subject.BASELINE):
        yield "return-between", events.returns
        yield "return-later", events.returns


def _measure(subject: Subject, env: Environment) -> Iterator[Sample]:
    for event, repeat in _events(subject, _start(subject, env)):
        for values in repeat(runs(event, subject.system, env.settings)):
            yield Sample(subject.case(event), subject.system, values)


def _outages(subject: Subject, env: Environment) -> Iterator[Sample]:
    events = _start(subject, env, has_tables=False)
    timing = PATIENT_TIMING if subject is Subject.PEER else INIT_TIMING
    if subject is Subject.PEER:
        events.manager.set_timing(timing)
    yield Sample(subject.case("outage"), subject.system, {"outage_s": events.longest_outage(timing)})


def stages(systems: Collection[System], *, has_baseline: bool) -> list[list[Job]]:
    """The searches for the longest outage use empty databases in memory."""
    subjects = [s for s in Subject if s.system in systems and (has_baseline or s is not Subject.BASELINE)]
    searched = [subject for subject in subjects if subject in (Subject.TAMADA, Subject.PEER)]
    return [
        *([Job(f"{PREFIX}{s}", partial(_measure, s), timeout=TIMEOUT)] for s in subjects),
        *([Job(f"{PREFIX}outage-{s}", partial(_outages, s), in_memory=True, timeout=TIMEOUT)] for s in searched),
    ]
