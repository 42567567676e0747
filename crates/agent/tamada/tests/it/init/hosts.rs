//! Hosts on which a test runs an operator's shell commands. They share one file system, so each has its `/etc/tamada` and
//! its data under a home directory of its own. `scripts/package-test.sh` runs the same commands with nothing changed.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::Signal;

use crate::cluster::{DEFAULT_TIMING, SHORT_TTL, TestCluster, pg_bin, signal, wait};
use crate::dcs::DcsKind;
use crate::doctor::doctor_command;
use crate::sql::{self, Session};
use crate::testbed::Testbed;
use crate::testbed::pgbouncer::Client;

pub const AGENT_UNIT: &str = include_str!("../../../../../../packaging/systemd/tamada.service");
const WITNESS_UNIT: &str = include_str!("../../../../../../packaging/systemd/tamada-witness.service");
const ROUTER_UNIT: &str = include_str!("../../../../../../packaging/systemd/tamada-router.service");

pub struct Hosts {
    pub cluster: TestCluster,
    /// For a test of the class `leases`. The others get a `ttl` that a busy machine does not miss.
    pub keeps_ttl_of_init: bool,
}

impl Hosts {
    pub fn new(count: usize) -> Self {
        Self::on(Testbed::separate_machines(count + 2), count)
    }

    /// The testbed must have two more hosts.
    pub fn on(testbed: Testbed, count: usize) -> Self {
        let cluster = TestCluster::on(testbed, DcsKind::Embedded { witnesses: 0 }, count, DEFAULT_TIMING);
        let hosts = Self { cluster, keeps_ttl_of_init: false };
        std::os::unix::fs::symlink("tamada", hosts.cluster.base.join("tamadactl")).unwrap();
        for host in 0..count {
            assert!(hosts.cluster.command(Path::new("mkdir")).arg(hosts.home(host)).status().unwrap().success());
            // A new host has no sockets, and none of the distribution's clusters.
            hosts.cluster.testbed.machine(host).separate_tmp();
            for directory in ["/var/run/postgresql", "/etc/postgresql"].map(Path::new) {
                if directory.exists() {
                    hosts.cluster.testbed.machine(host).mount(directory, 1 << 20);
                }
            }
        }
        hosts
    }

    /// Runs a test on db1, db2 and a witness, at 10.0.0.1 to 10.0.0.3; the fourth host is spare. The cluster has switched
    /// over, lost its replica for a while, and changed `work_mem` to 7MB. Either member may be the leader.
    pub fn with_a_past(test: fn(Self)) {
        Self::with_a_past_and(|_| (), test);
    }

    /// The same with [short periods](TestCluster::shorten_periods).
    pub fn with_short_periods(test: fn(Self)) {
        Self::with_a_past_and(TestCluster::shorten_periods, test);
    }

