"""The results of the scenario `headline`: Tamada, Patroni and the floor in each row, and the targets."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

from .init_cluster import INIT_TIMING
from .model import Sample, System
from .report import Table, quantity, values

HEADER = "| | Tamada | Patroni | Floor | Limit | |\n|---|---|---|---|---|---|\n"


@dataclass(frozen=True)
class Row:
    title: str
    event: str
    metric: str
    unit: str = "s"
    summarize: Callable[[Sequence[float]], float] = median
    # The target is the larger of this, and `share` times the figure of the event `compared`.
    limit: float | None = None
    share: float = 1
    compared: str = ""

    def figure(self, samples: Sequence[Sample], event: str, system: System = System.TAMADA) -> float | None:
        measured = values(samples, f"headline-{event}", self.metric, system)
        return self.summarize(measured) if measured else None


ROWS = [
    Row("**Lost host**: write gap", "lost-host", "gap_s", limit=INIT_TIMING.ttl + 0.3),
    Row("requests that hung, in all", "lost-host", "hung", "", sum, 0),
    Row("**With `fast_failover`**: write gap", "fast-failover", "gap_s"),
    Row("the longest", "fast-failover", "gap_s", "s", max, 1, 1.2, "fast-failover-floor"),
    Row("requests that hung, in all", "fast-failover", "hung", "", sum, 0),
    Row(
        "**Switchover** with 500 connections: write gap", "switchover", "gap_s", share=1.2, compared="switchover-floor"
    ),
    Row("**Through the pooler**: longest pause of any client", "pooler", "gap_s", share=1.5, compared="pooler-floor"),
    Row("errors, in all", "pooler", "errors", "", sum, 0),
    Row("**From a lost host's boot** until it is a synchronous standby", "lost-host", "return_s"),
    Row("with 2 GiB in `pg_wal`", "return", "return_s", share=1.2, compared="return-floor"),
    Row("the same, after ten failovers", "return-later", "return_s", compared="return"),
    Row("**Idle**, on all three hosts: memory", "idle", "pss_mib", "MiB", compared="idle-baseline"),
    Row("CPU time", "idle", "cpu_ms_per_s", "ms/s", compared="idle-baseline"),
]


def _cells(row: Row, samples: Sequence[Sample]) -> list[str]:
    ours, compared = row.figure(samples, row.event), row.figure(samples, row.compared)
    limits = [limit for limit in (row.limit, compared and row.share * compared) if limit is not None]
    limit = max(limits) if limits and ours is not None else None
    figures = [ours, row.figure(samples, row.event, System.PEER), row.figure(samples, f"{row.event}-floor"), limit]
    verdict = ""
    if ours is not None and limit is not None:
        verdict = f"**missed** by {quantity(ours - limit, row.unit)}" if ours > limit else "met"
    return [row.title, *("" if figure is None else quantity(figure, row.unit) for figure in figures), verdict]


def table(samples: Sequence[Sample]) -> Table:
    return [_cells(row, samples) for row in ROWS]
