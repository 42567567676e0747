//! Long polls and streamed responses: one attempt on the endpoint in use, which the caller repeats.
//!
//! A silent server may be healthy, dead or frozen. TCP keepalive finds a dead host. A frozen process still acknowledges
//! the probes, so a watch also ends when any other call gives up on the endpoint.

use bytes::{Bytes, BytesMut};
use tamada_net::http::connection::BODY_MAX;
use tamada_os::clock::Deadline;
use tokio::sync::watch;

use crate::http::client::{AttemptError, Outstanding, Route, Started, TIMED_OUT, failure};
use crate::http::{Client, Error, Request, Response, Verdict};

pub enum Opened {
    /// The status is 2xx.
    Lines(Lines),
    /// Any other status that the caller has accepted.
    Response(Response),
}

/// A response body that arrives line by line. Dropping it closes the connection.
pub struct Lines {
    watch: WatchedEndpoint,
    started: Started,
    buffer: BytesMut,
    /// The length of the buffer's beginning that is known to have no newline.
    searched: usize,
}

/// The endpoint that a watch waits for.
struct WatchedEndpoint {
    client: Client,
    route: Route,
    failures: watch::Receiver<()>,
}

impl Client {
    /// Sends a read that the server answers when something has changed. The server must answer before the deadline,
    /// or it counts as failed.
    pub async fn long_poll(
        &self,
        request: &Request,
        deadline: Deadline,
        classify: impl Fn(&Response) -> Verdict,
    ) -> Result<Response, Error> {
        let mut watch = WatchedEndpoint::new(self)?;
        let (route, outstanding) = (watch.route.clone(), Outstanding::default());
        let response = watch.wait(deadline, self.attempt(&route, request, deadline, &outstanding)).await?;
        watch.check(response, deadline, classify).await
    }

    /// Sends a read whose response is a stream. The deadline is for the head of the response, and `classify` sees only
    /// responses whose status is not 2xx.
    pub async fn stream(
        &self,
        request: &Request,
        deadline: Deadline,
        classify: impl Fn(&Response) -> Verdict,
    ) -> Result<Opened, Error> {
        let mut watch = WatchedEndpoint::new(self)?;
        let (route, outstanding) = (watch.route.clone(), Outstanding::default());
        let started = watch.wait(deadline, self.start(&route, request, deadline, &outstanding)).await?;
        if (200..300).contains(&started.head.status) {
            return Ok(Opened::Lines(Lines { watch, started, buffer: BytesMut::new(), searched: 0 }));
        }
        let response = watch.wait(deadline, self.finish(started)).await?;
        watch.check(response, deadline, classify).await.map(Opened::Response)
    }
}

impl Lines {
    /// The next line that is not empty, without its newline; `None` if the server has ended the response. If the
    /// deadline passes, the server counts as failed. Cancelling this future loses no data.
    pub async fn next(&mut self, deadline: Deadline) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(offset) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') {
                let mut line = self.buffer.split_to(std::mem::take(&mut self.searched) + offset + 1);
                line.truncate(line.trim_ascii_end().len());
                if line.is_empty() {
                    continue;
                }
                return Ok(Some(line.freeze()));
            }
            self.searched = self.buffer.len();
            let Started { connection, head, body } = &mut self.started;
            if self.buffer.len() > BODY_MAX {
                return Err(Error::NotApplied(
                    format!("{}: a line is longer than {BODY_MAX} bytes", head.endpoint).into(),
                ));
            }
            let read = async { connection.read_some(body).await.map_err(|reason| failure(&head.endpoint, reason)) };
            match self.watch.wait(deadline, read).await? {
                Some(data) => self.buffer.extend_from_slice(&data),
                None if self.buffer.is_empty() => return Ok(None),
                None => self.buffer.extend_from_slice(b"\n"),
            }
        }
    }
}

impl WatchedEndpoint {
    fn new(client: &Client) -> Result<Self, Error> {
        let failures = client.failures();
        Ok(Self { client: client.clone(), route: client.current().map_err(read_error)?, failures })
    }

    async fn wait<T>(
        &mut self,
        deadline: Deadline,
        read: impl Future<Output = Result<T, AttemptError>>,
    ) -> Result<T, Error> {
        let result = tokio::select! {
            biased;
            _ = self.failures.changed() => {
                return Err(read_error(failure(&self.route.endpoint, "another request to this server has failed")));
            }
            result = deadline.limit(read) => result.unwrap_or_else(|| Err(failure(&self.route.endpoint, TIMED_OUT))),
        };
        if let Err(AttemptError::Failed(reason)) = &result {
            self.client.give_up_on(&self.route, &reason.text);
        }
        result.map_err(read_error)
    }

    /// Waits out a delay that the server asks for, so that the caller may repeat the request at once.
    async fn check(
        &self,
        response: Response,
        deadline: Deadline,
        classify: impl Fn(&Response) -> Verdict,
    ) -> Result<Response, Error> {
        let reason = match classify(&response) {
            Verdict::Accept => return Ok(response),
            Verdict::NextEndpoint { reason, .. } => {
                self.client.give_up_on(&self.route, &reason);
                let is_only_server = self.client.endpoints().count() == 1;
                if let Some(delay) = response.retry_after().filter(|_| is_only_server) {
                    tokio::time::sleep(delay.min(deadline.left())).await;
                }
                reason
            }
            Verdict::RetryAfter { reason, delay } => {
                tokio::time::sleep(delay.min(deadline.left())).await;
                reason
            }
        };
        Err(read_error(failure(&self.route.endpoint, reason)))
    }
}

fn read_error(error: AttemptError) -> Error {
    match error {
        AttemptError::Impossible(reason) => Error::Impossible(reason),
        AttemptError::Failed(reason) => Error::NotApplied(reason),
    }
}
