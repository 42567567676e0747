//! The encoding of handshake messages.
//!
//! ```text
//!   envelope = "TAMADA" │ type u8 │ oldest u16 │ newest u16 │ length u16 │ body
//!
//!   1 hello         public key [32] │ password u8 (1: has one)
//!   2 introduction  encrypted; from the dialer: identity; from the listener: 0 │ identity, or 1 │ reason text
//!   3 refusal       reason u8
//!
//!   identity = role u8 (0 voter, 1 client) │ has cluster u8 │ cluster u64 │ node u64 │ address text │ software text
//!              │ knows extensions u8
//!   text     = length u16 │ UTF-8
//! ```
//!
//! `oldest` and `newest` give the protocol versions that the sender supports. The envelope is the same in all versions.
//! Later versions may append fields to each body.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::super::crypto::{Encryptor, SHARE_BYTES, TAG_BYTES};
use super::super::{Identity, Password, Role};

const MAGIC: [u8; 6] = *b"TAMADA";
const ENVELOPE_BYTES: usize = 13;
/// Far more than any version should need, and small enough to buffer for every unauthenticated client.
const BODY_MAX: usize = 2048;
/// The limit for each text in an identity, and for the reason of a rejection.
const TEXT_MAX: usize = 600;
/// The first byte of a TLS ClientHello.
pub const TLS_RECORD: u8 = 0x16;

const OURS: Versions = Versions { oldest: 1, newest: 1 };

/// A range of supported protocol versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Versions {
    oldest: u16,
    newest: u16,
}

impl Versions {
    /// Describes the mismatch, if the peer has no version in common with this node.
    pub fn incompatibility(self) -> Option<String> {
        if self.oldest > OURS.newest {
            let (theirs, ours) = (self.oldest, OURS.newest);
            return Some(format!("speaks protocol {theirs} and later, this node up to {ours}: upgrade this node"));
        }
        if self.newest < OURS.oldest {
            let (theirs, ours) = (self.newest, OURS.oldest);
            return Some(format!("speaks protocol up to {theirs}, this node {ours} and later: upgrade the other node"));
        }
        None
    }
}

/// One handshake message.
pub struct Envelope {
    pub versions: Versions,
    /// The whole message as received.
    pub bytes: Vec<u8>,
    envelope_type: u8,
}

/// Why no envelope could be read.
#[derive(Debug)]
pub enum ReadError {
    /// The connection has ended.
    Closed(String),
    /// The peer sent a TLS alert, for example because it rejected this node's certificate.
    Alert(String),
    /// The peer started TLS unexpectedly.
    Tls,
    Malformed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum EnvelopeType {
    Hello = 1,
    Introduction = 2,
    Refusal = 3,
}

impl Envelope {
    pub async fn read<S: AsyncRead + Unpin>(stream: &mut S) -> Result<Self, ReadError> {
        let mut bytes = vec![0; ENVELOPE_BYTES];
        stream.read_exact(&mut bytes[..1]).await?;
        match bytes[0] {
            TLS_RECORD => return Err(ReadError::Tls),
            // Fail at once: a client of another protocol may never send more.
            first if first != MAGIC[0] => return Err(ReadError::Malformed),
            _ => {}
        }
        stream.read_exact(&mut bytes[1..]).await?;
        let (magic, mut rest) = bytes.split_at(MAGIC.len());
        let envelope_type = rest.get_u8();
        let versions = Versions { oldest: rest.get_u16(), newest: rest.get_u16() };
        let length = usize::from(rest.get_u16());
        if magic != MAGIC || length > BODY_MAX || versions.oldest > versions.newest {
            return Err(ReadError::Malformed);
        }
        bytes.resize(ENVELOPE_BYTES + length, 0);
        stream.read_exact(&mut bytes[ENVELOPE_BYTES..]).await?;
        Ok(Self { envelope_type, versions, bytes })
    }

    pub fn hello(&self) -> Result<Hello, Refusal> {
        self.expect(EnvelopeType::Hello)?;
        Hello::decode(&self.bytes[ENVELOPE_BYTES..]).ok_or(Refusal::Malformed)
    }

    /// Returns the encrypted body.
    pub fn introduction(&mut self) -> Result<&mut [u8], Refusal> {
        self.expect(EnvelopeType::Introduction)?;
        Ok(&mut self.bytes[ENVELOPE_BYTES..])
    }

