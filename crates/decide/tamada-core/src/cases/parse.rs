//! Parses the input lines of a text case that describe neither a member nor the leader lock: settings, agent state, the
//! running job, and the results of on-demand queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    CheckpointFirst, CloneSource, CommonTimeline, Comparison, ConfiguredUpstream, CrossSite, Divergence, FailsafeMode,
    FailsafeRequest, GuardMode, HistoryFile, Job, KeyVersion, LeaderTimeline, Lineage, Live, Lsn, Me, MemberName, Now,
    OldData, PendingNames, PermanentSlot, PostgresFacts, Probe, ReadError, RecoveryMatch, RemoteMember, Removal,
    RestartConditions, Role, Roster, Schedule, ScheduledRestart, Settings, ShutdownPosition, StaleHistoryFile, Stop,
    StopMode, SyncNames, SyncState, SynchronousMode, Timeline, TimelineFingerprint, Upstream, UpstreamMember,
    Versioned, WalBytes, WalSender, Wall, WriteOutcome,
};

use super::fixture::{schedule_at, versioned};
use super::parse_postgres::started;
use super::tokens::Tokens;
use crate::types::fencing::{GuardState, WatchdogState};
use crate::types::state::copy_backoff::CopyBackoff;
use crate::types::state::{Bootstrap, Bypass, CaughtUp, CheckpointAfterPromote, DemotionMode, RestartAs, Rewind};
use crate::types::view::JobView;
use crate::{AgentState, HeldLease, StateUpdate};

pub fn settings(tokens: &mut Tokens<'_>, settings: &mut Settings) {
    while !tokens.is_empty() {
        if !(durations(tokens, settings) || switches(tokens, settings)) {
            tokens.unexpected();
        }
    }
}

fn durations(tokens: &mut Tokens<'_>, settings: &mut Settings) -> bool {
    let target = if tokens.eat("ttl") {
        &mut settings.ttl
    } else if tokens.eat("loop_wait") {
        &mut settings.loop_wait
    } else if tokens.eat("retry_timeout") {
        &mut settings.retry_timeout
    } else if tokens.eat("primary_start_timeout") {
        &mut settings.primary_start_timeout
    } else if tokens.eat("primary_stop_timeout") {
        &mut settings.primary_stop_timeout
    } else if tokens.eat("primary_stall_timeout") {
        &mut settings.primary_stall_timeout
    } else if tokens.eat("primary_race_backoff") {
        &mut settings.primary_race_backoff
    } else if tokens.eat("switchback_after") {
        &mut settings.switchback_after
    } else if tokens.eat("member_slots_ttl") {
        &mut settings.member_slots_ttl
    } else {
        return false;
    };
    *target = tokens.seconds();
    true
}

