//! The handshake: key exchange, proof of the password, and exchange of identities.
//!
//! ```text
//!   dialer                                       listener
//!     hello: versions, public key, has password ──►
//!     ◄── hello: versions, public key, has password           or a refusal
//!     introduction (encrypted): identity ──►                  decrypts only with the same password
//!     ◄── introduction (encrypted): identity or rejection     or a refusal
//! ```
//!
//! The dialer proves the password first. Any host can connect to a listener, but only the host at the dialed address
//! hears from a dialer. This order gives the fewest attackers a message for guessing passwords offline.
//!
//! A refusal is a number and not a text, because text from an unauthenticated peer must not reach the log.

pub mod envelope;

use std::io;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::crypto::{Decryptor, Encryptor, Hellos, KeyPair};
use super::{CallError, Detail, Handler, Identity, Password};
pub use envelope::TLS_RECORD;
use envelope::{Admission, Envelope, HasPassword, Hello, ReadError, Refusal, introduction};

/// How long a refused peer gets to read the refusal.
const LINGER: Duration = Duration::from_secs(1);

/// An authenticated connection.
pub struct Session {
    pub peer: Identity,
    pub encryptor: Encryptor,
    pub decryptor: Decryptor,
}

/// Why an incoming connection did not complete the handshake.
#[derive(Debug, PartialEq, Eq)]
pub enum HandshakeError {
    /// The client closed the connection or timed out, as port scanners and health checks do.
    Disconnected,
    /// The client was refused, for this reason.
    Refused(String),
}

/// Runs the dialer's side of the handshake.
pub async fn dial<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    address: &str,
    me: &Identity,
    password: Option<&Password>,
) -> Result<Session, CallError> {
    let refused = |refusal| refused(address, refusal);
    let read_error = |read_error| read_failed(address, read_error);

    let pair = KeyPair::generate().ok_or_else(|| CallError::NotSent(NO_RANDOMNESS.to_owned().into()))?;
    let mine = Hello { share: pair.share, password: HasPassword::of(password) }.envelope();
    send(stream, &mine).await.map_err(|error| read_error(error.into()))?;
    let answer = Envelope::read(stream).await.map_err(read_error)?;
    if let Some(reason) = answer.versions.incompatibility() {
        return Err(CallError::Refused(format!("{address} {reason}").into()));
    }
    let theirs = answer.hello().map_err(refused)?;
    agree_on_password(HasPassword::of(password), theirs.password).map_err(refused)?;

    let hellos = Hellos { dialer: &mine, listener: &answer.bytes };
    let keys = pair.agree(&theirs.share, password, &hellos).ok_or_else(|| refused(Refusal::Malformed))?;
    let (mut encryptor, mut decryptor) = keys.of_dialer();
    send(stream, &introduction(&mut encryptor, &me.encoded())).await.map_err(|error| read_error(error.into()))?;
    let mut answer = Envelope::read(stream).await.map_err(read_error)?;
    let ciphertext = answer.introduction().map_err(refused)?;
    let plain = decryptor.decrypt(ciphertext).ok_or_else(|| wrong_password(address))?;
    match Admission::decode(plain).ok_or_else(|| refused(Refusal::Malformed))? {
        Admission::Accepted(peer) => Ok(Session { peer, encryptor, decryptor }),
        Admission::Rejected(reason) => {
            Err(CallError::Refused(format!("{address} rejected this node: {reason}").into()))
        }
    }
}

/// Runs the listener's side of the handshake.
pub async fn listen<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    handler: &dyn Handler,
    password: Option<&Password>,
) -> Result<Session, HandshakeError> {
    let hello = match Envelope::read(stream).await {
        // Any response that is not TLS shows the dialer that this node does not use TLS.
        Err(ReadError::Tls) => {
            refuse(stream, Refusal::Malformed).await;
            return Err(ReadError::Tls.into());
        }
        read => read?,
    };
    if let Some(reason) = hello.versions.incompatibility() {
        refuse(stream, Refusal::Version).await;
        return Err(HandshakeError::Refused(format!("it {reason}")));
    }
    let theirs = hello.hello()?;
    if let Err(refusal) = agree_on_password(theirs.password, HasPassword::of(password)) {
        refuse(stream, refusal).await;
        return Err(refusal.into());
    }
    let pair = KeyPair::generate().ok_or_else(|| HandshakeError::Refused(NO_RANDOMNESS.to_owned()))?;
    let mine = Hello { share: pair.share, password: HasPassword::of(password) }.envelope();
    send(stream, &mine).await.map_err(|_| HandshakeError::Disconnected)?;

    let mut answer = Envelope::read(stream).await?;
    let hellos = Hellos { dialer: &hello.bytes, listener: &mine };
    let (mut encryptor, mut decryptor) =
        pair.agree(&theirs.share, password, &hellos).ok_or(Refusal::Malformed)?.of_listener();
    let Some(plain) = decryptor.decrypt(answer.introduction()?) else {
        refuse(stream, Refusal::PasswordDiffers).await;
        return Err(Refusal::PasswordDiffers.into());
    };
    let peer = Identity::decode(plain).ok_or(Refusal::Malformed)?;
    let admission = match handler.admit(&peer) {
        Ok(()) => Admission::Accepted(handler.identity()),
        Err(reason) => Admission::Rejected(reason),
    };
    send(stream, &introduction(&mut encryptor, &admission.encoded()))
        .await
        .map_err(|_| HandshakeError::Disconnected)?;
    match admission {
        Admission::Accepted(_) => Ok(Session { peer, encryptor, decryptor }),
        Admission::Rejected(reason) => Err(HandshakeError::Refused(format!("{reason} ({peer})"))),
    }
}