    fn expect(&self, envelope_type: EnvelopeType) -> Result<(), Refusal> {
        if self.envelope_type == envelope_type as u8 {
            return Ok(());
        }
        match self.bytes.get(ENVELOPE_BYTES) {
            Some(number) if self.envelope_type == EnvelopeType::Refusal as u8 => Err(Refusal::from_number(*number)),
            Some(_) | None => Err(Refusal::Malformed),
        }
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::AlertReceived(_)) => {
                Self::Alert(tamada_net::tls::describe_rejection(&error).unwrap_or_default())
            }
            Some(_) | None if error.kind() == io::ErrorKind::UnexpectedEof => {
                Self::Closed("the peer closed the connection".into())
            }
            Some(_) | None => Self::Closed(error.to_string()),
        }
    }
}

fn envelope(envelope_type: EnvelopeType, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(ENVELOPE_BYTES + body.len());
    bytes.put_slice(&MAGIC);
    bytes.put_u8(envelope_type as u8);
    bytes.put_u16(OURS.oldest);
    bytes.put_u16(OURS.newest);
    bytes.put_u16(u16::try_from(body.len()).expect("handshake messages are short"));
    bytes.put_slice(body);
    bytes.freeze()
}

/// The first, unencrypted message of each side.
pub struct Hello {
    pub share: [u8; SHARE_BYTES],
    pub password: HasPassword,
}

/// Each hello says whether the sender has a password, so that both sides can report a mismatch precisely.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HasPassword {
    No,
    Yes,
}

impl HasPassword {
    pub fn of(password: Option<&Password>) -> Self {
        if password.is_some() { Self::Yes } else { Self::No }
    }
}

impl Hello {
    pub fn envelope(&self) -> Bytes {
        let mut body = self.share.to_vec();
        body.push(u8::from(self.password == HasPassword::Yes));
        envelope(EnvelopeType::Hello, &body)
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (share, rest) = body.split_first_chunk()?;
        let password = match rest.first()? {
            0 => HasPassword::No,
            1 => HasPassword::Yes,
            _ => return None,
        };
        Some(Self { share: *share, password })
    }
}

/// Builds the first encrypted message. Decrypting it proves that the sender has the same password.
pub fn introduction(encryptor: &mut Encryptor, plain: &[u8]) -> Bytes {
    let mut body = BytesMut::with_capacity(plain.len() + TAG_BYTES);
    body.put_slice(plain);
    encryptor.encrypt(&mut body, 0);
    envelope(EnvelopeType::Introduction, &body)
}

/// Why a handshake is refused before authentication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    Version,
    /// The listener has a password, the dialer has none.
    PasswordMissing,
    /// The dialer has a password, the listener has none.
    PasswordUnknown,
    PasswordDiffers,
    TlsMissing,
    Malformed,
    Full,
    Revoked,
    /// A number that this version does not know.
    Other(u8),
}

impl Refusal {
    const KNOWN: [Self; 8] = [
        Self::Version,
        Self::PasswordMissing,
        Self::PasswordUnknown,
        Self::PasswordDiffers,
        Self::TlsMissing,
        Self::Malformed,
        Self::Full,
        Self::Revoked,
    ];

    pub fn envelope(self) -> Bytes {
        envelope(EnvelopeType::Refusal, &[self.number()])
    }

    fn number(self) -> u8 {
        match self {
            Self::Version => 1,
            Self::PasswordMissing => 2,
            Self::PasswordUnknown => 3,
            Self::PasswordDiffers => 4,
            Self::TlsMissing => 5,
            Self::Malformed => 6,
            Self::Full => 7,
            Self::Revoked => 8,
            Self::Other(number) => number,
        }
    }

    fn from_number(number: u8) -> Self {
        Self::KNOWN.into_iter().find(|refusal| refusal.number() == number).unwrap_or(Self::Other(number))
    }
}

/// The listener's final handshake message.
pub enum Admission {
    Accepted(Identity),
    Rejected(String),
}

impl Admission {
    pub fn encoded(&self) -> Vec<u8> {
        match self {
            Self::Accepted(identity) => [&[0], identity.encoded().as_slice()].concat(),
            Self::Rejected(reason) => {
                let mut bytes = vec![1];
                put_text(&mut bytes, reason);
                bytes
            }
        }
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        match bytes.try_get_u8().ok()? {
            0 => Identity::decode(bytes).map(Self::Accepted),
            1 => text(&mut bytes).map(Self::Rejected),
            _ => None,
        }
    }
}

impl Identity {
    pub fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u8(match self.role {
            Role::Voter => 0,
            Role::Client => 1,
        });
        bytes.put_u8(u8::from(self.cluster.is_some()));
        bytes.put_u64(self.cluster.unwrap_or(0));
        bytes.put_u64(self.node);
        put_text(&mut bytes, &self.address);
        put_text(&mut bytes, &self.software);
        bytes.put_u8(u8::from(self.knows_extensions));
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let role = match bytes.try_get_u8().ok()? {
            0 => Role::Voter,
            1 => Role::Client,
            _ => return None,
        };
        let has_cluster = bytes.try_get_u8().ok()? != 0;
        let cluster = bytes.try_get_u64().ok()?;
        Some(Self {
            role,
            cluster: has_cluster.then_some(cluster),
            node: bytes.try_get_u64().ok()?,
            address: text(&mut bytes)?,
            software: text(&mut bytes)?,
            knows_extensions: bytes.try_get_u8() == Ok(1),
        })
    }
}

