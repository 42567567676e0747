//! The results of probing a server, with the same limits and staleness as in `tamada-postgres`.

use std::cmp::Ordering;

use tamada_model::{
    Awaited, CommonTimeline, Comparison, ConfiguredUpstream, Control as ControlFacts, ControlState, DataDir,
    DataDirInfo, Divergence, HistoryFile, Lineage, Live, LocalWal, Lsn, Now, Overdue, PendingNames, PendingRestart,
    PgMajor, PgVersion, PostgresFacts, Probe, Process, ReadError, RecoveryMatch, RecoveryStatus, StaleHistoryFile,
    Standby, State, StoppedPrimary, Stuck, SyncCommits, Synchronous, Timeline, TimelineFingerprint, Upstream, Wait,
    Waiting, WalPoint, WalReceiver, WalSender,
};

use super::commit::SyncNames;
use super::node::{Connection, Control, Files, Node, Phase, Recovery, Server};
use super::{Net, PgModel};
use crate::mutant::ModelMutant;
use crate::wal::{BranchId, Point};
use crate::{Host, Moment};

const VERSION: u32 = 150_008;
const MAJOR: PgMajor = PgMajor::of(15);

/// The local position, as the divergence check determines it.
pub(super) struct Local {
    pub timeline: Timeline,
    pub lsn: Lsn,
    in_recovery: bool,
    /// The local WAL of this timeline is certainly on disk up to here.
    written: Lsn,
}

/// A killed server counts as gone, even while it waits for a hung disk.
fn running(node: &Node) -> Option<&Server> {
    node.server.as_ref().filter(|server| !server.kill_pending)
}

/// Only a promotion's wait is modelled, because the core decides what follows it.
fn waits(node: &Node, now: crate::Moment) -> Vec<Waiting> {
    let is_promoting = node.server.as_ref().is_some_and(|server| server.phase == Phase::Promoting);
    let hung = node.hung_promotion.filter(|(incarnation, _)| is_promoting && *incarnation == node.incarnation);
    let (wait, limit) = (Wait::Promotion, Some(Wait::Promotion.fixed_limit()));
    let waiting = |idle| Waiting { wait, waits_for: "startup".to_owned(), elapsed: idle, idle, limit, kept_in: None };
    hung.map(|(_, since)| waiting(now.since(since))).into_iter().collect()
}

impl PgModel {
    /// The agent's own probe, which also saves the timeline fingerprints.
    pub fn probe(&mut self, host: Host, at: Now, leader_timeline: Option<Timeline>) -> PostgresFacts {
        self.adopt_promotion(host);
        let facts = self.facts(host, at, leader_timeline);
        if let Some(live) = facts.probe.live() {
            self.node_mut(host).supervisor.copies.observe(live, at.mono);
        }
        let reported = reported_timeline(&facts.probe).zip(self.node(host).files());
        if let Some((timeline, files)) = reported.filter(|(timeline, files)| !files.fingerprints.contains_key(timeline))
        {
            let ancestors = (2..=timeline.number()).filter_map(Timeline::new);
            let fingerprints =
                ancestors.filter_map(|timeline| Some((timeline, self.fingerprint_in(files, timeline)?))).collect();
            self.node_mut(host).files_mut().expect("there were files").fingerprints = fingerprints;
        }
        facts
    }

    pub fn facts(&self, host: Host, at: Now, leader_timeline: Option<Timeline>) -> PostgresFacts {
        let node = self.node(host);
        let supervisor = &node.supervisor;
        let answers = self.answers(host, node, leader_timeline);
        PostgresFacts {
            observed_at: at.mono,
            queried_at: at.mono,
            data: self.data_dir(node, &answers),
            overdue: self.overdue(node),
            logged_in_at: None,
            logins_fail: false,
            databases: Default::default(),
            process: running(node).map_or(Process::Absent, |server| Process::Running {
                pid: server.pid,
                started: Self::wall_at(server.launched),
            }),
            probe: answers,
            state: supervisor.state,
            role: supervisor.role,
            former_name: None,
            upgrade: None,
            equivalence: None,
            stopped_recovery: None,
            pending_restart: PendingRestart::new(),
            pending_configuration: Default::default(),
            waits: waits(node, self.now),
            callback_called: supervisor.callback_called,
            discarded: None,
            can_rewind: self.config.use_pg_rewind && self.known_control(node).is_some(),
            standstill: None,
            copied_slots: node.supervisor.copies.found().cloned(),
        }
    }

