//! Real Consul servers, with ACLs that deny everything but what the manual's policy allows.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::servers::{ClientSetup, DcsServer, LIMIT, Process, TempDir, program};
use crate::wait_until;
use crate::{Pki, free_port};

const ADMIN_TOKEN: &str = "00000000-0000-4000-8000-0000000000ad";
const MEMBER_RULES: &str = r#"key_prefix "" { policy = "write" }
session_prefix "" { policy = "write" }
service_prefix "" { policy = "write" }"#;

pub struct ConsulOptions<'a> {
    pub servers: usize,
    pub session_ttl_min: &'a str,
    pub enable_key_list_policy: bool,
    /// Also serves HTTPS, with `server.crt`, and requires client certificates there.
    pub tls: Option<&'a Pki>,
}

impl Default for ConsulOptions<'_> {
    fn default() -> Self {
        Self { servers: 1, session_ttl_min: "1s", enable_key_list_policy: false, tls: None }
    }
}

pub struct ConsulNode {
    pub process: Process,
    pub http: SocketAddr,
    pub https: Option<SocketAddr>,
    /// The address by which Consul names its Raft leader.
    raft: SocketAddr,
    dir: TempDir,
}

pub struct ConsulServer {
    pub nodes: Vec<ConsulNode>,
}

impl ConsulServer {
    /// The members' ACL token.
    pub const TOKEN: &str = "00000000-0000-4000-8000-000000000001";

    pub fn start() -> Self {
        Self::start_with(&ConsulOptions::default())
    }

    pub fn start_with(options: &ConsulOptions<'_>) -> Self {
        let gossip: Vec<_> = (0..options.servers).map(|_| local_address()).collect();
        let mut server = Self { nodes: (0..options.servers).map(|n| ConsulNode::start(n, &gossip, options)).collect() };
        server.wait_until_ready();
        server.accept_credentials();
        server
    }

    pub fn address(&self) -> SocketAddr {
        self.nodes[0].http
    }