fn switches(tokens: &mut Tokens<'_>, settings: &mut Settings) -> bool {
    if tokens.eat("not paused") {
        settings.pause = false;
    } else if tokens.eat("paused") {
        settings.pause = true;
    } else if tokens.eat("check_timeline") {
        settings.check_timeline = true;
    } else if tokens.eat("failsafe_mode quorum") {
        settings.failsafe_mode = FailsafeMode::Quorum;
    } else if tokens.eat("failsafe_mode") {
        settings.failsafe_mode = FailsafeMode::All;
    } else if tokens.eat("fast_failover") {
        settings.fast_failover = true;
    } else if tokens.eat("manage_synchronized_standby_slots") {
        settings.manage_synchronized_standby_slots = true;
    } else if tokens.eat("guard required") {
        settings.guard = GuardMode::Required;
    } else if tokens.eat("synchronous_mode on") {
        settings.synchronous_mode = SynchronousMode::On;
    } else if tokens.eat("synchronous_mode off") {
        settings.synchronous_mode = SynchronousMode::Off;
    } else if tokens.eat("synchronous_mode quorum") {
        settings.synchronous_mode = SynchronousMode::Quorum;
    } else if tokens.eat("synchronous_mode_strict") {
        settings.synchronous_mode_strict = true;
    } else if tokens.eat("synchronous_node_count") {
        settings.synchronous_node_count = tokens.number() as u32;
    } else if tokens.eat("synchronous_cross_site") {
        settings.synchronous_cross_site = CrossSite::parse(tokens.word()).expect("a mode");
    } else if tokens.eat("preferred_leader") {
        settings.preferred_leader = Some(tokens.member());
    } else if tokens.eat("maximum_lag_on_syncnode") {
        settings.maximum_lag_on_syncnode = tokens.number() as i64;
    } else if tokens.eat("ignored slot") {
        settings.ignore_slots.push([("name".to_owned(), tokens.word().into())].into_iter().collect());
    } else if tokens.eat("permanent slot") {
        let cluster_type = None;
        settings.permanent_slots.insert(tokens.word().into(), PermanentSlot::Physical { cluster_type });
    } else if tokens.eat("permanent standby slot") {
        let cluster_type = Some("standby".into());
        settings.permanent_slots.insert(tokens.word().into(), PermanentSlot::Physical { cluster_type });
    } else if tokens.eat("permanent logical slot") {
        let slot = PermanentSlot::Logical { database: "shop".into(), plugin: "pgoutput".into() };
        settings.permanent_slots.insert(tokens.word().into(), slot);
    } else if tokens.eat("is a standby cluster") {
        settings.standby_cluster =
            Some(RemoteMember { host: Some("source".into()), port: Some(5432), ..RemoteMember::default() });
    } else if tokens.eat("follows an archive") {
        let restore_command = Some("cp /archive/%f %p".into());
        settings.standby_cluster = Some(RemoteMember { restore_command, ..RemoteMember::default() });
    } else if tokens.eat("is a primary cluster") {
        settings.standby_cluster = None;
    } else if tokens.eat("no slots") {
        settings.use_slots = false;
    } else if tokens.eat("remove_data_directory_on_rewind_failure") {
        settings.remove_data_directory_on_rewind_failure = true;
    } else if tokens.eat("remove_data_directory_on_diverged_timelines") {
        settings.remove_data_directory_on_diverged_timelines = true;
    } else if tokens.eat("auto_reinitialize") {
        settings.auto_reinitialize = true;
    } else if tokens.eat("maximum_lag_on_failover") {
        settings.maximum_lag_on_failover = WalBytes::new(tokens.number());
    } else if tokens.eat("max_timelines_history") {
        settings.max_timelines_history = tokens.number() as usize;
    } else {
        return false;
    }
    true
}

pub fn configured(tokens: &mut Tokens<'_>, me: &mut Me) {
    while !tokens.is_empty() {
        if tokens.eat("without bootstrap section") {
            me.may_bootstrap = false;
        } else if tokens.eat("a method without leader") {
            me.has_leaderless_method = true;
        } else if tokens.eat("backups") {
            me.has_backups = true;
        } else if tokens.eat("a voter") {
            me.is_voter = true;
        } else {
            tokens.unexpected();
        }
    }
}

/// `none`, or `a with b, c, quorum 1`.
pub fn sync(tokens: &mut Tokens<'_>) -> Option<Versioned<SyncState>> {
    if tokens.eat("none") {
        return None;
    }
    let mut sync = SyncState { leader: Some(tokens.member()), ..SyncState::default() };
    tokens.eat("with");
    while !tokens.is_empty() {
        if tokens.eat("quorum") {
            sync.quorum = tokens.number() as u32;
        } else if tokens.eat("fast") {
            sync.fast_failover.config =
                Some(KeyVersion::new(if tokens.eat("for config") { tokens.word() } else { "1" }));
        } else if tokens.eat("revoking") {
            sync.fast_failover.revoking = true;
        } else if tokens.eat("revoked") {
            sync.fast_failover.revoked.insert(tokens.member());
        } else if tokens.eat("binds voters") {
            sync.binds_voters = true;
        } else if tokens.eat("tl") {
            let timeline = tokens.timeline();
            let promoted_from = tokens.eat("promoted from").then(|| tokens.lsn());
            sync.leader_timeline = Some(LeaderTimeline { timeline, promoted_from });
        } else if !tokens.eat("no standbys") {
            sync.standbys.push(tokens.member());
        }
    }
    Some(Versioned { version: KeyVersion::new("5"), value: sync })
}