    /// The time against which probes measure a stall.
    pub fn set_time(&mut self, now: Moment) {
        self.now = now;
    }

    fn overdue(&self, node: &Node) -> Vec<Overdue> {
        let Some(server) = &node.server else { return Vec::new() };
        let (faults, pid) = (&node.faults, server.pid.cast_signed());
        let stopped = faults.checkpointer_stopped.filter(|(incarnation, _)| *incarnation == node.incarnation);
        let waits = [
            faults.hung.then(|| (Awaited::Flush("pg_wal".into()), faults.stalled_since)),
            faults.frozen.then_some((Awaited::Connection, faults.stalled_since)),
            stopped.map(|(_, since)| (Awaited::Resumption { process: "checkpointer", pid }, since)),
            server.kill_pending.then_some((Awaited::Exit { pid }, self.now)),
        ];
        waits.into_iter().flatten().map(|(awaited, since)| Overdue { awaited, waited: self.now.since(since) }).collect()
    }

    /// While a server runs, the last scan stands in for one that hangs.
    fn data_dir(&self, node: &Node, answers: &Probe) -> DataDir {
        if node.faults.hung && running(node).is_none() {
            return DataDir::Unreadable("no answer in time".to_owned());
        }
        let Some(files) = node.files() else { return DataDir::Empty };
        DataDir::DataDirInfo(Box::new(DataDirInfo {
            major: Some(MAJOR),
            system_id: Some(files.system_id),
            control: self.known_control(node).map(control_facts),
            control_error: None,
            backup_label: files.backup_label,
            recovery_configured: files.standby_signal,
            unfinished_rewind: files.unfinished_rewind.is_some(),
            rewind_shows_no_write: false,
            unfinished_restore: false,
            replaced: files.replaced,
            bootstrap_method: None,
            newest_timeline: Some(self.wal.timeline(files.newest)),
            history: reported_timeline(answers)
                .and_then(|timeline| self.history_branch(files, timeline))
                .map(|branch| self.wal.history(branch).into_iter().map(WalPoint::from).collect())
                .unwrap_or_default(),
            fingerprint: reported_timeline(answers).and_then(|timeline| self.fingerprint_in(files, timeline)),
            is_newest_archived: false,
            received_fingerprint: reported_timeline(answers)
                .map(|replayed| (replayed, self.wal.timeline(files.end.0)))
                .filter(|(replayed, received)| received > replayed)
                .and_then(|(_, received)| self.fingerprint_in(files, received)),
        }))
    }

    /// Timeline 1 has no history file.
    fn history_branch(&self, files: &Files, timeline: Timeline) -> Option<BranchId> {
        let (branch, _) = self.wal.on_timeline(timeline, files.end).filter(|_| timeline != Timeline::FIRST)?;
        Some(branch)
    }

    pub fn stopped_primary(&self, host: Host) -> Option<StoppedPrimary> {
        let files = self.node(host).files()?;
        let (timeline, lsn) = (files.control.checkpoint_timeline, files.control.checkpoint_end?);
        let history = self.history_branch(files, timeline).map(|branch| self.wal.history(branch)).unwrap_or_default();
        (self.config.has_unlogged_tables && lsn == files.end.1).then(|| StoppedPrimary {
            end: WalPoint { timeline, lsn },
            history: history.into_iter().map(WalPoint::from).collect(),
            fingerprint: self.fingerprint_in(files, timeline),
        })
    }

    /// The fingerprint of a timeline in this host's history.
    pub fn fingerprint_of(&self, host: Host, timeline: Timeline) -> Option<TimelineFingerprint> {
        self.fingerprint_in(self.node(host).files()?, timeline)
    }

