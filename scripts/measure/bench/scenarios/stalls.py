"""The write gap when the primary hangs instead of failing, with the configuration of `tamada init`."""

import os
import signal
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from enum import StrEnum

from ..client import ImpatientWriter, Writer
from ..cluster import POSTGRES_PORT, Member
from ..init_cluster import InitCluster, OnDisk
from ..job import Environment
from ..model import Sample, System
from ..usage import process_name
from ..waiting import random_phase

# A stall is repaired after this time, if writes have not resumed.
REPAIR_AFTER_SECONDS = 60


class PrimaryFault(StrEnum):
    DATA = "data-disk"
    WAL = "wal-disk"
    PROCESSES = "processes"


@contextmanager
def stopped(pids: Sequence[int]) -> Iterator[None]:
    def send(number: signal.Signals) -> None:
        for pid in pids:
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    send(signal.SIGSTOP)
    try:
        yield
    finally:
        send(signal.SIGCONT)


def _until_writes_resume(cluster: InitCluster, writer: Writer, fault: AbstractContextManager[None]) -> dict[str, float]:
    with writer:
        random_phase(cluster.timing.loop_wait)
        with fault:
            writer.try_to_commit(REPAIR_AFTER_SECONDS)
        writer.wait_for_commits()
    cluster.wait_until_healthy()
    return {"gap_s": writer.longest_gap(), "lost_commits": writer.lost_commits(cluster)}


@contextmanager
def _server_stopped(member: Member) -> Iterator[None]:
    with stopped([pid for pid in member.host.pids() if process_name(pid) == "postgres"]):
        yield


def primary_hangs(fault: PrimaryFault, system: System, env: Environment) -> Iterator[Sample]:
    on_disk = {PrimaryFault.DATA: OnDisk.DATA, PrimaryFault.WAL: OnDisk.WAL}.get(fault, OnDisk.NOTHING)
    cluster = InitCluster(env, system, on_disk)
    cluster.bootstrap()
    for _ in range(env.settings.runs):
        primary = cluster.wait_for_quorum()
        hang = _server_stopped(primary) if fault is PrimaryFault.PROCESSES else cluster.disks[primary.host].hung()
        writer = ImpatientWriter(cluster.app, cluster.addresses(), POSTGRES_PORT)
        yield Sample(f"primary-hangs-{fault}", system, _until_writes_resume(cluster, writer, hang))
