//! A group of voter processes, and the faults that can be injected into them.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::Signal;
use tamada_raft::transport::{Password, Security};
use tamada_raft::{Client, Consistency, Keys, MemberStatus, Range, ReadReply, Revision, StoreStatus};
use tamada_testing::free_port;

use crate::cluster::{signal, wait};
use crate::testbed::machine::Machine;
use crate::testbed::network;

pub const PASSWORD: &str = "correct horse battery staple";
/// For one request to one voter. The caller retries after a timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Voters {
    base: PathBuf,
    machines: Vec<Machine>,
    /// The machine on which all clients run.
    pub outside: Machine,
    /// The bridge that connects voters on separate machines.
    _hub: Option<Machine>,
    addresses: Vec<String>,
    processes: Vec<Option<Child>>,
    /// One client pinned to each voter.
    clients: Vec<Client>,
}

/// The `raft` section of one voter's configuration.
pub struct Setup {
    pub own: String,
    pub listens_at: String,
    pub partners: Vec<String>,
    pub password: &'static str,
}

impl Voters {
    /// Configures the voters on this host's loopback interface, without starting them.
    pub fn on_loopback(name: &str, count: usize) -> Self {
        let addresses = (0..count).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        Self::new(name, (0..count).map(|_| Machine::shared()).collect(), Machine::shared(), None, addresses)
    }

    /// Configures the voters in separate network namespaces, without starting them.
    pub fn on_separate_machines(name: &str, count: usize) -> Self {
        let apart = || Machine::isolated().expect("the caller has checked that namespaces are allowed");
        let machines: Vec<Machine> = (0..count).map(|_| apart()).collect();
        let outside = apart();
        let hub = network::connect(&machines.iter().chain([&outside]).collect::<Vec<_>>());
        let addresses = (0..count).map(|index| format!("{}:2379", network::address(index))).collect();
        Self::new(name, machines, outside, Some(hub), addresses)
    }

    fn new(name: &str, machines: Vec<Machine>, outside: Machine, hub: Option<Machine>, addresses: Vec<String>) -> Self {
        let base = std::env::temp_dir().join(format!("tamada-{name}-{}", std::process::id()));
        let _ = fs::remove_dir_all(&base);
        let clients = addresses.iter().map(|address| Client::remote(vec![address.clone()], security())).collect();
        let processes = addresses.iter().map(|_| None).collect();
        let voters = Self { base, machines, outside, _hub: hub, addresses, processes, clients };
        for index in voters.all() {
            fs::create_dir_all(voters.home(index)).expect("the test directory is writable");
            voters.configure(index, &voters.setup(index));
        }
        voters
    }

    pub fn all(&self) -> std::ops::Range<usize> {
        0..self.addresses.len()
    }

    pub fn running(&self) -> Vec<usize> {
        self.all().filter(|index| self.processes[*index].is_some()).collect()
    }

    pub fn address(&self, index: usize) -> &str {
        &self.addresses[index]
    }

    pub fn partners(&self, index: usize) -> Vec<String> {
        self.all().filter(|other| *other != index).map(|other| self.addresses[other].clone()).collect()
    }

    /// The directory that holds all files of a voter.
    pub fn home(&self, index: usize) -> PathBuf {
        self.base.join(format!("voter{index}"))
    }

    pub fn data_dir(&self, index: usize) -> PathBuf {
        self.home(index).join("data")
    }

    /// A voter's default configuration.
    pub fn setup(&self, index: usize) -> Setup {
        let own = self.addresses[index].clone();
        Setup { listens_at: own.clone(), own, partners: self.partners(index), password: PASSWORD }
    }

    /// Takes effect with the next start.
    pub fn configure(&self, index: usize, setup: &Setup) {
        let Setup { own, listens_at, partners, password } = setup;
        let text = format!(
            "scope: store\nname: voter{index}\nraft:\n  self_addr: '{own}'\n  bind_addr: '{listens_at}'\n  \
             partner_addrs: {partners:?}\n  data_dir: {}\n  password: {password}\nlog: {{level: INFO}}\n",
            self.data_dir(index).display()
        );
        fs::write(self.config(index), text).expect("the test directory is writable");
    }

