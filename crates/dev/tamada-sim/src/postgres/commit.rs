//! Client transactions. A commit is flushed locally at once, and acknowledged when the required standbys have flushed
//! it too.

use std::time::Duration;

use tamada_model::{Lsn, MemberName, SyncMethod};

use super::node::{Connection, Pending};
use super::{Net, PgEvent, PgModel, StepKind};
use crate::Host;
use crate::wal::{RecordKind, WriteId};

/// `synchronous_standby_names`
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SyncNames {
    Nobody,
    /// `FIRST n (...)`
    First(usize, Vec<Host>),
    /// `ANY n (...)`
    Any(usize, Vec<Host>),
}

impl SyncNames {
    pub fn of(names: &tamada_model::SyncNames) -> Self {
        let count = names.count as usize;
        let hosts = names.names.iter().filter_map(|name| Host::named(name.as_str())).collect();
        match names.method {
            SyncMethod::Off => SyncNames::Nobody,
            SyncMethod::Priority => SyncNames::First(count, hosts),
            SyncMethod::Quorum => SyncNames::Any(count, hosts),
        }
    }

    pub fn to_model(&self) -> tamada_model::SyncNames {
        let (way, count, hosts) = match self {
            SyncNames::Nobody => return tamada_model::SyncNames::off(),
            SyncNames::First(count, hosts) => (SyncMethod::Priority, *count, hosts),
            SyncNames::Any(count, hosts) => (SyncMethod::Quorum, *count, hosts),
        };
        tamada_model::SyncNames::new(way, count, hosts.iter().map(|host| MemberName::new(host.name())).collect())
    }

    /// The `sync_state` and `sync_priority` columns of `pg_stat_replication`.
    pub(crate) fn state_of(&self, standby: Host, connected: &[Host]) -> (&'static str, i32) {
        let place = |names: &[Host]| names.iter().position(|name| *name == standby);
        match self {
            SyncNames::Nobody => ("async", 0),
            SyncNames::Any(_, names) => place(names).map_or(("async", 0), |_| ("quorum", 1)),
            SyncNames::First(count, names) => {
                let Some(place) = place(names) else { return ("async", 0) };
                let before = names[..place].iter().filter(|name| connected.contains(name)).count();
                (if before < *count { "sync" } else { "potential" }, place as i32 + 1)
            }
        }
    }
}

impl PgModel {
    /// Sets `synchronous_standby_names` immediately, also for commits that are already waiting.
    pub fn set_sync_names(&mut self, host: Host, names: SyncNames, now: crate::Moment) {
        self.now = now;
        let node = self.node_mut(host);
        node.commits_wait = names != SyncNames::Nobody;
        node.sync = names;
        self.reloaded(host);
    }

    /// In a synchronous mode the agent manages `synchronous_standby_names`, and otherwise clears it. A new agent keeps
    /// the value that it finds.
    pub fn manage_sync_names(&mut self, host: Host, manages: bool, now: crate::Moment) {
        self.now = now;
        let before = self.node_mut(host).supervisor.manages_sync_names.replace(manages);
        if before != Some(manages) {
            self.write_sync_names_soon(host, None);
        }
    }

    pub fn reload_promptly(&mut self) {
        self.config.commands_may_be_late = false;
        self.config.checkpointer_may_be_busy = false;
    }

    pub(super) fn ask_for_sync_names(&mut self, host: Host, names: &tamada_model::SyncNames) {
        self.write_sync_names_soon(host, Some(SyncNames::of(names)));
    }

    fn write_sync_names_soon(&mut self, host: Host, names: Option<SyncNames>) {
        let delay = self.command_delay();
        let writers = &mut self.node_mut(host).supervisor.sync_names_writers;
        writers.push_back(names);
        if delay.is_none() && writers.len() == 1 {
            self.write_sync_names(host, true);
        } else {
            self.schedule_in(host, delay.unwrap_or_default(), StepKind::SyncNamesWritten);
        }
    }