    /// Sends a request to `/v1/PATH` of the first node as the administrator. Returns the status and the body.
    pub fn admin(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> (u16, Vec<u8>) {
        request(self.address(), method, path, body.as_ref()).unwrap_or_else(|| panic!("no response to {method} {path}"))
    }

    /// Like [`Self::admin`], for a request that must succeed. The result is null if the body is not JSON.
    pub fn expect(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Value {
        let (status, body) = self.admin(method, path, body);
        assert_eq!(status, 200, "{method} {path}: {}", String::from_utf8_lossy(&body));
        serde_json::from_slice(&body).unwrap_or_default()
    }

    /// Creates a token with a policy of its own. `secret` must be a UUID.
    pub fn create_token(&self, secret: &str, rules: &str) {
        self.expect("PUT", "acl/policy", json!({"Name": secret, "Rules": rules}).to_string());
        self.expect("PUT", "acl/token", json!({"SecretID": secret, "Policies": [{"Name": secret}]}).to_string());
    }

    pub fn delete_token(&self, secret: &str) {
        let tokens = self.expect("GET", "acl/tokens", "");
        let token = tokens.as_array().into_iter().flatten().find(|token| token["Policies"][0]["Name"] == secret);
        let token = token.expect("the token exists");
        for (kind, id) in [("token", &token["AccessorID"]), ("policy", &token["Policies"][0]["ID"])] {
            self.expect("DELETE", &format!("acl/{kind}/{}", id.as_str().expect("an ID")), "");
        }
    }

    /// The index in `nodes` of the Raft leader.
    pub fn leader(&self) -> usize {
        wait_until(LIMIT, "Consul has a leader", || {
            let leader = self.expect("GET", "status/leader", "");
            self.nodes.iter().position(|node| leader == node.raft.to_string())
        })
    }

    fn wait_until_ready(&mut self) {
        for node in &mut self.nodes {
            let http = node.http;
            let is_ok = |method, path| request(http, method, path, b"{}").is_some_and(|(status, _)| status == 200);
            // A session needs a leader and the node's entry in the catalog. ACLs start in a legacy mode without policies.
            node.process.wait_until_ready(|| is_ok("GET", "acl/policies") && is_ok("PUT", "session/create"));
        }
    }
}

impl DcsServer for ConsulServer {
    fn add_member(&mut self, _scope: &str, _name: &str) -> ClientSetup {
        let settings = json!({"host": self.address().to_string(), "token": Self::TOKEN});
        ClientSetup { section: "consul", settings, environment: Vec::new() }
    }

    fn end_sessions(&mut self) {
        self.delete_token(Self::TOKEN);
        self.create_token(Self::TOKEN, r#"key_prefix "" { policy = "write" }"#);
        for session in self.expect("GET", "session/list", "").as_array().into_iter().flatten() {
            self.expect("PUT", &format!("session/destroy/{}", session["ID"].as_str().expect("an ID")), "");
        }
    }

    fn freeze(&mut self) {
        self.nodes.iter().for_each(|node| node.process.freeze());
    }

    fn thaw(&mut self) {
        self.nodes.iter().for_each(|node| node.process.thaw());
    }

    fn kill(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.kill());
    }

    fn restart(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.process.restart());
        self.wait_until_ready();
    }

    fn restart_empty(&mut self) {
        self.kill();
        for node in &self.nodes {
            fs::remove_dir_all(node.dir.join("data")).expect("the data directory exists");
        }
        self.restart();
        self.accept_credentials();
    }

    fn refuse_credentials(&mut self) {
        self.delete_token(Self::TOKEN);
    }

    fn accept_credentials(&mut self) {
        self.create_token(Self::TOKEN, MEMBER_RULES);
    }
}

impl ConsulNode {
    fn start(number: usize, gossip: &[SocketAddr], options: &ConsulOptions<'_>) -> Self {
        let dir = TempDir::new("consul");
        let (http, raft, https) = (local_address(), local_address(), options.tls.map(|_| local_address()));
        let mut config = json!({
            "server": true, "bootstrap_expect": gossip.len(), "node_name": format!("consul{number}"),
            "data_dir": dir.join("data"), "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1",
            "retry_join": gossip[..number], "retry_interval": "200ms",
            "disable_update_check": true, "disable_anonymous_signature": true,
            "session_ttl_min": options.session_ttl_min,
            // Several servers need time to answer each other on a busy machine.
            "performance": {"raft_multiplier": if gossip.len() == 1 { 1 } else { 2 }},
            "limits": {"http_max_conns_per_client": 2000},
            "primary_datacenter": "dc1",
            "acl": {"enabled": true, "default_policy": "deny", "tokens": {"master": ADMIN_TOKEN, "agent": ADMIN_TOKEN}},
            "ports": {
                "http": http.port(), "server": raft.port(), "serf_lan": gossip[number].port(),
                "serf_wan": -1, "dns": -1, "grpc": -1,
            },
        });
        config["acl"]["enable_key_list_policy"] = options.enable_key_list_policy.into();
        if let Some((pki, https)) = options.tls.zip(https) {
            config["ports"]["https"] = https.port().into();
            config["verify_incoming_https"] = true.into();
            for (key, file) in [("ca_file", "ca.crt"), ("cert_file", "server.crt"), ("key_file", "server.key")] {
                config[key] = json!(pki.path(file));
            }
        }
        fs::write(dir.join("consul.json"), config.to_string()).expect("the directory is writable");
        let mut command = Command::new(program("TAMADA_TEST_CONSUL_BIN", "consul"));
        command.args(["agent", "-config-file"]).arg(dir.join("consul.json"));
        Self { process: Process::start(command, dir.join("log")), http, https, raft, dir }
    }
}

fn local_address() -> SocketAddr {
    (Ipv4Addr::LOCALHOST, free_port()).into()
}

/// With HTTP/1.0 the body is not chunked, and ends with the connection.
fn request(address: SocketAddr, method: &str, path: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(60))).ok()?;
    let length = body.len();
    let head =
        format!("{method} /v1/{path} HTTP/1.0\r\nX-Consul-Token: {ADMIN_TOKEN}\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).ok()?;
    let status = String::from_utf8_lossy(response.get(9..12)?).parse().ok()?;
    let head_length = response.windows(4).position(|window| window == b"\r\n\r\n")? + 4;
    Some((status, response.split_off(head_length)))
}