/// Refuses a plaintext connection on a TLS listener, with the reason if the client speaks the peer protocol.
pub async fn refuse_plaintext<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) -> HandshakeError {
    match Envelope::read(stream).await {
        Ok(_) => {
            refuse(stream, Refusal::TlsMissing).await;
            Refusal::TlsMissing.into()
        }
        Err(error) => error.into(),
    }
}

/// Refuses a connection before its hello.
pub async fn refuse_at_once<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, refusal: Refusal) -> HandshakeError {
    refuse(stream, refusal).await;
    refusal.into()
}

/// Shuts down the sending side and waits for the peer to close. Closing a socket with unread data sends a reset, which
/// could discard the last message.
pub async fn linger<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) {
    let until_the_end = async {
        stream.shutdown().await?;
        while stream.read(&mut [0; 256]).await? > 0 {}
        io::Result::Ok(())
    };
    drop(tokio::time::timeout(LINGER, until_the_end).await);
}

async fn send<S: AsyncWrite + Unpin>(stream: &mut S, bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

async fn refuse<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S, refusal: Refusal) {
    // The connection ends whether or not the refusal arrives.
    drop(send(stream, &refusal.envelope()).await);
    linger(stream).await;
}

fn agree_on_password(dialer: HasPassword, listener: HasPassword) -> Result<(), Refusal> {
    match (dialer, listener) {
        (HasPassword::No, HasPassword::No) | (HasPassword::Yes, HasPassword::Yes) => Ok(()),
        (HasPassword::No, HasPassword::Yes) => Err(Refusal::PasswordMissing),
        (HasPassword::Yes, HasPassword::No) => Err(Refusal::PasswordUnknown),
    }
}

const NO_RANDOMNESS: &str = "the system's random number generator failed";

fn wrong_password(address: &str) -> CallError {
    CallError::Refused(format!("{address} does not know our raft.password").into())
}

fn read_failed(address: &str, error: ReadError) -> CallError {
    match error {
        ReadError::Closed(reason) => CallError::NotSent(Detail::at(address, &format!("handshake failed: {reason}"))),
        ReadError::Alert(reason) => CallError::Refused(format!("{address} rejected this node: TLS: {reason}").into()),
        ReadError::Malformed | ReadError::Tls => refused(address, Refusal::Malformed),
    }
}

/// The dialer's error for a refusal.
fn refused(address: &str, refusal: Refusal) -> CallError {
    let text = match refusal {
        Refusal::Version => format!("{address} rejected this node: its protocol has another version"),
        Refusal::PasswordMissing => format!("{address} rejected this node: it has a raft.password, this node has none"),
        Refusal::PasswordUnknown => format!("{address} rejected this node: it has no raft.password, this node has one"),
        Refusal::PasswordDiffers => format!("{address} rejected this node: raft.password differs"),
        Refusal::TlsMissing => format!("{address} rejected this node: it speaks TLS, this node does not"),
        Refusal::Full => format!("{address} rejected this node: it has too many connections"),
        Refusal::Revoked => {
            format!("{address} rejected this node: its certificate is that of a removed or replaced host")
        }
        Refusal::Malformed => format!("{address} does not speak the DCS's protocol"),
        Refusal::Other(number) => {
            format!("{address} rejected this node: reason {number}, which this version does not know")
        }
    };
    if matches!(refusal, Refusal::Revoked) { CallError::Revoked(text.into()) } else { CallError::Refused(text.into()) }
}

/// The listener's log message for a refusal.
impl From<Refusal> for HandshakeError {
    fn from(refusal: Refusal) -> Self {
        let reason = match refusal {
            Refusal::Version => "it speaks another version of the protocol",
            Refusal::PasswordMissing => "it has no raft.password, this node has one",
            Refusal::PasswordUnknown => "it has a raft.password, this node has none",
            Refusal::PasswordDiffers => "wrong raft.password",
            Refusal::TlsMissing => "it speaks without TLS",
            Refusal::Full => "there are too many connections",
            Refusal::Revoked => "its certificate is that of a removed or replaced host",
            Refusal::Malformed | Refusal::Other(_) => "it does not speak the DCS's protocol",
        };
        Self::Refused(reason.to_owned())
    }
}

impl From<ReadError> for HandshakeError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Closed(_) => Self::Disconnected,
            ReadError::Alert(reason) => Self::Refused(format!("TLS: {reason}")),
            ReadError::Tls => Self::Refused("it speaks TLS, this node does not".to_owned()),
            ReadError::Malformed => Refusal::Malformed.into(),
        }
    }
}