    /// The branch ID stands in for the checksum of the timeline's first record. If that record was removed, only a
    /// fingerprint that the agent saved earlier is available.
    fn fingerprint_in(&self, files: &Files, timeline: Timeline) -> Option<TimelineFingerprint> {
        let at = self.wal.on_timeline(timeline, files.end).filter(|_| timeline != Timeline::FIRST)?;
        let branch = self.wal.begun_by(at)?;
        let (_, begun) = self.wal.branch(branch).parent?;
        match files.wal_from <= begun {
            true => Some(TimelineFingerprint { timeline, checksum: branch.0 as u32 }),
            false => files.fingerprints.get(&timeline).copied(),
        }
    }

    /// The agent runs pg_controldata only if no postmaster runs or it has no cached result.
    fn known_control(&self, node: &Node) -> Option<Control> {
        let fresh = node.files().map(|files| files.control);
        match &node.server {
            Some(_) => node.supervisor.control.or(fresh),
            None => fresh,
        }
    }

    fn answers(&self, host: Host, node: &Node, leader: Option<Timeline>) -> Probe {
        let Some(server) = running(node) else { return Probe::Skipped };
        let timed_out = || Probe::Failed { error: "no answer in time".to_owned() };
        match node.supervisor.state {
            State::Stopping => return Probe::Skipped,
            State::Starting | State::BootstrapStarting | State::Restarting if server.phase == Phase::Starting => {
                return Probe::Rejecting;
            }
            State::InitDb
            | State::InitDbFailed
            | State::CustomBootstrap
            | State::CustomBootstrapFailed
            | State::CreatingReplica
            | State::Running
            | State::Starting
            | State::BootstrapStarting
            | State::StartFailed
            | State::Restarting
            | State::RestartFailed
            | State::Stopped
            | State::StopFailed
            | State::Crashed => {}
        }
        if node.faults.is_stalled() {
            return timed_out();
        }
        if !server.phase.takes_connections() {
            return Probe::Rejecting;
        }
        self.live(host, node, server, leader).map_or_else(timed_out, |live| Probe::Live(Box::new(live)))
    }

    fn live(&self, host: Host, node: &Node, server: &Server, leader: Option<Timeline>) -> Option<Live> {
        let files = node.files()?;
        let standing = match &server.recovery {
            None => RecoveryStatus::Primary { timeline: self.wal.timeline(files.end.0), flushed: files.end.1 },
            Some(recovery) => RecoveryStatus::Standby(Box::new(self.standby(host, node, recovery, leader))),
        };
        Some(Live {
            server_version: PgVersion::from_number(VERSION),
            postmaster_start_time: Self::wall_at(server.launched),
            recovery: standing,
            replication: self.senders(host, node),
            slots: files.slots.values().cloned().collect(),
            failover_slots: Vec::new(),
            synchronous: Synchronous {
                names: node.sync.to_model(),
                commits: SyncCommits::Flushed,
                checkpointer_idle: node.sync_reloads_done == node.sync_reloads,
                checkpointer_started: None,
                has_waiting_commit: false,
                pending: match node.supervisor.conf_is_indeterminate {
                    _ if !node.supervisor.sync_names_writers.is_empty() => PendingNames::BeingWritten,
                    true => PendingNames::NotReloaded,
                    false => PendingNames::Nothing,
                },
            },
            restore_command: String::new(),
        })
    }

    fn standby(&self, host: Host, node: &Node, recovery: &Recovery, leader: Option<Timeline>) -> Standby {
        Standby {
            stuck: self.stuck(host, node),
            waits_for_delay: false,
            torn_record_end: None,
            replay_conflict: None,
            received: recovery.received,
            replayed: Some(recovery.replayed),
            replayed_at: recovery.replayed_at.map(Self::wall_at),
            replay_paused: recovery.paused,
            local_wal: match (recovery.replaying_local_wal, recovery.paused) {
                (false, _) => LocalWal::Replayed,
                (true, false) => LocalWal::Replaying,
                (true, true) => LocalWal::Delayed,
            },
            receiver: node.connection().map(|link| self.receiver(host, link)),
            timeline: self.standby_timeline(node, leader),
        }
    }

