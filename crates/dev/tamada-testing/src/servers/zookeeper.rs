//! A ZooKeeper server or ensemble from Debian's `zookeeper` package.

mod exhibitor;
mod operator;

use std::fmt::Write as _;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::servers::{ClientSetup, DcsServer, Process, TempDir};
use crate::{Pki, free_port};
pub use exhibitor::{Exhibitor, ExhibitorServer};
pub use operator::ZooKeeperOperator;

/// Without `netty-codec.jar` the TLS port drops every connection, and without `slf4j-simple.jar` there is no log.
const CLASS_PATH: &str =
    "/usr/share/java/zookeeper.jar:/usr/share/java/netty-codec.jar:/usr/share/java/slf4j-simple.jar";
/// These make a short-lived JVM cheap.
const JVM_OPTIONS: [&str; 4] = ["-Xmx128m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"];
/// The superuser's credential, and the same with the password hashed.
const SUPERUSER: (&str, &str) = ("super:operator", "super:50PTL5uPffq+H9AbDUx3SkOIHNQ=");

/// Each server is addressed by its index.
pub struct ZooKeeperServer {
    processes: Vec<Process>,
    addresses: Vec<SocketAddr>,
    tls_port: Option<u16>,
    directory: TempDir,
}

impl ZooKeeperServer {
    /// The members' credential, for `digest` and for SASL.
    pub const CREDENTIAL: &str = "member:secret";
    /// The same, as a `digest` ACL names it.
    pub const ACL_ID: &str = "member:cmh/nvGyHk08wcMhuKK1/7UfMwc=";
    pub const OTHER_SASL_CREDENTIALS: [&str; 2] = ["latin:geheimé", "cyrillic:пароль"];
    /// Sessions expire at multiples of this.
    pub const TICK: Duration = Duration::from_millis(200);
    pub const MAX_SESSION_TIMEOUT: Duration = Duration::from_secs(120);

    pub fn start() -> Self {
        Self::start_with(1, "")
    }

