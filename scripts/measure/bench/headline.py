"""The short table of the README."""

from collections.abc import Sequence
from statistics import median
from typing import NamedTuple

from .model import Sample, System
from .report import Table, quantity, values


class Row(NamedTuple):
    title: str
    case: str
    # The title in the chart, if the row is drawn.
    panel: str | None = None
    metric: str = "gap_s"
    unit: str = "s"


ROWS = [
    Row(
        "Host lost, with Tamada's `fast_failover`: write gap",
        "fast-failover",
        "Host lost, with fast failover: write gap",
    ),
    Row(
        "The primary's disk hangs for a minute: write gap",
        "primary-hangs-data-disk",
        "Disk hangs for a minute: write gap",
    ),
    Row("Switchover: write gap", "switchover-etcd3", "Switchover: write gap"),
    Row("PostgreSQL killed: write gap", "postmaster-killed", "PostgreSQL killed: write gap"),
    Row("Host lost at `ttl` 20, Patroni's minimum: write gap", "host-lost-etcd3", "Host lost at ttl 20: write gap"),
    Row("Host lost at `ttl` 5: write gap", "host-lost-synchronous-off"),
    Row("Memory of an agent", "resources-etcd3", "Memory of an agent", "pss_mib", "MiB"),
    Row("`list` command", "responses", None, "list_ms", "ms"),
]


def table(samples: Sequence[Sample]) -> Table:
    rows = []
    for row in ROWS:
        measured = (values(samples, row.case, row.metric, system) for system in (System.TAMADA, System.PEER))
        rows.append([row.title, *(quantity(median(runs), row.unit) if runs else "" for runs in measured)])
    return rows