/// `none`, or the members in `/failsafe`: `a, b, c`.
pub fn failsafe(tokens: &mut Tokens<'_>) -> Option<BTreeMap<MemberName, String>> {
    if tokens.eat("none") {
        return None;
    }
    let mut members = BTreeMap::new();
    while !tokens.is_empty() {
        let name = tokens.member();
        let url = format!("http://{name}:8008/patroni");
        members.insert(name, url);
    }
    Some(members)
}

/// `a joined at 10, b removed at 20`. Only the order of the times matters.
pub fn roster(tokens: &mut Tokens<'_>) -> Roster {
    let mut roster = Roster::default();
    while !tokens.is_empty() {
        let (name, has_joined) = (tokens.member(), tokens.eat("joined at"));
        assert!(has_joined || tokens.eat("removed at"), "a member has `joined at` or was `removed at` a time");
        let at = Wall::from_micros(tokens.number() as i64);
        match has_joined {
            true => roster.admit(&name, at).joined_at = at,
            false => roster.remove(&name, Removal { at, ..Removal::default() }),
        }
    }
    roster
}

/// `a`, or `a for 60 s`: the sender of a `POST /failsafe`, and its TTL.
pub fn failsafe_request(tokens: &mut Tokens<'_>) -> FailsafeRequest {
    let name = tokens.member();
    FailsafeRequest {
        conn_url: format!("postgres://{name}:5432/postgres"),
        api_url: format!("http://{name}:8008/patroni"),
        ttl: tokens.eat("for").then(|| tokens.seconds()),
        slots: tokens.eat("slot at").then(|| [("backup".to_owned(), tokens.lsn())].into()),
        name,
    }
}

/// The result of the monitoring query on the local PostgreSQL.
pub fn live(facts: &mut PostgresFacts) -> &mut Live {
    match &mut facts.probe {
        Probe::Live(live) => live,
        other => panic!("a `me:` line must first describe a running PostgreSQL: {other:?}"),
    }
}

/// The state of `synchronous_standby_names`: `ANY 1 (b,c)`, `checkpointer busy`, `about to change`, `change not
/// reloaded`, `remote_apply`, `one waits`.
pub fn sync_parameter(tokens: &mut Tokens<'_>, facts: &mut PostgresFacts) {
    let synchronous = &mut live(facts).synchronous;
    if tokens.eat("remote_apply") {
        synchronous.commits = tamada_model::SyncCommits::Replayed;
    }
    synchronous.has_waiting_commit = tokens.eat("one waits");
    synchronous.checkpointer_idle = !tokens.eat("checkpointer busy");
    synchronous.pending = match tokens.eat("about to change") {
        true => PendingNames::BeingWritten,
        false if tokens.eat("change not reloaded") => PendingNames::NotReloaded,
        false => PendingNames::Nothing,
    };
    if tokens.eat("wait for") {
        synchronous.names = SyncNames::parse(tokens.rest());
    }
}

/// `quorum at 0/5000`: a row of `pg_stat_replication`, with its `sync_state`. `replayed 0/4000` and
/// `foreign` may follow.
pub fn sender(name: &str, tokens: &mut Tokens<'_>, facts: &mut PostgresFacts) {
    let sync_state = tokens.word().to_owned();
    let state = if tokens.eat("catches up") { "catchup" } else { "streaming" };
    tokens.eat("at");
    let at = Some(tokens.lsn());
    let sender = WalSender {
        application_name: name.into(),
        state: state.into(),
        sync_state,
        written: at,
        flushed: at,
        replayed: if tokens.eat("replayed") { Some(tokens.lsn()) } else { at },
        name_conflict: tokens.eat("foreign").then(|| "it does not use the member's slot".to_owned()),
        ..WalSender::default()
    };
    live(facts).replication.push(sender);
}

