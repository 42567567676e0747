//! Every code of `why` and `doctor`. Scripts and alerts rely on them, so a released code keeps its text and meaning.
//!
//! A row has one or both of these parts, from which the manual's tables are generated:
//!
//! * `why(severity, the manual's table, meaning, what to do)`
//! * `doctor(escalation, status, when it is found)`. A rule in `tamada-diagnose` finds it. Its event, its metric
//!   and its alert need no further code.

#[cfg(test)]
mod manual;

use std::fmt;

use crate::{EventKind, Severity};

/// How a finding of `doctor` becomes an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Escalation {
    /// It is never more than a note.
    Note,
    /// At first sight, because it never passes by itself, or cannot wait.
    AtOnce,
    /// Once it has lasted for a moment.
    Lasting,
    /// Likewise, but much later while the cluster changes, because a restart, a clone or a first backup causes it too.
    Settled,
    /// Like `Lasting`, but as `restricted-finding`, because the code alone would help an attacker.
    Unnamed,
    /// The agents detect it sooner than by running `doctor`, and record this event.
    Event(EventKind),
}

macro_rules! codes {
    ($($variant:ident $text:literal
        $(why($severity:ident, $table:ident, $($explanation:literal),+))?
        $(doctor($escalation:expr, $status:literal, $found:literal))?,
    )*) => {
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Code {
            $($variant,)*
        }

        impl Code {
            pub const ALL: &[Code] = &[$(Code::$variant,)*];
            /// The codes of `why`.
            pub const DIAGNOSES: &[Code] = &[$($(codes!(@of $variant $severity),)?)*];

            pub fn text(self) -> &'static str {
                match self {
                    $(Code::$variant => $text,)*
                }
            }

            /// In `why`. A finding of `doctor` has a status of its own, which depends on the facts.
            pub fn severity(self) -> Severity {
                match self {
                    $(Code::$variant => [$(Severity::$severity,)? Severity::Warning][0],)*
                }
            }

            /// `None` if `doctor` does not have this code.
            pub fn escalation(self) -> Option<Escalation> {
                use Escalation::*;
                match self {
                    $(Code::$variant => [$(Some($escalation),)? None][0],)*
                }
            }
        }

        #[cfg(test)]
        const WHY_ROWS: &[(Code, &str, &[&str])] = &[$($((Code::$variant, stringify!($table), &[$($explanation),+]),)?)*];
        #[cfg(test)]
        const DOCTOR_ROWS: &[(Code, &str, &str)] = &[$($((Code::$variant, $status, $found),)?)*];
    };
    (@of $variant:ident $severity:ident) => {
        Code::$variant
    };
}

impl Code {
    /// `None` for a code of a later release.
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|code| code.text() == text)
    }

    /// The codes of `doctor`.
    pub fn findings() -> impl Iterator<Item = Self> {
        Self::ALL.iter().copied().filter(|code| code.escalation().is_some())
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.text())
    }
}

