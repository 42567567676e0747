//! From a target to a ready session: the attempts that `sslmode` allows, the startup packet, and authentication.

use bytes::BytesMut;
use postgres_protocol::message::backend::Message;
use postgres_protocol::message::frontend;
use tamada_model::PgVersion;
use tamada_model::libpq::{Security, SslMode};
use tamada_net::error_chain::chain;

use super::authentication::authenticate;
use super::stream::{Negotiated, Stream};
use super::{Client, Host, Replication, Target, server_error};
use crate::ClientError;

/// A login takes about a kilobyte, and the server is not authenticated until it ends.
const MAX_LOGIN_BYTES: usize = 1 << 20;

/// The SQLSTATE class of a `pg_hba.conf` rejection and of a failed authentication.
const INVALID_AUTHORIZATION: &str = "28";

/// `target` has its defaults applied.
pub(super) async fn connect(target: &Target) -> Result<Client, ClientError> {
    let security = Security::parse(&target.ssl).map_err(|invalid| target.failed(invalid))?;
    let plain = || async { start(Stream::open(target).await?, target, security).await };
    let Host::Tcp(_) = target.host else { return plain().await };
    let encrypt = |tcp| async move { start(Stream::encrypt(tcp, target, security).await?, target, security).await };
    match security.sslmode {
        SslMode::Disable => plain().await,
        SslMode::Allow => match plain().await {
            Err(first) if allows_fallback(&first) => match Stream::negotiate(target, security).await? {
                Negotiated::Tls(tcp) => encrypt(tcp).await.map_err(|second| combine_errors(target, second, first)),
                Negotiated::Declined(_) => Err(first),
            },
            other => other,
        },
        SslMode::Prefer => match Stream::negotiate(target, security).await? {
            Negotiated::Declined(tcp) => start(Stream::Tcp(tcp), target, security).await,
            Negotiated::Tls(tcp) => match encrypt(tcp).await {
                // The handshake may also fail because a proxy or the server closes the connection.
                Err(first) if allows_fallback(&first) || matches!(first, ClientError::Unreachable { .. }) => {
                    plain().await.map_err(|second| combine_errors(target, first, second))
                }
                other => other,
            },
        },
        SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => {
            match Stream::negotiate(target, security).await? {
                Negotiated::Tls(tcp) => encrypt(tcp).await,
                Negotiated::Declined(_) => Err(target.failed("server does not support SSL, but SSL was required")),
            }
        }
    }
}

/// Whether the same attempt may succeed with the other choice of encryption.
fn allows_fallback(error: &ClientError) -> bool {
    matches!(error, ClientError::ConnectionFailed { .. })
        || matches!(error, ClientError::Refused { sqlstate, .. } if sqlstate.starts_with(INVALID_AUTHORIZATION))
}

/// Both attempts failed. The error of the fallback alone ("no pg_hba.conf entry … no encryption") would hide the cause.
fn combine_errors(target: &Target, with_tls: ClientError, without_tls: ClientError) -> ClientError {
    let cause = |error: &ClientError| match error {
        ClientError::ConnectionFailed { why, .. } => why.clone(),
        other => chain(other),
    };
    if !allows_fallback(&without_tls) {
        return without_tls;
    }
    if !allows_fallback(&with_tls) || cause(&with_tls) == cause(&without_tls) {
        return with_tls;
    }
    let why = format!("with TLS: {}; without TLS: {}", cause(&with_tls), cause(&without_tls));
    let is_wrong = |error: &ClientError| matches!(error, ClientError::Refused { sqlstate, .. } if sqlstate == crate::INVALID_PASSWORD);
    let is_wrong_password = is_wrong(&with_tls) || is_wrong(&without_tls);
    ClientError::ConnectionFailed { at: target.at(), why, is_wrong_password }
}

async fn start(stream: Stream, target: &Target, security: Security) -> Result<Client, ClientError> {
    let mut packet = BytesMut::new();
    frontend::startup_message(parameters(target), &mut packet).map_err(|error| target.failed(error))?;
    let version = PgVersion::from_number(0);
    let mut client = Client {
        stream,
        buffer: BytesMut::new(),
        at: target.at(),
        timeout: target.timeout,
        version,
        replication: target.replication,
        permit: None,
        awaits_reply: false,
        parameters: Vec::new(),
        can_terminate: false,
        budget: MAX_LOGIN_BYTES,
    };
    // In TLS 1.3 the server's rejection of a client certificate arrives only now. If it has closed the connection
    // already, the write fails without a reason, and the read gives the alert.
    let _ = client.send(&packet).await;
    authenticate(&mut client, target, security.channel_binding).await?;
    await_ready(&mut client).await?;
    (client.can_terminate, client.budget) = (true, usize::MAX);
    Ok(client)
}

fn parameters(target: &Target) -> Vec<(&str, &str)> {
    let mut parameters = vec![
        ("user", target.user.as_str()),
        ("database", target.database.as_str()),
        ("application_name", target.application_name.as_str()),
        ("client_encoding", target.ssl.get("client_encoding").map_or("UTF8", String::as_str)),
    ];
    if !target.options.is_empty() {
        parameters.push(("options", target.options.as_str()));
    }
    match target.replication {
        Replication::Off => {}
        Replication::Physical => parameters.push(("replication", "true")),
        Replication::Database => parameters.push(("replication", "database")),
    }
    parameters
}

async fn await_ready(client: &mut Client) -> Result<(), ClientError> {
    loop {
        match client.receive().await? {
            Message::ReadyForQuery(_) => return Ok(()),
            Message::ErrorResponse(body) => return Err(server_error(&client.at, body.fields())),
            Message::ParameterStatus(body) => {
                let (Ok(name), Ok(value)) = (body.name(), body.value()) else { continue };
                if name == "server_version" {
                    client.version = PgVersion::parse(value).unwrap_or(client.version);
                }
                client.parameters.push((name.to_owned(), value.to_owned()));
            }
            _ => {}
        }
    }
}