    pub(super) fn sync_names_written_late(&mut self, host: Host) {
        let reloads = self.delay_rng.ratio(3, 4);
        self.write_sync_names(host, reloads);
    }

    /// If `reloads` is false, the agent times out after writing the file, and the value takes effect at the next
    /// reload.
    fn write_sync_names(&mut self, host: Host, reloads: bool) {
        let node = self.node_mut(host);
        // The queue is empty if the agent has exited in the meantime.
        let Some(given) = node.supervisor.sync_names_writers.pop_front() else { return };
        let before = node.supervisor.sync_names.clone();
        node.supervisor.sync_names = given.or_else(|| before.clone());
        node.supervisor.conf_is_indeterminate = !reloads;
        // A new agent reloads the value that it finds in the file.
        let wanted = node.supervisor.wanted_sync_names().or_else(|| node.sync_unread.clone());
        let wanted = wanted.filter(|wanted| *wanted != node.sync || node.sync_unread.is_some());
        let Some(names) = wanted.filter(|_| node.server.is_some()) else { return };
        if reloads {
            return self.reload_sync_names(host, names);
        }
        node.supervisor.sync_names = before;
        node.sync_unread = Some(names);
        let next_reload = self.delay_rng.between(Duration::ZERO, Duration::from_secs(60));
        self.schedule_in(host, next_reload, StepKind::SyncNamesRead);
    }

    pub(super) fn sync_names_read(&mut self, host: Host) {
        if let Some(names) = self.node_mut(host).sync_unread.take() {
            self.reload_sync_names(host, names);
        }
    }

    /// Reloads the configuration. Walsenders use the new value at once. The checkpointer, which tells backends whether
    /// to wait at all, may be busy for seconds.
    fn reload_sync_names(&mut self, host: Host, names: SyncNames) {
        let now = self.now;
        let becomes_busy = self.rng.ratio(1, 8) && self.node(host).checkpointer_busy_until <= now;
        if becomes_busy && self.config.checkpointer_may_be_busy {
            let delay = self.rng.between(Duration::ZERO, Duration::from_secs(4));
            self.node_mut(host).checkpointer_busy_until = now + delay;
        }
        let node = self.node_mut(host);
        node.sync = names;
        node.sync_unread = None;
        node.sync_reloads += 1;
        let (step, busy_until) = (StepKind::SyncNames(node.sync_reloads), node.checkpointer_busy_until);
        self.schedule_in(host, busy_until.since(now).max(Duration::from_millis(3)), step);
        self.reloaded(host);
    }

    pub(super) fn checkpointer_reloaded(&mut self, host: Host, reload: u32) {
        let node = self.node_mut(host);
        if node.sync_reloads_done < reload {
            node.sync_reloads_done = reload;
            node.commits_wait = node.sync != SyncNames::Nobody;
            self.release_waiters(host);
        }
    }

    fn reloaded(&mut self, host: Host) {
        if self.node(host).is_writable() {
            for standby in self.hosts() {
                let Some(connection) = self.sender(host, standby).map(|link| link.id) else { continue };
                if let Some(link) = self.node_mut(standby).connection_mut(connection) {
                    link.may_be_synchronous = true;
                }
            }
        }
        self.release_waiters(host);
    }

    /// The standbys that commits currently wait for.
    pub fn sync_names(&self, host: Host) -> &SyncNames {
        let node = self.node(host);
        if node.commits_wait { &node.sync } else { &SyncNames::Nobody }
    }

