//! Sends one request to etcd, with credentials, and accepts only a response that is neither stale nor foreign.

use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tamada_dcs::{DcsError, Reset};
use tamada_etcd_proto::ResponseHeader;
use tamada_model::{DcsTimeouts, Etcd2Config, Secret};
use tamada_net::dns::Dns;
use tamada_os::clock::mono;
use tamada_os::locked;
use tracing::warn;

use crate::etcd_shared::LoginSettings;
use crate::etcd_shared::stale_response::{self, Consistency, EndpointSource, ResponseContext, ResponseFilter, Seen};
use crate::etcd2::reply::{self, Failure, Outcome};
use crate::etcd2::topology::Topology;
use crate::http::header::AUTHORIZATION;
use crate::http::{ApiError, Deadline, Endpoint, HeaderValue, Options, Repeat, Request, Response, Verdict};

pub struct Client {
    pub http: crate::http::Client,
    pub topology: Topology,
    pub login: LoginSettings,
    times: Arc<Mutex<DcsTimeouts>>,
    /// The user name, and the `Authorization` header.
    credentials: Option<(String, HeaderValue)>,
    filter: Mutex<ResponseFilter>,
}

pub struct Reply {
    pub outcome: Outcome,
    pub header: ResponseHeader,
    pub maybe_applied_earlier: bool,
}

impl Client {
    pub fn new(config: &Etcd2Config, options: Options, times: Arc<Mutex<DcsTimeouts>>, dns: Dns) -> Self {
        Self {
            http: crate::http::Client::new(options),
            topology: Topology::new(config, dns),
            login: LoginSettings::V2,
            times,
            credentials: credentials(config),
            filter: Mutex::default(),
        }
    }

    pub fn times(&self) -> DcsTimeouts {
        *locked(&self.times)
    }

    pub fn seen(&self) -> Seen {
        locked(&self.filter).seen()
    }

    pub fn last_reset(&self) -> Reset {
        locked(&self.filter).last_reset()
    }

    /// Sends a write or a quorum read. etcd passes both through its Raft log, even if their comparison fails.
    pub async fn call(self: &Arc<Self>, request: Request, deadline: Deadline) -> Result<Reply, ApiError> {
        let before = self.seen();
        let check = |endpoint: &_, header| self.check(endpoint, header, before);
        let is_write = request.repeat != Repeat::Read;
        let reply = self.send(request, deadline, check).await?;
        if self.seen().epoch != before.epoch {
            let error = DcsError::unreachable("etcd was restored or replaced during the request");
            return Err(ApiError { status: None, error, maybe_applied: is_write });
        }
        Ok(reply)
    }

    /// Records a header from a node's local state. Returns false if that node is stale or foreign.
    pub fn observe(&self, header: ResponseHeader, before: Seen) -> bool {
        let context = self.context(before, Consistency::Serializable, EndpointSource::MemberList);
        locked(&self.filter).check(&header, context) == stale_response::Verdict::Accepted
    }

    pub fn authorized(&self, request: Request) -> Request {
        match &self.credentials {
            Some((_, header)) => request.header(AUTHORIZATION, header.clone()),
            None => request,
        }
    }

    async fn send(
        self: &Arc<Self>,
        request: Request,
        deadline: Deadline,
        check: impl Fn(&Endpoint, ResponseHeader) -> Result<(), String>,
    ) -> Result<Reply, ApiError> {
        self.find_first_nodes(deadline).await?;
        let without_v2 = Mutex::new(Vec::new());
        let classify = |response: &Response| match reply::outcome(response) {
            Ok(_) => match check(&response.endpoint, reply::header(response)) {
                Ok(()) => Verdict::Accept,
                Err(reason) => Verdict::NextEndpoint { reason, maybe_applied: true },
            },
            Err(Failure::Unauthorized(_) | Failure::Rejected(_)) => Verdict::Accept,
            Err(Failure::Unavailable(reason)) => Verdict::NextEndpoint { reason, maybe_applied: true },
            // `--enable-v2` is a flag of each node, so the refusal is final only when a node gets its second turn.
            Err(Failure::NotV2(_) | Failure::Unrecognized(_)) if locked(&without_v2).contains(&response.endpoint) => {
                Verdict::Accept
            }
            Err(Failure::NotV2(reason) | Failure::Unrecognized(reason)) => {
                locked(&without_v2).push(response.endpoint.clone());
                Verdict::NextEndpoint { reason, maybe_applied: response.status < 300 }
            }
        };
        let answer = self.http.send(&self.authorized(request), deadline, classify).await;
        self.refresh_topology_if_due(answer.is_err());
        let crate::http::Answer { response, maybe_applied_earlier } = answer?;
        match reply::outcome(&response) {
            Ok(outcome) => Ok(Reply { outcome, header: reply::header(&response), maybe_applied_earlier }),
            Err(mut failure) => {
                if response.status == 404 && matches!(failure, Failure::Unrecognized(_)) {
                    let health = self.http.send_to(&response.endpoint, &Request::get("/health"), deadline).await;
                    failure = health.ok().as_ref().and_then(reply::without_v2).unwrap_or(failure);
                }
                Err(ApiError {
                    status: None,
                    error: self.error(&response.endpoint, failure),
                    maybe_applied: maybe_applied_earlier,
                })
            }
        }
    }

    fn check(&self, endpoint: &Endpoint, header: ResponseHeader, before: Seen) -> Result<(), String> {
        // No attempt of this call can be used any more, so it ends now.
        if self.seen().epoch != before.epoch {
            return Ok(());
        }
        let source = match self.http.endpoints().is_configured(endpoint) {
            true => EndpointSource::Configured,
            false => EndpointSource::MemberList,
        };
        let header = ResponseHeader { member_id: self.topology.member_id(endpoint), ..header };
        let context = self.context(before, Consistency::Linearizable, source);
        match locked(&self.filter).check(&header, context) {
            stale_response::Verdict::Accepted => Ok(()),
            stale_response::Verdict::Rejected(reason) => Err(format!("response rejected: {reason}")),
            stale_response::Verdict::Reset(reason) => {
                warn!("etcd was restored, wiped or replaced ({endpoint}: {reason}); continuing with its present data");
                Ok(())
            }
        }
    }

    fn context(&self, before: Seen, consistency: Consistency, source: EndpointSource) -> ResponseContext {
        let voters = self.http.endpoints().voters();
        ResponseContext { before, consistency, source, voters, ttl: self.times().ttl, now: mono() }
    }

    fn error(&self, endpoint: &Endpoint, failure: Failure) -> DcsError {
        match failure {
            Failure::Unauthorized(reason) => {
                let user = self.credentials.as_ref().map(|(user, _)| user.as_str());
                DcsError::refused(self.login.refusal(user, &format!("{endpoint}: {reason}")))
            }
            Failure::Rejected(reason) | Failure::NotV2(reason) | Failure::Unrecognized(reason) => {
                DcsError::refused(format!("{endpoint}: {reason}"))
            }
            Failure::Unavailable(reason) => DcsError::unreachable(format!("{endpoint}: {reason}")),
        }
    }
}

/// As in Patroni, a user name without a password is not sent.
fn credentials(config: &Etcd2Config) -> Option<(String, HeaderValue)> {
    let user = config.username.as_ref().filter(|user| !user.is_empty())?;
    let password = config.password.as_ref().map(Secret::expose).filter(|password| !password.is_empty())?;
    let mut header = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(format!("{user}:{password}")))).ok()?;
    header.set_sensitive(true);
    Some((user.clone(), header))
}
