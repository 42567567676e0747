//! Finds a server for a new client: tries the backends in turn, and holds the client while none accepts it.

use std::time::Duration;

use tamada_model::Mono;
use tamada_os::clock::mono;
use tokio::net::TcpStream;

use super::handshake::{self, Failure, Outcome, Timeouts};
use super::protocol::{Fatal, Kind, Packet};
use super::shared::{Shared, Throttle};
use super::statistics::Counted;
use super::table::{Assignment, Choice, Request, Target};
use super::{Backend, Options, Port, socket};

/// The pause before a client tries the same backends again. It doubles up to the maximum.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const MAX_PAUSE: Duration = Duration::from_millis(250);
/// How often the check of a suspected primary is requested while clients wait for it.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// A failed login also makes the primary a suspect. A short wait for the check therefore does not count as being held,
/// and rejects no client even if holding is turned off.
const CHECK_GRACE: Duration = Duration::from_secs(1);
/// After this many times [`Failure::DirectTlsRefused`], the server is taken to be too old, and the client is closed.
const MAX_DIRECT_TLS_FAILURES: usize = 3;

pub(super) enum Found {
    /// `answer` has not been sent to the client yet.
    Server {
        server: TcpStream,
        answer: Vec<u8>,
        assignment: Assignment,
    },
    Cancel,
    Rejected(Fatal),
    ClientGone,
}

/// `packet` is the client's unanswered packet, before and after the call.
pub(super) async fn find_server(client: &mut TcpStream, packet: &mut Packet, port: Port, shared: &Shared) -> Found {
    let mut search = Search::new(port, shared);
    let mut routes = shared.watch_routes();
    loop {
        let unconfirmed = match search.choose(client, packet) {
            Choice::Assigned(assignment) => match search.attempt(client, packet, assignment).await {
                Some(found) => return found,
                None => continue,
            },
            Choice::Unconfirmed(primary) => Some(primary),
            Choice::None => None,
        };
        let wake_at = match search.hold(unconfirmed.as_deref()) {
            Ok(wake_at) => wake_at,
            Err(limit) => return Found::Rejected(search.error(&limit)),
        };
        tokio::select! {
            biased;
            () = socket::departure(client) => return Found::ClientGone,
            Ok(()) = routes.changed() => {}
            () = tokio::time::sleep(mono().until(wake_at)) => {}
        }
    }
}

struct Search<'a> {
    port: Port,
    shared: &'a Shared,
    options: Options,
    arrived_at: Mono,
    /// See [`Request::since`].
    since: Mono,
    /// The backends that have failed in this round.
    tried: Vec<Backend>,
    next_round_at: Option<Mono>,
    pause: Duration,
    last_failure: Option<(Backend, Failure)>,
    direct_tls_failures: usize,
    held: Option<Counted<'a>>,
}

impl<'a> Search<'a> {
    fn new(port: Port, shared: &'a Shared) -> Self {
        let now = mono();
        Self {
            port,
            shared,
            options: shared.options(),
            arrived_at: now,
            since: now,
            tried: Vec::new(),
            next_round_at: None,
            pause: FIRST_PAUSE,
            last_failure: None,
            direct_tls_failures: 0,
            held: None,
        }
    }

    fn choose(&mut self, client: &TcpStream, packet: &Packet) -> Choice {
        let now = mono();
        if self.next_round_at.take_if(|at| *at <= now).is_some() {
            self.tried.clear();
            self.pause = (self.pause * 2).min(MAX_PAUSE);
        }
        let may_be_cancel = self.port == Port::ReadOnly && packet.kind != Kind::Startup;
        let request = Request {
            port: self.port,
            tried: &self.tried,
            since: self.since,
            encrypted_from: may_be_cancel.then(|| client.peer_addr().ok()).flatten().map(|peer| peer.ip()),
            affinity: self.options.read_only_affinity,
        };
        self.shared.table().choose(&request, now)
    }

