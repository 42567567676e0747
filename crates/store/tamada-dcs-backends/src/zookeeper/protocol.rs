//! The part of ZooKeeper's client protocol that the backend uses. All of it exists since ZooKeeper 3.4.
//!
//! Numbers are big-endian. A packet, a string and a value each start with their length as a 32-bit number.

use std::fmt;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use tamada_model::ZooKeeperAcl;
use tamada_net::Cause;

/// The default of the server's `jute.maxbuffer`. It closes the connection on a longer packet.
pub const MAX_REQUEST: usize = 0xF_FFFF;

/// The request IDs with a fixed meaning.
pub const EVENT_XID: i32 = -1;
pub const PING_XID: i32 = -2;
const AUTH_XID: i32 = -4;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const EXISTS: i32 = 3;
const GET_DATA: i32 = 4;
const SET_DATA: i32 = 5;
const GET_CHILDREN: i32 = 8;
const SYNC: i32 = 9;
const PING: i32 = 11;
const CHECK: i32 = 13;
const MULTI: i32 = 14;
const AUTH: i32 = 100;
const SASL: i32 = 102;
const CLOSE_SESSION: i32 = -11;
const FAILED_OP: i32 = -1;

pub const ANY_VERSION: i32 = -1;

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the response is not in ZooKeeper's protocol; check the port and use_ssl")]
pub struct Malformed;

impl From<bytes::TryGetError> for Malformed {
    fn from(_: bytes::TryGetError) -> Self {
        Self
    }
}

/// The result code of a request. The set is open: newer servers add codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Code(i32);

impl Code {
    pub const OK: Self = Self(0);
    pub const BAD_ARGUMENTS: Self = Self(-8);
    pub const UNKNOWN_SESSION: Self = Self(-12);
    pub const NO_NODE: Self = Self(-101);
    pub const NO_AUTH: Self = Self(-102);
    pub const BAD_VERSION: Self = Self(-103);
    pub const NO_CHILDREN_FOR_EPHEMERALS: Self = Self(-108);
    pub const NODE_EXISTS: Self = Self(-110);
    pub const NOT_EMPTY: Self = Self(-111);
    pub const SESSION_EXPIRED: Self = Self(-112);
    pub const INVALID_ACL: Self = Self(-114);
    pub const AUTH_FAILED: Self = Self(-115);
    pub const SESSION_MOVED: Self = Self(-118);
    pub const EPHEMERAL_ON_LOCAL_SESSION: Self = Self(-120);
    pub const AUTH_REQUIRED: Self = Self(-124);
    pub const QUOTA_EXCEEDED: Self = Self(-125);
    pub const THROTTLED: Self = Self(-127);

    pub fn cause(self) -> Option<Cause> {
        [Self::NO_AUTH, Self::AUTH_FAILED, Self::AUTH_REQUIRED].contains(&self).then_some(Cause::Credentials)
    }

    /// Whether the request was not applied, and can succeed on a new connection.
    pub fn needs_new_connection(self) -> bool {
        [Self::UNKNOWN_SESSION, Self::SESSION_EXPIRED, Self::SESSION_MOVED, Self::THROTTLED].contains(&self)
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match *self {
            Self::BAD_ARGUMENTS => "the path is not valid (BadArguments); check namespace, scope and name",
            Self::NO_AUTH => "permission denied (NoAuth); check auth_data or cert against the node's ACL",
            Self::NO_CHILDREN_FOR_EPHEMERALS => "the parent node is ephemeral (NoChildrenForEphemerals)",
            Self::NOT_EMPTY => "the node has children (NotEmpty); remove them with zkCli.sh",
            Self::UNKNOWN_SESSION | Self::SESSION_EXPIRED => "the session has expired",
            Self::INVALID_ACL => "the ACL is not valid (InvalidACL); check the schemes and IDs in set_acls",
            Self::AUTH_FAILED => {
                "authentication failed (AuthFailed); check auth_data, and that the server has its schemes"
            }
            Self::SESSION_MOVED => "the session has moved to another server",
            Self::EPHEMERAL_ON_LOCAL_SESSION => "the session is local; set localSessionsUpgradingEnabled in zoo.cfg",
            Self::AUTH_REQUIRED => {
                "the server requires authentication, which is missing or wrong; check auth_data or cert"
            }
            Self::QUOTA_EXCEEDED => "the quota is exceeded (QuotaExceeded); see listquota in zkCli.sh",
            Self::THROTTLED => "the server is overloaded (ThrottledOp)",
            Self(other) => return write!(f, "error code {other}"),
        })
    }
}