    /// Like the upstream's refusal, this says nothing about whether the standby has also diverged.
    fn stuck(&self, host: Host, node: &Node) -> Option<Stuck> {
        let own = node.files().filter(|_| node.connection().is_none() && !self.restores(host))?;
        let upstream = Some(self.node(own.upstream?)).filter(|upstream| upstream.is_responsive())?.files()?;
        let error = "requested WAL segment has already been removed".to_owned();
        (own.end.1 < upstream.wal_from).then_some(Stuck::WalRemoved { error, has_archive: false })
    }

    /// The agent queries the timeline over a replication connection, unless the cached value equals the leader's.
    fn standby_timeline(&self, node: &Node, leader: Option<Timeline>) -> Option<Timeline> {
        let cache = &node.supervisor.timeline;
        if cache.get().is_none() || cache.get() != leader || node.connection().is_none() {
            cache.set(node.replayed(&self.wal).map(|(branch, _)| self.wal.timeline(branch)));
        }
        cache.get()
    }

    fn receiver(&self, host: Host, link: &Connection) -> WalReceiver {
        let timeline = self.node(host).point().map(|(branch, _)| self.wal.timeline(branch));
        let name = self.member_name(host);
        let slot_name = if self.config.use_slots { name.to_owned() } else { String::new() };
        WalReceiver {
            pid: 0,
            status: "streaming".to_owned(),
            timeline,
            slot_name,
            conninfo: ["user=replicator host=", link.upstream.name(), " port=5432 application_name=", name].concat(),
            latest_end: Some(link.latest_end),
        }
    }

    fn senders(&self, host: Host, node: &Node) -> Vec<WalSender> {
        let connected: Vec<Host> = self.standbys(host).collect();
        let members: Vec<Host> = connected.iter().map(|standby| self.member_of(*standby)).collect();
        let sent = node.point().map(|(_, end)| end);
        let row = |standby: &Host| {
            let link = self.sender(host, *standby)?;
            let counts = Some(&node.sync).filter(|_| link.may_be_synchronous);
            let (sync_state, sync_priority) =
                counts.unwrap_or(&SyncNames::Nobody).state_of(self.member_of(*standby), &members);
            let behind = link.confirmed < sent && link.confirmed.is_none();
            Some(WalSender {
                pid: 20_000 + standby.0 as i32,
                usename: "replicator".to_owned(),
                application_name: self.member_name(*standby).to_owned(),
                client_addr: Some(standby.name().to_owned()),
                state: if behind { "catchup" } else { "streaming" }.to_owned(),
                sync_state: sync_state.to_owned(),
                sync_priority,
                written: link.confirmed,
                flushed: link.confirmed,
                replayed: link.confirmed,
                ..WalSender::default()
            })
        };
        connected.iter().filter_map(row).collect()
    }

    /// Compares the current recovery configuration with the wanted one.
    pub fn recovery_match(&self, host: Host, upstream: &Upstream) -> RecoveryMatch {
        let node = self.node(host);
        let Some(files) = node.files().filter(|files| files.standby_signal) else { return RecoveryMatch::Restart };
        let is_starting = node.supervisor.state.is_starting();
        if !is_starting && !node.is_responsive() {
            return RecoveryMatch::Same;
        }
        match files.upstream {
            asked if asked == self.host_of(upstream) && (is_starting || node.supervisor.callback_called) => {
                RecoveryMatch::Same
            }
            None => RecoveryMatch::Reload(ConfiguredUpstream::None),
            asked if asked == self.host_of(upstream) => RecoveryMatch::Reload(ConfiguredUpstream::Wanted),
            Some(_) => RecoveryMatch::Reload(ConfiguredUpstream::Another),
        }
    }

    /// The inputs for the core's divergence check.
    pub fn divergence(&self, host: Host, leader: &Upstream, net: &mut dyn Net) -> Divergence {
        match self.compare_with(host, leader, net) {
            Ok(comparison) => Divergence::Compared(Box::new(comparison)),
            Err(unread) => Divergence::ReadError(unread),
        }
    }

