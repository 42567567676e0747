//! Connects through the router as an application would, up to the point where PostgreSQL asks for a password.

use std::io;
use std::path::Path;
use std::time::Duration;

use postgres_protocol::message::frontend;
use tamada_net::address::{authority, unbracket};
use tamada_net::tls::{ClientOptions, Roots, TlsClient};
use tamada_pg_client::{TlsResponse, request_tls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::application::admission_command;

/// Longer than the default of `router.hold_timeout`, after which the router says why it has no primary.
const TIMEOUT: Duration = Duration::from_secs(15);
/// PostgreSQL asks for the password of a role that does not exist too.
const USER: &str = "tamada_install_check";
const MAX_ERROR: u64 = 4096;

/// `invalid_authorization_specification`
const NOT_ADMITTED: &str = "28000";

struct Refusal {
    code: String,
    message: String,
}

enum Primary {
    Admits,
    /// With PostgreSQL's message, and so with the address that it sees.
    Refuses(String),
}

/// For the operator. A primary that is not reached is no error, because the cluster may be started later.
pub fn report(host: &str, port: u16, ca: &Path) -> String {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = runtime.and_then(|runtime| {
        let limited = runtime.block_on(async { tokio::time::timeout(TIMEOUT, connect(host, port, ca)).await });
        limited.map_err(|_| io::Error::other(format!("no response within {} s", TIMEOUT.as_secs())))?
    });
    let address = authority(unbracket(host), port);
    match outcome {
        Ok(Primary::Admits) => format!("{address} leads to the primary, which admits this host."),
        Ok(Primary::Refuses(message)) => {
            let source = tamada_pg_client::hba::refused_address(&message);
            format!(
                "Warning: {address} leads to the primary, which refuses this host: {message}\n\
                 Hint: unless there is a rule for your application's user, run this on a database host:\n  {}",
                admission_command(&source)
            )
        }
        Err(error) => format!(
            "Warning: {address} does not lead to a primary: {error}\n\
             Hint: this host must reach the members' REST API and PostgreSQL; see `journalctl -u tamada-router`. \
             Repeat this command to check again."
        ),
    }
}

async fn connect(host: &str, port: u16, ca: &Path) -> io::Result<Primary> {
    let options = ClientOptions { roots: Roots::File(ca.to_owned()), ..ClientOptions::default() };
    let tls = TlsClient::load(&options).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect((unbracket(host), port)).await?;
    // A router without a primary declines TLS, and gives its reason in reply to the startup message.
    if request_tls(&mut stream).await? != TlsResponse::Accepted {
        let reason = start_up(&mut stream).await?.map(|refusal| refusal.message);
        return Err(io::Error::other(reason.unwrap_or_else(|| "the server does not offer TLS".to_owned())));
    }
    let mut stream = tls.connect("localhost", stream).await.map_err(io::Error::other)?;
    match start_up(&mut stream).await? {
        None => Ok(Primary::Admits),
        Some(Refusal { code, message }) if code == NOT_ADMITTED => Ok(Primary::Refuses(message)),
        Some(Refusal { message, .. }) => Err(io::Error::other(message)),
    }
}

/// `None` if the server begins the authentication.
async fn start_up(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<Option<Refusal>> {
    let mut request = Default::default();
    frontend::startup_message([("user", USER), ("database", "postgres")], &mut request)?;
    stream.write_all(&request).await?;
    let (tag, length) = (stream.read_u8().await?, stream.read_u32().await?);
    let mut body = Vec::new();
    stream.take(u64::from(length.saturating_sub(4)).min(MAX_ERROR)).read_to_end(&mut body).await?;
    let field = |tag: u8| {
        let value = body.split(|byte| *byte == 0).find_map(|field| field.strip_prefix(&[tag]));
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    };
    match tag {
        b'R' => Ok(None),
        b'E' => Ok(Some(Refusal { code: field(b'C'), message: field(b'M') })),
        _ => Err(io::Error::other("the server is not PostgreSQL")),
    }
}