    pub fn config(&self, index: usize) -> PathBuf {
        self.base.join(format!("voter{index}.yml"))
    }

    pub fn log(&self, index: usize) -> String {
        fs::read_to_string(self.log_file(index)).unwrap_or_default()
    }

    /// Waits for a line in the voter's log that contains all these parts, and returns it.
    pub fn wait_for_line(&self, index: usize, parts: &[&str]) -> String {
        wait(&format!("the log of {} says {parts:?}", self.addresses[index]), || {
            let log = self.log(index);
            let line = log.lines().find(|line| parts.iter().all(|partition| line.contains(partition)));
            line.map(str::to_owned)
        })
    }

    fn log_file(&self, index: usize) -> PathBuf {
        self.base.join(format!("voter{index}.log"))
    }

    /// Writes a marker into the voter's log, to help with diagnosing a failed test.
    fn note(&self, index: usize, what: &str) {
        let log = fs::File::options().create(true).append(true).open(self.log_file(index));
        writeln!(log.expect("the test directory is writable"), "--- {what}").expect("it is open");
    }

    pub fn start(&mut self, index: usize) {
        self.note(index, "start");
        let log = fs::File::options()
            .create(true)
            .append(true)
            .open(self.log_file(index))
            .expect("the test directory is writable");
        let mut command = Command::new(env!("CARGO_BIN_EXE_tamada"));
        command.arg("voter").arg(self.config(index)).current_dir(&self.base);
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("it is open")).stderr(log);
        self.processes[index] = Some(self.machines[index].spawn(command).expect("the binary was built"));
    }

    pub fn start_all(&mut self) -> usize {
        self.all().for_each(|index| self.start(index));
        self.wait_for_healthy()
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut process) = self.processes[index].take() {
            self.note(index, "kill");
            process.kill().expect("the process is a child of the test");
            process.wait().expect("the process is a child of the test");
        }
    }

    /// Sends SIGTERM, and returns the exit code.
    pub fn stop(&mut self, index: usize) -> Option<i32> {
        self.signal(index, Signal::TERM);
        self.wait_for_exit(index)
    }

    pub fn wait_for_exit(&mut self, index: usize) -> Option<i32> {
        let mut process = self.processes[index].take()?;
        wait("the voter ends", || process.try_wait().expect("the process is a child of the test")).code()
    }

    pub fn freeze(&self, index: usize) {
        self.signal(index, Signal::STOP);
        let pid = self.processes[index].as_ref().expect("it runs").id();
        crate::cluster::wait("the voter is frozen", || crate::processes::is_frozen(pid).then_some(()));
    }

    pub fn thaw(&self, index: usize) {
        self.signal(index, Signal::CONT);
    }

    fn signal(&self, index: usize, which: Signal) {
        self.note(index, &format!("{which:?}"));
        signal(self.processes[index].as_ref().expect("it runs").id(), which);
    }

    /// Drops all packets from one voter to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.note(from, &format!("cut off from {to}"));
        network::cut(&self.machines[from], to);
    }

    /// Drops all packets between the two groups.
    pub fn partition(&self, these: &[usize], those: &[usize]) {
        for (a, b) in these.iter().flat_map(|a| those.iter().map(move |b| (*a, *b))) {
            self.cut(a, b);
            self.cut(b, a);
        }
    }

    /// Drops all packets between a voter and the clients.
    pub fn hide_from_clients(&self, index: usize) {
        let outside = self.all().len();
        self.cut(index, outside);
        network::cut(&self.outside, index);
    }

    pub fn heal_network(&self) {
        let outside = self.all().len();
        for index in self.all() {
            self.note(index, "heal the network");
            network::heal(&self.machines[index], self.all().chain([outside]).filter(|to| *to != index));
            network::heal(&self.outside, [index]);
        }
    }

    pub fn machine(&self, index: usize) -> &Machine {
        &self.machines[index]
    }

    /// A client that tries all voters, starting with `first`.
    pub fn client(&self, first: usize) -> Client {
        let count = self.addresses.len();
        let addresses = (0..count).map(|step| self.addresses[(first + step) % count].clone());
        Client::remote(addresses.collect(), security())
    }

    /// A client that is pinned to this voter.
    pub fn client_of(&self, index: usize) -> Client {
        self.clients[index].clone()
    }

    pub fn status(&self, index: usize) -> Option<StoreStatus> {
        let client = self.client_of(index);
        self.outside.block_on(async move { client.status(REQUEST_TIMEOUT).await.ok() })
    }

    /// The voter must be running.
    pub fn wait_for_status(&self, index: usize) -> StoreStatus {
        wait("it answers", || self.status(index))
    }

    /// The leader that this voter follows, if it is in contact with a majority.
    pub fn leader_of(&self, index: usize) -> Option<usize> {
        let status = self.status(index).filter(|status| status.quorum)?;
        let leader = status.leader?;
        self.all().find(|index| self.addresses[*index] == leader)
    }

    /// Waits until all these voters follow one of them, and returns that leader.
    pub fn wait_for_leader(&self, among: &[usize]) -> usize {
        wait(&format!("one of {among:?} is their leader"), || {
            let leader = self.leader_of(*among.first()?)?;
            let is_followed = among.iter().all(|index| self.leader_of(*index) == Some(leader));
            (is_followed && among.contains(&leader)).then_some(leader)
        })
    }

    /// Waits until all nodes are voters, follow one leader and have caught up. Returns the leader.
    pub fn wait_for_healthy(&self) -> usize {
        let all: Vec<usize> = self.all().collect();
        let leader = self.wait_for_leader(&all);
        wait("all nodes are voters and have caught up", || {
            let leaders = self.status(leader)?;
            all.iter()
                .all(|index| self.status(*index).is_some_and(|own| is_current_voter(&own, &leaders)))
                .then_some(())
        });
        leader
    }

    /// Waits until all voters have the same contents, at this revision or later.
    pub fn wait_for_agreement(&self, at_least: Revision) {
        wait("all voters have the same keys", || {
            let contents: Vec<ReadReply> = self.all().map(|index| self.contents(index, at_least)).collect();
            contents.windows(2).all(|two| two[0] == two[1]).then_some(())
        });
    }

    /// All keys of this voter, at this revision or later.
    fn contents(&self, index: usize, at_least: Revision) -> ReadReply {
        wait("the voter returns its keys", || {
            let (client, all) = (self.client_of(index), Range::of(Keys::From(Default::default())));
            self.outside.block_on(async move {
                client.read(vec![all], Consistency::AtLeast(at_least), REQUEST_TIMEOUT).await.ok()
            })
        })
    }

    /// Removes the voter's data directory.
    pub fn lose_disk(&self, index: usize) {
        self.note(index, "lose the disk");
        assert!(self.processes[index].is_none(), "a running voter holds its files open");
        fs::remove_dir_all(self.data_dir(index)).expect("the test directory is writable");
    }
}

/// Whether the leader lists this node as a voter, and the node has caught up.
fn is_current_voter(own: &StoreStatus, leaders: &StoreStatus) -> bool {
    let is_own = |member: &&MemberStatus| member.node == own.node && member.address == own.address;
    leaders.members.iter().find(is_own).is_some_and(|member| member.voter) && own.revision >= leaders.revision
}

pub fn security() -> Security {
    Security { password: Some(Password::new(PASSWORD)), tls: None }
}

impl Drop for Voters {
    fn drop(&mut self) {
        tamada_testing::print_pressure_if_failing();
        for index in self.all() {
            self.kill(index);
        }
        if !std::thread::panicking() {
            let _ = fs::remove_dir_all(&self.base);
            return;
        }
        eprintln!("the voters' files are kept in {}", self.base.display());
        for index in self.all() {
            let log = self.log(index);
            let lines: Vec<&str> = log.lines().collect();
            eprintln!(
                "--- the end of {}'s log\n{}",
                self.addresses[index],
                lines[lines.len().saturating_sub(40)..].join("\n")
            );
        }
    }
}