/// `ready`, `starting`, or the error that keeps the guard from running.
pub fn guard(tokens: &mut Tokens<'_>) -> GuardState {
    match tokens.rest() {
        "ready" => GuardState::Ready { postmaster: None },
        "starting" => GuardState::Starting,
        why => GuardState::Failed(why.to_owned()),
    }
}

/// `inactive`, `running`, or the error that makes the watchdog unusable.
pub fn watchdog(tokens: &mut Tokens<'_>) -> WatchdogState {
    match tokens.rest() {
        "inactive" => WatchdogState::Inactive,
        "running" => WatchdogState::Running,
        why => WatchdogState::Failed(why.to_owned()),
    }
}

pub fn outcome(tokens: &mut Tokens<'_>) -> WriteOutcome {
    match tokens.rest() {
        "done" => WriteOutcome::Done,
        "refused" => WriteOutcome::Conflict,
        "indeterminate" => WriteOutcome::Indeterminate("no answer in time".into()),
        "failed" => WriteOutcome::Failed("connection refused".into()),
        other => panic!("a write ends done, refused, indeterminate or failed, not {other}"),
    }
}

/// `tl 3 a1`
pub fn fingerprint(tokens: &mut Tokens<'_>) -> TimelineFingerprint {
    tokens.eat("tl");
    let timeline = tokens.timeline();
    let checksum = u32::from_str_radix(tokens.word(), 16).expect("a checksum is hexadecimal");
    TimelineFingerprint { timeline, checksum }
}

/// `tl 3 a1` or `not here`
pub fn fingerprint_or_none(tokens: &mut Tokens<'_>) -> Option<TimelineFingerprint> {
    (!tokens.eat("not here")).then(|| fingerprint(tokens))
}

pub fn recovery(tokens: &mut Tokens<'_>) -> RecoveryMatch {
    match tokens.rest() {
        "matches" => RecoveryMatch::Same,
        "needs reload" => RecoveryMatch::Reload(ConfiguredUpstream::None),
        "needs reload, follows another" => RecoveryMatch::Reload(ConfiguredUpstream::Another),
        "needs reload, follows it" => RecoveryMatch::Reload(ConfiguredUpstream::Wanted),
        "needs restart" => RecoveryMatch::Restart,
        other => panic!("the upstream matches, needs reload or needs restart, not {other}"),
    }
}

/// `in 30 s`, `20 s ago`, `at nonsense`
pub fn schedule(tokens: &mut Tokens<'_>, now: Now) -> Schedule {
    if tokens.eat("at") {
        return Schedule { text: tokens.word().to_owned(), at: None };
    }
    let ahead = tokens.eat("in");
    let seconds = tokens.seconds().as_secs() as i64;
    if !ahead {
        assert!(tokens.eat("ago"), "a schedule is `in 30 s`, `20 s ago` or `at nonsense`");
    }
    schedule_at(now, if ahead { seconds } else { -seconds })
}

