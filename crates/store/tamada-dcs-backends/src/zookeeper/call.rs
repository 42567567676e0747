//! One operation of the DCS interface: its deadline, its attempts on the servers, and whether it may have written.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{DcsError, WriteResult};
use tamada_net::Detail;
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tracing::debug;

use crate::zookeeper::backend::ZooKeeper;
use crate::zookeeper::connection::Broken;
use crate::zookeeper::protocol::{Code, MAX_REQUEST, Malformed, Reply, Request};
use crate::zookeeper::servers::Server;
use crate::zookeeper::session::{ConnectError, Link, Via, login_refused, share};

/// The pause after all servers have failed. It doubles with each round.
const FIRST_PAUSE: Duration = Duration::from_millis(25);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

pub struct Call<'a> {
    pub zookeeper: &'a ZooKeeper,
    via: Via,
    deadline: Deadline,
    /// A write was sent and got no reply.
    pub maybe_applied: bool,
    failures: usize,
    pause: Duration,
    last_errors: BTreeMap<Server, Broken>,
}

impl From<Malformed> for DcsError {
    fn from(error: Malformed) -> Self {
        Self::unreachable(format!("ZooKeeper: {error}"))
    }
}

impl<'a> Call<'a> {
    pub fn new(zookeeper: &'a ZooKeeper, via: Via, deadline: Deadline) -> Self {
        let last_errors = BTreeMap::new();
        Self { zookeeper, via, deadline, maybe_applied: false, failures: 0, pause: FIRST_PAUSE, last_errors }
    }

    /// The current connection, or else a new one to any server.
    pub async fn link(&mut self) -> Result<Arc<Link>, DcsError> {
        self.zookeeper.servers.discover(self.deadline).await.map_err(DcsError::unreachable)?;
        while !self.deadline.has_passed() {
            if let Some(link) = self.zookeeper.link(self.via) {
                return Ok(link);
            }
            match self.zookeeper.connect(self.via, self.deadline).await {
                Ok(link) => return Ok(link),
                Err(ConnectError::Server(server, reason)) => self.failed(server, reason).await,
                Err(ConnectError::Timeout) => break,
                Err(ConnectError::Final(error)) => return Err(error),
            }
        }
        let errors: Vec<_> = self.last_errors.iter().map(|(server, reason)| reason.detail().at(server)).collect();
        let errors = if errors.is_empty() { Broken::Timeout.detail() } else { Detail::join(&errors) };
        Err(DcsError::unreachable(errors.map(|errors| format!("ZooKeeper is not available ({errors})"))))
    }

    /// Sends requests that are safe to repeat until one server has answered all of them. Returns that connection too.
    pub async fn read(
        &mut self,
        requests: impl IntoIterator<Item = Request>,
    ) -> Result<(Arc<Link>, Vec<Reply>), DcsError> {
        let requests: Arc<[Request]> = requests.into_iter().collect();
        loop {
            let link = self.link().await?;
            if let Some(replies) = self.read_from(&link, requests.clone()).await? {
                return Ok((link, replies));
            }
        }
    }

    /// Makes one attempt on this connection; `None` if it was lost. Each reply is a success or a missing node.
    pub async fn read_from(&mut self, link: &Link, requests: Arc<[Request]>) -> Result<Option<Vec<Reply>>, DcsError> {
        let Some(replies) = self.exchange(link, requests.clone()).await? else { return Ok(None) };
        match requests.iter().zip(&replies).find(|(_, reply)| ![Code::OK, Code::NO_NODE].contains(&reply.code)) {
            Some((request, reply)) => Err(refused(link, "read", request, reply.code)),
            None => Ok(Some(replies)),
        }
    }

