//! The client's two sessions, and how a connection for one is made.
//!
//! Every packet renews a ZooKeeper session, even a read. With one session, an agent that reads and no longer renews
//! would keep its lock for ever. So there are two:
//!
//! * The *main* session reads, watches, and writes the persistent nodes. It is pinged, and closed with the client.
//! * The *lease* session owns the lock and the member key. It is created when first needed, used only for those two
//!   nodes, and never closed.
//!
//! A session is resumed whenever possible. ZooKeeper then rejects what still arrives over its earlier connections.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_model::Mono;
use tamada_net::resolver::Dial;
use tamada_net::{Detail, Stream};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tracing::{debug, warn};

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::connection::{Broken, Connection, Pings};
use crate::zookeeper::data_loss::{Evidence, Seen};
use crate::zookeeper::protocol::{Code, NodeWatch, Request, Ticket};
use crate::zookeeper::sasl;
use crate::zookeeper::servers::{Peer, Server};

/// The session and connection that a call needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Via {
    Main,
    Lease,
    /// The lease session, over a connection that was requested after this instant.
    LeaseConnectedAfter(Mono),
}

#[derive(Default)]
pub struct Session {
    /// The last connection. It holds the session's ticket after it has closed.
    link: Mutex<Option<Arc<Link>>>,
    /// Held during an attempt to connect, so that the session has one connection.
    connecting: tokio::sync::Mutex<()>,
}

/// A connection that is logged in to a server with the expected data.
pub struct Link {
    pub connection: Connection,
    pub server: Server,
    pub dial: Dial,
    /// When the connection was requested.
    pub opened: Mono,
    /// The session timeout that the client asked for.
    pub requested: Duration,
    /// The least that any server has agreed to. After an election, ZooKeeper uses the session's first timeout.
    pub granted: Duration,
    pub epoch: u64,
    /// When the last request was sent that is known to have reached the server.
    pub confirmed: Mutex<Mono>,
}

/// Why an attempt to connect failed.
pub enum ConnectError {
    /// Another server or a later attempt may succeed.
    Server(Server, Broken),
    Timeout,
    Final(DcsError),
}

impl ZooKeeper {
    /// The open connection that meets the need, if there is one.
    pub(super) fn link(&self, via: Via) -> Option<Arc<Link>> {
        let link = self.resumable(via)?;
        let is_recent = match via {
            Via::Main | Via::Lease => true,
            Via::LeaseConnectedAfter(start) => link.opened >= start,
        };
        let is_current = link.requested == self.local.times().lock_ttl && self.servers.all().contains(&link.server);
        (is_recent && is_current && link.connection.is_open()).then_some(link)
    }

    /// The lease session's timeout. Before there is such a session, the main one shows what the server would grant: it
    /// asks for the same timeout, and asks again when the ttl changes.
    pub(super) fn negotiated_timeout(&self) -> Option<Duration> {
        let of_main = || self.resumable(Via::Main).filter(|link| link.requested == self.local.times().lock_ttl);
        self.resumable(Via::Lease).map(|link| link.granted).or_else(|| Some(of_main()?.connection.timeout))
    }

    /// Makes one attempt on the current server.
    pub(super) async fn connect(&self, via: Via, deadline: Deadline) -> Result<Arc<Link>, ConnectError> {
        let session = self.session(via);
        let _one_at_a_time = deadline.limit(session.connecting.lock()).await.ok_or(ConnectError::Timeout)?;
        if let Some(link) = self.link(via) {
            return Ok(link);
        }
        let no_server = || ConnectError::Final(DcsError::refused("zookeeper.hosts is empty"));
        let server = self.servers.current().ok_or_else(no_server)?;
        // A renewal waits for this attempt, whatever deadline its caller has.
        let longest = Deadline::after((self.local.times().lock_ttl / 6).max(Duration::from_secs(1)));
        let limit = if via == Via::Main { share(deadline) } else { share(deadline).min(longest) };
        let dial = self.servers.dial(&server);
        match limit.limit(self.open_link(via, &server, &dial, limit)).await.unwrap_or(Err(Broken::Timeout)) {
            Ok(link) => {
                let link = Arc::new(link);
                // The old connection is closed only now: a server logs a warning if the client closes first.
                if let Some(old) = locked(&session.link).replace(link.clone()) {
                    old.connection.abandon(Broken::Abandoned);
                }
                Ok(link)
            }
            Err(Broken::LoginRefused(code)) => Err(ConnectError::Final(login_refused(&server, code))),
            Err(reason) => {
                self.servers.skip(&server, &dial);
                Err(ConnectError::Server(server, reason))
            }
        }
    }

    fn session(&self, via: Via) -> &Session {
        match via {
            Via::Main => &self.main,
            Via::Lease | Via::LeaseConnectedAfter(_) => &self.lease,
        }
    }

    /// The last connection, unless its session is of no more use. A session's timeout cannot be changed for good, so a
    /// new ttl needs a new lease session. The old one keeps its nodes until they are moved or it expires.
    fn resumable(&self, via: Via) -> Option<Arc<Link>> {
        let link = locked(&self.session(via).link).clone()?;
        let has_ttl = via == Via::Main || link.requested == self.local.times().lock_ttl;
        (has_ttl && link.epoch == locked(&self.data_loss).seen().epoch).then_some(link)
    }