/// The result of comparing the local timeline history with the leader's.
///
/// - A standby: `standby tl 4 at 0/5000, leader tl 5, history 4 at 0/4000`
/// - A former primary: `primary … checkpoint ends 0/5060`
/// - With the local history: `… at 0/5000, local history 3 at 0/3000, leader …`
/// - With WAL that was received but not replayed: `… at 0/5000, received tl 5, …`
/// - A leader that is not promoted yet: `… leader in recovery tl 4 …`
/// - With the local timeline's fingerprint: `… fingerprint tl 2 a1`
/// - Errors: `leader cannot be queried: no answer`, `local data cannot be read: no such file`, `crashed at the fork`
pub fn divergence(tokens: &mut Tokens<'_>) -> Divergence {
    if tokens.eat("leader cannot be queried:") {
        return Divergence::ReadError(ReadError::Leader(tokens.rest().to_owned()));
    }
    if tokens.eat("local data cannot be read:") {
        return Divergence::ReadError(ReadError::Local(tokens.rest().to_owned()));
    }
    if tokens.eat("crashed at the fork") {
        return Divergence::ReadError(ReadError::CrashedAtFork);
    }
    let in_recovery = tokens.eat("standby");
    assert!(in_recovery || tokens.eat("primary"), "expected `standby` or `primary`");
    assert!(tokens.eat("tl"), "on which timeline?");
    let local_timeline = tokens.timeline();
    assert!(tokens.eat("at"), "at which position?");
    let local_lsn = tokens.lsn();
    let shutdown_checkpoint_end = tokens.eat("checkpoint ends").then(|| tokens.lsn());
    let newest_timeline = if tokens.eat("received tl") { tokens.timeline() } else { local_timeline };
    let local_history = forks(tokens, "local history", newest_timeline);
    assert!(tokens.eat("leader"), "expected `leader`");
    let leader_unready = tokens.eat("in recovery").then(|| "the leader is still in recovery".to_owned());
    assert!(tokens.eat("tl"), "on which timeline is the leader?");
    let leader_timeline = tokens.timeline();
    let ahead_of_leader = tokens.eat("at") && tokens.lsn() < local_lsn;
    Divergence::Compared(Box::new(Comparison {
        local_timeline,
        local_lsn,
        in_recovery,
        newest_timeline,
        local_history,
        leader_timeline,
        ahead_of_leader,
        leader_history: forks(tokens, "history", leader_timeline),
        leader_unready,
        stale_history_file: misled(tokens),
        common_timeline: last_wal(tokens),
        local_fingerprint: tokens.eat("fingerprint").then(|| fingerprint(tokens)),
        fingerprints_match: tokens.eat("with the leader's fingerprints"),
        has_unverified_wal: tokens.eat("with unverified WAL"),
        shutdown_checkpoint_end,
    }))
}

/// `stale history file`, or `stale history file followed` if only a restart helps.
fn misled(tokens: &mut Tokens<'_>) -> Option<StaleHistoryFile> {
    let kind = |tokens: &mut Tokens<'_>| {
        if tokens.eat("followed") { StaleHistoryFile::Followed } else { StaleHistoryFile::Blocks }
    };
    tokens.eat("stale history file").then(|| kind(tokens))
}

/// `same last WAL`, `other WAL on tl 2`
fn last_wal(tokens: &mut Tokens<'_>) -> CommonTimeline {
    if tokens.eat("other WAL on tl") {
        return CommonTimeline::Other(tokens.timeline());
    }
    if tokens.eat("same last WAL") { CommonTimeline::Same } else { CommonTimeline::Unknown }
}

/// `history 3 at 0/3000 history 4 at 0/4000`
fn forks(tokens: &mut Tokens<'_>, named: &str, timeline: Timeline) -> Option<Lineage> {
    let mut forks = Vec::new();
    while tokens.eat(named) {
        let parent = tokens.timeline();
        assert!(tokens.eat("at"), "a fork is `4 at 0/4000`");
        forks.push((parent, tokens.lsn()).into());
    }
    (!forks.is_empty()).then(|| Lineage::new(forks, timeline))
}

/// `tl 3, 1 at 0/3000, 2 at 0/4000`
pub fn history_file(tokens: &mut Tokens<'_>) -> Option<HistoryFile> {
    if tokens.eat("missing") {
        return None;
    }
    assert!(tokens.eat("tl"), "a history file is `tl 3, 1 at 0/3000, …`");
    let timeline = tokens.timeline();
    let mut lines = Vec::new();
    while !tokens.is_empty() {
        let parent = tokens.number() as u32;
        assert!(tokens.eat("at"), "a history line is `1 at 0/3000`");
        lines.push((parent, tokens.lsn(), "no recovery target specified".to_owned()));
    }
    Some(HistoryFile { timeline, lines, modified: "2026-07-23T12:00:00+00:00".into() })
}

