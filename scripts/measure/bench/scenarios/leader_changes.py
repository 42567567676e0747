"""Switchovers and lost hosts on the database of `real-size`. Runs of Tamada and of a bare script alternate."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from functools import partial
from random import randrange

from .. import proxies
from ..application import Application
from ..bare_pair import PROBE_INTERVAL, BarePair, without_agents
from ..client import Writer
from ..cluster import POSTGRES_PORT, Member
from ..driver_cases import Driver
from ..init_cluster import InitCluster
from ..init_pooler import LOCAL, InitPooler
from ..model import BenchError, Sample, System
from ..pgbench import Load
from ..reconnecting_load import ReconnectingLoad
from ..tables import (
    CLIENTS,
    CONNECTIONS,
    DIRTY_PAGES,
    TABLES,
    UPDATE,
    UPDATES_PER_SECOND,
    pgbench_options,
)
from ..waiting import random_phase, wait_for

RUNS = 3
# No statement is slow, because PAUSE would wait for it.
FOR_DRIVERS = """create function write(number int, seconds int) returns void language sql
    as 'insert into probe values (-number - 1)'; grant all on all tables in schema public to app"""

Result = tuple[Writer, dict[str, float]]


@dataclass
class LeaderChanges:
    cluster: InitCluster
    switch_over: Callable[[], None]
    # Waits until the member is a synchronous standby.
    rejoin: Callable[[Member], None]

    def _compare(self, name: str, measure: Callable[[Member, BarePair | None], Result]) -> Iterator[Sample]:
        for is_floor in (False, True) * RUNS:
            primary = self.cluster.wait_for_quorum()
            # No run inherits a checkpoint or a restartpoint from the one before.
            for member in (primary, *self.cluster.replicas(primary)):
                self.cluster.sql(member, "checkpoint")
            with without_agents(self.cluster) if is_floor else nullcontext() as pair:
                writer, values = measure(primary, pair)
            case = f"at-size-{name}-floor" if is_floor else f"at-size-{name}"
            if lost := writer.lost_commits(self.cluster):
                raise BenchError(f"{case}: {lost} commits are lost")
            yield Sample(case, System.TAMADA, values)
            self.rejoin(primary)

    def _dirty_pages(self, primary: Member, writer: Writer) -> float:
        """Returns the time from which a gap counts."""
        self.cluster.sql(primary, DIRTY_PAGES)
        writer.wait_for_commits()
        return time.monotonic()

    def switchovers(self) -> Iterator[Sample]:
        return self._compare("switchover", self._switchover)

    def _switchover(self, primary: Member, pair: BarePair | None) -> Result:
        def update() -> str:
            return UPDATE.format(randrange(TABLES))

        # The writer connects last, because a shutdown ends the newest session first.
        with (
            ReconnectingLoad(self.cluster.app, primary.host.address, CONNECTIONS, UPDATES_PER_SECOND, update) as load,
            Writer(self.cluster.app, self.cluster.addresses(), POSTGRES_PORT) as writer,
        ):
            load.primary = lambda: writer.server
            began = self._dirty_pages(primary, writer)
            if pair:
                pair.switch_over()
                pair.follow()
            else:
                self.switch_over()
            writer.wait_for_commits()
            last, first = writer.change_of_server()
            recovered = wait_for("the throughput is back", partial(load.recovered_at, first))
            return writer, {"gap_s": max(first - last, writer.longest_gap(began)), "recovery_s": recovered - last}

    def pooled_switchovers(self) -> Iterator[Sample]:
        pooler, installed = InitPooler(self.cluster), self.cluster.env.settings.drivers
        assert installed
        self.cluster.sql(self.cluster.wait_for_primary(), FOR_DRIVERS)
        with ExitStack() as running:
            applications = [
                running.enter_context(Application(pooler.host, driver, installed, pooler.url, "write"))
                for driver in Driver
            ]
            yield from self._compare("pooler", partial(self._pooled_switchover, pooler, applications))
        pooler.remove()
        self.cluster.sql(self.cluster.wait_for_primary(), "drop function write; drop owned by app; drop user app")

    def _pooled_switchover(
        self, pooler: InitPooler, applications: list[Application], primary: Member, pair: BarePair | None
    ) -> Result:
        def errors() -> int:
            return sum(len(application.errors()) for application in applications)

        def are_connected() -> bool:
            return sum("pgbench" in row for row in pooler.console.execute("SHOW CLIENTS")) >= CONNECTIONS

        pooler.send_to(primary if pair else None)
        options, earlier = pgbench_options(self.cluster.env), errors()
        load = Load(
            self.cluster, LOCAL, POSTGRES_PORT, *options, clients=CONNECTIONS, host=pooler.host, login=pooler.login
        )
        wait_for("the clients have connected", are_connected, interval=0.5)
        with Writer(pooler.host, LOCAL, POSTGRES_PORT, login=pooler.login) as writer:
            began = self._dirty_pages(primary, writer)
            if pair:
                pair.switch_over(before_stop=lambda: pooler.console.execute("PAUSE"))
                pooler.send_to(pair.new)
                pooler.console.execute("RESUME")
                pair.follow()
            else:
                self.switch_over()
            ended = time.monotonic()
            wait_for("the applications are served", lambda: all(each.is_served(ended) for each in applications))
        gap = max(writer.longest_gap(began), *(each.longest_gap(began) for each in applications))
        failed = errors() - earlier + load.abort() + writer.failed_transactions + writer.refused_connections
        # The router loses its primary when the agents stop.
        pooler.send_to(self.cluster.replicas(primary)[0])
        return writer, {"gap_s": gap, "errors": failed}

    def lost_hosts(self) -> Iterator[Sample]:
        self.cluster.edit_config({"fast_failover": True})
        router = proxies.start_router(self.cluster, self.cluster.app)
        yield from self._compare("lost-host", self._lost_host)
        router.process.kill()
        router.process.wait()
        self.cluster.edit_config({"fast_failover": None})

    def _lost_host(self, primary: Member, pair: BarePair | None) -> Result:
        cluster, host = self.cluster, primary.host
        load = Load(cluster, host.address, POSTGRES_PORT, *pgbench_options(cluster.env), clients=CONNECTIONS)
        wait_for("the clients have connected", lambda: int(cluster.sql(primary, CLIENTS)) == CONNECTIONS, interval=0.5)
        if not pair:
            wait_for("fast failover is in force", lambda: "fast failover is in force" in cluster.output("why"))
        address, port = (host.address, POSTGRES_PORT) if pair else (cluster.app.address, proxies.ROUTER_PORT)
        with Writer(cluster.app, address, port) as writer, ThreadPoolExecutor() as script:
            pids = host.pids()
            began = self._dirty_pages(primary, writer)
            first_commit = script.submit(pair.take_over) if pair else None
            random_phase(PROBE_INTERVAL)
            host.disconnect()
            # The processes are killed later. Their exit would take the processors that the hosts share.
            for pid in pids:
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGSTOP)
            if first_commit:
                gap = first_commit.result() - writer.last_commit()
            else:
                writer.wait_for_commits()
                gap = writer.longest_gap(began)
            load.kill()
            primary.kill()
            host.connect()
        return writer, {"gap_s": gap}