    fn leader_position(
        &self,
        host: Host,
        files: &Files,
        leader: &Upstream,
        net: &mut dyn Net,
    ) -> Result<(Host, Point), &'static str> {
        let upstream = self.host_of(leader).ok_or("it has no address")?;
        let reached = net.delay(host, upstream).is_some() && net.delay(upstream, host).is_some();
        let leader = self.node(upstream);
        let end = leader.point().filter(|_| reached && leader.is_responsive()).ok_or("it does not answer")?;
        match leader.files().is_some_and(|remote| remote.system_id != files.system_id) {
            true => Err("it has another system ID"),
            false => Ok((upstream, end)),
        }
    }

    /// Compares timeline IDs and LSNs only.
    fn has_crashed_at_fork(&self, host: Host, leader: &Upstream, net: &mut dyn Net) -> Option<bool> {
        let node = self.node(host);
        let is_readable = node.server.is_none() && !node.faults.hung;
        let files = node.files().filter(|files| is_readable && files.control.state.is_dirty_primary())?;
        let (_, end) = self.leader_position(host, files, leader, net).ok()?;
        let own = self.wal.timeline(files.end.0);
        let fork = self.wal.history(end.0).into_iter().find(|(timeline, _)| *timeline == own);
        Some(own != self.wal.timeline(end.0) && fork.is_none_or(|(_, fork)| files.end.1 >= fork))
    }

    fn compare_with(&self, host: Host, leader: &Upstream, net: &mut dyn Net) -> Result<Comparison, ReadError> {
        let ours = |why: &str| ReadError::Local(why.to_owned());
        let leaders = |why: &str| ReadError::Leader(why.to_owned());
        let local = self.local_position(host).map_err(|why| match self.has_crashed_at_fork(host, leader, net) {
            Some(true) => ReadError::CrashedAtFork,
            Some(false) | None => ours(why),
        })?;
        let files = self.node(host).files().ok_or_else(|| ours("there is no data"))?;
        let (upstream, end) = self.leader_position(host, files, leader, net).map_err(leaders)?;
        let leader = self.node(upstream);
        let unready = leader.recovery().is_some().then(|| "the leader is still in recovery".to_owned());
        let leader_timeline = self.wal.timeline(end.0);
        let behind = local.timeline < leader_timeline;
        let history = self.wal.history(end.0);
        if self.unreplayed_fork(files, &local, &history).is_some() {
            return Err(ours("there is WAL that was not replayed yet"));
        }
        let own_end = files.control.checkpoint_end;
        let recovery_target = self.recovery_target(files, local.timeline, local.lsn);
        let reported =
            |branch| Lineage::new(self.wal.history(branch).into_iter().map(WalPoint::from), self.wal.timeline(branch));
        Ok(Comparison {
            local_timeline: local.timeline,
            local_lsn: local.lsn,
            in_recovery: local.in_recovery,
            newest_timeline: self.wal.timeline(recovery_target),
            local_history: Some(reported(recovery_target)),
            leader_timeline,
            ahead_of_leader: unready.is_some()
                && leader_timeline <= self.wal.timeline(recovery_target)
                && files.end.1 > end.1,
            leader_history: Some(reported(end.0)),
            stale_history_file: self.misled_by_newest(files, &local).filter(|_| {
                behind
                    && self.wal.timeline(files.newest) >= leader_timeline
                    && self.wal.history(files.newest) != self.wal.history(end.0)
            }),
            common_timeline: self.last_wal(
                files,
                &local,
                end,
                leader.files().map_or(Lsn::ZERO, |files| files.wal_from),
            ),
            local_fingerprint: self.fingerprint_in(files, self.wal.timeline(recovery_target)),
            fingerprints_match: (local.timeline.number().max(2)..=self.wal.timeline(recovery_target).number())
                .filter_map(Timeline::new)
                .all(|timeline| match self.fingerprint_in(files, timeline) {
                    None => timeline != local.timeline,
                    ours => ours == self.fingerprint_of(upstream, timeline),
                }),
            has_unverified_wal: false,
            leader_unready: unready,
            shutdown_checkpoint_end: own_end.filter(|_| behind && !local.in_recovery),
        })
    }

    /// The first fork point in `history` past which the standby has WAL that it has not replayed yet.
    pub(super) fn unreplayed_fork(
        &self,
        files: &Files,
        local: &Local,
        history: &[(Timeline, Lsn)],
    ) -> Option<(Timeline, Lsn)> {
        history.iter().copied().find(|&(timeline, fork)| {
            let is_open = local.in_recovery && timeline >= local.timeline && fork >= local.lsn;
            is_open && self.wal.on_timeline(timeline, files.end).is_some_and(|(_, ours)| ours > fork)
        })
    }

    /// Whether the newest history file belongs to a timeline that forked before the end of the local data, or that has
    /// different ancestors.
    pub(super) fn misled_by_newest(&self, files: &Files, local: &Local) -> Option<StaleHistoryFile> {
        let (newest, history) = (self.wal.timeline(files.newest), self.wal.history(files.newest));
        if newest <= local.timeline {
            return None;
        }
        if !history_contains(&history, newest, local.timeline, local.lsn) {
            return Some(StaleHistoryFile::Blocks);
        }
        let own = self.on_disk(files, local.timeline);
        (!history.starts_with(&self.wal.history(own))).then_some(StaleHistoryFile::Followed)
    }

    /// The local branch with this timeline ID.
    fn on_disk(&self, files: &Files, timeline: Timeline) -> BranchId {
        self.wal.on_timeline(timeline, files.end).map_or(files.end.0, |(branch, _)| branch)
    }

    /// The newest timeline whose history contains the local position. PostgreSQL ignores other timelines, and so does
    /// the agent.
    pub(super) fn recovery_target(&self, files: &Files, timeline: Timeline, lsn: Lsn) -> BranchId {
        let newest = self.wal.timeline(files.newest);
        let (history, own) = (self.wal.history(files.newest), self.on_disk(files, timeline));
        let is_ours = history.starts_with(&self.wal.history(own)) && history_contains(&history, newest, timeline, lsn);
        if is_ours { files.newest } else { own }
    }

    /// Compares the WAL of the last timeline that both history files share. If that timeline may have been received but
    /// not replayed, the last replayed timeline is compared too.
    fn last_wal(&self, files: &Files, local: &Local, leader: Point, kept_from: Lsn) -> CommonTimeline {
        let newest = self.recovery_target(files, local.timeline, local.lsn);
        let newest = (newest, self.wal.branch(newest).end);
        let Some((named, left)) = self.wal.last_common_by_history(newest, leader) else {
            return CommonTimeline::Unknown;
        };
        let timeline = self.wal.timeline(named);
        let replayed = self.wal.on_timeline(local.timeline, (named, left)).filter(|_| timeline > local.timeline);
        let candidates = [Some((timeline, left)), replayed.map(|(_, left)| (local.timeline, left))];
        let mut last = None;
        for (timeline, left) in candidates.into_iter().flatten() {
            match self.wal_of(timeline, left, files, local, leader, kept_from) {
                other @ CommonTimeline::Other(_) => return other,
                found @ (CommonTimeline::Same | CommonTimeline::Unknown) => last = last.or(Some(found)),
            }
        }
        last.unwrap_or(CommonTimeline::Unknown)
    }

    /// A replayed timeline is identified by the end of the local WAL, and one that was only received by its first
    /// record.
    fn wal_of(
        &self,
        timeline: Timeline,
        left: Lsn,
        files: &Files,
        local: &Local,
        leader: Point,
        kept_from: Lsn,
    ) -> CommonTimeline {
        let Some((branch, _)) = self.wal.on_timeline(timeline, files.end) else { return CommonTimeline::Unknown };
        let first = self.wal.branch(self.wal.first_of_timeline(branch));
        let begun = first.parent.map_or(Lsn::ZERO, |(_, fork)| fork);
        let written = if timeline < local.timeline { left } else { left.min(local.written) };
        let end = match timeline.cmp(&local.timeline) {
            Ordering::Less | Ordering::Equal if written > begun => Some(written),
            Ordering::Less | Ordering::Equal | Ordering::Greater => {
                first.records.first().map(|record| record.end).filter(|_| begun >= kept_from)
            }
        };
        match end {
            None => CommonTimeline::Unknown,
            Some(_) if self.config.mutation.has(ModelMutant::WalNotCompared) => CommonTimeline::Unknown,
            Some(end) if self.wal.is_ancestor((branch, end), leader) => CommonTimeline::Same,
            Some(_) => CommonTimeline::Other(timeline),
        }
    }

    pub(super) fn local_position(&self, host: Host) -> Result<Local, &'static str> {
        let node = self.node(host);
        if node.server.is_none() {
            return self.position_in_control(node);
        }
        if let Some((branch, lsn)) = node.replayed(&self.wal).filter(|_| node.is_responsive()) {
            return Ok(Local { timeline: self.wal.timeline(branch), lsn, in_recovery: true, written: lsn });
        }
        if node.supervisor.state.is_starting() {
            return self.position_in_control(node);
        }
        Err("the server does not answer")
    }

    fn position_in_control(&self, node: &Node) -> Result<Local, &'static str> {
        let files = node.files().filter(|_| !node.faults.hung).ok_or("pg_control could not be read")?;
        let control = &files.control;
        let (checkpointed, checkpoint) = (control.checkpoint_timeline, control.checkpoint);
        let written = control.checkpoint_end.unwrap_or(checkpoint);
        let as_primary = Local { timeline: checkpointed, lsn: checkpoint, in_recovery: false, written };
        match (control.state, control.min_recovery) {
            (ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery, Some((timeline, lsn))) => {
                let written = if files.backup_label { Lsn::ZERO } else { lsn };
                Ok(Local { timeline, lsn, in_recovery: true, written })
            }
            (ControlState::ShutDown | ControlState::ShutDownInRecovery | ControlState::InArchiveRecovery, _) => {
                Ok(as_primary)
            }
            (
                ControlState::StartingUp
                | ControlState::ShuttingDown
                | ControlState::InCrashRecovery
                | ControlState::InProduction
                | ControlState::Unknown,
                _,
            ) => Err("PostgreSQL was not shut down cleanly"),
        }
    }

    /// The local history file of `timeline`.
    pub fn history_file(&self, host: Host, timeline: Timeline) -> Option<HistoryFile> {
        let branch = self.history_branch(self.node(host).files()?, timeline)?;
        let lines = self.wal.history(branch).into_iter();
        let modified = tamada_wire::time::utc_text(Self::wall_at(self.wal.branch(branch).created_at));
        Some(HistoryFile {
            timeline,
            lines: lines.map(|(parent, lsn)| (parent.number(), lsn, "no recovery target specified".into())).collect(),
            modified,
        })
    }
}

