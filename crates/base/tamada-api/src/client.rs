//! The REST client of members and of `tamadactl`: the `ctl` section's credentials and certificates on an HTTP request.

pub mod member;
mod peers;
mod request;
pub mod secrets;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Method, StatusCode};
use tamada_model::{BasicAuth, CtlConfig, MemberName};
use tamada_net::http::{self, Pool};
use tamada_net::tls::{Reloading, TlsClient};
use tamada_os::locked;
use tamada_wire::rest::MemberStatus;

pub use crate::addressee::misdirected;
pub use peers::PeerRequests;
pub(crate) use request::parse_json;
pub use request::{Request, RouteError, Unexpected};
pub use tamada_net::http::{RequestError as CallError, Response};

use crate::addressee;
use crate::tls::client_options;

/// Clones share one configuration.
#[derive(Clone, Debug)]
pub struct Client {
    state: Arc<Mutex<State>>,
    is_agent: bool,
    /// The cluster whose members it calls.
    scope: Option<Arc<str>>,
    /// See [`Client::session`].
    session: Option<Arc<Pool>>,
    polls: Arc<Mutex<peers::LoggedPolls>>,
}

#[derive(Clone, Debug)]
struct State {
    authentication: Option<BasicAuth>,
    reads_are_public: bool,
    tls: Reloading<TlsClient>,
    /// The connections of [`Client::poll`], which were made with `tls`.
    pool: Arc<Pool>,
}

/// One HTTP request. [`Request::to`] makes it for a route.
#[derive(Clone, PartialEq, Debug)]
pub struct Call {
    pub method: Method,
    pub url: String,
    /// Sent as JSON.
    pub body: Option<String>,
    pub password: Password,
}

/// When `ctl.authentication` is sent with a request.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Password {
    Never,
    /// Unless [`CtlConfig::reads_are_public`]. Without TLS, each request that has it shows it to the network.
    IfPrivate,
    Always,
}

impl Default for Client {
    fn default() -> Self {
        Self::new(&CtlConfig::default())
    }
}

impl Client {
    /// For `tamadactl`: verifies the server's certificate and host name, unless `ctl.insecure` is set.
    pub fn new(config: &CtlConfig) -> Self {
        Self::build(config, false)
    }

    /// For requests between members. As in Patroni they always behave as with `ctl.insecure`: a member whose
    /// certificate lacks the address in its `api_url` would otherwise be left out of the leader race.
    pub fn for_agent(config: &CtlConfig) -> Self {
        Self::build(config, true)
    }

    fn build(config: &CtlConfig, is_agent: bool) -> Self {
        let tls = Reloading::lazy(client_options(config, is_agent));
        let (authentication, reads_are_public) = (config.authentication.clone(), config.reads_are_public);
        let state = State { authentication, reads_are_public, tls, pool: Arc::default() };
        Self { state: Arc::new(Mutex::new(state)), is_agent, scope: None, session: None, polls: Arc::default() }
    }

    /// A client that members of other clusters refuse, even if they have the name that is asked for.
    #[must_use]
    pub fn in_scope(self, scope: &str) -> Self {
        Self { scope: Some(scope.into()), ..self }
    }

    /// Replaces the credentials and certificates of this client and all its clones.
    pub fn configure(&self, config: &CtlConfig) {
        let options = client_options(config, self.is_agent);
        let mut state = locked(&self.state);
        (state.authentication, state.reads_are_public) = (config.authentication.clone(), config.reads_are_public);
        if *state.tls.options() != options {
            (state.tls, state.pool) = (Reloading::lazy(options), Arc::default());
        }
    }

    /// A client whose requests share their connections until it is dropped. They must be idempotent, because one may
    /// be sent twice.
    pub fn session(&self) -> Self {
        Self { session: Some(Arc::default()), ..self.clone() }
    }

    pub async fn get(&self, url: &str, timeout: Duration) -> Result<Response, CallError> {
        self.send(Call { method: Method::GET, url: url.to_owned(), body: None, password: Password::Never }, timeout)
            .await
    }

    /// Like [`Client::get`], with the password of a private API, for a URL that should lead to this member.
    pub async fn get_from(&self, name: &MemberName, url: &str, timeout: Duration) -> Result<Response, CallError> {
        let call = Call { method: Method::GET, url: url.to_owned(), body: None, password: Password::IfPrivate };
        self.send_to(name, call, timeout).await
    }

    /// Like [`Client::send`], but the member counts as unreachable if another one responds. Patroni and older releases
    /// do not refuse such a request, so only their status document shows that.
    pub async fn send_to(&self, name: &MemberName, call: Call, timeout: Duration) -> Result<Response, CallError> {
        let (url, meant) = (call.url.clone(), addressee::headers(name.as_str(), self.scope.as_deref()));
        let response = self.send_with(meant.clone(), call, timeout).await?;
        if (response.status == StatusCode::MISDIRECTED_REQUEST || url.ends_with(crate::routes::Status::ROUTE.path))
            && let Some(MemberStatus { name: Some(other), scope: Some(scope), .. }) =
                MemberStatus::parse(&response.body)
            && addressee::is_for_another(&meant, &other, &scope)
        {
            return Err(CallError::Unreachable(misdirected(&url, name.as_str(), &other, &scope).into()));
        }
        Ok(response)
    }

    /// A `GET` that needs no password and is repeated often. It keeps its connection open for the next one.
    pub async fn poll(&self, url: &str, timeout: Duration) -> Result<Response, CallError> {
        let State { tls, pool, .. } = locked(&self.state).clone();
        let request =
            http::Request { method: Method::GET, url: url.to_owned(), headers: HeaderMap::new(), body: Bytes::new() };
        http::poll(request, &tls, &pool, timeout).await
    }

    /// Sends the request and reads the whole response within `timeout`.
    pub async fn send(&self, call: Call, timeout: Duration) -> Result<Response, CallError> {
        self.send_with(HeaderMap::new(), call, timeout).await
    }

    async fn send_with(&self, mut headers: HeaderMap, call: Call, timeout: Duration) -> Result<Response, CallError> {
        let State { authentication, reads_are_public, tls, .. } = locked(&self.state).clone();
        if call.body.is_some() {
            headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        let has_password = match call.password {
            Password::Never => false,
            Password::IfPrivate => !reads_are_public,
            Password::Always => true,
        };
        if let Some(value) = authentication.filter(|_| has_password).and_then(|auth| basic(&auth)) {
            headers.insert(AUTHORIZATION, value);
        }
        let body = call.body.unwrap_or_default().into();
        let request = http::Request { method: call.method, url: call.url, headers, body };
        match &self.session {
            Some(pool) => http::poll(request, &tls, pool, timeout).await,
            None => http::send(request, &tls, timeout).await,
        }
    }
}

fn basic(auth: &BasicAuth) -> Option<HeaderValue> {
    let encoded = BASE64_STANDARD.encode(format!("{}:{}", auth.username, auth.password.expose()));
    let mut value = HeaderValue::try_from(format!("Basic {encoded}")).ok()?;
    value.set_sensitive(true);
    Some(value)
}
