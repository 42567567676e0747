"""The short table of the README."""

from collections.abc import Sequence
from statistics import median

from .model import Sample, System
from .report import Table, quantity, values

# Title, case, metric and unit.
ROWS = [
    ("Host lost, with Tamada's `fast_failover`: write gap", "fast-failover", "gap_s", "s"),
    ("The primary's disk hangs for a minute: write gap", "primary-hangs-data-disk", "gap_s", "s"),
    ("Switchover: write gap", "switchover-etcd3", "gap_s", "s"),
    ("PostgreSQL killed: write gap", "postmaster-killed", "gap_s", "s"),
    ("Host lost at `ttl` 20, Patroni's minimum: write gap", "host-lost-etcd3", "gap_s", "s"),
    ("Host lost at `ttl` 5: write gap", "host-lost-synchronous-off", "gap_s", "s"),
    ("Memory of an agent", "resources-etcd3", "pss_mib", "MiB"),
    ("`list` command", "responses", "list_ms", "ms"),
]


def table(samples: Sequence[Sample]) -> Table:
    rows = []
    for title, case, metric, unit in ROWS:
        measured = (values(samples, case, metric, system) for system in (System.TAMADA, System.PEER))
        rows.append([title, *(quantity(median(runs), unit) if runs else "" for runs in measured)])
    return rows