/// A standby reports its cached timeline as long as that equals the leader's. The fingerprint must belong to that
/// timeline, not to a newer one.
fn reported_timeline(answers: &Probe) -> Option<Timeline> {
    match &answers.live()?.recovery {
        RecoveryStatus::Primary { timeline, .. } => Some(*timeline),
        RecoveryStatus::Standby(standby) => standby.timeline,
    }
}

/// Compares timeline IDs and LSNs only, like PostgreSQL's `tliOfPointInHistory`.
fn history_contains(history: &[(Timeline, Lsn)], newest: Timeline, timeline: Timeline, lsn: Lsn) -> bool {
    let mut begun = Lsn::ZERO;
    for (parent, left) in history {
        if *parent == timeline {
            return begun <= lsn && lsn <= *left;
        }
        begun = *left;
    }
    newest == timeline && begun <= lsn
}

fn control_facts(control: Control) -> ControlFacts {
    let (min_recovery_end_timeline, min_recovery_end) = match control.min_recovery {
        Some((timeline, lsn)) => (Some(timeline), lsn),
        None => (None, Lsn::ZERO),
    };
    ControlFacts {
        state: control.state,
        checkpoint: control.checkpoint,
        checkpoint_timeline: Some(control.checkpoint_timeline),
        min_recovery_end,
        min_recovery_end_timeline,
        wal_log_hints: true,
        checksums: false,
        lines: Vec::new(),
    }
}
