"""The rows of the result table with their targets, and the table in Markdown."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

from .model import Sample, Settings, System


@dataclass(frozen=True)
class Target:
    # None stands for the peer's figure.
    limit: float | None
    is_minimum: bool = False


@dataclass(frozen=True)
class Row:
    title: str
    case: str
    metric: str
    unit: str = ""
    target: Target | None = None
    # The peer's name. Without one, the row has no figure for the peer.
    peer: str = ""
    # A target of zero applies to the worst repetition or the sum, because a median would hide a failure.
    summarize: Callable[[Sequence[float]], float] = median


ZERO = Target(0)
AT_LEAST_THE_PEER = Target(None, is_minimum=True)
WITH_VIP = "Patroni + vip-manager"
WITH_HAPROXY = "Patroni + HAProxy"
WITH_POOLER = "Patroni + vip-manager + PgBouncer"


def _pooled(title: str, case: str) -> list[Row]:
    return [
        Row(f"{title}: failed transactions, in all", case, "failed_transactions", "", ZERO, WITH_POOLER, sum),
        Row(f"{title}: longest pause", case, "gap_s", "s", Target(0.5), WITH_POOLER, max),
        Row(f"{title}: median pause", case, "gap_s", "s", None, WITH_POOLER),
    ]


def _overlap(title: str, fault: str, target: Target | None = ZERO) -> Row:
    return Row(f"VIP on two hosts, {title}: worst run", f"vip-overlap-{fault}", "overlap_s", "s", target, WITH_VIP, max)


ROWS = [
    Row("Switchover, VIP: write gap", "switchover-vip", "gap_s", "s", Target(0.4), WITH_VIP),
    Row("Switchover, router: write gap", "switchover-router", "gap_s", "s", Target(0.3), WITH_HAPROXY),
    Row(
        "Switchover, router: refused connections, in all",
        "switchover-router",
        "refused_connections",
        "",
        ZERO,
        WITH_HAPROXY,
        sum,
    ),
    *_pooled("Switchovers, PgBouncer on the router", "pgbouncer-router"),
    *_pooled("Switchovers, PgBouncer on the VIP", "pgbouncer-vip"),
    Row("Silent host, router: write gap", "silent-host-router", "gap_s", "s", Target(5)),
    Row("Silent host, VIP: write gap", "silent-host-vip", "gap_s", "s", Target(5)),
    Row("Silent host, VIP: write gap, 100 ms handshake timeout", "silent-host-vip", "short_handshake_gap_s", "s"),
    _overlap("agent killed", "agent-killed"),
    _overlap("only Patroni killed", "patroni-killed", None),
    _overlap("agent frozen", "agent-frozen"),
    _overlap("only Patroni frozen", "patroni-frozen", None),
    _overlap("host partitioned", "partitioned"),
    _overlap("DCS down", "dcs-down"),
    Row("`pgbench -S -c 16`", "throughput", "select_tps", "tps", AT_LEAST_THE_PEER, "HAProxy"),
    Row("`pgbench -S -c 16`: proxy's CPU time per transaction", "throughput", "select_cpu_us", "µs", None, "HAProxy"),
    Row("`COPY`", "throughput", "copy_mib_per_s", "MiB/s", AT_LEAST_THE_PEER, "HAProxy"),
    Row("`COPY`: proxy's CPU time per GiB", "throughput", "copy_cpu_s_per_gib", "s", None, "HAProxy"),
    Row("Idle connections: number held", "idle", "connections", "", None, "HAProxy", min),
    Row("Idle connections: PSS, scaled to 10,000", "idle", "pss_mib_per_10000", "MiB", Target(100), "HAProxy"),
    Row("Idle connections: `/primary` p99", "idle", "check_p99_ms", "ms"),
    Row("Idle connections: what they add to that", "idle", "check_p99_added_ms", "ms", Target(2)),
    Row("Idle connections: failed checks, in all", "idle", "failed_checks", "", ZERO, summarize=sum),
    # The lease lasts 4 s and is renewed after a third at the latest, so etcd reports at least 2 whole seconds.
    Row(
        "Idle connections: least time left of the 4 s lease",
        "idle",
        "lease_left_s",
        "s",
        Target(2, True),
        summarize=min,
    ),
]


def _format(value: float, unit: str) -> str:
    return f"{value:,.0f} {unit}".strip() if value >= 100 else f"{value:.3g} {unit}".strip()


def _target(row: Row) -> str:
    if row.target is None:
        return ""
    if row.target == ZERO:
        return "0"
    limit = row.peer if row.target.limit is None else _format(row.target.limit, row.unit)
    return f"{'≥' if row.target.is_minimum else '≤'} {limit}"


def _verdict(row: Row, ours: list[float], peers: list[float], expected: int) -> str:
    if row.target is None or not ours:
        return ""
    limit = row.target.limit
    if len(ours) < expected or (limit is None and len(peers) < expected):
        return "incomplete"
    excess = row.summarize(ours) - (row.summarize(peers) if limit is None else limit)
    shortfall = -excess if row.target.is_minimum else excess
    return f"**missed** by {_format(shortfall, row.unit)}" if shortfall > 0 else "met"


def _figure(row: Row, values: list[float], expected: int) -> str:
    if not values:
        return ""
    return _format(row.summarize(values), row.unit) + (
        f" ({len(values)} of {expected} runs)" if len(values) < expected else ""
    )


def table(samples: list[Sample], settings: Settings) -> str:
    """Rows without a sample are left out."""
    lines = ["| Scenario | Target | Tamada | Result | Peer |", "|---|---|---|---|---|"]
    for row in ROWS:
        ours, peers = (
            [sample.values[row.metric] for sample in samples if (sample.case, sample.system) == (row.case, system)]
            for system in (System.TAMADA, System.PEER)
        )
        expected = settings.switchovers if row.case.startswith("pgbouncer") else settings.runs
        peer = f"{_figure(row, peers, expected)} ({row.peer})" if peers and row.peer else ""
        if ours or peer:
            cells = [row.title, _target(row), _figure(row, ours, expected), _verdict(row, ours, peers, expected), peer]
            lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines) + "\n"
