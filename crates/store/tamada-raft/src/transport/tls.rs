//! TLS handshakes of the peer transport. Changed certificate files are reloaded before the next connection.

use std::io;

use rustls::pki_types::ServerName;
use tamada_net::tls::with_rustls::{Acceptor, Connector};
use tamada_net::tls::{Reloading, describe_rejection};
use tokio::net::TcpStream;
use tokio_rustls::{client, server};

use super::handshake::{HandshakeError, linger};
use super::{CallError, Detail};

pub async fn dial(
    tls: &Reloading<Connector>,
    host: &str,
    address: &str,
    tcp: TcpStream,
) -> Result<client::TlsStream<TcpStream>, CallError> {
    let Connector(connector) = tls.get().await.map_err(|error| CallError::Refused(error.to_string().into()))?;
    let name = ServerName::try_from(host.to_owned());
    let name =
        name.map_err(|e| CallError::NotSent(Detail::at(address, &format!("not a valid host name for TLS: {e}"))))?;
    connector.connect(name, tcp).await.map_err(|error| dial_error(address, &error))
}

pub async fn accept(tls: &Reloading<Acceptor>, tcp: TcpStream) -> Result<server::TlsStream<TcpStream>, HandshakeError> {
    let Acceptor(acceptor) = tls.get().await.map_err(|error| HandshakeError::Refused(error.to_string()))?;
    match acceptor.accept(tcp).into_fallible().await {
        Ok(stream) => Ok(stream),
        Err((error, _)) if error.kind() == io::ErrorKind::UnexpectedEof => Err(HandshakeError::Disconnected),
        Err((error, mut tcp)) => {
            linger(&mut tcp).await;
            let reason = describe_rejection(&error).unwrap_or_else(|| error.to_string());
            Err(HandshakeError::Refused(format!("TLS: {reason}")))
        }
    }
}

fn dial_error(address: &str, error: &io::Error) -> CallError {
    let reason = describe_rejection(error).unwrap_or_else(|| error.to_string());
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(rustls::Error::InvalidMessage(_)) => CallError::Refused(format!("{address} does not speak TLS").into()),
        Some(rustls::Error::AlertReceived(_)) => {
            CallError::Refused(format!("{address} rejected this node: TLS: {reason}").into())
        }
        Some(_) => CallError::Refused(Detail::at(address, &format!("TLS: {reason}"))),
        None => CallError::NotSent(Detail::at(address, &format!("TLS: {error}"))),
    }
}