codes! {
    Leading "leading" why(Ok, Healthy, "The member holds the leader lock, as the primary or the standby leader."),
    Following "following" why(Ok, Healthy, "The member is a replica, and another member holds the lock."),

    AgentStarting "agent-starting" why(Info, Steps, "The agent has not made its first decision."),
    Adopting "adopting" why(Info, Steps,
        "The agent registers an [existing database](../start/adopting-postgresql.md) in the DCS."),
    Bootstrapping "bootstrapping" why(Info, Steps, "The member creates the cluster."),
    BootstrapElsewhere "bootstrap-elsewhere" why(Info, Steps,
        "Another member creates the cluster; this one will clone it."),
    Cloning "cloning" why(Info, Steps, "The member takes a base backup of another member."),
    Restoring "restoring" why(Info, Steps, "A replica method with `no_leader` creates the member."),
    Starting "starting" why(Info, Steps, "PostgreSQL starts."),
    CrashRecovery "crash-recovery" why(Info, Steps,
        "A crashed former primary replays its WAL in single-user mode, before it rejoins."),
    Restarting "restarting" why(Info, Steps, "PostgreSQL restarts, on request or to load copies of logical slots."),
    TakingLock "taking-lock" why(Info, Steps, "The member is eligible, and requests the free lock."),
    Promoting "promoting" why(Info, Steps, "The member holds the lock, and becomes the primary."),
    Demoting "demoting" why(Info, Steps, "The member gives up the lock, for example in a switchover."),
    ChangingUpstream "changing-upstream" why(Info, Steps,
        "The replica switches to another server, or waits for its promotion."),
    Rewinding "rewinding" why(Info, Steps, "`pg_rewind` runs, or waits for the leader's checkpoint."),
    RaceBackoff "race-backoff" why(Info, Steps,
        "The member waits some seconds before the leader race, for the former leader or for members that are \
         starting."),
    OtherPriority "other-priority" why(Info, Steps,
        "Another member has the same WAL and a higher `failover_priority`."),
    OtherPreferred "other-preferred" why(Info, Steps,
        "Another member goes first for a few seconds, [for its site or as the preferred \
         leader](../operate/sites.md#failover), or because this one [is not \
         equivalent](../operate/equivalent-members.md)."),
    OtherCandidate "other-candidate" why(Info, Steps, "A switchover or manual failover is meant for another member."),
    LostRace "lost-race" why(Info, Steps, "Another member took the lock first."),
    ShuttingDown "shutting-down" why(Info, Steps, "The agent was told to stop."),

    NoLeaderToClone "no-leader-to-clone" why(Warning, NoData,
        "The cluster exists in the DCS, but has no leader to clone.",
        "First [find out whether any member has the data](#no-leader-to-clone)."),
    InitializeKeyMissing "initialize-key-missing" why(Warning, NoData,
        "There is no `initialize` key, but other keys show that a cluster exists.",
        "Start a member that has the data. If there is none, `tamadactl remove`."),
    BootstrapAbandoned "bootstrap-abandoned" why(Warning, NoData, "The member that began a bootstrap has disappeared.",
        "Wait one `ttl`: the first member by name clears the key, if it may bootstrap. Otherwise `tamadactl \
         remove`."),
    MayNotBootstrap "may-not-bootstrap" why(Warning, NoData, "No cluster exists, and this member may not create one.",
        "Decide [whether the cluster should exist](#may-not-bootstrap)."),
    LeaderWithoutAddress "leader-without-address" why(Warning, NoData,
        "The leader has no member key with a usable `conn_url`.", "Check `postgresql.connect_address` on the leader."),
    CloneFailed "clone-failed" why(Warning, NoData, "Every replica method failed. The agent retries.",
        "Check the replication user, its password, the leader's `pg_hba`, and that the data volume is mounted."),
    RecoveryStopped "recovery-stopped" why(Warning, NoData,
        "A restore cannot begin, or its recovery has stopped at the target or cannot reach it.",
        "Follow the hint; [promote it, or choose another \
         target](../operate/restore-recipes.md#when-the-recovery-stops)."),
    DataRemoved "data-removed" why(Warning, NoData,
        "The leader's data directory became empty, and the member released the lock.",
        "Find out what removed or unmounted it."),
    DataUnreadable "data-unreadable" why(Warning, NoData, "The data directory cannot be read.",
        "Check the mount, the owner and the mode. In a container, compare the user IDs."),
    SystemIdInvalid "system-id-invalid" why(Warning, NoData,
        "The directory has files, but `pg_controldata` finds no system ID. Nothing is started or deleted.",
        "Check `data_dir` and the version in `bin_dir`. If the data is damaged, `tamadactl reinit`."),
    SystemIdChanged "system-id-changed" why(Warning, NoData,
        "The cluster is paused, and the data has another system ID than the cluster.",
        "Put the data back, or finish the [upgrade](../operate/major-upgrade.md#by-hand), before you resume."),

    SystemIdMismatch "system-id-mismatch" why(Fatal, Exits,
        "The data directory belongs to another cluster, often the one that the PostgreSQL package created. An agent \
         that runs a voter does not exit for stopped data.",
        "Correct `scope`, `data_dir` or [`citus.group`](../operate/citus.md#add-or-remove-a-worker), or move the \
         directory away to clone the leader. After `pg_upgrade`, see [Major \
         upgrades](../operate/major-upgrade.md#by-hand)."),
    ReplicaWithoutCluster "replica-without-cluster" why(Fatal, Exits,
        "The DCS has no cluster, and PostgreSQL runs as a replica here.", "Start the agent on the primary first."),
    BootstrapFailed "bootstrap-failed" why(Fatal, Exits,
        "`initdb`, the custom method, the first start or `post_bootstrap` failed.",
        "Start the agent again. See [what happens to the \
         data](../operate/bootstrap-and-replicas.md#create-the-cluster)."),
    StandbyBootstrapFailed "standby-bootstrap-failed" why(Fatal, Exits,
        "A [standby cluster](../operate/standby-cluster.md) could not clone its source.",
        "Check the source's address, its `pg_hba` and the replication password."),

    Lag "lag" why(Warning, Race,
        "The member lacks WAL of the former leader, usually more than `maximum_lag_on_failover`.",
        "Start the member that the hint names, or [accept the stated loss](#lag)."),
    LagAfterRestore "lag-after-restore" why(Warning, Race,
        "The member's data has gone back in time, and the DCS still has the later position.",
        "If [you meant that](#lag-after-restore), fail over to it by hand."),
    NotReady "not-ready" why(Warning, Race, "PostgreSQL does not accept connections yet.",
        "Wait. If this host lacks the WAL that it needs, start the former leader."),
    PositionUnknown "position-unknown" why(Warning, Race, "The agent cannot read the WAL position.",
        "Correct the quoted error."),
    TimelineUnknown "timeline-unknown" why(Warning, Race, "The agent cannot read the timeline.",
        "Allow its [local replication connection](../operate/postgresql-connections.md), or check the disk."),
    TimelineBehind "timeline-behind" why(Warning, Race, "Another member was promoted after this one's timeline.",
        "Start that member."),
    TimelineDiverged "timeline-diverged" why(Warning, Race, "The member's history is not the cluster's.",
        "Start the former leader; this member is then rewound, or needs `tamadactl reinit`."),
    OtherPrimary "other-primary" why(Warning, Race, "Another member still runs as a primary.",
        "Run `why` for that member.")
        doctor(Lasting, "critical", "A member runs as a primary without the leader lock."),
    OtherAhead "other-ahead" why(Warning, Race, "Another member has more WAL, and should take over.",
        "If it does not, run `why` for that member."),
    NotSynchronous "not-synchronous" why(Warning, Race,
        "[Synchronous mode](../operate/synchronous-replication.md) is on, and `/sync` does not list this member.",
        "Start the former leader or a listed standby."),
    LockVanished "lock-vanished" why(Warning, Race,
        "The member waits for the lease of a [vanished lock](../design/leases.md#a-lock-that-vanishes).",
        "Wait up to one `ttl`; a manual failover does not shorten that."),
    SyncKeyOutdated "sync-key-outdated" why(Warning, Race,
        "Synchronous mode, and the DCS has lost data. The leader race [needs the position of every \
         member](../design/leases.md#a-restored-sync-key).",
        "Start the members that the cause names, or let their replay finish."),
    LeaderSilent "leader-silent" why(Warning, Race,
        "A standby gets no answer from the leader's host, and has started a [fast \
         failover](../design/fast-failover.md).",
        "If it lasts, check the network and the other synchronous standbys. The usual failover follows when the \
         lease ends."),
    NoQuorum "no-quorum" why(Warning, Race, "Too few members of the quorum answered.", "Start the missing ones."),
    NotInFailsafe "not-in-failsafe" why(Warning, Race,
        "`/failsafe` does not list this member, so an unreachable primary may still be running.",
        "Make sure that it is down, and then fail over by hand."),
    FailsafePrimary "failsafe-primary" why(Warning, Race,
        "A primary may still be running in [failsafe mode](../operate/failsafe.md).", "Restore its access to the DCS."),
    NoFailover "nofailover" why(Warning, Race, "The member has the tag `nofailover`, or `failover_priority: 0`.",
        "Start another member, or remove the tag and reload."),
    FencingUnavailable "fencing-unavailable" why(Warning, Race,
        "The required [guard or watchdog](../operate/fencing.md) cannot be used.", "Correct the quoted error."),
    PrePromoteFailed "pre-promote-failed" why(Warning, Race,
        "`pre_promote` failed. The member competes again after `ttl`.", "Fix the script."),
    Paused "paused" why(Warning, Race,
        "The cluster is paused, so the agent does not promote, start or clone this member.", "`tamadactl resume`")
        doctor(Lasting, "warning", "The cluster is [paused](restart-reinit-pause.md)."),

    DcsUnreachable "dcs-unreachable" why(Warning, Leader,
        "The DCS is down, has no majority, or rejects the agent or its write of the `initialize` key.",
        "If only `why` fails, check its DCS addresses and credentials. Otherwise start the DCS nodes. See [a lost \
         majority](../operate/embedded-store.md#recover-from-a-lost-majority) and [etcd](../operate/etcd.md).")
        doctor(Event(EventKind::DcsLost), "critical",
        "[The DCS](../start/choosing-a-dcs.md) cannot be read within 4 s."),
    FailsafeLeading "failsafe-leading" why(Warning, Leader,
        "The primary continues in [failsafe mode](../operate/failsafe.md).", "Start the DCS nodes."),
    LockLost "lock-lost" why(Warning, Leader,
        "The lock expired or belongs to another member, so this one stops being the primary.",
        "It rejoins by itself. Check the DCS's network and disks, and the [timeouts](../operate/timeouts.md)."),
    SwitchoverAbandoned "switchover-abandoned" why(Warning, Leader,
        "No replica received the primary's last WAL in time, so the primary starts again.",
        "Check replication, and repeat the switchover."),

    StartFailed "start-failed" why(Warning, Postgres, "PostgreSQL exits at start. The agent retries.",
        "Read PostgreSQL's log."),
    StartTimedOut "start-timed-out" why(Warning, Postgres,
        "The primary took longer than `primary_start_timeout` to start.",
        "Wait for the recovery, or make a replica eligible."),
    Stalled "stalled" why(Warning, Postgres,
        "A disk or a process of PostgreSQL makes no progress, every login fails, or PostgreSQL keeps crashing.",
        "See [Stalls](../operate/stalls.md).")
        doctor(Event(EventKind::Stall), "warning; critical for the leader",
        "A member's disk or PostgreSQL [makes no progress](stalls.md), or the leader reports `agent-stalled` outside \
         a pause."),
    PostgresUnresponsive "postgres-unresponsive" why(Warning, Postgres,
        "PostgreSQL runs, but the agent's query fails.",
        "See [Connections](../operate/postgresql-connections.md#when-the-agent-cannot-connect)."),
    JobFailed "job-failed" why(Warning, Postgres,
        "A rewind, promotion, stop or crash recovery failed. The agent retries.", "Correct the quoted error."),
    StepStalled "step-stalled" why(Warning, Postgres,
        "A [step](../reference/deadlines.md), such as a stop or clone, makes no progress.",
        "Check the named process, and the disk or host that it uses.")
        doctor(Lasting, "warning", "A [step](../reference/deadlines.md) makes no progress."),
    NotStreaming "not-streaming" why(Warning, Postgres,
        "There is a leader, but the standby has not streamed for 15 s, or cannot finish starting for lack of WAL.",
        "[Find out why it cannot connect](#not-streaming).")
        doctor(Settled, "warning",
        "A standby can never catch up, or should stream and does not. An archive that merely gets no new WAL is not \
         noticed."),
    ConnectionNameConflict "connection-name-conflict" why(Warning, Postgres,
        "A replication connection [has a member's \
         name](../operate/synchronous-replication.md#other-clients-with-a-members-name), so that member cannot be \
         synchronous.", "Stop that client, or change its `application_name`.")
        doctor(Lasting, "warning; critical if commits wait because of it",
        "Another client has [a member's name](synchronous-replication.md#other-clients-with-a-members-name)."),
    StandbyStalled "standby-stalled" why(Warning, Postgres,
        "A standby [has stopped confirming WAL](#standby-stalled), or too few synchronous standbys stream.",
        "Start the standby, or check its disk, WAL receiver and network."),
    SwitchbackSuspended "switchback-suspended" why(Warning, Postgres,
        "The last [switchback](../operate/sites.md#return-to-a-preferred-leader) failed or did not last, and is not \
         repeated.", "When the preferred leader is repaired, set `switchback_after` to 0 and back."),
    DivergenceUnknown "divergence-unknown" why(Warning, Postgres,
        "The member cannot compare its history with the leader's.", "Check `pg_hba` and the passwords."),
    Diverged "diverged" why(Warning, Postgres,
        "The member has WAL that is not in the leader's history, and does not follow it.",
        "Enable `postgresql.use_pg_rewind`, or `tamadactl reinit`. After a timeline ID collision, the hint says what \
         `auto_reinitialize` [waits for](../operate/stalls.md#data-that-is-set-aside)."),
    RewindFailed "rewind-failed" why(Warning, Postgres, "`pg_rewind` failed three times, or had no effect.",
        "If the retries fail too, `tamadactl reinit`."),
    WalRemoved "wal-removed" why(Warning, Postgres,
        "The upstream has removed the next WAL that the member needs, and no archive delivers it.",
        "[Get it from the archive, or clone the member again](#wal-removed)."),
    RewindInterrupted "rewind-interrupted" why(Warning, Postgres,
        "`pg_rewind` did not finish, so PostgreSQL is not started.",
        "Wait for a leader. If the hint says so, `tamadactl reinit`, or set \
         [`auto_reinitialize`](../operate/stalls.md#automatic-repair)."),

    Pitr "pitr" why(Info, Recovery, "The member stops, archives or restores for a recovery.", "Nothing.")
        doctor(Event(EventKind::RecoveryStarted), "critical",
        "A [point-in-time recovery](point-in-time-recovery.md) has not finished."),
    PitrWaiting "pitr-waiting" why(Warning, Recovery, "The member waits for another one, or the cluster is paused.",
        "Follow the recovery with `pitr --resume`, or end it with `pitr --abort`."),
    PitrAtTarget "pitr-at-target" why(Warning, Recovery,
        "Replay has paused at the target. The cluster has no primary.",
        "Check the data, then run `pitr --resume` or `pitr --abort`."),
    PitrFailed "pitr-failed" why(Warning, Recovery, "The restore failed, or replay did not reach the target.",
        "Choose another target, or run `pitr --resume` or `pitr --abort`."),
    UnfinishedRestore "unfinished-restore" why(Warning, Recovery,
        "A restore has overwritten the data, and there is no primary to replace it from.",
        "Start a member that has the data, or run `pitr` again."),
    PredatesPitr "predates-pitr" why(Warning, Recovery,
        "The member's data is from before a recovery, so it is never elected.",
        "Start a member that has the restored data, or run `pitr` again."),

    Upgrade "upgrade" why(Info, Upgrade, "The member stops, upgrades, links or waits for the others.", "Nothing.")
        doctor(Event(EventKind::UpgradeStarted), "critical, warning, note",
        "A [major upgrade](major-upgrade.md) has paused writes, is not finalized, or works in the background."),
    UpgradeReserve "upgrade-reserve" why(Info, Upgrade, "The member stays stopped with its old data, as the way back.",
        "Run `upgrade --finalize` or `upgrade --rollback`.")
        doctor(Lasting, "warning",
        "A standby stays stopped as the way back, and its slot retains WAL until `upgrade --finalize`."),
    UpgradeBlocked "upgrade-blocked" why(Warning, Upgrade,
        "The cluster is paused, the member may not take the lock, the DCS has no record of its unfinished upgrade, \
         or the reserve was lost after a rollback.", "Follow the hint."),
    MissedUpgrade "missed-upgrade" why(Warning, Upgrade,
        "The member was absent during an upgrade or a rollback. Its data is kept, and never started.",
        "Run `reinit`. With `auto_reinitialize`, the hint says what the agent [waits \
         for](../operate/stalls.md#data-that-is-set-aside).")
        doctor(Lasting, "warning",
        "A member was absent during a major upgrade, and stays stopped until it is reinitialized, by you or by \
         [`auto_reinitialize`](stalls.md#data-that-is-set-aside)."),

    AgentStalled "agent-stalled" why(Warning, NoAgent,
        "The REST API responds, but the HA cycle is overdue by more than `ttl`.",
        "Check the host's disks and load, and restart the agent."),
    AgentUnreachable "agent-unreachable" why(Warning, NoAgent,
        "The REST API did not respond in time. An agent opens it only after its first read of the DCS.",
        "Check the host, the network and the agent's log. The key of a former name expires by itself.")
        doctor(Settled, "warning; critical for the leader", "A member's REST API does not respond within 3 s."),
    MemberAbsent "member-absent" why(Warning, NoAgent,
        "The member's key has expired. A member that is not in the roster is shown by the name of its retained \
         slot.",
        "Start its agent, or [remove the member](../operate/members.md#removing-a-member). The slot holds back WAL \
         until `member_slots_ttl` has passed.")
        doctor(Event(EventKind::MemberLost), "warning",
        "A member's key has expired. The finding stays until the member returns, or until `tamadactl member remove \
         NAME`."),
    DuplicateName "duplicate-name" why(Warning, NoAgent,
        "Two agents have [the same name](../operate/members.md#member-names-and-cloned-hosts). A starting agent also \
         logs it while it waits for its own lease from before a reboot.",
        "Rename or stop one of the two. After a reboot, wait `ttl`.")
        doctor(Lasting, "warning", "Two agents have [the same name](members.md#member-names-and-cloned-hosts)."),
    NoMembers "no-members" why(Warning, NoAgent, "The DCS has no member of this cluster.",
        "Check the name and the namespace, or start the agents.")
        doctor(Event(EventKind::DatabasesLost), "critical", "The DCS lists no member of this cluster."),
    NoDiagnosis "no-diagnosis" why(Warning, NoAgent,
        "The member runs Patroni or Tamada 0.1.0, and is not known to lead or to stream.", "Read its log."),

    DcsNodeDown "dcs-node-down" doctor(Event(EventKind::DcsNodeLost), "warning",
        "A node of the DCS [is down](#nodes-and-certificates)."),
    DcsNotRedundant "dcs-not-redundant" doctor(Lasting, "warning; note in failsafe mode",
        "There are fewer than [three voters](../start/two-nodes-and-a-witness.md). Checked only for the embedded \
         store and etcd v3."),
    DcsAlarm "dcs-alarm" doctor(Lasting, "critical for etcd; warning for the embedded store",
        "etcd has raised an alarm such as `NOSPACE`, or a Raft node has a warning."),
    EtcdOutdated "etcd-outdated" doctor(Lasting, "warning",
        "This [etcd release](etcd.md#versions) can revoke a live lease."),
    NoLeader "no-leader" doctor(Event(EventKind::NoLeader), "critical", "No member holds the leader lock."),
    UpgradeRebuild "upgrade-rebuild" doctor(Lasting, "warning",
        "`pg_upgrade` has warned of objects that you have not [rebuilt](major-upgrade.md#after-the-upgrade) yet."),
    UpgradeStatistics "upgrade-statistics" doctor(Lasting, "warning",
        "`ANALYZE` fails for a relation after a major upgrade. The agent repeats it, unless it may have crashed the \
         server."),
    UpgradeExtensions "upgrade-extensions" doctor(Lasting, "warning, note",
        "The update of an extension fails after a major upgrade, or was not asked for."),
    WayBackLost "way-back-lost" doctor(Lasting, "warning",
        "`pitr --abort` or `upgrade --rollback` would be refused, because no member could take over with the earlier \
         data."),
    LeaderInRecovery "leader-in-recovery" doctor(Settled, "critical",
        "The leader is a standby, and this is no standby cluster."),
    ServiceFailed "service-failed" doctor(Lasting, "warning",
        "One of the agent's [background tasks](#background-tasks) has crashed, which is a bug. The agent restarts \
         most of them, and the finding then ends an hour after the last crash. Otherwise it stays until you restart \
         the agent."),
    ServiceOverdue "service-overdue" doctor(Lasting, "warning",
        "A [background task](#background-tasks) seems to hang."),
    NeedsAttention "needs-attention" doctor(Settled,
        "warning; critical if commits wait because no synchronous standby confirms",
        "A member's `why` has a [warning](../troubleshoot/codes.md) that no other check reports."),
    ReplayPaused "replay-paused" doctor(Lasting, "warning", "A standby has paused WAL replay."),
    PostgresNotRunning "postgres-not-running" doctor(Settled, "warning; critical for the leader",
        "A member reports no WAL position."),
    FailoverImpossible "failover-impossible" doctor(Event(EventKind::FailoverImpossible), "warning",
        "No member [would be promoted](#the-failover-check) if the leader's host failed now."),
    FastFailoverInactive "fast-failover-inactive" doctor(Settled, "warning",
        "`fast_failover` is set, but [not in force](fast-failover.md#when-it-is-in-force)."),
    SiteDown "site-down" doctor(Lasting, "warning",
        "No member and no DCS voter of a [site](sites.md) responds to this host."),
    SiteLossStopsDcs "site-loss-stops-dcs" doctor(Lasting, "warning",
        "Without one [site](sites.md), the DCS would have no majority."),
    SiteLossStopsWrites "site-loss-stops-writes" doctor(Settled, "warning; note if strict mode is the cause",
        "Without one site, no member would be promoted, or commits would block."),
    SiteLossLosesCommits "site-loss-loses-commits" doctor(Note, "note",
        "The members have sites, and replication is asynchronous, or `remote_only` lacks strict mode."),
    SiteMissing "site-missing" doctor(Lasting, "warning for a member; note for a voter",
        "Sites are in use, and its site is unknown."),
    SiteMisspelled "site-misspelled" doctor(Lasting, "warning", "The names of two sites differ only in case."),
    PeerUnreachable "peer-unreachable" doctor(Settled, "warning",
        "A member cannot reach the REST API or the PostgreSQL port of another within 2 s, or 6 s if it is asked \
         again. A host that neither `tamadactl` nor any member reaches is only `agent-unreachable`."),
    DcsUnreachableFromMember "dcs-unreachable-from-member" doctor(Event(EventKind::DcsLost), "warning",
        "A member has not read the DCS for `ttl`."),
    LoginFails "login-fails" doctor(Settled, "warning; critical for a leader's agent that is locked out; note if `peer` admits it",
        "A member [cannot log in](#what-is-tried) to a possible leader or lacks a privilege there, or its own server \
         refuses the agent."),
    LoginsWait "logins-wait" doctor(Lasting, "warning; critical if the leader does not answer its agent",
        "[Logins wait](stalls.md#logins-that-fail) for a lock, an authentication service or an overloaded host."),
    ConnectionsExhausted "connections-exhausted" doctor(Lasting, "warning; critical for the leader",
        "A member has no free connection slot, or only reserved ones."),
    CrashLoop "crash-loop" doctor(Lasting, "warning; critical for the leader",
        "PostgreSQL [keeps crashing](stalls.md#crash-loops), or has just had a `PANIC`."),
    HbaDiffers "hba-differs" doctor(Lasting, "warning",
        "A possible leader has other [rules for clients](#what-is-tried) than the leader."),
    HbaOverridden "hba-overridden" doctor(Lasting, "warning",
        "A rule in the dynamic `postgresql.pg_hba` has no effect, because a possible leader's file has a list \
         without it."),
    ClockSkew "clock-skew" doctor(Lasting, "warning",
        "Two members' clocks differ by more than 1 s, after allowing for network delay."),
    GuardFailed "guard-failed" doctor(Lasting, "warning", "The [guard](fencing.md) could not be started."),
    NoFencing "no-fencing" doctor(Lasting, "warning", "The guard is off, and there is no usable watchdog device."),
    WatchdogUnusable "watchdog-unusable" doctor(Lasting, "warning",
        "`watchdog.mode` is `required`, and the agent may not write to the device. It is not opened, which would \
         start it."),
    TimingAdjusted "timing-adjusted" doctor(Lasting, "warning",
        "Members run with other [timeouts](timeouts.md) than `/config` shows."),
    RestartPending "restart-pending" doctor(Settled, "warning",
        "A parameter or a [new binary](restart-reinit-pause.md#minor-upgrades) waits for a restart of PostgreSQL, or \
         an [update](upgrades.md#updates-of-the-host) has replaced a file that the agent or PostgreSQL runs on."),
    StartWouldFail "start-would-fail" doctor(Lasting, "warning",
        "PostgreSQL runs, and would not start again with its present TLS files, `pg_hba.conf` or program. With \
         an `ssl_passphrase_command`, the TLS files are not tried."),
    SettingIgnored "setting-ignored" doctor(Lasting, "warning",
        "A key is unknown, invalid, in the wrong [layer](configuration.md#see-which-layer-decides-a-setting), or \
         waits for a restart of the agent. Or a setting of [sites](sites.md) has no effect."),
    SettingNotApplied "setting-not-applied" doctor(Lasting, "warning",
        "A parameter or file [could not be applied](postgresql-parameters.md#see-what-is-not-in-force)."),
    ReloadRejected "reload-rejected" doctor(Lasting, "warning",
        "The agent rejected its file at the last reload, and runs with the previous one."),
    ReplicaMethodMissing "replica-method-missing" doctor(Lasting, "warning",
        "The program of an entry of `create_replica_methods` is not found. It is not run."),
    WaldumpMissing "pg-waldump-missing" doctor(Lasting, "warning",
        "Without [`pg_waldump`](../start/install.md), a member cannot compare timelines by their WAL, count lost \
         transactions, find the last archived commit, or recover to a time."),
    ParameterUnsafe "parameter-unsafe" doctor(Lasting, "warning, note",
        "A [parameter](#preconditions) defeats synchronous mode, `pg_rewind`, a clone or crash recovery."),
    HostSettingUnsafe "host-setting-unsafe" doctor(Lasting, "warning",
        "A [setting of systemd or Consul](#preconditions) can stop PostgreSQL or free the leader lock."),
    DcsFilling "dcs-filling" doctor(Lasting, "warning", "etcd's database has 80 % of its [quota](etcd.md#compaction)."),
    LocksHalved "locks-halved" doctor(Lasting, "warning",
        "A member runs [PostgreSQL 19](../reference/postgresql-versions.md#postgresql-19) or later with \
         `max_locks_per_transaction` below 128."),
    CollationDiffers "collation-differs" doctor(Lasting, "warning",
        "A member's libc or ICU has [another collation version](equivalent-members.md) than the data was sorted with."),
    LocaleMissing "locale-missing" doctor(Lasting, "warning; critical on the leader",
        "A member [lacks a locale](equivalent-members.md) that a database or a collation uses."),
    LibraryMissing "library-missing" doctor(Lasting, "warning",
        "A member [lacks a library](equivalent-members.md) that a function, a setting or a logical slot uses, or does \
         not preload it."),
    ExtensionMissing "extension-missing" doctor(Lasting, "warning",
        "A member [lacks an extension](equivalent-members.md) that a database uses, or has only an older version."),
    PostgresUntested "postgres-untested" doctor(Lasting, "warning",
        "A member runs a [newer major version](../reference/postgresql-versions.md#a-newer-version) than this \
         release of `tamadactl` was tested with."),
    ArchivingFails "archiving-fails" doctor(Event(EventKind::ArchivingFails), "warning; critical after 5 min",
        "A WAL file waits, and the last attempt failed or the file has waited for 5 min."),
    ArchivingWouldFail "archiving-would-fail" doctor(Lasting, "warning",
        "The leader archives, and a possible leader fails [the trial](#what-is-tried) or has `archive_mode` off."),
    ArchivingOff "archiving-off" doctor(Note, "note", "`archive_mode` is off on the primary."),
    BackupsNotConfigured "backups-not-configured" doctor(Note, "note",
        "No member has a [`backup.pgbackrest` section](backups.md). Backups by other tools are not seen."),
    BackupSectionMissing "backup-section-missing" doctor(Lasting, "warning",
        "A member has no `backup` section and another has one, so `pitr` would be refused."),
    BackupRepositoryUnusable "backup-repository-unusable" doctor(Lasting,
        "warning; critical for another system's stanza",
        "pgBackRest cannot list the backups, or the stanza has another system identifier."),
    BackupTooOld "backup-too-old" doctor(Settled, "warning",
        "There is no backup, or the last ended more than `--max-backup-age` (48 h) ago."),
    BackupFails "backup-fails" doctor(Event(EventKind::BackupFails), "warning",
        "The last attempt at a type of [backup or the expiry](backup-schedule.md#when-a-task-fails) failed."),
    VerificationFails "verification-fails" doctor(Event(EventKind::VerificationFails), "critical",
        "The last `backups verify` failed, so no backup expires."),
    ForeignHistory "foreign-history" doctor(Event(EventKind::ForeignHistory), "critical",
        "[Another cluster has written](backup-checks.md#another-cluster-has-written-to-the-stanza) timelines or \
         backups to the stanza, or [a timeline ID was used twice](backup-checks.md#a-timeline-id-was-used-twice)."),
    StanzaConflict "stanza-conflict" doctor(Event(EventKind::StanzaConflict), "critical",
        "Another cluster owns the stanza: [the original](disaster-recovery.md#if-the-original-still-runs) of this \
         one, or [its successor](disaster-recovery.md#if-the-original-returns-later)."),
    StanzaPending "stanza-pending" doctor(Lasting, "warning",
        "The cluster does not archive until it knows whether another one, such as its original, uses the stanza."),
    SettingsNotSaved "settings-not-saved" doctor(Lasting, "warning",
        "The leader cannot store the cluster's settings in the repository, so a restore would bring back older \
         ones."),
    Isolated "isolated" doctor(Note, "note",
        "The cluster is a [copy](drills.md#what-a-copy-cannot-reach) that runs no subscription or job."),
    NotRestorable "not-restorable" doctor(Event(EventKind::NotRestorable), "critical",
        "A repository [cannot restore the newest archived \
         commit](backup-checks.md#the-newest-commit-cannot-be-restored)."),
    BackupDamaged "backup-damaged" doctor(Event(EventKind::BackupDamaged), "critical, note",
        "The newest backup [cannot be restored](backup-checks.md#a-backup-cannot-be-restored), or has [pages with a \
         wrong checksum](backup-checks.md#a-backup-has-damaged-pages). An older one that cannot be restored is a \
         note."),
    ExpiryHeld "expiry-held" doctor(Event(EventKind::ExpiryHeld), "warning",
        "[No backup expires](backup-checks.md#the-expiry-is-held), so the repository grows."),
    RepositoryFilling "repository-filling" doctor(Event(EventKind::RepositoryFilling), "critical",
        "No backup expires, and the repository's directory has no room for two more full backups."),
    BackupTaskOverdue "backup-task-overdue" doctor(Lasting, "warning",
        "A backup, expiry or verification has been due for a day, and does not run."),
    RestoredCopy "restored-copy" doctor(Note, "note",
        "A member has a copy from [`pitr --beside`](restore-a-table.md)."),
    SlotRetainsWal "slot-retains-wal" doctor(Lasting, "warning",
        "A [slot](slots.md) holds back more WAL than `max_wal_size`, or than half of \
         [its limit](slots.md#limit-the-wal-of-slots)."),
    SlotLost "slot-lost" doctor(Lasting, "warning; critical for a logical slot",
        "WAL that a slot needs [was removed](slots.md#when-a-slot-is-lost)."),
    SlotNotCopied "slot-not-copied" doctor(Settled, "warning",
        "A member that can be promoted has no usable copy of a [logical slot](slots.md#switchovers-and-failovers). \
         That is briefly normal for a new slot or member, and after a switchover."),
    SlotNotHeld "slot-not-held" doctor(Note, "note",
        "The consumer of a logical slot [does not wait for the standbys](slots.md#what-holds-where), or its slot \
         exists only on the leader."),
    SlotGap "slot-gap" doctor(Event(EventKind::SlotGap), "warning",
        "The consumer of a logical slot [may have missed commits](slots.md#when-a-consumer-has-missed-commits) in a \
         failover. It ends when the slot is dropped."),
    SlotBlocksConsumers "slot-blocks-consumers" doctor(Settled, "warning",
        "The primary's [`synchronized_standby_slots`](slots.md#keep-consumers-behind-the-standbys) lists a slot that \
         no standby uses, so consumers of failover slots get no changes."),
    DiskSpaceLow "disk-space-low" doctor(AtOnce, "warning from 90%; critical from 97%",
        "A file system with the data, the WAL, a tablespace, PostgreSQL's log or a member's Raft store is that full, or \
         [will soon be full](../troubleshoot/full-disk.md#the-warning). Hosts without PostgreSQL are not checked."),
    DiskInodesLow "disk-inodes-low" doctor(AtOnce, "warning from 90%; critical from 97%",
        "A file system that is checked for `disk-space-low` has used that many of its inodes, or will soon have none."),
    XidWraparound "xid-wraparound" doctor(Lasting, "warning, critical, note",
        "Vacuum is far behind, or is held back, so the [transaction IDs](wraparound-and-checksums.md#wraparound) will \
         run out."),
    MultixactWraparound "multixact-wraparound" doctor(Lasting, "warning, critical",
        "The [multixact IDs or their members](wraparound-and-checksums.md#wraparound) will run out."),
    ChecksumFailures "checksum-failures" doctor(Lasting, "warning; critical on the leader",
        "A member has read [pages with a wrong checksum](wraparound-and-checksums.md#checksum-failures)."),
    CheckpointOverdue "checkpoint-overdue" doctor(Lasting, "warning",
        "The primary has completed no checkpoint in three `checkpoint_timeout`s, and has written twice `max_wal_size` \
         meanwhile."),
    DataSetAside "data-set-aside" doctor(Note, "note",
        "A member was cloned again, and [its old data is kept](stalls.md#data-that-is-set-aside) until you remove \
         it."),
    DebianCluster "debian-cluster" doctor(Lasting, "critical",
        "Debian lists a member's database as its own cluster, so `pg_dropcluster` or a purge [would delete \
         it](../start/install.md#when-debian-lists-a-members-data)."),
    CertificateExpiring "certificate-expiring" doctor(Event(EventKind::CertificateExpiring),
        "warning under 21 days; critical under 3",
        "[A certificate](#nodes-and-certificates) expires; [renew it](security.md#renew-a-certificate)."),
    CertificateUnreadable "certificate-unreadable" doctor(Lasting, "warning",
        "The agent cannot read [a certificate's file](#nodes-and-certificates)."),
    RestApiOpen "rest-api-open" doctor(Lasting, "warning",
        "[Write requests](security.md) need no password, client certificate or listed address."),
    RaftPasswordWeak "raft-password-weak" doctor(Unnamed, "warning",
        "Without `raft.cacert`, the [password](embedded-store.md#password-and-tls) is missing, has under 16 \
         characters or under 6 different ones, or is an example from this manual."),
    RestrictedFinding "restricted-finding" doctor(Lasting, "warning",
        "Only in events and metrics, which need no password: `doctor` has a finding whose code would help an attacker."),
    SecretsKeyWrong "secrets-key-wrong" doctor(Lasting, "warning",
        "A member cannot decrypt a [rotated password](passwords.md#the-keys), or lacks the leader's keys."),
    SecretsNotApplied "secrets-not-applied" doctor(Lasting, "warning",
        "A member keeps failing to apply or store a rotated password."),
    RouterTrusted "router-trusted" doctor(Unnamed, "warning",
        "A `trust` or `ident` rule of `pg_hba.conf` can match the address of a member's \
         [router](router.md#pg_hbaconf)."),
    RouterBypassesReject "router-bypasses-reject" doctor(Unnamed, "warning",
        "A member's router [lets clients past](router.md#pg_hbaconf) a `reject` rule. Ignore this once a firewall \
         protects the router's ports."),
    RouterWidensRule "router-widens-rule" doctor(Note, "note",
        "A rule admits only some addresses, and a member's router lets in clients from any."),
    RouterFailed "router-failed" doctor(Lasting, "warning",
        "A member's router cannot listen on its addresses, or cannot open the DCS."),
    PgBouncerUnusable "pgbouncer-unusable" doctor(Lasting, "warning",
        "A member cannot log in to a [PgBouncer](pgbouncer.md) console or lacks the right to pause it, or the \
         address leads to several processes."),
    PgBouncerPaused "pgbouncer-paused" doctor(Settled, "warning",
        "A PgBouncer was paused by hand, or a member cannot resume it."),
    PgBouncerSessionMode "pgbouncer-session-mode" doctor(Lasting, "warning",
        "A PgBouncer has pools in session mode, whose clients a switchover disconnects."),
    PgBouncerPreparedStatements "pgbouncer-prepared-statements" doctor(Lasting, "warning",
        "A PgBouncer is too old for [prepared statements](pgbouncer.md#prepared-statements), or its \
         `max_prepared_statements` is 0."),
    PoolerOnDefaultPort "pooler-on-default-port" doctor(Note, "note",
        "A pooler has port 5432, where programs reach it without choosing it. \
         [Move it](application-host.md#move-a-pooler-off-port-5432)."),
    PoolerLookupFailed "pooler-lookup-failed" doctor(Settled, "warning",
        "A pooler cannot [look users up](pgbouncer.md#who-can-log-in-through-a-pooler), or the leader cannot change \
         the role or the function for that. If the cluster has a primary, check that `tamada-router` runs on the \
         pooler's host."),
    PgBouncerNotConfigured "pgbouncer-not-configured" doctor(Lasting, "warning",
        "A member that can become the leader has no `pgbouncer.consoles`, and another has."),
    CitusNotSetUp "citus-not-set-up" doctor(Lasting, "warning",
        "A primary cannot create the database or the extension for [Citus](citus.md)."),
    CitusMetadataOutdated "citus-metadata-outdated" doctor(Settled, "warning",
        "The coordinator cannot make `pg_dist_node` current, or a registered group has no primary."),
    CitusCoordinatorUnreachable "citus-coordinator-unreachable" doctor(Lasting, "warning",
        "A worker's primary could not announce itself to the coordinator."),
    CitusPaused "citus-paused" doctor(Lasting, "warning",
        "The writes to a worker have been paused for 10 s, or a worker has waited that long for a pause."),
    VipFailed "vip-failed" doctor(Lasting, "warning",
        "A member cannot add, remove or announce a [virtual IP](virtual-ip.md), or could not if it became the \
         owner."),
    VipNotConfigured "vip-not-configured" doctor(Lasting, "warning",
        "A member that can become the leader lacks a primary's address that another has in `vip.addresses`."),
    VipNotServed "vip-not-served" doctor(Lasting, "warning",
        "Neither `postgresql.listen` nor the member's router covers a virtual IP. Naming the address counts only \
         with `ip_nonlocal_bind`. Ignore this if a pooler serves the address."),
    VipClientsUnlisted "vip-clients-unlisted" doctor(Lasting, "warning",
        "The owner of a virtual IP cannot list all its connections, or a member refuses the list. They [can \
         hang](virtual-ip.md#open-connections) when the address moves."),
    VipMissing "vip-missing" doctor(Settled, "critical",
        "The leader runs, and lacks a primary's address that any member is configured with."),
    VipDuplicate "vip-duplicate" doctor(Lasting, "critical",
        "Two members have a primary's address, or [another host answers](virtual-ip.md#check-it) for a member's address."),
    NotChecked "not-checked" doctor(Settled, "unknown; note if a valid configuration rules the check out",
        "A check [lacks facts](#what-could-not-be-checked)."),
}
