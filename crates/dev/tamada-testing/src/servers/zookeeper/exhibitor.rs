//! A stand-in for Exhibitor, of which the backend uses one request: the list of ZooKeeper's servers.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::json;

use super::ZooKeeperServer;
use crate::free_port;
use crate::servers::{ClientSetup, DcsServer};

/// Listens on 127.0.0.1 until it is dropped.
pub struct Exhibitor {
    port: u16,
    body: Arc<Mutex<String>>,
}

impl Exhibitor {
    pub fn start(servers: &[&str], zookeeper_port: u16) -> Self {
        let exhibitor = Self { port: free_port(), body: Arc::default() };
        exhibitor.list(servers, zookeeper_port);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, exhibitor.port)).expect("the port is free");
        let body = Arc::downgrade(&exhibitor.body);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(body) = body.upgrade().map(|body| body.lock().unwrap().clone()) else { return };
                drop(respond(&stream, &body));
            }
        });
        exhibitor
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn list(&self, servers: &[&str], zookeeper_port: u16) {
        self.respond_with(&json!({"servers": servers, "port": zookeeper_port}).to_string());
    }

    pub fn respond_with(&self, body: &str) {
        body.clone_into(&mut self.body.lock().unwrap());
    }
}

impl Drop for Exhibitor {
    /// The thread ends at the first connection after the body is gone.
    fn drop(&mut self) {
        self.body = Arc::default();
        drop(TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)));
    }
}

fn respond(mut stream: &TcpStream, body: &str) -> std::io::Result<()> {
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let is_list = head.first().is_some_and(|line| line.starts_with("GET /exhibitor/v1/cluster/list "));
    let (status, body) = if is_list { ("200 OK", body) } else { ("404 Not Found", "") };
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len())
}

/// A real ZooKeeper that the members find through the stand-in. The faults are ZooKeeper's.
pub struct ExhibitorServer {
    exhibitor: Exhibitor,
    zookeeper: ZooKeeperServer,
}

impl ExhibitorServer {
    pub fn start() -> Self {
        let zookeeper = ZooKeeperServer::start();
        Self { exhibitor: Exhibitor::start(&["127.0.0.1"], zookeeper.addresses()[0].port()), zookeeper }
    }
}

impl DcsServer for ExhibitorServer {
    fn add_member(&mut self, _scope: &str, _name: &str) -> ClientSetup {
        let mut settings = ZooKeeperServer::credentials();
        settings["hosts"] = json!(["127.0.0.1"]);
        settings["port"] = self.exhibitor.port().into();
        ClientSetup { section: "exhibitor", settings, environment: Vec::new() }
    }

    fn freeze(&mut self) {
        self.zookeeper.freeze();
    }

    fn thaw(&mut self) {
        self.zookeeper.thaw();
    }

    fn kill(&mut self) {
        self.zookeeper.kill();
    }

    fn restart(&mut self) {
        self.zookeeper.restart();
    }

    fn restart_empty(&mut self) {
        self.zookeeper.restart_empty();
    }

    fn refuse_credentials(&mut self) {
        self.zookeeper.refuse_credentials();
    }

    fn accept_credentials(&mut self) {
        self.zookeeper.accept_credentials();
    }
}
