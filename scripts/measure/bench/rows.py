"""The rows of the result tables, with their targets."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

from .dcs import Dcs
from .init_cluster import INIT_TIMING
from .plan import LOAD_TIMINGS, SHORTEST_TIMINGS


@dataclass(frozen=True)
class Target:
    # None stands for `share` times the other figure of the row.
    limit: float | None
    is_minimum: bool = False
    share: float = 1
    # The target is also met at this multiple of the other figure.
    or_share: float = 0
    # The target is also met this far above the other figure.
    or_margin: float = 0


@dataclass(frozen=True)
class Row:
    title: str
    case: str
    metric: str
    unit: str = ""
    target: Target | None = None
    # What Tamada is compared with. Without it, the row has no other figure.
    other: str = ""
    # A target of zero applies to the worst repetition or the sum, because a median would hide a failure.
    summarize: Callable[[Sequence[float]], float] = median
    # The other figure is Tamada's own in this case, and not the peer's.
    other_case: str = ""


ZERO = Target(0)
AT_LEAST_THE_PEER = Target(None, is_minimum=True)
WITH_VIP = "Patroni + vip-manager"
WITH_HAPROXY = "Patroni + HAProxy"
WITH_POOLER = "Patroni + vip-manager + PgBouncer"


def _pooled(title: str, case: str) -> list[Row]:
    return [
        Row(f"{title}: failed transactions, in all", case, "failed_transactions", "", ZERO, WITH_POOLER, sum),
        Row(f"{title}: longest pause", case, "gap_s", "s", Target(0.4), WITH_POOLER, max),
        Row(f"{title}: median pause", case, "gap_s", "s", None, WITH_POOLER),
    ]


def _overlap(title: str, fault: str, target: Target | None = ZERO) -> Row:
    return Row(f"VIP on two hosts, {title}: worst run", f"vip-overlap-{fault}", "overlap_s", "s", target, WITH_VIP, max)


ROUTING = [
    Row("Switchover, VIP: write gap", "switchover-vip", "gap_s", "s", Target(0.4), WITH_VIP),
    Row("Switchover, router: write gap", "switchover-router", "gap_s", "s", Target(0.25), WITH_HAPROXY),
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

DCS_NAMES = {
    Dcs.ETCD3: "etcd v3",
    Dcs.ETCD2: "etcd v2",
    Dcs.CONSUL: "Consul",
    Dcs.ZOOKEEPER: "ZooKeeper",
    Dcs.EXHIBITOR: "Exhibitor",
    Dcs.KUBERNETES: "Kubernetes",
    Dcs.EMBEDDED: "Embedded store",
}


def _on_dcs(dcs: Dcs) -> list[Row]:
    name, shortest = DCS_NAMES[dcs], SHORTEST_TIMINGS[dcs].ttl
    fifth, no_slower = (None, None) if dcs is Dcs.EMBEDDED else (Target(None, share=0.2), Target(None))
    return [
        Row(f"**{name}**: switchover", f"switchover-{dcs}", "gap_s", "s", fifth, "Patroni"),
        Row("host lost", f"host-lost-{dcs}", "gap_s", "s", no_slower, "Patroni"),
        Row(f"host lost at `ttl` {shortest:g}", f"shortest-ttl-{dcs}", "gap_s", "s"),
        Row("memory of agent and guard", f"switchover-{dcs}", "pss_mib", "MiB", Target(12), "Patroni"),
    ]


def _host_lost_in_mode(mode: str) -> list[Row]:
    case, title = f"host-lost-synchronous-{mode}", f"Host lost at `ttl` 5, `synchronous_mode: {mode}`"
    lost = Row("commits lost, in all", case, "lost_commits", "", None if mode == "off" else ZERO, summarize=sum)
    return [Row(title, case, "gap_s", "s", Target(5)), lost]


def _under_load(ttl: float) -> list[Row]:
    case = f"false-failovers-{ttl:g}"
    return [
        Row(f"**`ttl` {ttl:g}**: failovers", case, "new_timelines"),
        Row("times that the clients lost the primary", case, "interruptions"),
        Row("transactions", case, "tps", "tps"),
        Row("the machine's CPU use", case, "busy_percent", "%"),
    ]


def _scaled(title: str, job: str, usual: int, metric: str, unit: str, share: float) -> Row:
    target = Target(None, share=share)
    return Row(title, f"{job}-{10 * usual}", metric, unit, target, f"{usual} {job}", other_case=f"{job}-{usual}")


def _primary_hangs(title: str, fault: str) -> list[Row]:
    case = f"primary-hangs-{fault}"
    return [
        Row(f"**{title}**: longest write gap", case, "gap_s", "s", Target(15), "Patroni", max),
        Row("commits lost, in all", case, "lost_commits", "", ZERO, "Patroni", sum),
    ]


def _standby_stalls(title: str, mode: str) -> Row:
    target = Target(INIT_TIMING.ttl + 1)
    return Row(f"**{title}**: longest write gap", f"standby-stalls-{mode}", "gap_s", "s", target, "Patroni", max)


def _minority(title: str, fault: str) -> list[Row]:
    case = f"minority-{fault}"
    return [
        Row(f"**{title}**: longest write gap", case, "gap_s", "s", Target(1), "Patroni", max),
        Row("restarts and failovers of the primary, in all", case, "restarts", "", ZERO, "Patroni", sum),
    ]


STALLS = [
    *_primary_hangs("The primary's data disk hangs", "data-disk"),
    *_primary_hangs("Only its `pg_wal` hangs", "wal-disk"),
    *_primary_hangs("All processes of its server stop", "processes"),
    _standby_stalls("The synchronous standby stalls, in mode `on`", "on"),
    _standby_stalls("Both standbys stall, in mode `quorum`", "quorum"),
    *_minority("One link is cut", "link"),
    *_minority("One replica's disk hangs", "disk"),
    Row("**Disk, CPU and connections saturated**: failovers", "saturated", "new_timelines", "", ZERO, "Patroni"),
    Row("times that the clients lost the primary", "saturated", "interruptions", "", None, "Patroni"),
    Row("changes of `synchronous_standby_names`", "saturated", "sync_changes", "", None, "Patroni"),
    Row("the machine's CPU use", "saturated", "busy_percent", "%"),
    Row("**Idle agent**: CPU time", "idle-agent", "cpu_ms_per_s", "ms/s", Target(None), "Patroni"),
    Row(
        "the same, beside an earlier release",
        "idle-compared",
        "cpu_ms_per_s",
        "ms/s",
        Target(None, share=1.1),
        "earlier release",
        other_case="idle-baseline",
    ),
    Row("the same, with one node of the DCS", "idle-agent", "with_dcs_ms_per_s", "ms/s", None, "Patroni + etcd"),
    Row("the busiest agent", "idle-agent", "most_cpu_ms_per_s", "ms/s", None, "Patroni"),
    Row("floor: a query and a lease renewal per second", "idle-routers", "agent_floor", "ms/s"),
    Row("**Idle leader, with a router on each member**: CPU time", "idle-routers", "cpu_ms_per_s", "ms/s", Target(10)),
    Row("floor: also three checks sent and three answered", "idle-routers", "floor", "ms/s"),
    Row("each further router from `init client`", "idle-further-client", "cpu_ms_per_s", "ms/s", Target(1)),
    Row("each further router on the DCS", "idle-further-dcs", "cpu_ms_per_s", "ms/s", Target(1)),
    Row("one check answered by a Python loop", "idle-routers", "router_floor", "ms/s"),
]


def _latency(title: str, metric: str) -> Row:
    return Row(title, "commit-latency-on", metric, "ms", None, "asynchronous", other_case="commit-latency-local")


def _upgrade(title: str, database: str) -> list[Row]:
    case = f"upgrade-{database}"
    return [
        Row(f"**{title}**: longest write pause", case, "gap_s", "s", Target(10), summarize=max),
        Row("failed transactions, in all", case, "failed_transactions", "", ZERO, summarize=sum),
        Row("commits lost, in all", case, "lost_commits", "", ZERO, summarize=sum),
    ]


def _upgrade_pause(title: str, case: str) -> Row:
    return Row(title, case, "gap_s", "s", Target(8, or_margin=1.5), "floor", other_case="upgrade-floor")


MAJOR_UPGRADE = [
    *_upgrade("100 tables, 100 MiB", "small"),
    *_upgrade("100 tables, 2 GiB", "large"),
    _upgrade_pause("**2,000 tables, 500 connections**: write pause", "upgrade-tables"),
    Row("`pg_upgrade` alone, in the floor", "upgrade-floor", "pg_upgrade_s", "s"),
    Row("commits lost, in all", "upgrade-tables", "lost_commits", "", ZERO, summarize=sum),
    Row("**5,000 tables, 20,000 files**: write pause", "upgrade-many-files", "gap_s", "s"),
    Row("peak memory of an agent", "upgrade-many-files", "peak_rss_mib", "MiB", Target(100), summarize=max),
    Row("**`--abort`**: until writable", "upgrade-ways-back", "abort_s", "s", Target(5)),
    Row("**`--rollback`**: until writable", "upgrade-ways-back", "rollback_s", "s", Target(5)),
]

FAST_FAILOVER = [
    Row("**Silent host**: median write gap", "fast-failover", "gap_s", "s", Target(0.8)),
    Row("the same, beside Patroni", "fast-failover", "gap_s", "s", Target(None, share=0.05), WITH_HAPROXY),
    Row("longest write gap", "fast-failover", "gap_s", "s", Target(1.2), WITH_HAPROXY, max),
    Row("commits lost, in all", "fast-failover", "lost_commits", "", ZERO, "Patroni", sum),
    Row("from its return until it streams", "fast-failover", "rejoin_s", "s", Target(3), "Patroni"),
    Row("**With 16 MB WAL segments**: median write gap", "fast-failover-later", "gap_s", "s", Target(0.8)),
    Row("longest write gap", "fast-failover-later", "gap_s", "s", Target(1.2), summarize=max),
    Row("commits lost, in all", "fast-failover-later", "lost_commits", "", ZERO, summarize=sum),
    Row("**CPU overload**: takeovers", "false-alarms-overload", "new_timelines", "", ZERO),
    Row("**1 % loss and 2 ms of delay**: takeovers", "false-alarms-loss", "new_timelines", "", ZERO),
    Row("**Idle**: CPU time of the busiest member", "idle-fast-failover", "most_cpu_ms_per_s", "ms/s", Target(4)),
]


def _step(title: str, step: str, *, has_gap: bool = True) -> list[Row]:
    case = f"real-size-{step}"
    return [Row(title, case, "seconds", "s"), *([Row("longest write gap", case, "gap_s", "s")] if has_gap else [])]


REAL_SIZE = [
    Row("Size of the database", "real-size", "size_gib", "GiB"),
    *_step("**Clone**, until it is a synchronous standby", "clone"),
    *_step("**Switchover**, until the former primary is one", "switchover"),
    *_step("**Failover** from a silent host", "failover"),
    *_step("**Crash recovery and rewind** of that host", "rewind"),
    *_step("**`backups setup`**: rolling restart and full backup", "backup"),
    *_step("**`pitr`**, until both members run", "pitr", has_gap=False),
    *_step("**`upgrade`**, with its check and the statistics", "upgrade", has_gap=False),
    _upgrade_pause("longest write gap", "real-size-upgrade"),
    Row("Commits lost, in all", "real-size", "lost_commits", "", ZERO),
    Row("Longest time without a sign of progress", "real-size", "silence_s", "s"),
    Row("Longest `fsync` on the shared disk", "real-size", "fsync_s", "s"),
]


def _flat(title: str, metric: str, unit: str = "") -> Row:
    return Row(title, "endurance-late", metric, unit, None, "early in the run", other_case="endurance-early")


ENDURANCE = [
    Row("Switchovers", "endurance", "switchovers"),
    Row("Failovers", "endurance", "failovers"),
    Row("Commits lost", "endurance", "lost_commits", "", ZERO),
    _flat("**Switchover**: write gap", "gap_s", "s"),
    _flat("the agents' CPU time", "cpu_s", "s"),
    _flat("**Agent**: anonymous memory", "agent_mib", "MiB"),
    _flat("descriptors", "agent_descriptors"),
    _flat("threads", "agent_threads"),
    _flat("**Guard**: anonymous memory", "guard_mib", "MiB"),
    _flat("descriptors", "guard_descriptors"),
    _flat("threads", "guard_threads"),
    _flat("**The store's directory**", "store_mib", "MiB"),
    _flat("`/history`", "history_kib", "KiB"),
    _flat("all other keys", "keys_kib", "KiB"),
    _flat("**Events**", "events"),
    _flat("**WAL segments**", "wal_segments"),
    _flat("**Timeline history files**, which are not flat", "history_files_mib", "MiB"),
    _flat("**Other files** in and beside the data directory", "files"),
]

SECTIONS = {
    "fast-failover": FAST_FAILOVER,
    "failover": [
        Row("PostgreSQL killed", "postmaster-killed", "gap_s", "s", None, "Patroni"),
        *(row for mode in ("off", "on", "quorum") for row in _host_lost_in_mode(mode)),
        Row("Synchronous standby killed, in mode `on`", "commit-stall-on", "gap_s", "s", None, "Patroni"),
        Row("Synchronous standby killed, in mode `quorum`", "commit-stall-quorum", "gap_s", "s", None, "Patroni"),
        Row("etcd frozen, in failsafe mode: failed writes", "dcs-outage-failsafe-on", "failed_writes", "", ZERO),
        Row("etcd frozen, without failsafe mode: writes stop after", "dcs-outage-failsafe-off", "last_write_s", "s"),
        Row("time from its return to the first write", "dcs-outage-failsafe-off", "resumed_s", "s"),
    ],
    "dcs": [row for dcs in Dcs for row in _on_dcs(dcs)],
    "resources": [
        Row("Memory of an idle agent and its guard, on etcd", "resources-etcd3", "pss_mib", "MiB", None, "Patroni"),
        Row("CPU time, on etcd", "resources-etcd3", "cpu_ms_per_s", "ms/s", None, "Patroni"),
        Row("Memory, with a voter of the embedded store", "resources-raft", "pss_mib", "MiB"),
        Row("CPU time, with a voter: mean of the members", "resources-raft", "cpu_ms_per_s", "ms/s", Target(2)),
        Row("CPU time, with a voter: the Raft leader", "resources-raft", "most_cpu_ms_per_s", "ms/s"),
        Row("`GET /primary` on 16 connections", "responses", "checks_per_s", "per s", None, "Patroni"),
        Row("`tamadactl list`", "responses", "list_ms", "ms", None, "patronictl"),
    ],
    "false-failovers": [row for timing in LOAD_TIMINGS for row in _under_load(timing.ttl)],
    # A member reads all member keys, so its work may grow with the cluster. Other clusters should not affect it.
    "scale": [
        _scaled("**30 members**: memory of each agent", "members", 3, "pss_mib", "MiB", 10),
        _scaled("CPU time of each agent", "members", 3, "cpu_ms_per_s", "ms/s", 10),
        _scaled("switchover", "members", 3, "gap_s", "s", 3),
        _scaled("`tamadactl list`", "members", 3, "list_ms", "ms", 10),
        _scaled("**100 clusters**: memory of each agent", "clusters", 10, "pss_mib", "MiB", 1.2),
        _scaled("CPU time of each agent", "clusters", 10, "cpu_ms_per_s", "ms/s", 1.2),
        _scaled("etcd's memory", "clusters", 10, "etcd_pss_mib", "MiB", 10),
        _scaled("etcd's CPU time", "clusters", 10, "etcd_cpu_ms_per_s", "ms/s", 10),
        _scaled("`tamadactl list`", "clusters", 10, "list_ms", "ms", 10),
    ],
    "routing": ROUTING,
    "stalls": STALLS,
    "major-upgrade": MAJOR_UPGRADE,
    "real-size": REAL_SIZE,
    "endurance": ENDURANCE,
    "commit-latency": [_latency("`pgbench -c 1`: latency", "ms_1"), _latency("`pgbench -c 4`: latency", "ms_4")],
}