pub fn state(tokens: &mut Tokens<'_>, state: &mut AgentState, now: Now) {
    while !tokens.is_empty() {
        if tokens.eat("restart has not helped") {
            state.stall_remedies.restart = Some((tamada_model::Process::Absent, now.mono));
        } else if tokens.eat("former leader was stalled") {
            state.stall_remedies.handover = Some(now.mono);
        } else if !(flags(tokens, state) || instants(tokens, state, now) || states(tokens, state, now)) {
            tokens.unexpected();
        }
    }
}

fn flags(tokens: &mut Tokens<'_>, state: &mut AgentState) -> bool {
    let flag = if tokens.eat("crashed") {
        &mut state.postgres.crashed
    } else if tokens.eat("recovering") {
        &mut state.start.outcome_pending
    } else if tokens.eat("crash recovery tried") {
        &mut state.start.crash_recovery_tried
    } else if tokens.eat("pre_promote refused") {
        &mut state.leader.pre_promote_refused
    } else if tokens.eat("won the race") {
        &mut state.race.won
    } else if tokens.eat("was named") {
        &mut state.race.was_named
    } else if tokens.eat("lost the race") {
        &mut state.race.lost
    } else if tokens.eat("shutting down") {
        &mut state.exit.shutting_down
    } else if tokens.eat("join aborted") {
        &mut state.exit.join_aborted
    } else if tokens.eat("bootstrap may seem abandoned") {
        &mut state.bootstrap.may_be_superseded
    } else if tokens.eat("release indeterminate") {
        &mut state.leader.release_indeterminate
    } else if tokens.eat("sync key indeterminate") {
        &mut state.sync.key_indeterminate
    } else {
        return false;
    };
    *flag = true;
    true
}

fn instants(tokens: &mut Tokens<'_>, state: &mut AgentState, now: Now) -> bool {
    let ago = |tokens: &mut Tokens<'_>| {
        let since = now.mono - tokens.seconds();
        tokens.eat("ago");
        Some(since)
    };
    if tokens.eat("lease lapsed long ago") {
        state.race.successor_lease_until = Some(now.mono);
    } else if tokens.eat("lease lapsed") {
        state.race.successor_lease_until = Some(now.mono + Duration::from_secs(30));
    } else if tokens.eat("released after pre_promote") {
        state.race.promotion_refused = ago(tokens);
    } else if tokens.eat("asked for the lock") {
        state.bootstrap.requested_lease = ago(tokens).map(|at| HeldLease::from_dcs(at, Settings::default().lock_ttl()));
    } else if tokens.eat("request came after lock loss") {
        state.leaderless.first_request = Some(None);
    } else if tokens.eat("agent started") {
        state.failsafe.inherited_grant_until = ago(tokens).map(|at| at + Settings::default().ttl);
    } else if tokens.eat("request seen") {
        state.leader.request_seen = ago(tokens).map(|at| (tamada_model::KeyVersion::new("7"), at));
    } else if tokens.eat("replay of") {
        let (name, mut status) = (tokens.word().into(), Box::<tamada_model::PeerStatus>::default());
        tokens.eat("was at");
        status.replayed = tokens.lsn();
        state.leader.first_responses.extend(ago(tokens).map(|at| (name, (status, at))));
    } else if tokens.eat("race open since") {
        state.leaderless.since = ago(tokens);
    } else if tokens.eat("preparing sync since") {
        state.leader.preparing_since = ago(tokens);
    } else if tokens.eat("reconnecting since") {
        state.postgres.reconnecting_since = ago(tokens);
    } else if tokens.eat("starting since") {
        state.start.since = ago(tokens);
    } else if tokens.eat("start timeout") {
        state.start.timeout = Some(tokens.seconds());
    } else if tokens.eat("slot restart announced") {
        state.slot_restart.announced = ago(tokens);
    } else if tokens.eat("restarted for slots") {
        state.slot_restart.last = ago(tokens);
    } else if tokens.eat("slots copied") {
        let count = tokens.number() as u32;
        assert!(tokens.eat("times, last"), "slots were copied `2 times, last 30 s ago`");
        state.slot_copies.backoff = ago(tokens).map(|last| CopyBackoff { count, last });
        state.slot_copies.names.insert("cdc".to_owned());
    } else if tokens.eat("sync names requested") {
        state.sync.names_requested = Some((SyncNames::parse(tokens.rest()), now.mono));
    } else if tokens.eat("query failed first") {
        state.sync.query_fails_since = ago(tokens);
    } else if tokens.eat("was at") {
        state.postgres.previous_wal = Some(tokens.lsn());
    } else {
        return false;
    }
    true
}

