//! Streaming replication: a standby connects to its upstream, is accepted or refused, and receives the flushed WAL.
//!
//! PostgreSQL compares only timeline IDs and fork points. Neither side can tell that two timelines with the same ID
//! have different histories.

use std::time::Duration;

use tamada_model::{Lsn, Role, Slot, SlotConsumer, SlotServerRole, StaleHistoryFile, Upstream, WantedSlot};

use super::node::{Connection, Files, Phase, Receiving};
use super::{ConnectionId, Incarnation, Net, PgEvent, PgModel, StepKind};
use crate::Host;
use crate::wal::{BranchId, Point, segment_start};

/// How an upstream responds to a standby's connection.
enum Admission {
    Accepted,
    Refused(&'static str),
    /// Accepted, although the standby has a different history.
    AcceptedWrongHistory,
    /// The standby is past the fork point but in the same segment. It is accepted, and confirms its own position before
    /// it notices the divergence.
    AcceptedUntilSegmentEnd(&'static str),
}

/// A standby with this error stays broken until its upstream is changed.
const WRONG_HISTORY: &str = "it streamed a different history with the same timeline ID";

const PAST_FORK: &str = "the upstream forked before the standby's position";

/// How long the upstream still receives confirmations from a standby that has to reconnect.
const DISCONNECT_DELAY: Duration = Duration::from_millis(10);

/// Incarnations are numbered from 1.
const NO_SERVER: Incarnation = 0;

/// TCP retransmits after this delay, which doubles each time.
const FIRST_RESEND: Duration = Duration::from_millis(200);
const LAST_RESEND: Duration = Duration::from_secs(2);

/// Whether the standby has all WAL up to this point.
fn has_reached(own: &Files, (_, end): Point) -> bool {
    own.end.1 >= end
}

impl PgModel {
    /// Schedules a connection attempt shortly after `pause`.
    pub(super) fn schedule_connect(&mut self, host: Host, pause: Duration) {
        let moment = self.duration_of(host, 2, 20);
        let node = self.node_mut(host);
        node.connection_count += 1;
        let connection = node.connection_count;
        let has_upstream = node.files().is_some_and(|files| files.upstream.is_some());
        let Some(recovery) = node.recovery_mut() else { return };
        let wanted = has_upstream && !recovery.replaying_local_wal;
        recovery.receiving = if wanted { Receiving::Waiting(connection) } else { Receiving::Off };
        if wanted {
            self.schedule_in(host, pause + moment, StepKind::Connect(connection));
        }
    }

    /// The agent wakes the startup process. An attempt that was made a moment ago may still be in flight.
    pub(super) fn reconnect_now(&mut self, host: Host) {
        let sleeps = self.node(host).recovery().is_some_and(|recovery| {
            let is_recent = recovery.tried.is_some_and(|tried| self.now.since(tried) < Duration::from_millis(100));
            matches!(recovery.receiving, Receiving::Waiting(_)) && !is_recent
        });
        if sleeps && self.node(host).is_responsive() {
            self.schedule_connect(host, Duration::ZERO);
        }
    }

    /// The next attempt comes one `wal_retrieve_retry_interval` after the start of the previous one.
    fn schedule_reconnect(&mut self, host: Host) {
        let retry = self.config.retry_interval;
        let tried = self.node(host).recovery().and_then(|recovery| recovery.tried);
        let pause = tried.map_or(Duration::ZERO, |tried| retry.saturating_sub(self.now.since(tried)));
        self.schedule_connect(host, pause);
    }

    fn is_waiting_to_connect(&self, host: Host, connection: ConnectionId) -> bool {
        let node = self.node(host);
        let running = node.server.as_ref().is_some_and(|server| server.phase == Phase::Running);
        running
            && node.recovery().is_some_and(|recovery| match recovery.receiving {
                Receiving::Waiting(waiting) => waiting == connection,
                Receiving::Off | Receiving::Streaming(_) => false,
            })
    }

    pub(super) fn connect(&mut self, host: Host, connection: ConnectionId, net: &mut dyn Net) {
        if !self.is_waiting_to_connect(host, connection) {
            return;
        }
        let now = self.now;
        let node = self.node_mut(host);
        let upstream = node.files().and_then(|files| files.upstream).filter(|upstream| *upstream != host);
        if let Some(recovery) = node.recovery_mut() {
            recovery.tried = Some(now);
        }
        let Some(upstream) = upstream else { return self.schedule_connect(host, self.config.retry_interval) };
        match net.delay(host, upstream).zip(net.delay(upstream, host)) {
            Some((there, back)) => {
                let moment = self.duration_of(host, 1, 5);
                self.schedule_in(host, there + back + moment, StepKind::Accept(connection, upstream));
            }
            None => self.refused(host, "the upstream cannot be reached"),
        }
    }

    fn refused(&mut self, host: Host, why: &'static str) {
        let Some(recovery) = self.node_mut(host).recovery_mut() else { return };
        if recovery.refused != Some(why) && recovery.refused != Some(WRONG_HISTORY) {
            recovery.refused = Some(why);
            self.trace(host, format!("cannot stream: {why}"));
        }
        self.schedule_connect(host, self.config.retry_interval);
    }

    pub(super) fn accept(&mut self, host: Host, connection: ConnectionId, upstream: Host, net: &mut dyn Net) {
        if !self.is_waiting_to_connect(host, connection) {
            return;
        }
        self.learn_timelines(host, upstream);
        self.move_to_identical_promotion(host, upstream);
        match self.admission(host, upstream) {
            Admission::Refused(why) => self.refused(host, why),
            Admission::AcceptedWrongHistory => {
                if self.node(host).recovery().is_some_and(|recovery| recovery.refused != Some(WRONG_HISTORY)) {
                    self.emit(PgEvent::MixedHistories { host, upstream });
                }
                self.refused(host, WRONG_HISTORY);
            }
            Admission::Accepted => self.stream(host, connection, upstream, net),
            Admission::AcceptedUntilSegmentEnd(why) => {
                let is_new_reason = self.node(host).recovery().is_some_and(|recovery| recovery.refused != Some(why));
                if is_new_reason {
                    self.trace(host, format!("cannot stream: {why}"));
                }
                self.stream(host, connection, upstream, net);
                if let Some(recovery) = self.node_mut(host).recovery_mut() {
                    recovery.refused = Some(why);
                }
            }
        }
    }

    fn move_to_identical_promotion(&mut self, host: Host, upstream: Host) {
        let points = self.node(host).point().zip(self.node(upstream).point());
        if let Some(end) = points.and_then(|(own, remote)| self.wal.identical_promotion(own, remote))
            && let Some(files) = self.node_mut(host).files_mut()
        {
            files.end = end;
        }
    }

    /// The standby fetches the upstream's history files, useful or not, except those whose names it already has.
    fn learn_timelines(&mut self, host: Host, upstream: Host) {
        if !self.node(upstream).is_responsive() {
            return;
        }
        let Some(files) = self.node(upstream).files() else { return };
        let remote = files.end.0;
        self.learn_timeline(host, remote);
    }

    pub(super) fn learn_timeline(&mut self, host: Host, branch: BranchId) {
        let timeline = self.wal.timeline(branch);
        let is_new = self.node(host).files().is_some_and(|files| {
            let known = self.wal.timeline(files.newest);
            // Two history files with the same content are interchangeable.
            known < timeline || known == timeline && self.wal.history(files.newest) == self.wal.history(branch)
        });
        if let Some(files) = self.node_mut(host).files_mut().filter(|_| is_new) {
            files.newest = branch;
        }
    }

    fn admission(&self, host: Host, upstream: Host) -> Admission {
        let (standby, up) = (self.node(host), self.node(upstream));
        if !up.is_responsive() {
            return Admission::Refused("the upstream is down or accepts no connections");
        }
        let (Some(own), Some(files), Some(remote)) = (standby.files(), up.files(), up.point()) else {
            return Admission::Refused("the upstream has no data");
        };
        if own.system_id != files.system_id {
            return Admission::Refused("the upstream belongs to another cluster");
        }
        let by_slot = self.config.use_slots && ![host, upstream].map(Some).contains(&self.config.remote_site);
        if by_slot && !files.slots.contains_key(self.member_name(host)) {
            return Admission::Refused("its replication slot does not exist");
        }
        if by_slot && self.twin_of(host).is_some_and(|twin| self.sender(upstream, twin).is_some()) {
            return Admission::Refused("its replication slot is active");
        }
        if own.end.1 < files.wal_from {
            return Admission::Refused("requested WAL segment has already been removed");
        }
        if self.dead_end(own, remote).is_some_and(|end| has_reached(own, end)) {
            return Admission::Refused("it has a conflicting history file for the upstream's timeline ID");
        }
        let wrong_timeline = standby.recovery().and_then(|recovery| recovery.wrong_timeline);
        if wrong_timeline.is_some_and(|way| self.wal.limit(way, remote).is_some())
            && segment_start(own.end.1) <= remote.1
        {
            return Admission::AcceptedWrongHistory;
        }
        self.compare(own.end, remote)
    }

    /// PostgreSQL uses only its newest history file, and never fetches one that it already has. If that file's timeline
    /// is not in the upstream's history, the standby stops at the end of its own timeline.
    fn dead_end(&self, own: &Files, remote: Point) -> Option<Point> {
        let [timeline, newest, latest] = [own.end.0, own.newest, remote.0].map(|branch| self.wal.timeline(branch));
        let there = self.wal.on_timeline(newest, remote).map(|(branch, _)| self.wal.history(branch));
        let hides = newest >= latest && latest > timeline && there != Some(self.wal.history(own.newest));
        self.wal.on_timeline(timeline, remote).filter(|_| hides)
    }

    /// Whether only reinitializing can make this standby stream: the WAL that it needs is gone, it targets a later
    /// timeline, or it has mixed two histories.
    pub fn never_streams(&self, host: Host, upstream: Host) -> bool {
        let mixes = self.node(host).recovery().is_some_and(|recovery| recovery.refused == Some(WRONG_HISTORY));
        let (Some(own), Some(remote)) = (self.node(host).files(), self.node(upstream).files()) else { return false };
        let is_starved = own.end.1 < remote.wal_from && !self.restores(host);
        mixes || is_starved || self.wal.timeline(own.newest) > self.wal.timeline(remote.end.0)
    }

    /// Whether the host's next start would target a timeline whose ID collides with one in the history of `there`.
    pub fn targets_other_timeline(&self, host: Host, there: Point) -> bool {
        let Some(own) = self.node(host).files() else { return false };
        let Ok(local) = self.local_position(host) else { return false };
        let recovery_target = self.recovery_target(own, local.timeline, local.lsn);
        let same_id = self.wal.on_timeline(self.wal.timeline(recovery_target), there);
        same_id.is_some_and(|(branch, _)| self.wal.history(branch) != self.wal.history(recovery_target))
    }

    /// Compares timeline IDs and LSNs only, as PostgreSQL does.
    fn compare(&self, own: Point, remote: Point) -> Admission {
        let timeline = self.wal.timeline(own.0);
        if self.wal.timeline(remote.0) < timeline {
            return Admission::Refused("the upstream's timeline is behind");
        }
        let Some((branch, left)) = self.wal.on_timeline(timeline, remote) else {
            return Admission::Refused("its timeline is not in the upstream's history");
        };
        let current = self.wal.timeline(remote.0) == timeline;
        let reached = if current { segment_start(own.1) <= left } else { own.1 <= left };
        let same = branch == own.0 || self.wal.is_ancestor(own, remote);
        match (reached, same) {
            (true, true) => Admission::Accepted,
            (true, false) => Admission::AcceptedWrongHistory,
            (false, _) if current => Admission::Refused("it is ahead of the upstream"),
            (false, _) if segment_start(own.1) < left => Admission::AcceptedUntilSegmentEnd(PAST_FORK),
            (false, _) => Admission::Refused(PAST_FORK),
        }
    }

    fn stream(&mut self, host: Host, connection: ConnectionId, upstream: Host, net: &mut dyn Net) {
        let up = self.node(upstream);
        let (incarnation, latest_end, now) = (up.incarnation, up.point().map_or(Lsn::ZERO, |(_, end)| end), self.now);
        let writable = up.is_writable();
        let node = self.node_mut(host);
        let end = node.point().map_or(Lsn::ZERO, |(_, end)| end);
        let Some(recovery) = node.recovery_mut() else { return };
        recovery.refused = None;
        recovery.received.get_or_insert(segment_start(end));
        recovery.receiving = Receiving::Streaming(Connection {
            id: connection,
            upstream,
            incarnation,
            in_flight: None,
            stalled: None,
            last_contact: now,
            confirmed: None,
            may_be_synchronous: writable,
            latest_end,
            fed_back: None,
        });
        if let Some(server) = &mut self.node_mut(upstream).server {
            server.stale_walsenders.remove(&host);
        }
        self.use_slot(upstream, host, true);
        self.schedule_in(host, self.config.replication_timeout / 2, StepKind::Keepalive(connection));
        self.report(host, net);
        self.send(host, net);
    }

    pub(super) fn slot_of(&mut self, standby: Host, upstream: Host) -> Option<&mut Slot> {
        let name = self.member_name(standby);
        self.node_mut(upstream).files_mut()?.slots.get_mut(name)
    }

    fn use_slot(&mut self, upstream: Host, standby: Host, active: bool) {
        if let Some(slot) = self.slot_of(standby, upstream) {
            slot.active = active;
        }
    }

    /// Sends new WAL to all standbys of this host.
    pub(super) fn send_to_standbys(&mut self, host: Host, net: &mut dyn Net) {
        for standby in self.hosts() {
            if self.sender(host, standby).is_some() {
                self.send(standby, net);
            }
        }
    }

    /// Sends a standby all of its upstream's WAL, unless some is already in flight.
    fn send(&mut self, standby: Host, net: &mut dyn Net) {
        let Some(link) = self.node(standby).connection() else { return };
        if link.in_flight.is_some() || link.stalled.is_some() {
            return;
        }
        let (connection, upstream) = (link.id, link.upstream);
        let Some((to, own)) = self.node(upstream).point().zip(self.node(standby).files()) else { return };
        let (from, dead_end) = (own.end, self.dead_end(own, to));
        let (to, gets_no_further) = (dead_end.unwrap_or(to), dead_end.is_some_and(|end| has_reached(own, end)));
        if self.wal.is_ancestor(to, from) && !gets_no_further {
            return;
        }
        if !self.wal.is_ancestor(from, to) || gets_no_further {
            // The upstream has forked from the standby's history, and ends the stream.
            return self.schedule_in(standby, DISCONNECT_DELAY, StepKind::Lost(connection));
        }
        match net.delay(upstream, standby) {
            Some(delay) => {
                let moment = self.now + delay;
                if let Some(link) = self.node_mut(standby).connection_mut(connection) {
                    link.in_flight = Some(moment);
                }
                self.schedule_at(moment, standby, StepKind::Arrive(connection, to));
            }
            None => self.stall(standby, connection),
        }
    }

    fn stall(&mut self, standby: Host, connection: ConnectionId) {
        let Some(link) = self.node_mut(standby).connection_mut(connection) else { return };
        let again = link.stalled.map_or(FIRST_RESEND, |last| (last * 2).min(LAST_RESEND));
        link.stalled = Some(again);
        self.schedule_in(standby, again, StepKind::Resend(connection));
    }

    /// Retransmits in both directions.
    pub(super) fn resend(&mut self, standby: Host, connection: ConnectionId, net: &mut dyn Net) {
        let Some(link) = self.node(standby).connection().filter(|link| link.id == connection) else { return };
        let (upstream, gone) = (link.upstream, self.node(link.upstream).incarnation != link.incarnation);
        match net.delay(upstream, standby).zip(net.delay(standby, upstream)) {
            None => self.stall(standby, connection),
            Some((delay, _)) if gone => self.schedule_in(standby, delay, StepKind::Lost(connection)),
            Some(_) => {
                if let Some(link) = self.node_mut(standby).connection_mut(connection) {
                    link.stalled = None;
                }
                self.report(standby, net);
                self.send(standby, net);
            }
        }
    }

    /// WAL reaches a standby, which flushes and confirms it.
    pub(super) fn arrive(&mut self, standby: Host, connection: ConnectionId, to: Point, net: &mut dyn Net) {
        if self.node(standby).faults.disk_full {
            return self.die(standby);
        }
        let Some(upstream) = self.node(standby).connection().map(|link| link.upstream) else { return };
        let writable = self.node(upstream).is_writable();
        let Some(link) = self.node_mut(standby).connection_mut(connection) else { return };
        link.in_flight = None;
        link.latest_end = to.1;
        // WAL written after a promotion only reaches a standby that has reconnected, so its walsender has a priority.
        link.may_be_synchronous |= writable;
        self.flushed(standby, to);
        if let Some(recovery) = self.node_mut(standby).recovery_mut() {
            recovery.received = Some(to.1);
        }
        self.catch_up(standby);
        self.report(standby, net);
        self.send_to_standbys(standby, net);
        self.send(standby, net);
    }

    /// Reports the flush position to the upstream.
    fn report(&mut self, standby: Host, net: &mut dyn Net) {
        let Some((link, (_, flushed))) = self.node(standby).connection().zip(self.node(standby).point()) else {
            return;
        };
        let (connection, upstream) = (link.id, link.upstream);
        match net.delay(standby, upstream) {
            Some(delay) => self.schedule_in(standby, delay, StepKind::Confirm(connection, flushed)),
            None if self.node(standby).connection().is_some_and(|link| link.stalled.is_none()) => {
                self.stall(standby, connection);
            }
            None => {}
        }
    }

    pub(super) fn confirm(&mut self, standby: Host, connection: ConnectionId, flushed: Lsn) {
        let now = self.now;
        let Some(link) = self.node_mut(standby).connection_mut(connection) else { return };
        link.last_contact = now;
        link.confirmed = link.confirmed.max(Some(flushed));
        let upstream = link.upstream;
        if self.sender(upstream, standby).is_none() {
            return;
        }
        if let Some(slot) = self.slot_of(standby, upstream) {
            slot.restart_lsn = slot.restart_lsn.max(Some(flushed));
        }
        self.feed_back(standby, connection);
        self.release_waiters(upstream);
        self.check_sent(upstream);
    }

    /// Both ends exchange keepalives, and close the connection after the replication timeout.
    pub(super) fn keepalive(&mut self, standby: Host, connection: ConnectionId, net: &mut dyn Net) {
        let Some(link) = self.node(standby).connection().filter(|link| link.id == connection) else { return };
        let (upstream, gone) = (link.upstream, self.node(link.upstream).incarnation != link.incarnation);
        let timed_out = self.now.since(link.last_contact) >= self.config.replication_timeout;
        let through = net.delay(upstream, standby).and_then(|_| net.delay(standby, upstream)).is_some();
        let stalled = [standby, upstream].iter().any(|host| self.node(*host).faults.is_stalled());
        if through && gone {
            self.lost(standby, connection);
        } else if through && !stalled {
            let now = self.now;
            if let Some(link) = self.node_mut(standby).connection_mut(connection) {
                link.last_contact = now;
            }
            self.schedule_in(standby, self.config.replication_timeout / 2, StepKind::Keepalive(connection));
        } else if timed_out {
            self.trace(standby, "replication timeout: closing the connection");
            self.lost(standby, connection);
        } else {
            self.schedule_in(standby, self.config.replication_timeout / 2, StepKind::Keepalive(connection));
        }
    }

    /// The upstream server has exited or ended the timeline. The standby learns that if the network works.
    pub(super) fn closed(&mut self, standby: Host, connection: ConnectionId, net: &mut dyn Net) {
        let Some(link) = self.node(standby).connection().filter(|link| link.id == connection) else { return };
        match net.delay(link.upstream, standby) {
            Some(delay) => {
                let behind_all = link.in_flight.map_or(self.now, |moment| moment + Duration::from_nanos(1));
                self.schedule_at(behind_all.max(self.now + delay), standby, StepKind::Lost(connection));
            }
            // Otherwise a retransmission finds out later.
            None if link.stalled.is_none() => self.stall(standby, connection),
            None => {}
        }
    }

    /// The standby notices that the connection is gone.
    pub(super) fn lost(&mut self, standby: Host, connection: ConnectionId) {
        if self.node(standby).connection().is_some_and(|link| link.id == connection) {
            self.disconnect(standby);
            self.schedule_reconnect(standby);
        }
    }

    /// The WAL receiver exits. The upstream notices at once, unless the standby's host has lost power.
    pub(super) fn disconnect(&mut self, standby: Host) {
        let Some(link) = self.node(standby).connection() else {
            if let Some(recovery) = self.node_mut(standby).recovery_mut() {
                recovery.receiving = Receiving::Off;
            }
            return;
        };
        let upstream = link.upstream;
        let fed = self.sender(upstream, standby).is_some();
        if let Some(recovery) = self.node_mut(standby).recovery_mut() {
            recovery.receiving = Receiving::Off;
        }
        if !fed {
            return;
        }
        let (timed_out, until) = (self.node(standby).faults.off, self.now + self.config.replication_timeout);
        self.use_slot(upstream, standby, false);
        if timed_out && let Some(server) = &mut self.node_mut(upstream).server {
            server.stale_walsenders.insert(standby, until);
        }
        self.release_waiters(upstream);
        self.check_sent(upstream);
    }

    /// After a promotion the agent terminates the walsenders of standbys that confirm WAL which this server never sent.
    /// That WAL belongs to another history.
    pub(super) fn terminate_diverged_walsenders(&mut self, host: Host) {
        let Some(end) = self.node(host).point() else { return };
        for standby in self.hosts() {
            let has_diverged = self.node(standby).point().is_some_and(|remote| !self.wal.is_ancestor(remote, end));
            let Some(connection) = self.sender(host, standby).filter(|_| has_diverged).map(|link| link.id) else {
                continue;
            };
            if let Some(link) = self.node_mut(standby).connection_mut(connection) {
                link.incarnation = NO_SERVER;
            }
            self.use_slot(host, standby, false);
            self.release_waiters(host);
        }
    }

    /// Closes the connections of all standbys of this host.
    pub(super) fn close_standbys(&mut self, host: Host) {
        for standby in self.hosts() {
            let Some(connection) = self.sender(host, standby).map(|link| link.id) else { continue };
            if !self.node(host).faults.off {
                self.schedule_in(standby, Duration::ZERO, StepKind::Closed(connection));
            }
        }
    }

    // Replay.

    /// Replays the flushed WAL, at once or after the host's replay lag.
    pub(super) fn catch_up(&mut self, host: Host) {
        let node = self.node_mut(host);
        let (incarnation, lag, end) = (node.incarnation, node.faults.replay_lag, node.point().map(|(_, end)| end));
        let Some((recovery, end)) = node.recovery_mut().zip(end) else { return };
        if recovery.paused || recovery.replaying || recovery.replayed == end {
            return;
        }
        if lag.is_zero() {
            return self.replay_to_end(host);
        }
        recovery.replaying = true;
        self.schedule_in(host, lag, StepKind::Replay(incarnation));
    }

    pub(super) fn replay(&mut self, host: Host) {
        if let Some(recovery) = self.node_mut(host).recovery_mut() {
            recovery.replaying = false;
            if !recovery.paused {
                self.replay_to_end(host);
            }
        }
    }

    fn replay_to_end(&mut self, host: Host) {
        let now = self.now;
        let node = self.node_mut(host);
        let end = node.point().map(|(_, end)| end);
        if let Some((recovery, end)) = node.recovery_mut().zip(end) {
            recovery.replayed = end;
            recovery.replayed_at = Some(now);
            if std::mem::take(&mut recovery.replaying_local_wal) {
                self.schedule_connect(host, Duration::ZERO);
            }
        }
    }

    pub(super) fn resume_replay(&mut self, host: Host) {
        if !self.node(host).is_responsive() {
            return;
        }
        if let Some(recovery) = self.node_mut(host).recovery_mut() {
            recovery.paused = false;
            self.catch_up(host);
        }
    }

    // Changes made by the agent.

    /// Moves aside history files of timelines for which there is no WAL here. A running server that already targets
    /// such a timeline keeps it until its restart.
    pub(super) fn move_history_files_aside(&mut self, host: Host) {
        let Some((local, files)) = self.local_position(host).ok().zip(self.node(host).files()) else { return };
        let newest = self.wal.timeline(files.newest);
        let runs = self.node(host).server.is_some();
        let would_stray = !runs && self.unreplayed_fork(files, &local, &self.wal.history(files.newest)).is_some();
        if (would_stray
            || self.misled_by_newest(files, &local).is_some_and(|how| !runs || how == StaleHistoryFile::Blocks))
            && self.wal.timeline(files.end.0) < newest
            && let Some(files) = self.node_mut(host).files_mut()
        {
            files.highest_timeline_used = files.highest_timeline_used.max(newest);
            files.newest = files.end.0;
        }
    }

    /// Rewrites and reloads the recovery configuration.
    pub(super) fn repoint(&mut self, host: Host, upstream: &Upstream, role: Role) {
        self.write_recovery(host, upstream);
        let node = self.node_mut(host);
        node.supervisor.role = role;
        node.supervisor.callback_called = true;
        node.supervisor.copies.discard_proofs();
        let running = node.server.as_ref().is_some_and(|server| server.phase == Phase::Running);
        if let Some(recovery) = node.recovery_mut().filter(|_| running) {
            recovery.refused = None;
            self.disconnect(host);
            self.schedule_connect(host, Duration::ZERO);
        }
    }

    pub(super) fn write_recovery(&mut self, host: Host, upstream: &Upstream) {
        let upstream = self.host_of(upstream);
        if let Some(files) = self.node_mut(host).files_mut() {
            files.standby_signal = true;
            files.upstream = upstream;
        }
    }

    fn slot_is_in_our_history(&self, host: Host, wanted: &WantedSlot) -> bool {
        let latest = self.node(host).point().map(|(branch, _)| self.wal.timeline(branch));
        wanted.history.is_compatible(|timeline| self.fingerprint_of(host, timeline), latest)
    }

    /// Creates, advances and drops physical slots according to the plan.
    pub(super) fn sync_slots(&mut self, host: Host, plan: &tamada_model::SlotPlan) {
        if !self.node(host).is_responsive() {
            return;
        }
        let may_be_made: Vec<bool> =
            plan.wanted.iter().map(|wanted| self.slot_is_in_our_history(host, wanted)).collect();
        let replayed = self.node(host).recovery().map(|recovery| recovery.replayed);
        let Some(files) = self.node_mut(host).files_mut() else { return };
        let (end, oldest) = (files.end.1, files.wal_from);
        let reached = replayed.unwrap_or(end);
        // A plan made for a standby must not advance slots after a promotion.
        let is_late = plan.place != SlotServerRole::Primary && replayed.is_none();
        let wanted = |name: &String, slot: &Slot| match slot.logical {
            true => plan.logical.iter().any(|wanted| wanted.name == *name),
            false => plan.wanted.iter().any(|wanted| wanted.name == *name),
        };
        // A lost logical slot stays on a primary, so that its consumer fails instead of skipping changes.
        let stays = |slot: &Slot| !slot.is_lost() || (slot.logical && plan.place == SlotServerRole::Primary);
        let of_use = |name: &String, slot: &Slot| plan.keep_unknown || (wanted(name, slot) && stays(slot));
        files.slots.retain(|name, slot| of_use(name, slot) || slot.active);
        let before = files.slots.len();
        for (wanted, may_be_made) in plan.wanted.iter().zip(may_be_made) {
            if !may_be_made && !files.slots.contains_key(&wanted.name) {
                continue;
            }
            let new = || Slot {
                name: wanted.name.clone(),
                restart_lsn: Some(segment_start(end).max(oldest)),
                wal_status: Some("reserved".to_owned()),
                ..Slot::default()
            };
            let slot = files.slots.entry(wanted.name.clone()).or_insert_with(new);
            let is_known = wanted.consumer != SlotConsumer::Absent && !slot.active && !is_late;
            let known = wanted.lsn.filter(|_| is_known).map(|known| known.min(reached));
            slot.restart_lsn = slot.restart_lsn.max(known);
            if wanted.consumer == SlotConsumer::Elsewhere && !slot.active {
                // A leftover `catalog_xmin` would hold back vacuum.
                slot.catalog_xmin = None;
            }
        }
        if files.slots.len() > before {
            files.wal_from_when_slot_made = oldest;
            self.emit(PgEvent::PhysicalSlotMade { host });
        }
    }
}
