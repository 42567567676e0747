//! Gathers the extra facts that a decision asks for, from peers and from the local PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_core::{Event, Fact, FailsafeAcks, FailsafeQuery, Gathered, PeerQuery, RequestId};
use tamada_model::{FailsafeResponse, PeerResponse, Reply, ReplyBody, Request};
use tamada_wire::{json, rest};

use super::World;
use crate::Host;
use crate::member::{AgentProcess, RunState};
use crate::net::{Endpoint, Traffic};

/// The time to read local files or settings.
const LOCAL_LATENCY: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(20));

/// Operators' requests use other IDs.
const FAILSAFE_REQUEST_ID: RequestId = 0;

/// The host in an `api_url`.
pub(super) fn host_at(api_url: &str) -> Option<Host> {
    Host::named(api_url.strip_prefix("http://")?.split_once(':')?.0)
}

impl World {
    pub(super) fn gather(&mut self, host: Host, facts: &BTreeSet<Fact>) {
        let mut asked = Gathered::default();
        let mut delay = Duration::ZERO;
        for fact in facts {
            let took = match fact {
                Fact::Peers(questions) => self.ask_peers(host, questions, &mut asked),
                Fact::Failsafe(question) => self.request_failsafe_acks(host, question, &mut asked),
                Fact::RecoveryMatch(upstream) => {
                    asked.recovery_match = Some((upstream.clone(), self.pg.recovery_match(host, upstream)));
                    self.local_latency()
                }
                Fact::Divergence(target, upstream) => {
                    let found = self.with_pg(|pg, _, net| pg.divergence(host, upstream, net));
                    self.trace
                        .record(self.now, Some(host), || format!("divergence check against the {target:?}: {found:?}"));
                    asked.divergence.insert(*target, found);
                    self.local_latency()
                }
                Fact::TimelineFingerprint(timeline) => {
                    asked.fingerprint = Some(Ok(self.pg.fingerprint_of(host, *timeline)));
                    self.local_latency()
                }
                Fact::StoppedPrimary => {
                    asked.stopped_primary = Some(self.pg.stopped_primary(host));
                    // Without unlogged tables, the answer draws no random number, so that such runs stay the same.
                    if self.script.has_unlogged_tables { self.local_latency() } else { Duration::ZERO }
                }
                Fact::HistoryFile(timeline) => {
                    asked.history_file = Some(self.pg.history_file(host, *timeline));
                    self.local_latency()
                }
            };
            delay = delay.max(took);
        }
        self.deliver_later(host, delay, Event::Gathered(Box::new(asked)));
    }

    fn local_latency(&mut self) -> Duration {
        self.rng.between(LOCAL_LATENCY.0, LOCAL_LATENCY.1)
    }

    /// Queries all peers concurrently. An unreachable peer costs the full timeout.
    fn ask_peers(&mut self, host: Host, questions: &BTreeSet<PeerQuery>, asked: &mut Gathered) -> Duration {
        let mut delay = Duration::ZERO;
        let answers = asked.peers.get_or_insert_default();
        for question in questions {
            let (took, answer) = self.ask_peer(host, question);
            self.trace
                .record(self.now, Some(host), || format!("GET /patroni on {}: {}", question.name, summarize(&answer)));
            delay = delay.max(took);
            answers.insert(question.name.clone(), answer);
        }
        delay
    }

    pub(super) fn ask_peer(&mut self, host: Host, question: &PeerQuery) -> (Duration, PeerResponse) {
        let timed_out = PeerResponse::Unreachable { error: "no answer in time".into() };
        let Some(peer) = host_at(&question.api_url) else {
            return (question.timeout, timed_out);
        };
        let trip = self.net.round_trip(Endpoint::Host(host), Endpoint::Host(peer), Traffic::Rest);
        let Some(trip) = trip.filter(|trip| *trip < question.timeout) else {
            return (question.timeout, timed_out);
        };
        let member = &self.members[peer.0];
        match (&member.process, member.host_state) {
            // No agent is listening, so the connection is refused at once.
            (AgentProcess::Dead | AgentProcess::Starting(_), RunState::Running) => {
                (trip, PeerResponse::Unreachable { error: "connection refused".into() })
            }
            (AgentProcess::Up(_), RunState::Running) if member.is_responsive() => {
                (trip, self.status_of(peer).unwrap_or(timed_out))
            }
            (
                AgentProcess::Dead | AgentProcess::Starting(_) | AgentProcess::Up(_),
                RunState::Running | RunState::Frozen | RunState::Off,
            ) => (question.timeout, timed_out),
        }
    }