fn states(tokens: &mut Tokens<'_>, state: &mut AgentState, now: Now) -> bool {
    if tokens.eat("rewind") {
        state.divergence.rewind = match tokens.word() {
            "suspected" => Rewind::CheckNeeded,
            "needed" => Rewind::Needed,
            "unneeded" => Rewind::NotNeeded,
            "done" => Rewind::Done,
            "failed" => Rewind::Failed,
            "impossible" => Rewind::Impossible,
            other => panic!("a rewind cannot be {other}"),
        };
    } else if tokens.eat("bootstrap") {
        state.bootstrap.stage = Some(match tokens.word() {
            "begun" => Bootstrap::Creating,
            "failed" => Bootstrap::Failed,
            "prepared" => Bootstrap::Prepared,
            other => panic!("a bootstrap cannot be {other}"),
        });
        let unseen = if tokens.eat("unseen for") { tokens.seconds() } else { Duration::ZERO };
        state.bootstrap.last_visible = Some(now.mono - unseen);
        let is_foreign = tokens.eat("with a foreign key");
        state.bootstrap.initialize_version = Some(versioned(()).version).filter(|_| !is_foreign);
    } else if tokens.eat("saw") {
        state.leaderless.members.insert(tokens.member(), Arc::default());
    } else if tokens.eat("restored a backup") {
        state.postgres.caught_up = CaughtUp::NotSinceRestored;
    } else if tokens.eat("was cloned") {
        state.postgres.caught_up = CaughtUp::NotSinceCloned;
    } else if tokens.eat("has caught up") {
        state.postgres.caught_up = CaughtUp::Yes;
    } else if tokens.eat("had a name conflict") {
        state.sync.bypassed = Some(Bypass::NameConflict);
    } else if tokens.eat("restarts as") {
        state.start.restart_as = match tokens.word() {
            "standby" => RestartAs::Standby,
            "leader" => RestartAs::Leader,
            other => panic!("PostgreSQL does not come back as {other}"),
        };
    } else if tokens.eat("history verified for tl") {
        state.leader.history_verified = Some((tokens.timeline(), Lsn::ZERO));
    } else if tokens.eat("checkpoint") {
        state.leader.checkpoint = match tokens.word() {
            "asked" => CheckpointAfterPromote::Requested,
            "done" => CheckpointAfterPromote::Done,
            other => panic!("a checkpoint cannot be {other}"),
        };
    } else if tokens.eat("demotion") {
        step_down(tokens, state, now);
    } else if tokens.eat("restart planned") {
        state.scheduled_restart = Some(ScheduledRestart {
            schedule: schedule(tokens, now),
            conditions: conditions(tokens),
            postmaster_start_time: Some(started()),
        });
    } else {
        return false;
    }
    true
}

/// `if role primary`, `if pending`, `if older than 16.0`, `timeout 5 s`
pub fn conditions(tokens: &mut Tokens<'_>) -> RestartConditions {
    let mut conditions = RestartConditions::default();
    loop {
        if tokens.eat("if role") {
            conditions.role = Some(tokens.role());
        } else if tokens.eat("if pending") {
            conditions.restart_pending = Some(true.into());
        } else if tokens.eat("if older than") {
            conditions.postgres_version = Some(tokens.word().to_owned());
        } else if tokens.eat("timeout") {
            conditions.timeout_seconds = Some(tokens.seconds().as_secs());
        } else {
            return conditions;
        }
    }
}