    /// Sends a transaction once, over the connection on which its conditions were read, and returns its zxid. `None` if
    /// a condition failed or the connection was lost: the caller then reads again.
    pub async fn commit(&mut self, link: &Link, operations: &[Request]) -> Result<Option<i64>, DcsError> {
        let request = Request::multi(operations);
        if request.size() > MAX_REQUEST {
            let size = request.size();
            return Err(DcsError::refused(format!("the write has {size} bytes; ZooKeeper accepts {MAX_REQUEST}")));
        }
        if self.deadline.has_passed() || !link.connection.is_open() {
            return Ok(None);
        }
        let before = std::mem::replace(&mut self.maybe_applied, true);
        let Some(reply) = self.exchange(link, [request].into()).await?.and_then(|mut replies| replies.pop()) else {
            return Ok(None);
        };
        let Some((position, code)) = reply.failed_operation()? else { return Ok(Some(reply.zxid)) };
        self.maybe_applied = before;
        match (code, operations.get(position)) {
            (Code::NO_NODE | Code::NODE_EXISTS | Code::BAD_VERSION, _) => Ok(None),
            (code, _) if code.needs_new_connection() => {
                self.lost(link, Broken::Io(code.to_string())).await;
                Ok(None)
            }
            (code, Some(operation)) => Err(refused(link, "write", operation, code)),
            (_, None) => Err(Malformed.into()),
        }
    }

    /// Makes one attempt on this connection; `None` if it was lost.
    pub async fn exchange(&mut self, link: &Link, requests: Arc<[Request]>) -> Result<Option<Vec<Reply>>, DcsError> {
        let exchanged = share(self.deadline).limit(link.connection.exchange(requests)).await;
        let reason = match exchanged.unwrap_or(Err(Broken::Timeout)) {
            Ok(replies) => match replies.iter().find(|reply| reply.code.needs_new_connection()) {
                Some(reply) => Broken::Io(reply.code.to_string()),
                None => {
                    let zxid = replies.iter().map(|reply| reply.zxid).max().unwrap_or_default();
                    locked(&self.zookeeper.data_loss).record_zxid(link.epoch, zxid);
                    return Ok(Some(replies));
                }
            },
            Err(Broken::LoginRefused(code)) => return Err(login_refused(&link.server, code)),
            Err(reason) => reason,
        };
        self.lost(link, reason).await;
        Ok(None)
    }

    /// The result of a write that may have ended in an error.
    pub fn outcome<T>(&self, result: Result<WriteResult<T>, DcsError>) -> WriteResult<T> {
        result.unwrap_or_else(|error| match self.maybe_applied {
            true => WriteResult::Indeterminate(error.to_string()),
            false => WriteResult::Failed(error),
        })
    }

    /// A server that has closed the connection is tried again first, because a renewal makes it do that.
    async fn lost(&mut self, link: &Link, reason: Broken) {
        if matches!(reason, Broken::Timeout) {
            self.zookeeper.servers.skip(&link.server, &link.dial);
        }
        link.connection.abandon(Broken::Abandoned);
        self.failed(link.server.clone(), reason).await;
    }

    async fn failed(&mut self, server: Server, reason: Broken) {
        debug!("request to ZooKeeper at {server} failed: {reason}");
        // The last attempt may have had no time, and must not hide why the earlier ones failed.
        if !self.deadline.has_passed() || !self.last_errors.contains_key(&server) {
            self.last_errors.insert(server, reason);
        }
        self.failures += 1;
        let servers = &self.zookeeper.servers;
        if self.failures.is_multiple_of(servers.count()) {
            servers.all_failed();
            drop(servers.discover(self.deadline).await);
            tokio::time::sleep(self.pause.mul_f64(1.0 + fastrand::f64() / 4.0).min(self.deadline.left())).await;
            self.pause = (self.pause * 2).min(LONGEST_PAUSE);
        }
    }
}

pub fn refused(link: &Link, verb: &str, request: &Request, code: Code) -> DcsError {
    let text = format!("ZooKeeper at {} refused to {verb} {}: {code}", link.server, request.path);
    DcsError::Refused(Detail { cause: code.cause(), text })
}