    /// Sends `POST /failsafe` to all other members concurrently.
    fn request_failsafe_acks(&mut self, host: Host, question: &FailsafeQuery, asked: &mut Gathered) -> Duration {
        let mut delay = Duration::ZERO;
        let mut answers = BTreeMap::new();
        for (name, api_url) in &question.members {
            let (took, answer) = self.request_failsafe_ack(host, api_url, question);
            self.trace.record(self.now, Some(host), || format!("POST /failsafe to {name}: {answer:?}"));
            delay = delay.max(took);
            answers.insert(name.clone(), answer);
        }
        let acks = FailsafeAcks { query: question.clone(), answers };
        asked.failsafe_acks = Some(Box::new(acks));
        delay
    }

    /// A peer that receives the request is bound by it, even if its reply is lost.
    fn request_failsafe_ack(
        &mut self,
        host: Host,
        api_url: &str,
        question: &FailsafeQuery,
    ) -> (Duration, FailsafeResponse) {
        let timed_out = |reason: &str| FailsafeResponse::Refused { reason: reason.to_owned() };
        let Some(peer) = host_at(api_url) else {
            return (question.timeout, timed_out("no such host"));
        };
        let there = self.net.one_way(Endpoint::Host(host), Endpoint::Host(peer), Traffic::Rest);
        let member = &self.members[peer.0];
        let is_listening = member.agent().is_some() && member.is_responsive();
        let Some(there) = there.filter(|there| is_listening && *there < question.timeout) else {
            return (question.timeout, timed_out("no answer in time"));
        };
        let body = rest::claim_json(&question.claim);
        let request_failsafe_acks = json::object(body.as_bytes()).and_then(|body| rest::parse_claim(&body));
        let request_failsafe_acks = request_failsafe_acks.expect("tamada-wire parses its own output");
        self.deliver(peer, Event::Request(FAILSAFE_REQUEST_ID, Request::Failsafe(request_failsafe_acks)));
        let reply = self.members[peer.0].failsafe_reply.take();
        let back = self.net.one_way(Endpoint::Host(peer), Endpoint::Host(host), Traffic::Rest);
        match (reply, back.map(|back| there + back).filter(|trip| *trip < question.timeout)) {
            (Some(reply), Some(trip)) => (trip, parse_ack(&reply)),
            (Some(_) | None, _) => (question.timeout, timed_out("no answer in time")),
        }
    }

    /// A peer's `GET /patroni`, serialized and parsed with `tamada-wire`.
    fn status_of(&self, peer: Host) -> Option<PeerResponse> {
        let member = &self.members[peer.0];
        let now = member.now(self.now);
        let mut report = (**member.report.as_ref()?).clone();
        report.update_postgres(Arc::new(self.pg.facts(peer, now, None)));
        let body = json::compact(&rest::status_document(&report, now.mono));
        Some(rest::parse_peer_status(body.as_bytes()))
    }
}

fn parse_ack(reply: &Reply) -> FailsafeResponse {
    match &reply.body {
        ReplyBody::Accepted(position) => FailsafeResponse::Accepted { position: *position },
        ReplyBody::Text(text) => rest::parse_failsafe_reply(reply.status, text.as_bytes(), None),
        ReplyBody::Json(_) | ReplyBody::Page => rest::parse_failsafe_reply(reply.status, b"", None),
    }
}

fn summarize(answer: &PeerResponse) -> String {
    match answer {
        PeerResponse::Unreachable { error: reason } | PeerResponse::WithoutWal { error: reason, .. } => reason.clone(),
        PeerResponse::Starting => "starting".to_owned(),
        PeerResponse::Answered(status) => {
            let kind = if status.in_recovery { "standby" } else { "primary" };
            format!("{kind} at {} on {:?}", status.position, status.timeline)
        }
    }
}