    /// `None` if the search goes on.
    async fn attempt(
        &mut self,
        client: &mut TcpStream,
        packet: &mut Packet,
        mut assignment: Assignment,
    ) -> Option<Found> {
        let target = &assignment.target;
        // A busy server may be slow to fork, so its answer gets all the time that the client may still be held.
        let connect = self.options.connect_timeout;
        let timeouts = Timeouts { connect, answer: connect.max(self.time_left(mono())) };
        let failure = match handshake::attempt(client, packet, target, timeouts, self.shared).await {
            Ok(Outcome::Accepted { server, answer }) => {
                if packet.kind == Kind::Startup {
                    assignment.set_unencrypted();
                }
                return Some(Found::Server { server, answer, assignment });
            }
            Ok(Outcome::Cancel) => return Some(Found::Cancel),
            Ok(Outcome::ClientGone) => return Some(Found::ClientGone),
            Err(failure) => failure,
        };
        self.record(target, failure);
        (self.direct_tls_failures == MAX_DIRECT_TLS_FAILURES).then_some(Found::ClientGone)
    }

    fn time_left(&self, now: Mono) -> Duration {
        self.options.hold_timeout.saturating_sub(now.since(self.arrived_at))
    }

    fn record(&mut self, target: &Target, failure: Failure) {
        // The time is read first, so that the check that is requested below begins after it.
        self.since = mono();
        self.tried.push(target.backend.clone());
        self.next_round_at = None;
        match failure {
            Failure::Withdrawn => {}
            Failure::DirectTlsRefused => self.direct_tls_failures += 1,
            // The router's own shortage says nothing about the server.
            Failure::Connect(ref error) if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)) => {
                target.counters.failed_connects.add(1);
            }
            Failure::Connect(_) | Failure::NoAnswer(_) | Failure::Unavailable(_) => {
                target.counters.failed_connects.add(1);
                self.shared.suspect(target);
                if target.failure_log.permits(Throttle::LOG) {
                    tracing::warn!("router: could not connect to {}: {failure}", target.backend);
                }
            }
        }
        self.last_failure = Some((target.backend.clone(), failure));
    }

    /// Returns when to choose again if the routes do not change, or the limit that forbids the wait, as a sentence.
    fn hold(&mut self, unconfirmed: Option<&Target>) -> Result<Mono, String> {
        let (now, Options { hold_timeout, max_held, .. }) = (mono(), self.options.clone());
        if let Some(primary) = unconfirmed {
            if primary.check_requests.permits(CHECK_INTERVAL) {
                self.shared.request_check(primary);
            }
            if self.last_failure.is_none() && now.since(self.arrived_at) < CHECK_GRACE {
                return Ok(now + CHECK_INTERVAL);
            }
        }
        let time_left = self.time_left(now);
        if time_left.is_zero() {
            return Err(format!("The router waited for {hold_timeout:?} (router.hold_timeout)."));
        }
        if self.held.is_none() {
            let counters = self.shared.counters(self.port);
            let held = counters.held.count();
            if held.before >= max_held as u64 {
                return Err(format!("The router already holds {max_held} connections (router.max_held)."));
            }
            counters.held_total.add(1);
            self.held = Some(held);
        }
        let next_try = if !self.tried.is_empty() {
            now.until(*self.next_round_at.get_or_insert(now + self.pause))
        } else if unconfirmed.is_some() {
            CHECK_INTERVAL
        } else {
            time_left
        };
        Ok(now + next_try.min(time_left))
    }

    fn error(&self, limit: &str) -> Fatal {
        let table = self.shared.table();
        let reason = match (table.routes().eligible(self.port).next(), &self.last_failure) {
            (None, _) => table.routes().why_none(self.port).to_owned(),
            (Some(_), Some((backend, failure))) => format!("Could not connect to {backend}: {failure}."),
            (Some(backend), None) => format!("Could not confirm that {backend} is still the primary."),
        };
        let message = match self.port {
            Port::ReadWrite => "no primary is available",
            Port::ReadOnly => "no replica is available",
        };
        Fatal {
            sqlstate: "57P03",
            message: message.to_owned(),
            detail: format!("{reason} {limit}").trim_start().to_owned(),
            hint: "Try again, or check the cluster with: tamadactl list",
        }
    }
}
