//! etcd with its v2 API, which needs etcd 3.5 or older on `PATH`.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::servers::{ClientSetup, DcsServer, LIMIT, Process, TempDir};
use crate::wait_until;
use crate::{Pki, free_port};

/// `root:root` in Base64.
const ROOT: &str = "cm9vdDpyb290";

/// Clients need no credentials, until [`DcsServer::refuse_credentials`] turns authentication on. etcd runs bcrypt for
/// every request with a password, which would make the tests slow.
pub struct Etcd2Server {
    processes: Vec<Process>,
    addresses: Vec<SocketAddr>,
    dir: TempDir,
}

impl Etcd2Server {
    /// The user name and password of a user who may read and write below `/service/` while authentication is on.
    pub const USER: (&str, &str) = ("member", "se:cr%et");

    pub fn start() -> Self {
        Self::start_with(1, &[])
    }

    /// `arguments` override the defaults of each node.
    pub fn start_with(nodes: usize, arguments: &[&str]) -> Self {
        Self::start_on((0..nodes).map(|_| local_address()).collect(), arguments)
    }

    /// Also listens with TLS on the returned port, which is the advertised one and requires a client certificate. The
    /// server's certificate is `server` of `pki`.
    pub fn start_with_tls(pki: &Pki) -> (Self, u16) {
        let (plain, tls) = (local_address(), local_address());
        let arguments = [
            format!("--listen-client-urls=http://{plain},https://{tls}"),
            format!("--advertise-client-urls=https://{tls}"),
            format!("--cert-file={}", pki.path("server.crt").display()),
            format!("--key-file={}", pki.path("server.key").display()),
            format!("--trusted-ca-file={}", pki.path("ca.crt").display()),
            "--client-cert-auth".to_owned(),
        ];
        (Self::start_on(vec![plain], &arguments.each_ref().map(String::as_str)), tls.port())
    }

    fn start_on(addresses: Vec<SocketAddr>, arguments: &[&str]) -> Self {
        let dir = TempDir::new("etcd2");
        let peers: Vec<_> = addresses.iter().map(|_| format!("http://{}", local_address())).collect();
        let cluster: Vec<_> = peers.iter().enumerate().map(|(index, peer)| format!("e{index}={peer}")).collect();
        let start = |(index, (address, peer)): (usize, (&SocketAddr, &String))| {
            let mut command = Command::new("etcd");
            command.args(["--enable-v2=true", &format!("--name=e{index}"), "--initial-cluster", &cluster.join(",")]);
            command.arg("--data-dir").arg(dir.join(format!("data/e{index}")));
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            let url = format!("http://{address}");
            command.args(["--listen-client-urls", &url, "--advertise-client-urls", &url]).args(arguments);
            if addresses.len() == 1 {
                // A single node waits for an election timeout at every start.
                command.args(["--heartbeat-interval=20", "--election-timeout=100"]);
            }
            Process::start(command, dir.join(format!("e{index}.log")))
        };
        let processes = addresses.iter().zip(&peers).enumerate().map(start).collect();
        let mut server = Self { processes, addresses, dir };
        server.wait_until_ready();
        server
    }

    /// Starts `etcd --proxy on` in front of this cluster.
    pub fn start_proxy(&self) -> (Process, SocketAddr) {
        let members: Value = serde_json::from_str(&self.expect("GET", "/v2/members", "")).expect("a member list");
        let peer = members["members"][0]["peerURLs"][0].as_str().expect("a peer URL");
        let address = local_address();
        let mut command = Command::new("etcd");
        command.args(["--proxy=on", &format!("--initial-cluster=e0={peer}")]);
        command.arg(format!("--listen-client-urls=http://{address}")).arg("--data-dir").arg(self.dir.join("proxy"));
        let mut process = Process::start(command, self.dir.join("proxy.log"));
        process.wait_until_ready(|| succeeds(address, "GET", "/v2/members", "").is_some());
        (process, address)
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub fn process(&mut self, index: usize) -> &mut Process {
        &mut self.processes[index]
    }

    /// Repeats a request to the first node, as root, until it succeeds. Returns the body of the response.
    pub fn expect(&self, method: &str, path: &str, body: &str) -> String {
        wait_until(LIMIT, &format!("etcd accepts {method} {path}"), || succeeds(self.addresses[0], method, path, body))
    }

    fn wait_until_ready(&mut self) {
        for (process, address) in self.processes.iter_mut().zip(&self.addresses) {
            process.wait_until_ready(|| succeeds(*address, "GET", "/health", "").is_some());
        }
    }
}

impl DcsServer for Etcd2Server {
    fn add_member(&mut self, _scope: &str, _name: &str) -> ClientSetup {
        let hosts: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        ClientSetup { section: "etcd", settings: json!({"hosts": hosts}), environment: Vec::new() }
    }

    fn freeze(&mut self) {
        self.processes.iter().for_each(Process::freeze);
    }

    fn thaw(&mut self) {
        self.processes.iter().for_each(Process::thaw);
    }

    fn kill(&mut self) {
        self.processes.iter_mut().for_each(Process::kill);
    }

    fn restart(&mut self) {
        self.processes.iter_mut().for_each(Process::restart);
        self.wait_until_ready();
    }

    fn restart_empty(&mut self) {
        self.kill();
        std::fs::remove_dir_all(self.dir.join("data")).expect("etcd has created its data directory");
        self.restart();
    }

    fn refuse_credentials(&mut self) {
        if !self.expect("GET", "/v2/auth/users", "").contains("root") {
            let (user, password) = Self::USER;
            let access = json!({"kv": {"read": ["/service/*"], "write": ["/service/*"]}});
            for (path, body) in [
                ("users/root", json!({"user": "root", "password": "root"})),
                ("roles/guest", json!({"role": "guest"})),
                ("roles/member", json!({"role": "member", "permissions": access})),
                ("users/member", json!({"user": user, "password": password, "roles": ["member"]})),
            ] {
                self.expect("PUT", &format!("/v2/auth/{path}"), &body.to_string());
            }
        }
        self.expect("PUT", "/v2/auth/enable", "");
    }

    fn accept_credentials(&mut self) {
        self.expect("DELETE", "/v2/auth/enable", "");
    }
}

fn local_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// The body of the response, if its status is 2xx. With HTTP/1.0 it is not chunked.
fn succeeds(address: SocketAddr, method: &str, path: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(20))).ok()?;
    let headers = format!("Host: {address}\r\nAuthorization: Basic {ROOT}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    let (head, body) = response.split_once("\r\n\r\n")?;
    head.starts_with("HTTP/1.0 2").then(|| body.to_owned())
}