/// Truncates a text that exceeds `TEXT_MAX`.
fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let text = &text[..text.floor_char_boundary(TEXT_MAX)];
    bytes.put_u16(u16::try_from(text.len()).expect("it was cut to fit"));
    bytes.put_slice(text.as_bytes());
}

/// Rejects control characters, because the text may be logged.
fn text(bytes: &mut &[u8]) -> Option<String> {
    let length = usize::from(bytes.try_get_u16().ok()?);
    let (text, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    let text = std::str::from_utf8(text).ok()?;
    (!text.contains(char::is_control)).then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn identity(role: Role, cluster: Option<u64>, address: &str) -> Identity {
        Identity {
            role,
            cluster,
            node: 42,
            address: address.to_owned(),
            software: "tamada 0.1.0".to_owned(),
            knows_extensions: true,
        }
    }

    #[test]
    fn an_identity_of_an_earlier_release_knows_no_extensions() {
        let new = identity(Role::Voter, None, "node-1:2222");
        let earlier = Identity::decode(new.encoded().split_last().unwrap().1);
        assert_eq!(earlier, Some(Identity { knows_extensions: false, ..new }));
    }

    #[test]
    fn identities_round_trip() {
        for identity in [
            identity(Role::Voter, Some(0), "[fe80::1]:2222"),
            identity(Role::Voter, None, "node-1:2222"),
            identity(Role::Client, Some(u64::MAX), ""),
        ] {
            assert_eq!(Identity::decode(&identity.encoded()), Some(identity));
        }
    }

    #[test]
    fn trailing_bytes_are_ignored() {
        let identity = identity(Role::Voter, None, "a:1");
        assert_eq!(Identity::decode(&[identity.encoded(), b"more".to_vec()].concat()), Some(identity));
    }

    #[test]
    fn control_characters_are_rejected_and_long_text_is_cut() {
        assert!(Identity::decode(&identity(Role::Voter, None, "a\nrefused b").encoded()).is_none());
        let long = identity(Role::Voter, None, &"ä".repeat(400));
        assert_eq!(Identity::decode(&long.encoded()).unwrap().address, "ä".repeat(300));
    }

    #[test]
    fn every_refusal_has_its_number() {
        for refusal in Refusal::KNOWN {
            assert_eq!(Refusal::from_number(refusal.number()), refusal);
        }
        assert_eq!(Refusal::from_number(77), Refusal::Other(77));
    }

    #[test]
    fn version_mismatch_names_the_node_to_upgrade() {
        let of = |oldest, newest| Versions { oldest, newest }.incompatibility();
        assert_eq!(of(1, 1), None);
        assert_eq!(of(0, 9), None);
        assert_eq!(of(3, 4).unwrap(), "speaks protocol 3 and later, this node up to 1: upgrade this node");
        assert_eq!(of(0, 0).unwrap(), "speaks protocol up to 0, this node 1 and later: upgrade the other node");
    }

    fn read(bytes: &[u8]) -> Result<Envelope, ReadError> {
        futures_util::FutureExt::now_or_never(Envelope::read(&mut &*bytes)).expect("there is nothing to wait for")
    }

    #[test]
    fn other_protocols_are_recognized() {
        assert!(matches!(read(b"GET / HTTP/1.1\r\n\r\n"), Err(ReadError::Malformed)));
        assert!(matches!(read(b"\x16\x03\x01\x02\x00\x01"), Err(ReadError::Tls)));
        assert!(matches!(read(b""), Err(ReadError::Closed(_))));
        assert!(matches!(read(b"TAMADA\x01"), Err(ReadError::Closed(_))));
        assert!(matches!(read(b"TAMADA\x01\0\x01\0\x01\xff\xff"), Err(ReadError::Malformed)));
    }

    proptest! {
        #[test]
        fn random_bytes_do_not_panic(random in proptest::collection::vec(any::<u8>(), 0..200), ours: bool) {
            let bytes = if ours { [&MAGIC[..], &random].concat() } else { random.clone() };
            if let Ok(mut envelope) = read(&bytes) {
                let _ = (envelope.hello().is_ok(), envelope.introduction().is_ok(), envelope.versions.incompatibility());
            }
            let _ = (Identity::decode(&random), Admission::decode(&random).is_some());
        }
    }
}