    pub(super) fn execute(&mut self, host: Host, write: WriteId, net: &mut dyn Net) -> bool {
        let node = self.node(host);
        if !node.is_writable() {
            return false;
        }
        if node.faults.disk_full {
            self.trace(host, "PANIC: could not write to the WAL: no space left on device");
            self.emit(PgEvent::Failed { write, certain: true });
            self.die(host);
            return true;
        }
        let Some(at) = node.point() else { return false };
        let incarnation = node.incarnation;
        let at = self.wal.append(at, RecordKind::Write(write), self.now);
        self.flushed(host, at);
        if let Some(server) = &mut self.node_mut(host).server {
            server.pending.push_back(Pending { write, at, local: false });
        }
        let soon = self.rng.between(Duration::from_micros(200), Duration::from_millis(2));
        let soon = soon * self.node(host).faults.slow;
        self.schedule_in(host, soon, StepKind::Acknowledge(incarnation, write));
        self.send_to_standbys(host, net);
        true
    }

    pub(super) fn flushed(&mut self, host: Host, end: crate::wal::Point) {
        if let Some(files) = self.node_mut(host).files_mut() {
            files.end = end;
        }
        self.learn_timeline(host, end.0);
    }

    /// The local part of a commit is complete.
    pub(super) fn flushed_locally(&mut self, host: Host, write: WriteId) {
        let Some(server) = &mut self.node_mut(host).server else { return };
        for pending in server.pending.iter_mut().filter(|pending| pending.write == write) {
            pending.local = true;
        }
        self.release_waiters(host);
    }

    /// Acknowledges the commits that no longer have to wait.
    pub(super) fn release_waiters(&mut self, host: Host) {
        let node = self.node(host);
        if node.faults.is_stalled() || node.server.as_ref().is_none_or(|server| server.pending.is_empty()) {
            return;
        }
        let synced = self.synced(host);
        loop {
            let Some(server) = &mut self.node_mut(host).server else { return };
            let ready = |pending: &&Pending| pending.local && synced.is_none_or(|synced| pending.at.1 <= synced);
            let Some(Pending { write, at, .. }) = server.pending.front().filter(ready).copied() else { return };
            server.pending.pop_front();
            self.emit(PgEvent::Acked { write, host, at });
        }
    }

    /// The position that enough standbys have confirmed. `None` if commits are asynchronous.
    fn synced(&self, host: Host) -> Option<Lsn> {
        if !self.node(host).commits_wait {
            return None;
        }
        let sender = |name: Host| self.sender(host, name).or_else(|| self.sender(host, self.twin_of(name)?));
        let counts = |name: &Host| sender(*name).filter(|link| link.may_be_synchronous);
        let confirmed = |name: &Host| counts(name).map(|link| link.confirmed.unwrap_or_default());
        match &self.node(host).sync {
            // The setting is empty, but the checkpointer has not told the backends yet. They keep waiting.
            SyncNames::Nobody => Some(Lsn::default()),
            SyncNames::First(count, names) => {
                let first: Vec<Lsn> = names.iter().filter_map(confirmed).take(*count).collect();
                Some(first.iter().min().filter(|_| first.len() >= *count).copied().unwrap_or_default())
            }
            SyncNames::Any(count, names) => {
                let mut all: Vec<Lsn> = names.iter().filter_map(confirmed).collect();
                all.sort_unstable_by(|a, b| b.cmp(a));
                Some(count.checked_sub(1).and_then(|last| all.get(last)).copied().unwrap_or_default())
            }
        }
    }

    /// The connection over which `standby` streams from `host`.
    pub(super) fn sender(&self, host: Host, standby: Host) -> Option<&Connection> {
        let incarnation = self.node(host).incarnation;
        self.node(standby).connection().filter(|link| link.upstream == host && link.incarnation == incarnation)
    }

    /// The standbys that stream from this host.
    pub(super) fn standbys(&self, host: Host) -> impl Iterator<Item = Host> + '_ {
        self.hosts().filter(move |standby| self.sender(host, *standby).is_some())
    }

    /// Disconnects the waiting clients. Their commits may or may not survive.
    pub(super) fn fail_pending(&mut self, host: Host) {
        let Some(server) = &mut self.node_mut(host).server else { return };
        for pending in std::mem::take(&mut server.pending) {
            self.emit(PgEvent::Failed { write: pending.write, certain: false });
        }
    }
}
