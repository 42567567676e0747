//! Clients that write and record the results: one pinned to each member, and one that searches for the primary as a
//! multi-host connection string does.

use std::time::Duration;

use super::{ClientEvent, SimEvent, World};
use crate::Host;
use crate::ledger::{Acknowledged, WriteStatus};
use crate::member::RunState;
use crate::net::{Endpoint, Traffic};
use crate::postgres::{PgEvent, RemovedBy, SyncNames};
use crate::wal::{BranchId, Point};
use tamada_core::Event;

#[derive(Clone, Debug)]
pub struct Client {
    /// `None`: the client uses any writable member.
    pinned_to: Option<Host>,
    /// The member that served it last.
    at: Host,
    waits_for: Option<u64>,
}

const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

impl World {
    pub(super) fn begin_clients(&mut self) {
        let roaming = Client { pinned_to: None, at: Host(0), waits_for: None };
        self.clients =
            self.members.iter().map(|member| Client { pinned_to: Some(member.host), ..roaming.clone() }).collect();
        self.clients.push(roaming);
        for number in 0..self.clients.len() {
            self.next_write(number);
        }
    }

    fn next_write(&mut self, number: usize) {
        // Pinned clients write less often. Their purpose is to detect a second primary.
        let every = match self.clients[number].pinned_to {
            Some(_) => self.script.writes_every * 4,
            None => self.script.writes_every,
        };
        let after = self.rng.between(every / 2, every * 3 / 2);
        self.queue.put(self.now + after, SimEvent::Client(number, ClientEvent::Write));
    }

    pub(super) fn client(&mut self, number: usize, event: ClientEvent) {
        match event {
            ClientEvent::Write => self.write_somewhere(number),
            ClientEvent::Timeout(id) if self.clients[number].waits_for == Some(id) => {
                self.clients[number].waits_for = None;
                self.next_write(number);
            }
            ClientEvent::Timeout(_) => {}
            ClientEvent::Reply(id) if self.clients[number].waits_for == Some(id) => {
                self.clients[number].waits_for = None;
                self.next_write(number);
            }
            ClientEvent::Reply(_) => {}
        }
    }

    fn write_somewhere(&mut self, number: usize) {
        let overlaps = self.hosts().filter_map(|host| self.revoked_for(host).filter(|_| self.pg.is_writable(host)));
        self.ledger.longest_overlap = overlaps.fold(self.ledger.longest_overlap, Duration::max);
        let Some(host) = self.find_writable_host(number) else {
            return self.next_write(number);
        };
        self.clients[number].at = host;
        let id = self.ledger.begin(number, self.now);
        if self.with_pg(|pg, now, net| pg.write(host, id, now, net)) {
            self.clients[number].waits_for = Some(id);
            self.queue.put(self.now + WRITE_TIMEOUT, SimEvent::Client(number, ClientEvent::Timeout(id)));
        } else {
            self.ledger.settle(id, WriteStatus::Refused);
            self.next_write(number);
        }
    }

    /// The first writable member that this client can reach.
    fn find_writable_host(&mut self, number: usize) -> Option<Host> {
        let client = self.clients[number].clone();
        let tries: Vec<Host> = match client.pinned_to {
            Some(host) => vec![host],
            None => std::iter::once(client.at).chain(self.hosts()).collect(),
        };
        tries.into_iter().find(|host| self.clients_reach(*host) && self.pg.is_writable(*host))
    }

    fn clients_reach(&mut self, host: Host) -> bool {
        let reached = self.net.round_trip(Endpoint::Clients, Endpoint::Host(host), Traffic::Postgres).is_some();
        reached && self.members[host.0].host_state == RunState::Running
    }

    /// The lock holder, if clients can reach it.
    pub(super) fn leader_for_clients(&mut self) -> Option<Host> {
        let host = self.lock_holder()?;
        self.clients_reach(host).then_some(host)
    }

