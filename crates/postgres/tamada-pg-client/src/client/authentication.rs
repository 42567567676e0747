//! Answers the server's authentication request: password, MD5, or SCRAM with or without channel binding.

use bytes::BytesMut;
use fallible_iterator::FallibleIterator as _;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, SCRAM_SHA_256_PLUS, ScramSha256};
use postgres_protocol::message::backend::{AuthenticationSaslBody, Message};
use postgres_protocol::message::frontend;
use tamada_model::Secret;
use tamada_model::libpq::Requirement;

use super::stream::Stream;
use super::{Client, Target, passfile, server_error};
use crate::ClientError;

pub(super) async fn authenticate(
    client: &mut Client,
    target: &Target,
    binding: Requirement,
) -> Result<(), ClientError> {
    let request = next_message(client).await?;
    check_method(method(&request), target, binding).map_err(|why| target.failed(why))?;
    match request {
        Message::AuthenticationOk => return Ok(()),
        Message::AuthenticationCleartextPassword => {
            send_password(client, target, password(target).await?.expose()).await?;
        }
        Message::AuthenticationMd5Password(body) => {
            let hash = md5_hash(target.user.as_bytes(), password(target).await?.expose().as_bytes(), body.salt());
            send_password(client, target, &hash).await?;
        }
        Message::AuthenticationSasl(offer) => scram(client, target, &offer, binding).await?,
        other => {
            let method = method(&other);
            return Err(target.failed(format!(
                "the server requests {method} authentication, which Tamada does not support; give user \"{}\" \
                 scram-sha-256, cert or peer in pg_hba.conf",
                target.user
            )));
        }
    }
    match next_message(client).await? {
        Message::AuthenticationOk => Ok(()),
        _ => Err(unexpected(target)),
    }
}

const SCRAM: &str = "scram-sha-256";

/// The method's name in libpq's `require_auth`.
fn method(request: &Message) -> &'static str {
    match request {
        Message::AuthenticationOk => "none",
        Message::AuthenticationCleartextPassword => "password",
        Message::AuthenticationMd5Password(_) => "md5",
        Message::AuthenticationSasl(_) => SCRAM,
        Message::AuthenticationGss => "gss",
        Message::AuthenticationSspi => "sspi",
        _ => "unknown",
    }
}

/// Checked before the password is used: a server that asks for a weaker method must learn nothing about it.
fn check_method(method: &str, target: &Target, binding: Requirement) -> Result<(), String> {
    if binding == Requirement::Require && method != SCRAM {
        return Err(format!("channel_binding is \"require\", but the server's authentication method is \"{method}\""));
    }
    let Some(list) = target.ssl.get("require_auth") else { return Ok(()) };
    let allowed = match list.starts_with('!') {
        true => !list.split(',').any(|entry| entry.strip_prefix('!') == Some(method)),
        false => list.split(',').any(|entry| entry == method),
    };
    let problem = || format!("require_auth is \"{list}\", but the server's authentication method is \"{method}\"");
    allowed.then_some(()).ok_or_else(problem)
}

async fn password(target: &Target) -> Result<Secret, ClientError> {
    if let Some(password) = &target.password {
        return Ok(password.clone());
    }
    let owned = target.clone();
    super::blocking(move || passfile::find(&owned)).await?.map_err(|why| {
        target.failed(format!("no password supplied for user \"{}\": none is configured, and {why}", target.user))
    })
}

async fn send_password(client: &mut Client, target: &Target, password: &str) -> Result<(), ClientError> {
    let mut packet = BytesMut::new();
    frontend::password_message(password.as_bytes(), &mut packet).map_err(|error| target.failed(error))?;
    client.send(&packet).await
}

async fn scram(
    client: &mut Client,
    target: &Target,
    offer: &AuthenticationSaslBody,
    binding: Requirement,
) -> Result<(), ClientError> {
    let failed = |error| target.failed(error);
    let offered: Vec<&str> = offer.mechanisms().collect().map_err(failed)?;
    let (mechanism, binding) = mechanism(&client.stream, &offered, binding).map_err(|why| target.failed(why))?;
    let mut scram = ScramSha256::new(password(target).await?.expose().as_bytes(), binding);
    let mut packet = BytesMut::new();
    frontend::sasl_initial_response(mechanism, scram.message(), &mut packet).map_err(failed)?;
    client.send(&packet).await?;
    let Message::AuthenticationSaslContinue(body) = next_message(client).await? else { return Err(unexpected(target)) };
    scram.update(body.data()).map_err(failed)?;
    packet.clear();
    frontend::sasl_response(scram.message(), &mut packet).map_err(failed)?;
    client.send(&packet).await?;
    let Message::AuthenticationSaslFinal(body) = next_message(client).await? else { return Err(unexpected(target)) };
    scram.finish(body.data()).map_err(failed)
}

/// Binds the exchange to the server's certificate wherever both sides can.
fn mechanism(stream: &Stream, offered: &[&str], wanted: Requirement) -> Result<(&'static str, ChannelBinding), String> {
    let (unbound, why) = match stream.tls().filter(|_| wanted != Requirement::Disable) {
        None => (ChannelBinding::unsupported(), "the connection does not use TLS"),
        // This flag lets a server that did offer binding detect that its offer was removed on the way.
        Some(_) if !offered.contains(&SCRAM_SHA_256_PLUS) => {
            (ChannelBinding::unrequested(), "the server does not offer SCRAM-SHA-256-PLUS")
        }
        Some(tls) => match tls.tls_server_end_point() {
            Some(hash) => return Ok((SCRAM_SHA_256_PLUS, ChannelBinding::tls_server_end_point(hash))),
            None => (ChannelBinding::unsupported(), "the server certificate's signature algorithm names no hash"),
        },
    };
    if wanted == Requirement::Require {
        return Err(format!("channel_binding is \"require\", but {why}"));
    }
    if !offered.contains(&SCRAM_SHA_256) {
        return Err(format!("none of the server's SASL mechanisms is supported: {}", offered.join(", ")));
    }
    Ok((SCRAM_SHA_256, unbound))
}

async fn next_message(client: &mut Client) -> Result<Message, ClientError> {
    loop {
        match client.receive().await? {
            Message::ErrorResponse(body) => return Err(server_error(&client.at, body.fields())),
            Message::NoticeResponse(_) => {}
            other => return Ok(other),
        }
    }
}

fn unexpected(target: &Target) -> ClientError {
    target.failed("unexpected message from the server during authentication")
}