/// `graceful, stopped at 0/5060, released 1 s ago`
fn step_down(tokens: &mut Tokens<'_>, state: &mut AgentState, now: Now) {
    let mode = match tokens.word() {
        "offline" => DemotionMode::Offline,
        "graceful" => DemotionMode::Graceful,
        "demote-cluster" => DemotionMode::StandbyCluster,
        "immediate" => DemotionMode::Immediate,
        "immediate-nolock" => DemotionMode::ImmediateNoLock,
        "shutdown" => DemotionMode::Shutdown,
        other => panic!("unknown demotion mode: {other}"),
    };
    state.apply(&StateUpdate::Demoting(mode), now);
    let demotion = state.demotion.as_mut().expect("the demotion has just been recorded");
    loop {
        if tokens.eat("stopped at") {
            demotion.stopped = Some(Some(shutdown_position(tokens)));
        } else if tokens.eat("stopped") {
            demotion.stopped = Some(None);
        } else if tokens.eat("released") {
            demotion.released_at = Some(now.mono - tokens.seconds());
            tokens.eat("ago");
        } else if tokens.eat("waiting for a successor until") {
            demotion.successor_until = Some(now.mono + tokens.seconds());
        } else {
            return;
        }
    }
}

/// `0/5060`, or `0/5060 tl 2 publish 0/5028`
pub fn shutdown_position(tokens: &mut Tokens<'_>) -> ShutdownPosition {
    let checkpoint = tokens.lsn();
    let timeline = if tokens.eat("tl") { tokens.timeline() } else { Timeline::FIRST };
    let publish = if tokens.eat("publish") { tokens.lsn() } else { checkpoint };
    ShutdownPosition { timeline, checkpoint, publish }
}

/// `promote since 3 s`
pub fn job(tokens: &mut Tokens<'_>, now: Now) -> JobView {
    let job = named_job(tokens);
    let (mut since, mut shut_down) = (now.mono, None);
    while !tokens.is_empty() {
        if tokens.eat("since") {
            since = now.mono - tokens.seconds();
        } else if tokens.eat("shut down at") {
            shut_down = Some(shutdown_position(tokens));
        } else {
            tokens.unexpected();
        }
    }
    JobView::Running { job, since, state: None, shut_down }
}

fn named_job(tokens: &mut Tokens<'_>) -> Job {
    let upstream = UpstreamMember { name: MemberName::new("a"), host: "a".into(), port: 5432 };
    let source = CloneSource::Member { member: upstream.clone(), is_leader: true };
    let then_follow = Upstream::Member(upstream);
    let stop = |mode, report_shutdown| {
        let checkpoint = CheckpointFirst::No;
        Job::Stop(Stop { mode, checkpoint, timeout: None, report_shutdown, purpose: "switchover: demote".into() })
    };
    let jobs = [
        ("promote", Job::Promote { wait: Duration::from_secs(10), is_handed_over: false }),
        ("restart", Job::Restart { timeout: None }),
        ("start primary", Job::StartPrimary { timeout: Duration::from_secs(300), sync_names: None }),
        ("start standby", Job::StartStandby { upstream: then_follow.clone(), role: Role::Replica, timeout: None }),
        ("clone", Job::Clone { source: source.clone(), then_follow: then_follow.clone() }),
        (
            "reinitialize",
            Job::Reinitialize {
                source,
                then_follow: then_follow.clone(),
                only_basebackup: false,
                old_data: OldData::Remove,
            },
        ),
        (
            "rewind",
            Job::Rewind {
                from: then_follow,
                timeline: None,
                source_has_checkpointed: true,
                kept: tamada_model::KeptCommits::None,
            },
        ),
        ("restore", Job::Pitr(Box::new(super::pitr::restore()))),
        ("crash recovery", Job::CrashRecovery),
        ("bootstrap", Job::Bootstrap),
        ("post_bootstrap", Job::PostBootstrap),
        ("stop fast", stop(StopMode::Fast, true)),
        ("stop immediate", stop(StopMode::Immediate, false)),
    ];
    let found = jobs.into_iter().find(|(name, _)| tokens.eat(name));
    found.map_or_else(|| tokens.unexpected(), |(_, job)| job)
}
