//! The DCS of a test cluster: etcd v3, the embedded store, or the real server of another backend.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};

use rustix::process::Signal;
use tamada_testing::free_port;
use tamada_testing::servers::{ClientSetup, DcsServer};

use crate::cluster::{TestCluster, in_own_session, member_name, signal, wait};
use crate::testbed::Testbed;

/// Starts a server on the loopback interface.
pub type StartServer = fn() -> Box<dyn DcsServer>;

#[derive(Clone, Copy, Debug)]
pub enum DcsKind {
    Etcd,
    /// An etcd node on each member's host.
    EtcdOnMembers,
    /// Needs a testbed whose hosts share the test's network.
    Server(StartServer),
    /// A voter in each member, plus this many voters without PostgreSQL.
    Embedded {
        witnesses: usize,
    },
}

pub enum TestDcs {
    Etcd(Etcd),
    Embedded(Voters),
    Server(Server),
}

pub struct Server {
    server: Box<dyn DcsServer>,
    /// One for each member.
    setups: Vec<ClientSetup>,
    is_down: bool,
}

pub struct Etcd(Vec<EtcdNode>);

struct EtcdNode {
    process: Option<Child>,
    host: usize,
    address: String,
    peer_url: String,
}

impl Etcd {
    fn on(testbed: &Testbed, hosts: impl IntoIterator<Item = usize>) -> Self {
        let address = |host| format!("{}:{}", testbed.address(host), free_port());
        let node = |host| EtcdNode {
            process: None,
            host,
            address: address(host),
            peer_url: format!("http://{}", address(host)),
        };
        Self(hosts.into_iter().map(node).collect())
    }

    /// Also that of its data directory and its log.
    fn name(&self, node: &EtcdNode) -> String {
        if self.0.len() == 1 { "etcd".to_owned() } else { format!("etcd-{}", node.host) }
    }

    fn endpoints(&self) -> String {
        self.0.iter().map(|node| node.address.as_str()).collect::<Vec<_>>().join(",")
    }
}

/// The members' voters in their order, then the witnesses.
pub struct Voters {
    hosts: Vec<String>,
    pub ports: Vec<u16>,
    pub witnesses: Vec<Option<Child>>,
}

impl TestDcs {
    pub fn new(kind: DcsKind, testbed: &Testbed, members: usize) -> Self {
        match kind {
            DcsKind::Etcd => Self::Etcd(Etcd::on(testbed, [members])),
            DcsKind::EtcdOnMembers => Self::Etcd(Etcd::on(testbed, 0..members)),
            DcsKind::Server(start) => {
                let mut server = start();
                let setups = (0..members).map(|index| server.add_member("test", &member_name(index))).collect();
                Self::Server(Server { server, setups, is_down: false })
            }
            DcsKind::Embedded { witnesses } => Self::Embedded(Voters {
                // The witnesses run on the DCS host.
                hosts: (0..=members).map(|host| testbed.address(host)).collect(),
                ports: (0..members + witnesses).map(|_| free_port()).collect(),
                witnesses: (0..witnesses).map(|_| None).collect(),
            }),
        }
    }

    pub fn kill(&mut self) {
        if let Self::Server(Server { server, is_down: is_down @ false, .. }) = self {
            server.kill();
            *is_down = true;
        }
        for process in self.processes() {
            if let Some(mut process) = process.take() {
                // It may have exited already.
                let _ = process.kill();
                let _ = process.wait();
            }
        }
    }

    fn processes(&mut self) -> Vec<&mut Option<Child>> {
        match self {
            Self::Etcd(etcd) => etcd.0.iter_mut().map(|node| &mut node.process).collect(),
            Self::Embedded(voters) => voters.witnesses.iter_mut().collect(),
            Self::Server(_) => Vec::new(),
        }
    }

    /// The DCS section of a configuration file. `index` is that of the local voter; `None` for a client without one.
    pub fn section(&self, base: &Path, index: Option<usize>) -> String {
        match self {
            Self::Etcd(etcd) => format!("etcd3: {{hosts: '{}'}}", etcd.endpoints()),
            Self::Embedded(voters) => voters.section(base, index),
            Self::Server(server) => {
                let ClientSetup { section, settings, .. } = &server.setups[index.unwrap_or(0)];
                format!("{section}: {settings}")
            }
        }
    }

    /// The variables that go with [`Self::section`].
    pub fn environment(&self, index: Option<usize>) -> Vec<(String, String)> {
        match self {
            Self::Etcd(_) | Self::Embedded(_) => Vec::new(),
            Self::Server(server) => server.setups[index.unwrap_or(0)].environment.clone(),
        }
    }

    pub fn name(&self) -> &'static str {
        match self {
            Self::Etcd(_) => "etcd",
            Self::Embedded(_) => "embedded",
            Self::Server(server) => server.setups[0].section,
        }
    }

    pub fn server(&mut self) -> &mut dyn DcsServer {
        let Self::Server(server) = self else { panic!("this cluster uses {}", self.name()) };
        &mut *server.server
    }
}