    /// `settings` are lines of `zoo.cfg`, and override the defaults.
    pub fn start_with(servers: usize, settings: &str) -> Self {
        let directory = TempDir::new("zookeeper");
        let addresses: Vec<_> = (0..servers).map(|_| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))).collect();
        // The limits are in ticks. They are high, so that a busy machine causes no election.
        let mut shared = format!(
            "tickTime={}\ninitLimit=300\nsyncLimit=100\nmaxSessionTimeout={}\nmaxClientCnxns=0\npreAllocSize=1024\n\
             admin.enableServer=false\n4lw.commands.whitelist=*\nclientPortAddress=127.0.0.1\n\
             authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n{settings}\n",
            Self::TICK.as_millis(),
            Self::MAX_SESSION_TIMEOUT.as_millis(),
        );
        for id in (1..=servers).filter(|_| servers > 1) {
            writeln!(shared, "server.{id}=127.0.0.1:{}:{}", free_port(), free_port()).unwrap();
        }
        let jaas = directory.join("jaas.conf");
        fs::write(&jaas, Self::sasl_users()).unwrap();
        let mut server = Self { processes: Vec::new(), addresses, tls_port: None, directory };
        for index in 0..servers {
            let (data, file) = (server.reset_data(index), server.directory.join(format!("{index}.cfg")));
            let port = server.addresses[index].port();
            fs::write(&file, format!("{shared}dataDir={}\nclientPort={port}\n", data.display())).unwrap();
            let mut java = Command::new("java");
            java.args(JVM_OPTIONS).arg(format!("-Dzookeeper.DigestAuthenticationProvider.superDigest={}", SUPERUSER.1));
            java.arg(format!("-Djava.security.auth.login.config={}", jaas.display()));
            java.args(["-cp", CLASS_PATH, "org.apache.zookeeper.server.quorum.QuorumPeerMain"]).arg(file);
            server.processes.push(Process::start(java, server.directory.join(format!("{index}.log"))));
        }
        server.wait_until_serving();
        server
    }

    /// A server that also has a TLS port, which requires a client certificate from this CA. Its own certificate is for
    /// 127.0.0.1.
    pub fn start_with_tls(pki: &Pki) -> Self {
        pki.issue("zookeeper", "zookeeper", "IP:127.0.0.1");
        // ZooKeeper tells the format by the end of the name, and reads key and certificate from one file.
        let (own, ca) = (pki.path("zookeeper.pem"), pki.path("ca.pem"));
        fs::write(&own, ["zookeeper.key", "zookeeper.crt"].map(|file| fs::read(pki.path(file)).unwrap()).concat())
            .unwrap();
        fs::copy(pki.path("ca.crt"), &ca).unwrap();
        let port = free_port();
        let settings = format!(
            "secureClientPortAddress=127.0.0.1\nsecureClientPort={port}\nssl.keyStore.location={}\n\
             ssl.trustStore.location={}\nserverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory",
            own.display(),
            ca.display(),
        );
        let mut server = Self::start_with(1, &settings);
        server.tls_port = Some(port);
        server.processes[0].wait_until_ready(|| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
        server
    }

    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    pub fn tls_port(&self) -> u16 {
        self.tls_port.expect("the server was started with TLS")
    }

    pub fn process(&mut self, index: usize) -> &mut Process {
        &mut self.processes[index]
    }

    /// A superuser's session on the first server.
    pub fn operator(&self) -> ZooKeeperOperator {
        ZooKeeperOperator::log_in(self.addresses[0], SUPERUSER.0)
    }

    /// The answer to a four-letter word such as `srvr`; empty if there is none.
    pub fn command(&self, index: usize, word: &str) -> String {
        four_letter_word(self.addresses[index], word).unwrap_or_default()
    }

    /// The ensemble's leader. No server may be frozen.
    pub fn leader(&self) -> usize {
        let is_leader = |index: &usize| self.command(*index, "srvr").contains("Mode: leader");
        crate::wait_until(super::LIMIT, "ZooKeeper has a leader", || (0..self.addresses.len()).find(is_leader))
    }

    pub fn wait_until_serving(&mut self) {
        for (process, address) in self.processes.iter_mut().zip(&self.addresses) {
            process.wait_until_ready(|| four_letter_word(*address, "srvr").is_ok_and(|reply| reply.contains("Mode:")));
        }
    }

    /// Kills all servers and removes their data.
    pub fn wipe(&mut self) {
        self.kill();
        for index in 0..self.processes.len() {
            self.reset_data(index);
        }
    }

    fn reset_data(&self, index: usize) -> std::path::PathBuf {
        let data = self.directory.join(index.to_string());
        drop(fs::remove_dir_all(&data));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("myid"), (index + 1).to_string()).unwrap();
        data
    }

    fn sasl_users() -> String {
        let users = Self::OTHER_SASL_CREDENTIALS.into_iter().chain([Self::CREDENTIAL]);
        let users: String = users.map(|user| format!(" user_{}\"", user.replace(':', "=\""))).collect();
        format!("Server {{ org.apache.zookeeper.server.auth.DigestLoginModule required{users}; }};\n")
    }

    /// The keys that `zookeeper` and `exhibitor` share. There is no `set_acls`: Patroni 4.1.5 takes only certificates there.
    fn credentials() -> Value {
        json!({"auth_data": {"digest": Self::CREDENTIAL}})
    }
}

impl DcsServer for ZooKeeperServer {
    fn add_member(&mut self, _scope: &str, _name: &str) -> ClientSetup {
        let mut settings = Self::credentials();
        settings["hosts"] = self.addresses.iter().map(SocketAddr::to_string).collect();
        ClientSetup { section: "zookeeper", settings, environment: Vec::new() }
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
        self.wait_until_serving();
    }

    fn restart_empty(&mut self) {
        self.wipe();
        self.restart();
    }

    /// ZooKeeper accepts every `digest` login. A wrong password shows as a lack of permissions.
    fn refuse_credentials(&mut self) {
        self.operator().set_acl_recursively("/", "digest", SUPERUSER.1);
    }

    fn accept_credentials(&mut self) {
        self.operator().set_acl_recursively("/", "world", "anyone");
    }
}

fn four_letter_word(address: SocketAddr, word: &str) -> std::io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    // A server that is starting may accept the connection and never answer.
    stream.set_read_timeout(Some(Duration::from_secs(3)))?;
    stream.write_all(word.as_bytes())?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    Ok(reply)
}