    fn with_a_past_and(prepare: fn(&mut TestCluster), test: fn(Self)) {
        super::on_hosts(4, move |mut hosts| {
            prepare(&mut hosts.cluster);
            hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
            for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
                hosts.set_up(host, name);
            }
            let first_leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
            assert!(hosts.succeeds(0, "cat etc/tamada.yml").contains("ttl: 10\n"), "the lease was lengthened");
            hosts.switch_over(0);
            hosts.wait_for_replicas(0, 1);
            hosts.cluster.kill_host(first_leader);
            hosts.wait_for_replicas(2, 0);
            hosts.succeeds(2, "tamadactl edit-config --force -p work_mem=7MB");
            hosts.start(first_leader);
            hosts.wait_for_replicas(0, 1);
            hosts.cluster.note_setup();
            test(hosts);
        });
    }

    pub fn switch_over(&self, host: usize) {
        self.switch_over_with(host, "");
    }

    /// Waits until `list` shows a candidate, as an operator would, and tries once.
    pub fn switch_over_with(&self, host: usize, options: &str) {
        wait("a synchronous standby streams", || {
            let table = self.run(host, "tamadactl list").ok()?;
            table.lines().any(|line| line.contains(" Standby") && line.contains("streaming")).then_some(())
        });
        let reply = self.succeeds(host, &format!("tamadactl switchover --force {options}"));
        assert!(reply.contains("Successfully switched over"), "{reply}");
    }

    pub fn home(&self, host: usize) -> PathBuf {
        self.cluster.base.join(format!("home-{host}"))
    }

    fn is_witness(&self, host: usize) -> bool {
        self.unit(host) == WITNESS_UNIT
    }

    fn unit(&self, host: usize) -> &'static str {
        let others = [("etc/witness.yml", WITNESS_UNIT), ("etc/application.json", ROUTER_UNIT)];
        others.into_iter().find(|(file, _)| self.home(host).join(file).exists()).map_or(AGENT_UNIT, |(_, unit)| unit)
    }

    fn script(&self, host: usize, command: &str) -> String {
        let home = self.home(host).display().to_string();
        let command = command.replace("/etc/tamada/", &format!("{home}/etc/"));
        let path = format!("{}:{}:$PATH", self.cluster.base.display(), pg_bin().display());
        // The operator has the first cluster's passphrase at hand for a restore, unless the command sets another.
        let passphrase = fs::read_to_string(self.home(0).join("main/ca/backup-passphrase")).ok();
        let command = match passphrase.filter(|_| command.contains(" --restore")) {
            Some(passphrase) => format!("export PGBACKREST_REPO1_CIPHER_PASS='{}'; {command}", passphrase.trim()),
            None => command,
        };
        let file = if self.is_witness(host) { "witness.yml" } else { "tamada.yml" };
        format!("cd '{home}'; export HOME=$PWD PATH=\"{path}\" PATRONICTL_CONFIG_FILE=$PWD/etc/{file}\n{command}")
    }

    /// The standard output of a command that succeeded, or all output of one that failed.
    pub fn run(&self, host: usize, command: &str) -> Result<String, String> {
        let mut shell = self.cluster.command(Path::new("/bin/sh"));
        shell.arg("-c").arg(self.script(host, command.trim_start_matches("sudo ")));
        let output = self.cluster.testbed.machine(host).run_blocking(move || shell.output()).unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if output.status.success() { Ok(stdout) } else { Err(stdout + &stderr) }
    }

    /// Starts a command that ends in `exec`. Its standard error goes to the cluster's log of this name.
    pub fn spawn(&self, host: usize, command: &str, log: &str) -> Client {
        let mut shell = self.cluster.command(Path::new("/bin/sh"));
        shell.arg("-c").arg(self.script(host, command)).stdout(Stdio::null()).stderr(self.cluster.log_file(log));
        Client(self.cluster.testbed.machine(host).spawn(shell).unwrap())
    }

    pub fn succeeds(&self, host: usize, command: &str) -> String {
        self.run(host, command).unwrap_or_else(|output| panic!("{command} failed: {output}"))
    }

    /// Runs the statements as `sudo -u postgres psql -Atc` would on the host, and returns their rows.
    #[track_caller]
    pub fn sql(&self, host: usize, statements: &str) -> String {
        self.sql_in(host, Session::DEFAULT, &[statements])
    }

    pub fn try_sql(&self, host: usize, statements: &str) -> Result<String, String> {
        self.try_sql_in(host, Session::DEFAULT, &[statements])
    }

    /// Repeats the statements until they succeed, for a server that is still starting or being promoted.
    #[track_caller]
    pub fn wait_for_sql(&self, host: usize, statements: &str) -> String {
        wait(statements, || self.try_sql(host, statements).ok())
    }

    #[track_caller]
    pub fn await_value(&self, host: usize, query: &str, expected: &str) {
        wait(&format!("{query} returns '{expected}'"), || (self.try_sql(host, query).ok()? == expected).then_some(()));
    }

    /// Runs each request in a transaction of its own.
    #[track_caller]
    pub fn sql_in(&self, host: usize, session: Session<'_>, requests: &[&str]) -> String {
        match self.try_sql_in(host, session, requests) {
            Ok(rows) => rows,
            Err(error) => panic!("{} failed: {error}", requests.join("; ")),
        }
    }

    pub fn try_sql_in(&self, host: usize, session: Session<'_>, requests: &[&str]) -> Result<String, String> {
        sql::run_locally(self.cluster.testbed.machine(host), self.cluster.other_user(), session, requests)
    }

    /// Moves the data directories in the generated file, lengthens its lease, and returns the command that installs it.
    pub fn install_command(&self, host: usize, directory: &str) -> String {
        if self.keeps_ttl_of_init
            && let Ok(class) = std::env::var("NEXTEST_TEST_GROUP")
        {
            assert_eq!(class, "leases", "add this test to that class in .config/nextest.toml");
        }
        let ttl_of_init = format!("    ttl: {}\n", SHORT_TTL.ttl);
        let home = self.home(host).display().to_string();
        for entry in fs::read_dir(self.home(host).join(directory)).unwrap() {
            let path = entry.unwrap().path();
            let text = fs::read_to_string(&path).unwrap();
            let text = text.replace("/var/lib/postgresql/main/data", self.cluster.data_dir(host).to_str().unwrap());
            let mut text = text.replace("/var/lib", &home);
            if !self.keeps_ttl_of_init && text.contains(&ttl_of_init) {
                text = text.replace(&ttl_of_init, "    ttl: 10\n").replace("retry_timeout: 2\n", "retry_timeout: 4\n");
            }
            fs::write(&path, text).unwrap();
        }
        let bin_dir = pg_bin().display().to_string();
        format!("tamada init install {directory} --config-dir {home}/etc --user $(id -un) --bin-dir {bin_dir}")
    }

    /// Copies `main/NAME` from the first host, installs it, and starts the service.
    pub fn set_up(&mut self, host: usize, name: &str) {
        self.succeeds(host, &format!("cp -r {}/main/{name} .", self.home(0).display()));
        self.succeeds(host, &self.install_command(host, name));
        if self.unit(host) == AGENT_UNIT {
            let notes = self.succeeds(host, "tamada --validate-config /etc/tamada/tamada.yml 2>&1");
            // Patroni's validator would object to voters that do not run yet, and to a member that does not vote.
            assert!(notes.lines().all(|line| line.starts_with("NOTE: raft.")), "{notes}");
        }
        self.start(host);
    }

    /// Runs the command of the packaged unit, with the host's own `bin/tamada` if it has one.
    pub fn start(&mut self, host: usize) {
        let command = self.unit(host).lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/")).unwrap();
        let script = self.script(host, &format!("PATH=$HOME/bin:$PATH; exec {command}"));
        self.cluster.start_program(host, Path::new("/bin/sh"), &[OsStr::new("-c"), OsStr::new(&script)]);
    }

    pub fn reload(&self, host: usize) {
        signal(self.cluster.members[host].agent_pid().unwrap(), Signal::HUP);
    }

    /// Waits until `host` sees a leader and this many streaming quorum standbys, and returns the leader's name.
    pub fn wait_for_replicas(&self, host: usize, count: usize) -> String {
        let leader = wait(&format!("a leader and {count} streaming quorum standbys"), || {
            let table = self.run(host, "tamadactl list").ok()?;
            let leader = table.lines().find(|line| line.contains("Leader") && line.contains("running"))?;
            let standbys = table.lines().filter(|line| line.contains("Quorum Standby") && line.contains("streaming"));
            (standbys.count() == count).then(|| leader.split('|').nth(1).unwrap().trim().to_owned())
        });
        self.cluster.note_first_start();
        leader
    }

    pub fn wait_until_healthy(&self, host: usize) {
        let mut last = String::new();
        wait("doctor finds no problem", || match self.run(host, &doctor_command("")) {
            Ok(_) => Some(()),
            Err(findings) => {
                if findings != last {
                    eprintln!("{findings}");
                    last = findings;
                }
                None
            }
        });
    }
}