impl Voters {
    pub fn address(&self, index: usize) -> String {
        let host = &self.hosts[index.min(self.hosts.len() - 1)];
        format!("{host}:{}", self.ports[index])
    }

    fn section(&self, base: &Path, index: Option<usize>) -> String {
        let others = (0..self.ports.len()).filter(|other| Some(*other) != index);
        let others = others.map(|other| format!("'{}'", self.address(other))).collect::<Vec<_>>().join(", ");
        let own = index.map_or_else(String::new, |index| {
            format!(
                ", self_addr: '{}', data_dir: '{}'",
                self.address(index),
                base.join(format!("store-{index}")).display()
            )
        });
        format!("raft: {{partner_addrs: [{others}]{own}, password: word}}")
    }
}

impl TestCluster {
    pub fn voters(&self) -> &Voters {
        match &self.dcs {
            TestDcs::Embedded(voters) => voters,
            TestDcs::Etcd(_) | TestDcs::Server(_) => panic!("this cluster has no voters"),
        }
    }

    fn voters_mut(&mut self) -> &mut Voters {
        match &mut self.dcs {
            TestDcs::Embedded(voters) => voters,
            TestDcs::Etcd(_) | TestDcs::Server(_) => panic!("this cluster has no voters"),
        }
    }

    /// Runs `etcdctl` against this cluster's etcd, and returns its output.
    pub fn etcdctl(&self, arguments: &[&str]) -> String {
        let TestDcs::Etcd(etcd) = &self.dcs else { panic!("this cluster has no etcd") };
        let mut command = self.command(Path::new("etcdctl"));
        command.env("ETCDCTL_API", "3").arg(format!("--endpoints={}", etcd.endpoints())).args(arguments);
        let output =
            self.client_machine().run_blocking(move || command.output()).expect("etcdctl is installed; see make test");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Raises etcd's alarm of a full disk: reads and leases go on, and writes fail.
    pub fn refuse_dcs_writes(&self) {
        let TestDcs::Etcd(etcd) = &self.dcs else { panic!("this cluster has no etcd") };
        let url = format!("{}/v3/maintenance/alarm", etcd.endpoints().split(',').next().expect("it has a node"));
        let alarm = r#"{"action": "ACTIVATE", "memberID": "1", "alarm": "NOSPACE"}"#;
        let mut command = self.command(Path::new("curl"));
        command.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--data", alarm, &url]);
        let output = self.client_machine().run_blocking(move || command.output()).expect("curl is installed");
        assert!(output.status.success(), "{output:?}");
    }

    pub fn dcs_is_down(&self) -> bool {
        match &self.dcs {
            TestDcs::Etcd(etcd) => etcd.0.iter().any(|node| node.process.is_none()),
            TestDcs::Embedded(voters) => voters.witnesses.iter().any(Option::is_none),
            TestDcs::Server(server) => server.is_down,
        }
    }

    /// Starts the server or the witnesses.
    pub fn start_dcs(&mut self) {
        match &mut self.dcs {
            TestDcs::Server(server) => {
                if std::mem::take(&mut server.is_down) {
                    server.server.restart();
                }
            }
            TestDcs::Etcd(_) => self.start_etcd(&[]),
            TestDcs::Embedded(voters) => (0..voters.witnesses.len()).for_each(|witness| self.start_witness(witness)),
        }
    }

    pub fn start_etcd(&mut self, options: &[&str]) {
        let TestDcs::Etcd(etcd) = &self.dcs else { return };
        let peers: Vec<_> = etcd.0.iter().map(|node| format!("{}={}", etcd.name(node), node.peer_url)).collect();
        let start = |node: &EtcdNode| {
            let (name, client, peer) = (etcd.name(node), format!("http://{}", node.address), &node.peer_url);
            let mut command = self.command(Path::new("etcd"));
            command.args(["--name", &name, "--data-dir", &name]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
            command.args(["--initial-cluster", &peers.join(","), "--log-level", "error"]).args(options);
            command.stdout(Stdio::null()).stderr(self.log_file(&name));
            in_own_session(&mut command);
            self.testbed.machine(node.host).spawn(command).expect("etcd is installed; see make test")
        };
        let (started, endpoints) = (etcd.0.iter().map(start).collect::<Vec<_>>(), etcd.endpoints());
        self.dcs.processes().into_iter().zip(started).for_each(|(place, process)| *place = Some(process));
        for address in endpoints.split(',') {
            wait("etcd answers", || {
                let address = address.to_owned();
                self.client_machine().run_blocking(move || TcpStream::connect(address)).ok()
            });
        }
    }

    /// Starts `tamada voter` with a configuration that has no `postgresql` section.
    pub fn start_witness(&mut self, witness: usize) {
        let file = self.witness_config(witness);
        let mut command = self.command(&self.base.join("tamada"));
        command.arg("voter").arg(file).stdout(Stdio::null()).stderr(self.log_file(&format!("witness-{witness}")));
        in_own_session(&mut command);
        let process = self.testbed.machine(self.dcs_host()).spawn(command).expect("the binary was copied");
        self.voters_mut().witnesses[witness] = Some(process);
    }

    pub fn witness_config(&self, witness: usize) -> PathBuf {
        let (file, index) = (self.base.join(format!("witness-{witness}.yml")), self.members.len() + witness);
        let text = format!("scope: test\n{}\n", self.dcs.section(&self.base, Some(index)));
        fs::write(&file, text).expect("the test directory is writable");
        file
    }

    pub fn witness_log(&self, witness: usize) -> String {
        fs::read_to_string(self.base.join(format!("witness-{witness}.log"))).unwrap_or_default()
    }

    /// Adds a witness that is not yet running or known to the Raft cluster.
    pub fn new_witness(&mut self) -> usize {
        let voters = self.voters_mut();
        voters.ports.push(free_port());
        voters.witnesses.push(None);
        voters.witnesses.len() - 1
    }

    /// Removes this voter's data directory.
    pub fn lose_store_of(&self, index: usize) {
        fs::remove_dir_all(self.base.join(format!("store-{index}"))).expect("the voter has a data directory");
    }

    pub fn store_file_of(&self, index: usize) -> PathBuf {
        self.base.join(format!("store-{index}/store.redb"))
    }

    pub fn damage_store_of(&self, index: usize) {
        fs::write(self.store_file_of(index), "no store any more").expect("the voter has a data directory");
    }

    pub fn wait_for_witness_exit(&mut self, witness: usize) -> Option<i32> {
        let mut process = self.voters_mut().witnesses[witness].take()?;
        wait("the witness ends", || process.try_wait().expect("the process is a child of the test")).code()
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop_witness(&mut self, witness: usize) -> Option<i32> {
        let process = self.voters().witnesses[witness].as_ref().expect("it runs").id();
        signal(process, Signal::TERM);
        self.wait_for_witness_exit(witness)
    }

    pub fn kill_witness(&mut self, witness: usize) {
        if let Some(mut process) = self.voters_mut().witnesses[witness].take() {
            process.kill().expect("the process is a child of the test");
            process.wait().expect("the process is a child of the test");
        }
    }

    /// Makes the DCS unreachable for this member, by freezing etcd or the other voters.
    pub fn freeze_dcs_for(&self, member: usize) {
        self.signal_dcs_of(member, Signal::STOP);
    }

    pub fn thaw_dcs_for(&self, member: usize) {
        self.signal_dcs_of(member, Signal::CONT);
    }

    fn signal_dcs_of(&self, member: usize, what: Signal) {
        match &self.dcs {
            TestDcs::Etcd(etcd) => {
                etcd.0.iter().for_each(|node| signal(node.process.as_ref().expect("etcd runs").id(), what))
            }
            TestDcs::Server(_) => panic!("freeze it through TestDcs::server"),
            TestDcs::Embedded(_) => {
                let others = self.members.iter().enumerate().filter(|(index, _)| *index != member);
                others.filter_map(|(_, other)| other.agent_pid()).for_each(|pid| signal(pid, what));
            }
        }
    }

    /// Writes a configuration for `tamadactl` on another host, with only the DCS addresses.
    pub fn remote_ctl_config(&self) -> PathBuf {
        let file = self.base.join("tool.yml");
        let text = format!("scope: test\n{}\n", self.dcs.section(&self.base, None));
        fs::write(&file, text).expect("the test directory is writable");
        file
    }

    /// Runs `tamadactl store …` from another host, and returns its output and exit code.
    pub fn store_command(&self, arguments: &[&str]) -> (String, Option<i32>) {
        self.ctl_with(&self.remote_ctl_config(), &[&["store"], arguments].concat(), "")
    }

    /// The address and role of every node. `None` if there is no majority.
    pub fn nodes(&self) -> Option<Vec<(String, String)>> {
        let (output, code) = self.store_command(&["status", "-f", "tsv"]);
        let row = |line: &str| {
            let mut cells = line.split('\t').map(str::to_owned);
            Some((cells.next()?, cells.next()?))
        };
        (code == Some(0)).then(|| output.lines().skip(1).filter_map(row).collect())
    }

    /// Waits until the Raft cluster has a leader and exactly these voters and learners.
    pub fn wait_for_nodes(&self, voters: &[usize], learners: &[usize]) {
        let addresses = |indexes: &[usize]| -> BTreeSet<String> {
            indexes.iter().map(|index| self.voters().address(*index)).collect()
        };
        let (voters, learners) = (addresses(voters), addresses(learners));
        wait("the Raft cluster has the expected nodes", || {
            let nodes = self.nodes()?;
            let with = |roles: &[&str]| -> BTreeSet<String> {
                nodes.iter().filter(|(_, role)| roles.contains(&role.as_str())).map(|(node, _)| node.clone()).collect()
            };
            (with(&["Leader", "Voter"]) == voters && with(&["Copy"]) == learners).then_some(())
        });
    }

    /// The index of the Raft leader.
    pub fn raft_leader(&self) -> Option<usize> {
        let (leader, _) = self.nodes()?.into_iter().find(|(_, role)| role == "Leader")?;
        (0..self.voters().ports.len()).find(|index| self.voters().address(*index) == leader)
    }
}
