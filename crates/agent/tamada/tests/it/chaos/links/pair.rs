//! Two databases and a witness from `tamada init`, on links that can be impaired, with a client that writes to each.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;

use crate::chaos::client::Client;
use crate::chaos::record::Record;
use crate::chaos::session::Target;
use crate::cluster::{clock, wait};
use crate::init::hosts::Hosts;
use crate::processes::sharing_network_with;
use crate::testbed::Testbed;
use crate::testbed::cable::Impairment;
use crate::testbed::namespaces::with_machines;

pub const WITNESS: usize = 2;
pub const DEAD: Impairment = Impairment { loss: 1.0, ..Impairment::NONE };
pub const POSTGRES_PORT: u16 = 5432;

/// What stands still.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outage {
    PrimarysLink,
    Switch,
    PrimarysHost,
}

impl Outage {
    pub const ALL: [Self; 3] = [Self::PrimarysLink, Self::Switch, Self::PrimarysHost];
}

pub struct Pair {
    pub hosts: Hosts,
    record: Arc<Record>,
    witness_link: Impairment,
}

/// A run of the primary's server.
#[derive(PartialEq, Eq, Debug)]
pub struct Primary {
    pub host: usize,
    postmaster: Option<u32>,
}

/// A link with this round trip.
pub fn distant(milliseconds: u64) -> Impairment {
    Impairment { delay: Duration::from_millis(milliseconds) / 2, ..Impairment::NONE }
}

#[expect(clippy::disallowed_methods, reason = "the time is the fault, or what is measured")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

impl Pair {
    /// Runs a test on a new cluster, after `settings` have been given to `tamadactl edit-config`.
    pub fn with(settings: &str, test: impl FnOnce(Self)) {
        with_machines(|| {
            let Ok(testbed) = Testbed::with_impairments(5) else {
                return tamada_testing::skip("cannot create TAP devices");
            };
            let pair = Self::start(Hosts::on(testbed, 3));
            pair.configure(settings);
            test(pair);
        });
    }

    /// The timeouts are those of `tamada init` only once the cluster runs, because its start keeps the machine busy.
    pub fn start(hosts: Hosts) -> Self {
        Self::start_with(hosts, |_, _, text| text)
    }

    /// `edit` changes the generated file of each host.
    pub fn start_with(mut hosts: Hosts, edit: impl Fn(&Hosts, usize, String) -> String) -> Self {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
        let of_init =
            hosts.succeeds(0, r"sed -En 's/^    (ttl|loop_wait|retry_timeout): /-s \1=/p' main/db1/tamada.yml");
        let client = hosts.cluster.testbed.address(hosts.cluster.client_host());
        for (host, name) in ["db1", "db2"].into_iter().enumerate() {
            let file = hosts.home(0).join("main").join(name).join("tamada.yml");
            let rules = format!("  pg_hba:\n        - host all all {client}/32 trust\n");
            let text = fs::read_to_string(&file).unwrap().replace("  pg_hba:\n", &rules);
            fs::write(&file, edit(&hosts, host, text)).unwrap();
            hosts.cluster.members[host].postgres = POSTGRES_PORT;
            hosts.set_up(host, name);
        }
        let file = hosts.home(0).join("main/witness/witness.yml");
        fs::write(&file, edit(&hosts, WITNESS, fs::read_to_string(&file).unwrap())).unwrap();
        hosts.set_up(WITNESS, "witness");
        let leader = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        hosts.cluster.sql(leader, "create table chaos (row bigint)").unwrap();
        let pair = Self { hosts, record: Arc::new(Record::new()), witness_link: Impairment::NONE };
        pair.configure(&of_init.replace('\n', " "));
        let members = Vec::from([0, 1].map(|host| (pair.hosts.cluster.testbed.address(host), POSTGRES_PORT)));
        for host in 0..2 {
            let client = Client::new(host, pair.record.clone(), members.clone(), Target::Member(host)).slowly();
            pair.hosts.cluster.client_machine().start(client.work());
        }
        pair
    }

    pub fn configure(&self, settings: &str) {
        if !settings.is_empty() {
            self.hosts.succeeds(0, &format!("tamadactl edit-config --force {settings}"));
        }
    }

    pub fn stop_writing(&self) {
        self.record.close();
    }

    /// Waits until commits are acknowledged, the standby is synchronous, and the lease has been renewed since.
    pub fn settled(&self) -> Primary {
        let since = self.record.now();
        wait("a commit", || self.record.first_acknowledged_since(since));
        let host = usize::from(self.hosts.wait_for_replicas(0, 1) == "db2");
        pause(Duration::from_secs(1));
        Primary { host, postmaster: self.hosts.cluster.postmaster(host) }
    }

    pub fn set_witness_link(&mut self, link: Impairment) {
        self.witness_link = link;
        self.hosts.cluster.testbed.impair(WITNESS, link);
    }

    /// Returns when the outage has ended.
    pub fn interrupt(&self, outage: Outage, primary: usize, length: Duration) {
        let testbed = &self.hosts.cluster.testbed;
        let cut = if outage == Outage::Switch { vec![0, 1, WITNESS] } else { vec![primary] };
        let frozen = match outage {
            Outage::PrimarysHost => sharing_network_with(testbed.machine(primary).thread_id()),
            Outage::PrimarysLink | Outage::Switch => Vec::new(),
        };
        let began = clock();
        cut.iter().for_each(|host| testbed.impair(*host, DEAD));
        frozen.iter().for_each(|process| process.signal(Signal::STOP));
        pause(length.saturating_sub(began.elapsed()));
        cut.iter().for_each(|host| {
            testbed.impair(*host, if *host == WITNESS { self.witness_link } else { Impairment::NONE })
        });
        frozen.iter().for_each(|process| process.signal(Signal::CONT));
    }

    /// Cuts a host's power. Returns for how long writes stood.
    pub fn lose(&mut self, host: usize) -> Duration {
        self.hosts.cluster.testbed.impair(host, DEAD);
        let since = self.record.now();
        self.hosts.cluster.kill_host(host);
        wait("a commit", || self.record.first_acknowledged_since(since)) - since
    }

    /// Returns the time until the host is a synchronous standby.
    pub fn bring_back(&mut self, host: usize) -> Duration {
        let began = clock();
        self.hosts.cluster.testbed.impair(host, Impairment::NONE);
        self.hosts.start(host);
        self.hosts.wait_for_replicas(1 - host, 1);
        began.elapsed()
    }

    /// Returns the longest time without a commit.
    pub fn switch_over(&self, primary: usize) -> Duration {
        let since = self.record.now();
        self.hosts.switch_over(primary);
        self.settled();
        crate::chaos::checker::longest_gap(self.record.writes().iter().filter(|write| write.sent_at >= since))
    }

    /// Fails unless the primary has every acknowledged row.
    pub fn check_rows(&self) {
        self.check_rows_of(&self.record);
    }

    /// The same for other clients.
    pub fn check_rows_of(&self, record: &Record) {
        let writes = record.writes();
        let rows = self.hosts.cluster.sql(self.settled().host, "select row from chaos").unwrap();
        let rows: std::collections::BTreeSet<u64> = rows.lines().map(|row| row.parse().unwrap()).collect();
        let lost = writes.iter().filter(|write| write.acknowledged().is_some() && !rows.contains(&write.row)).count();
        assert_eq!(lost, 0, "acknowledged rows are lost");
    }

    pub fn doctor(&self) -> String {
        self.hosts.run(0, "tamadactl doctor").unwrap_or_else(|findings| findings)
    }
}