    async fn open_link(&self, via: Via, server: &Server, dial: &Dial, limit: Deadline) -> Result<Link, Broken> {
        let (opened, seen, requested) = (mono(), locked(&self.data_loss).seen(), self.local.times().lock_ttl);
        let previous = self.resumable(via).filter(|link| via == Via::Main || link.requested == requested);
        let resumed = match &previous {
            Some(link) => self.handshake(server, dial, Some(&link.connection.ticket), requested, limit).await?,
            None => None,
        };
        let is_session_lost = previous.is_some() && resumed.is_none();
        let (granted_before, connection) = match resumed {
            Some(connection) => (previous.map(|link| link.granted), connection),
            None => {
                let created = self.handshake(server, dial, None, requested, limit).await?;
                (None, created.ok_or(Broken::NoSession)?)
            }
        };
        self.log_in_and_check(&connection, (server.clone(), dial.address()), seen, is_session_lost).await?;
        let (id, granted) = (connection.ticket.id, connection.timeout.min(granted_before.unwrap_or(Duration::MAX)));
        connection.set_closes_session(via == Via::Main);
        if via == Via::Main {
            connection.set_pings(Pings::Always);
        } else if is_session_lost {
            self.local.log_expired_lease("this member's ZooKeeper session has expired; continuing with a new one");
        }
        debug!("connected to ZooKeeper at {server}: session {id:#x}, timeout {granted:?}");
        let (server, confirmed) = (server.clone(), Mutex::new(opened));
        Ok(Link { connection, server, dial: dial.clone(), opened, requested, granted, epoch: seen.epoch, confirmed })
    }

    async fn handshake(
        &self,
        server: &Server,
        dial: &Dial,
        ticket: Option<&Ticket>,
        timeout: Duration,
        limit: Deadline,
    ) -> Result<Option<Connection>, Broken> {
        let tcp = dial.connect(limit).await.map_err(io_error)?;
        tcp.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &self.tls {
            Some(tls) => {
                let tls = tls.get().await.map_err(io_error)?;
                Box::new(tls.connect(&server.host, tcp).await.map_err(|error| Broken::Handshake(error.into()))?)
            }
            None => Box::new(tcp),
        };
        Connection::open(stream, ticket, timeout).await
    }

    /// Sends the credentials, which count for one connection, and fails if the server lacks data that was `seen`.
    async fn log_in_and_check(
        &self,
        connection: &Connection,
        peer: Peer,
        seen: Seen,
        is_session_lost: bool,
    ) -> Result<(), Broken> {
        let mut requests = Vec::new();
        for (scheme, credential) in &self.settings.auth_data {
            match scheme.as_str() {
                sasl::SCHEME => sasl::log_in(connection, credential.expose()).await?,
                scheme => requests.push(Request::auth(scheme, credential.expose())),
            }
        }
        requests.push(Request::sync());
        // A server whose leader was deposed can lag without having lost anything. Only a quorum confirms a loss.
        for is_confirmation in [false, true] {
            requests.push(Request::exists(&self.base, NodeWatch::No));
            let replies = connection.exchange(requests.into()).await?;
            let reply = replies.last().ok_or(Broken::Eof)?;
            if replies.iter().any(|reply| reply.code.needs_new_connection()) {
                return Err(Broken::Io(Code::SESSION_EXPIRED.to_string()));
            }
            // Without the permission to read the node, nothing is known about it.
            let is_session_lost = is_session_lost && reply.code != Code::NO_AUTH;
            let evidence = Evidence { zxid: reply.zxid, base: reply.stat()?, is_session_lost };
            match seen.contradiction(&evidence) {
                None => break,
                Some(reason) if is_confirmation => return Err(self.reject(peer, seen, reply.zxid, &reason)),
                Some(_) => requests = vec![Request::quorum_sync()],
            }
        }
        Ok(())
    }

    /// The connection is rejected after a reset too: the next one gets a new session, so that restored nodes expire.
    fn reject(&self, peer: Peer, seen: Seen, zxid: i64, reason: &str) -> Broken {
        let (server, ttl) = (peer.0.clone(), self.local.times().ttl);
        let mut detector = locked(&self.data_loss);
        if detector.seen().epoch == seen.epoch && detector.record_conflict(peer, &self.servers, zxid, ttl, mono()) {
            warn!("ZooKeeper at {server} was wiped, restored or replaced ({reason}); continuing with its current data");
        }
        Broken::Io(format!("the server has lost data or belongs to another ensemble ({reason})"))
    }
}

/// The deadline of one attempt: half of the time that is left, so that a frozen server leaves time for the next one.
pub fn share(deadline: Deadline) -> Deadline {
    const SHORTEST: Duration = Duration::from_millis(250);
    Deadline::after((deadline.left() / 2).max(SHORTEST)).min(deadline)
}

pub fn login_refused(server: &Server, code: Code) -> DcsError {
    let text = format!("ZooKeeper at {server} refused the login: {code}");
    DcsError::Refused(Detail { cause: code.cause(), text })
}

fn io_error(error: impl ToString) -> Broken {
    Broken::Io(error.to_string())
}