/// What a client needs to resume a session.
#[derive(Clone)]
pub struct Ticket {
    pub id: i64,
    password: Vec<u8>,
}

/// The first packet of a connection. Without a ticket it asks for a new session.
///
/// The last zxid seen is sent as 0. A server that is behind it would close the connection without a reason, and a
/// lagging server could not be told from one that has lost its data.
pub fn connect_request(ticket: Option<&Ticket>, timeout: Duration) -> Vec<u8> {
    let mut body = Vec::new();
    body.put_i32(0); // protocol version
    body.put_i64(0); // last zxid seen
    body.put_i32(i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX));
    body.put_i64(ticket.map_or(0, |ticket| ticket.id));
    put_sized(&mut body, ticket.map_or(&[0; 16][..], |ticket| &ticket.password));
    body.put_u8(0); // a read-only server is not acceptable
    let mut packet = Vec::new();
    put_sized(&mut packet, body);
    packet
}

/// The session and its negotiated timeout; `None` if the session has expired.
pub fn connect_response(mut packet: Bytes) -> Result<Option<(Ticket, Duration)>, Malformed> {
    if packet.try_get_i32()? != 0 {
        return Err(Malformed);
    }
    let millis = u64::try_from(packet.try_get_i32()?).unwrap_or(0);
    let ticket = Ticket { id: packet.try_get_i64()?, password: get_sized(&mut packet)?.to_vec() };
    Ok((millis > 0).then(|| (ticket, Duration::from_millis(millis))))
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum NodeWatch {
    No,
    /// The server sends one event at the next change.
    Once,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Lifetime {
    Persistent,
    Ephemeral,
}

pub struct Request {
    kind: i32,
    /// For messages.
    pub path: String,
    body: Vec<u8>,
}

impl Request {
    pub fn ping() -> Self {
        Self::bare(PING)
    }

    pub fn close_session() -> Self {
        Self::bare(CLOSE_SESSION)
    }

    pub fn auth(scheme: &str, credential: &str) -> Self {
        let mut request = Self::bare(AUTH);
        request.body.put_i32(0);
        put_sized(&mut request.body, scheme);
        put_sized(&mut request.body, credential);
        request
    }

    pub fn sasl(token: &str) -> Self {
        let mut request = Self::bare(SASL);
        put_sized(&mut request.body, token);
        request
    }

    /// Makes the server catch up with its leader before the next request. The leader does not check that it still has a
    /// quorum.
    pub fn sync() -> Self {
        Self::on(SYNC, "/")
    }

    /// An empty transaction. Unlike [`Self::sync`], it succeeds only if a quorum follows the leader.
    pub fn quorum_sync() -> Self {
        Self::multi(&[])
    }

    pub fn exists(path: &str, watch: NodeWatch) -> Self {
        Self::read(EXISTS, path, watch)
    }

    pub fn get(path: &str) -> Self {
        Self::read(GET_DATA, path, NodeWatch::No)
    }

    pub fn children(path: &str, watch: NodeWatch) -> Self {
        Self::read(GET_CHILDREN, path, watch)
    }

    /// An empty `acl` gives everybody all permissions.
    pub fn create(path: &str, lifetime: Lifetime, acl: &[ZooKeeperAcl]) -> Self {
        let mut request = Self::on(CREATE, path);
        put_sized(&mut request.body, "");
        let mut entries: Vec<_> = acl.iter().map(|acl| (acl.permissions, &*acl.scheme, acl.id.expose())).collect();
        if entries.is_empty() {
            entries.push((0b1_1111, "world", "anyone"));
        }
        put_length(&mut request.body, entries.len());
        for (permissions, scheme, id) in entries {
            request.body.put_i32(permissions.into());
            put_sized(&mut request.body, scheme);
            put_sized(&mut request.body, id);
        }
        request.body.put_i32((lifetime == Lifetime::Ephemeral).into());
        request
    }

    pub fn set(path: &str, value: &[u8], version: i32) -> Self {
        let mut request = Self::on(SET_DATA, path);
        put_sized(&mut request.body, value);
        request.at(version)
    }

    pub fn delete(path: &str, version: i32) -> Self {
        Self::on(DELETE, path).at(version)
    }

    /// Valid only inside [`Self::multi`].
    pub fn check(path: &str, version: i32) -> Self {
        Self::on(CHECK, path).at(version)
    }

    /// Applies all of the writes and checks, or none.
    pub fn multi(operations: &[Self]) -> Self {
        let mut request = Self::bare(MULTI);
        let end = Self::bare(-1);
        for (operation, is_end) in operations.iter().map(|operation| (operation, false)).chain([(&end, true)]) {
            request.body.put_i32(operation.kind);
            request.body.put_u8(is_end.into());
            request.body.put_i32(-1);
            request.body.put_slice(&operation.body);
        }
        request
    }

    pub fn size(&self) -> usize {
        8 + self.body.len()
    }

    /// Appends the packet, and returns the ID that its reply will have.
    pub fn encode(&self, next_xid: i32, output: &mut Vec<u8>) -> i32 {
        let xid = match self.kind {
            PING => PING_XID,
            AUTH => AUTH_XID,
            _ => next_xid,
        };
        put_length(output, self.size());
        output.put_i32(xid);
        output.put_i32(self.kind);
        output.put_slice(&self.body);
        xid
    }

    fn bare(kind: i32) -> Self {
        Self { kind, path: String::new(), body: Vec::new() }
    }

    fn on(kind: i32, path: &str) -> Self {
        let mut request = Self { path: path.to_owned(), ..Self::bare(kind) };
        put_sized(&mut request.body, path);
        request
    }

    fn read(kind: i32, path: &str, watch: NodeWatch) -> Self {
        let mut request = Self::on(kind, path);
        request.body.put_u8((watch == NodeWatch::Once).into());
        request
    }

    fn at(mut self, version: i32) -> Self {
        self.body.put_i32(version);
        self
    }
}

/// A node's metadata. A zxid is the number of a transaction; it grows with each write to the ensemble.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stat {
    pub czxid: i64,
    pub mzxid: i64,
    pub ctime: i64,
    /// The number of writes since the node was created.
    pub version: i32,
    /// The session of an ephemeral node, else 0.
    pub owner: i64,
    /// The last creation or deletion of a child.
    pub pzxid: i64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub value: Bytes,
    pub stat: Stat,
}

pub struct Reply {
    pub xid: i32,
    /// The last transaction that the server had applied; for a write, the write itself.
    pub zxid: i64,
    pub code: Code,
    body: Bytes,
}

impl Reply {
    pub fn parse(mut packet: Bytes) -> Result<Self, Malformed> {
        let (xid, zxid, code) = (packet.try_get_i32()?, packet.try_get_i64()?, Code(packet.try_get_i32()?));
        Ok(Self { xid, zxid, code, body: packet })
    }

    /// The reply to [`Request::exists`].
    pub fn stat(&self) -> Result<Option<Stat>, Malformed> {
        self.found().map(|mut body| get_stat(&mut body)).transpose()
    }

    /// The reply to [`Request::get`].
    pub fn node(&self) -> Result<Option<Node>, Malformed> {
        self.found().map(|mut body| Ok(Node { value: get_sized(&mut body)?, stat: get_stat(&mut body)? })).transpose()
    }

    /// The reply to [`Request::children`], sorted. A missing node has none.
    pub fn children(&self) -> Result<Vec<String>, Malformed> {
        let Some(mut body) = self.found() else { return Ok(Vec::new()) };
        let mut names = (0..body.try_get_i32()?).map(|_| get_string(&mut body)).collect::<Result<Vec<_>, _>>()?;
        names.sort();
        Ok(names)
    }

    /// The position and the code of the operation that made a [`Request::multi`] fail.
    pub fn failed_operation(&self) -> Result<Option<(usize, Code)>, Malformed> {
        let Some(mut body) = self.found() else { return Ok(Some((0, self.code))) };
        // After a failure every result is an error. The operations before the failed one have the code OK.
        let mut position = 0;
        loop {
            let (kind, is_end, _) = (body.try_get_i32()?, body.try_get_u8()? != 0, body.try_get_i32()?);
            if is_end || kind != FAILED_OP {
                return if position == 0 { Ok(None) } else { Err(Malformed) };
            }
            match Code(body.try_get_i32()?) {
                Code::OK => position += 1,
                code => return Ok(Some((position, code))),
            }
        }
    }

    /// The reply to [`Request::sasl`].
    pub fn sasl_token(&self) -> Result<String, Malformed> {
        self.found().map_or(Ok(String::new()), |mut body| get_string(&mut body))
    }

    /// The path in a watch event.
    pub fn event_path(&self) -> Result<String, Malformed> {
        let mut body = self.body.clone();
        let (_kind, _session_state) = (body.try_get_i32()?, body.try_get_i32()?);
        get_string(&mut body)
    }

    fn found(&self) -> Option<Bytes> {
        (self.code == Code::OK).then(|| self.body.clone())
    }
}

fn put_length(output: &mut Vec<u8>, length: usize) {
    output.put_i32(i32::try_from(length).unwrap_or(i32::MAX));
}

fn put_sized(output: &mut Vec<u8>, bytes: impl AsRef<[u8]>) {
    put_length(output, bytes.as_ref().len());
    output.put_slice(bytes.as_ref());
}

/// The length -1 stands for null, which `zkCli.sh create` stores.
fn get_sized(input: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = usize::try_from(input.try_get_i32()?).unwrap_or(0);
    if length <= input.len() { Ok(input.split_to(length)) } else { Err(Malformed) }
}

fn get_string(input: &mut Bytes) -> Result<String, Malformed> {
    Ok(String::from_utf8_lossy(&get_sized(input)?).into_owned())
}

fn get_stat(input: &mut Bytes) -> Result<Stat, Malformed> {
    let (czxid, mzxid) = (input.try_get_i64()?, input.try_get_i64()?);
    let (ctime, _mtime) = (input.try_get_i64()?, input.try_get_i64()?);
    let (version, _cversion, _aversion) = (input.try_get_i32()?, input.try_get_i32()?, input.try_get_i32()?);
    let (owner, _length, _children) = (input.try_get_i64()?, input.try_get_i32()?, input.try_get_i32()?);
    Ok(Stat { czxid, mzxid, ctime, version, owner, pzxid: input.try_get_i64()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_about_the_identity_name_its_setting() {
        for code in [Code::NO_AUTH, Code::AUTH_FAILED, Code::AUTH_REQUIRED] {
            assert!(code.to_string().contains("auth_data"), "{code}");
            assert_eq!(code.cause(), Some(Cause::Credentials));
        }
    }

    fn reply(body: &[u8]) -> Reply {
        Reply { xid: 1, zxid: 1, code: Code::OK, body: Bytes::copy_from_slice(body) }
    }

    #[test]
    fn a_null_value_is_empty_and_a_truncated_node_is_malformed() {
        let body = [&[0xFF; 4][..], &[0; 68]].concat();
        assert_eq!(reply(&body).node(), Ok(Some(Node { value: Bytes::new(), stat: Stat::default() })));
        for length in 0..body.len() {
            assert_eq!(reply(&body[..length]).node(), Err(Malformed), "{length}");
        }
    }

    #[test]
    fn lengths_beyond_the_packet_are_malformed() {
        assert_eq!(reply(&[0x7F, 0xFF, 0xFF, 0xFF]).children(), Err(Malformed));
        assert_eq!(reply(&[0, 0, 0, 1, 0x7F, 0, 0, 0, b'a']).children(), Err(Malformed));
    }
}
