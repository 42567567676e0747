//! An HTTP/1.1 client for loopback that shows the response's headers, and can send the members' password.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::cluster::LIMIT;

pub const PASSWORD: &str = "s3cret-rest";
/// `admin:PASSWORD`
const AUTHORIZATION: &str = "Authorization: Basic YWRtaW46czNjcmV0LXJlc3Q=\r\n";

pub struct Response {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(found, _)| found.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|_| panic!("not JSON: {}", self.body))
    }
}

pub fn get(port: u16, path: &str) -> Option<Response> {
    request(port, "GET", path, true, "")
}

pub fn request(port: u16, method: &str, path: &str, with_password: bool, body: &str) -> Option<Response> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream.set_read_timeout(Some(LIMIT)).ok()?;
    let (password, length) = (if with_password { AUTHORIZATION } else { "" }, body.len());
    let text =
        format!("{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n{password}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(text.as_bytes()).ok()?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head).ok()? > "\r\n".len() {}
    let mut response = Response { status: head.split(' ').nth(1)?.parse().ok()?, head, body: String::new() };
    let length = response.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
    reader.take(length).read_to_string(&mut response.body).ok()?;
    Some(response)
}
