//! What an operator does with `zkCli.sh`, without the seconds that its JVM takes to start.
//!
//! This shares no code with the backend, so it is a second opinion on what is stored.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const GET_DATA: i32 = 4;
const SET_ACL: i32 = 7;
const GET_CHILDREN: i32 = 8;
const AUTH: i32 = 100;
const CLOSE_SESSION: i32 = -11;
const ANY_VERSION: [u8; 4] = (-1i32).to_be_bytes();
const NO_NODE: i32 = -101;

/// A session on one server. Dropping it closes the session.
pub struct ZooKeeperOperator(TcpStream);

impl ZooKeeperOperator {
    pub(super) fn log_in(address: SocketAddr, credential: &str) -> Self {
        let mut operator = Self::connect(address, 0, &[0; 16]);
        operator.call(AUTH, &[&[0; 4], &sized(b"digest"), &sized(credential.as_bytes())]).expect("the login succeeds");
        operator
    }

    /// Ends a client's session by joining and closing it.
    pub fn end_session(address: SocketAddr, id: i64, password: &[u8]) {
        drop(Self::connect(address, id, password));
    }

    /// The node's value, and the session that owns it or 0.
    pub fn get(&mut self, path: &str) -> Option<(String, i64)> {
        let reply = self.call(GET_DATA, &[&sized(path.as_bytes()), &[0]])?;
        let mut rest = &reply[..];
        let value = take_string(&mut rest);
        Some((value, i64::from_be_bytes(rest[44..52].try_into().unwrap())))
    }

    pub fn children(&mut self, path: &str) -> Vec<String> {
        let Some(reply) = self.call(GET_CHILDREN, &[&sized(path.as_bytes()), &[0]]) else { return Vec::new() };
        let mut rest = &reply[4..];
        let mut names: Vec<_> = std::iter::from_fn(|| (!rest.is_empty()).then(|| take_string(&mut rest))).collect();
        names.sort();
        names
    }

    /// Creates an ephemeral node as Patroni does. Returns false if the node exists.
    pub fn create_ephemeral(&mut self, path: &str, value: &str) -> bool {
        let fields = [&sized(path.as_bytes())[..], &sized(value.as_bytes()), &acl("world", "anyone"), &[0, 0, 0, 1]];
        self.request(CREATE, &fields).unwrap().0 == 0
    }

    pub fn delete(&mut self, path: &str) {
        self.call(DELETE, &[&sized(path.as_bytes()), &ANY_VERSION]).expect("the node exists");
    }

    /// Gives one identity all permissions, and others none.
    pub fn set_acl_recursively(&mut self, path: &str, scheme: &str, id: &str) {
        self.call(SET_ACL, &[&sized(path.as_bytes()), &acl(scheme, id), &ANY_VERSION]);
        for child in self.children(path) {
            let child = format!("{}/{child}", path.trim_end_matches('/'));
            if child != "/zookeeper" {
                self.set_acl_recursively(&child, scheme, id);
            }
        }
    }

    fn connect(address: SocketAddr, session: i64, password: &[u8]) -> Self {
        let mut operator = Self(TcpStream::connect(address).expect("ZooKeeper runs"));
        operator.0.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let request = [&[0; 12][..], &120_000i32.to_be_bytes(), &session.to_be_bytes(), &sized(password), &[0]];
        operator.exchange(&request.concat()).expect("ZooKeeper accepts the connection");
        operator
    }

    /// `None` if the node does not exist.
    fn call(&mut self, operation: i32, fields: &[&[u8]]) -> Option<Vec<u8>> {
        let (code, reply) = self.request(operation, fields).expect("ZooKeeper answers");
        assert!(code == 0 || code == NO_NODE, "ZooKeeper answered operation {operation} with error {code}");
        (code == 0).then_some(reply)
    }

    fn request(&mut self, operation: i32, fields: &[&[u8]]) -> std::io::Result<(i32, Vec<u8>)> {
        let reply = self.exchange(&[&1i32.to_be_bytes()[..], &operation.to_be_bytes(), &fields.concat()].concat())?;
        Ok((i32::from_be_bytes(reply[12..16].try_into().unwrap()), reply[16..].to_vec()))
    }

    fn exchange(&mut self, request: &[u8]) -> std::io::Result<Vec<u8>> {
        self.0.write_all(&sized(request))?;
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let mut reply = vec![0; u32::from_be_bytes(length) as usize];
        self.0.read_exact(&mut reply)?;
        Ok(reply)
    }
}

impl Drop for ZooKeeperOperator {
    fn drop(&mut self) {
        drop(self.request(CLOSE_SESSION, &[]));
    }
}

fn sized(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

fn take_string(rest: &mut &[u8]) -> String {
    let length = usize::try_from(i32::from_be_bytes(rest[..4].try_into().unwrap())).unwrap_or(0);
    let text = String::from_utf8_lossy(&rest[4..4 + length]).into_owned();
    *rest = &rest[4 + length..];
    text
}

/// One entry, with all five permissions.
fn acl(scheme: &str, id: &str) -> Vec<u8> {
    [&[0, 0, 0, 1, 0, 0, 0, 31][..], &sized(scheme.as_bytes()), &sized(id.as_bytes())].concat()
}