    /// Passes an event of the PostgreSQL model to the agent or client that waits for it.
    pub(super) fn deliver_pg_event(&mut self, event: PgEvent) {
        match event {
            PgEvent::JobEnded { host, id, end } => self.job_ended(host, id, end),
            PgEvent::JobProgress { host, id, state, shut_down } => {
                self.deliver_later(host, Duration::ZERO, Event::JobProgress { id, state, shut_down })
            }
            PgEvent::PostmasterGone { host } => {
                self.trace.record(self.now, Some(host), || "PostgreSQL has exited".into());
                self.schedule_probes();
                self.deliver_later(host, Duration::from_millis(1), Event::Wake);
            }
            PgEvent::Checkpointed { host, done } => self.deliver_later(host, Duration::ZERO, Event::Checkpointed(done)),
            PgEvent::Acked { write, host, at } => self.acknowledged(write, host, at),
            PgEvent::Failed { write, certain } => {
                if certain {
                    self.ledger.settle(write, WriteStatus::Refused);
                }
                self.reply_to_client(write);
            }
            PgEvent::Promoted { host, branch } => {
                self.ledger.promotions += 1;
                self.count_lost(branch);
                let timeline = self.pg.wal().timeline(branch);
                self.trace.record(self.now, Some(host), || format!("PostgreSQL is writable on timeline {timeline}"));
            }
            PgEvent::Removed { host, by: RemovedBy::SetAside, .. } => {
                self.trace.record(self.now, Some(host), || "data set aside".into());
            }
            PgEvent::Removed { host, .. } => self.trace.record(self.now, Some(host), || "data removed".into()),
            PgEvent::Writable { host } => {
                self.trace.record(self.now, Some(host), || "PostgreSQL is writable".into());
                self.restart_backup_if_needed(host);
            }
            PgEvent::Rewound { host, .. } => self.trace.record(self.now, Some(host), || "rewound".into()),
            PgEvent::MixedHistories { host, upstream } => {
                self.trace.record(self.now, Some(host), || format!("mixes its WAL with that of {}", upstream.name()))
            }
            PgEvent::LogicalSlotMade { host } => self.slot_made(host),
            PgEvent::PhysicalSlotMade { host } => self.restart_backup_if_needed(host),
            PgEvent::TraceMessage { host, message: what } => self.trace.record(self.now, Some(host), || what),
        }
    }

    /// Counts the acknowledged writes on the parent branch that the new branch lacks.
    fn count_lost(&mut self, branch: BranchId) {
        let wal = self.pg.wal();
        let Some(from) = wal.branch(branch).parent else {
            return;
        };
        let left_behind = |write: &Acknowledged| write.end.0 == from.0 && !wal.is_ancestor(write.end, from);
        let lost =
            self.ledger.newest().take_while(|write| !wal.is_ancestor(write.end, from)).filter(left_behind).count();
        self.ledger.count_lost(lost as u64);
    }

    fn job_ended(&mut self, host: Host, id: tamada_core::JobId, end: tamada_model::JobEnd) {
        self.trace.record(self.now, Some(host), || format!("job ended: {end:?}"));
        match id {
            crate::member::ORPHAN => self.orphan_stopped(host),
            _ => self.deliver_later(host, Duration::ZERO, Event::JobEnded { id, end }),
        }
    }

    fn acknowledged(&mut self, write: u64, host: Host, end: Point) {
        // A primary without the lock may keep running in pause. Its commits have no guarantee.
        let leads = self.lock_holder() == Some(host);
        let synchronous = leads && *self.pg.sync_names(host) != SyncNames::Nobody;
        self.ledger.settle(write, WriteStatus::Acknowledged { host, at: self.now, end, synchronous });
        self.reply_to_client(write);
    }

    fn reply_to_client(&mut self, write: u64) {
        let number = self.ledger.get(write).client;
        let host = self.clients[number].at;
        if let Some(delay) = self.net.one_way(Endpoint::Host(host), Endpoint::Clients, Traffic::Postgres) {
            self.queue.put(self.now + delay, SimEvent::Client(number, ClientEvent::Reply(write)));
        }
    }
}
