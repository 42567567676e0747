//! Clusters from `tamada init` in two sites, with a witness in a third.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::Value;

use super::hosts::Hosts;
use crate::cluster::{LIMIT, poll_for, wait};
use crate::sql::Session;
use crate::testbed::Testbed;
use crate::testbed::cable::Impairment;
use crate::testbed::namespaces::with_machines;

fn wait_for_output(hosts: &Hosts, host: usize, command: &str, text: &str) {
    let mut last = String::new();
    let found = poll_for(LIMIT, || {
        last = hosts.run(host, command).unwrap_or_else(|output| output);
        last.find(text)
    });
    assert!(found.is_some(), "{command} does not print {text}:\n{last}");
}

#[test]
fn a_running_cluster_gets_sites_and_switches_back_once() {
    Hosts::with_a_past(|hosts| {
        let prints = |command: &str, text| wait_for_output(&hosts, 2, &format!("tamadactl {command}"), text);
        let old = usize::from(hosts.wait_for_replicas(0, 1) == "db2");
        for (host, site) in [(old, "east"), (1 - old, "west")] {
            hosts.succeeds(host, &format!("echo 'site: {site}' >> /etc/tamada/tamada.yml"));
            hosts.reload(host);
        }
        let settings = "-s ttl=30 -s synchronous_cross_site=remote_only -s 'voter_sites.east=[witness]'";
        hosts.succeeds(2, &format!("tamadactl edit-config --force {settings}"));
        prints("doctor", "if site east were lost, 1 of 3 DCS voters would be left");

        let settings = format!("-s preferred_leader=db{} -s switchback_after=1h", 2 - old);
        hosts.succeeds(2, &format!("tamadactl edit-config --force {settings}"));
        prints("why", "it must stay healthy for");
        hosts.succeeds(2, "tamadactl edit-config --force -s switchback_after=1");
        prints("list --site west", "Leader");
        prints("switchover --force --site east", "Successfully switched over");
        prints("why", "switchback-suspended");
        prints("list --site east", "Leader");
    });
}

const NAMES: [&str; 5] = ["a1", "a2", "b1", "b2", "witness"];
/// The hosts of the sites a, b and c.
const SITES: [&[usize]; 3] = [&[0, 1], &[2, 3], &[4]];
const WITNESS_SITE: usize = 2;

struct ThreeSites {
    hosts: Hosts,
    next_row: AtomicU64,
    acknowledged: Mutex<Vec<u64>>,
}

impl ThreeSites {
    /// The cluster has changed its settings, and switched over to its other site.
    fn run(settings: &str, test: fn(Self)) {
        with_machines(|| {
            let Ok(testbed) = Testbed::with_impairments(NAMES.len() + 2) else {
                return tamada_testing::skip("cannot create TAP devices");
            };
            let mut hosts = Hosts::on(testbed, NAMES.len());
            hosts.succeeds(
                0,
                "tamada init --name main a1=10.0.0.1 a2=10.0.0.2 b1=10.0.0.3 b2=10.0.0.4 --witness 10.0.0.5 \
                 --site a=a1,a2 --site b=b1,b2 --site c=witness",
            );
            NAMES.into_iter().enumerate().for_each(|(host, name)| hosts.set_up(host, name));
            let sites = Self { hosts, next_row: AtomicU64::new(0), acknowledged: Mutex::default() };
            sites.settled_leader();
            sites.configure(
                0,
                &format!("-s ttl=10 -s retry_timeout=4 -s synchronous_cross_site=remote_only {settings}"),
            );
            sites.heal();
            let first = sites.settled_leader();
            sites.sql(first, "create table t (n bigint)").unwrap();
            let timed = sites.hosts.succeeds(first, r"psql -Xq -c '\timing' -c 'insert into t values (1000000)'");
            let millis: f64 = timed.split_whitespace().find_map(|word| word.parse().ok()).unwrap();
            assert!(millis >= 40.0, "a commit crosses the link and back: {timed}");
            sites.hosts.switch_over_with(0, &format!("--site {}", ["b", "a"][first / 2]));
            assert_ne!(sites.settled_leader() / 2, first / 2);
            test(sites);
        });
    }

    fn configure(&self, host: usize, settings: &str) {
        wait(settings, || self.hosts.run(host, &format!("tamadactl edit-config --force {settings}")).ok());
    }

    /// A packet between two sites passes two cables, and so takes 20 ms.
    fn heal(&self) {
        let testbed = &self.hosts.cluster.testbed;
        testbed.heal_network();
        for site in SITES {
            testbed.impair_site(site, Impairment { delay: Duration::from_millis(10), ..Impairment::NONE });
        }
    }

    /// The leader, once all members stream and exactly those in the other site are synchronous.
    fn settled_leader(&self) -> usize {
        wait("the remote members are the quorum standbys", || {
            let members: Vec<Value> = serde_json::from_str(&self.hosts.run(4, "tamadactl list -f json").ok()?).ok()?;
            let leader = members.iter().position(|member| member["Role"] == "Leader")?;
            let follows = |member: &&Value| {
                let role = if member["Site"] == members[leader]["Site"] { "Replica" } else { "Quorum Standby" };
                member["Role"] == role && member["State"] == "streaming" && member["TL"] == members[leader]["TL"]
            };
            (members.iter().filter(follows).count() == 3).then_some(leader)
        })
    }

    fn sql(&self, host: usize, sql: &str) -> Result<String, String> {
        self.hosts.try_sql_in(host, Session { timeout: Some(Duration::from_secs(5)), ..Session::DEFAULT }, &[sql])
    }

    fn write(&self, host: usize) -> bool {
        let row = self.next_row.fetch_add(1, Ordering::Relaxed);
        let result = self.sql(host, &format!("insert into t values ({row})"));
        result.map(|_| self.acknowledged.lock().unwrap().push(row)).is_ok()
    }

    fn writable(&self, hosts: &[usize]) -> usize {
        wait("a commit is acknowledged", || hosts.iter().copied().find(|host| self.write(*host)))
    }

    /// Cuts the links between `site` and the `others` for longer than `ttl`, while a client writes on the leader's host.
    fn cut(&self, site: usize, others: &[usize]) {
        eprintln!("cutting site {site} from {others:?}");
        let (leader, testbed, is_over) = (self.settled_leader(), &self.hosts.cluster.testbed, AtomicBool::new(false));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                poll_for(LIMIT, || {
                    self.write(leader);
                    is_over.load(Ordering::Relaxed).then_some(())
                })
            });
            self.writable(&[leader]);
            for &far in others.iter().flat_map(|other| SITES[*other]) {
                for &near in SITES[site] {
                    testbed.cut(near, far);
                    testbed.cut(far, near);
                }
            }
            poll_for(Duration::from_secs(12), || None::<()>);
            is_over.store(true, Ordering::Relaxed);
        });
    }

    /// The site is cut off first, so that a primary in it has time to acknowledge what it should not.
    fn lose(&mut self, site: usize) {
        self.cut(site, &[(site + 1) % 3, (site + 2) % 3]);
        for &host in SITES[site] {
            match site {
                WITNESS_SITE => self.hosts.cluster.kill_agent(host),
                _ => self.hosts.cluster.kill_host(host),
            }
        }
    }

    fn recover(&mut self, killed: &[usize]) {
        self.heal();
        killed.iter().for_each(|host| self.hosts.start(*host));
        let rows = wait("the rows", || self.sql(self.settled_leader(), "table t").ok());
        let rows: Vec<u64> = rows.lines().map(|row| row.parse().unwrap()).collect();
        assert_eq!(self.acknowledged.lock().unwrap().iter().find(|row| !rows.contains(row)), None);
    }
}

#[test]
#[ignore = "make test-all"]
fn each_site_is_lost() {
    ThreeSites::run("", |mut sites| {
        wait_for_output(&sites.hosts, 4, "tamadactl doctor", "would survive the loss of any one of a, b, c");
        let old = sites.settled_leader();
        sites.hosts.cluster.kill_host(old);
        assert_eq!(sites.writable(&[0, 1, 2, 3]), old ^ 1, "the failover stays in the site");
        sites.recover(&[old]);
        sites.configure(old, &format!("-s preferred_leader={} -s switchback_after=1", NAMES[old]));
        wait("the switchback within the site", || (sites.settled_leader() == old).then_some(()));
        // The second time, the site has the synchronous standbys.
        for lost in [old / 2, old / 2, WITNESS_SITE] {
            sites.lose(lost);
            let survivor = sites.writable(SITES[1 - old / 2]);
            let finding = format!("site {} is down", ["a", "b", "c"][lost]);
            wait_for_output(&sites.hosts, survivor, "tamadactl doctor", &finding);
            sites.recover(SITES[lost]);
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn a_named_switchover_and_a_rolling_restart_stay_in_the_site() {
    ThreeSites::run("", |sites| {
        let first = sites.settled_leader();
        sites.hosts.switch_over_with(0, &format!("--candidate {}", NAMES[first ^ 1]));
        assert_eq!(sites.settled_leader(), first ^ 1);
        sites.configure(0, "-p max_connections=150");
        sites.hosts.succeeds(0, "tamadactl restart --rolling --force");
        assert_eq!(sites.settled_leader(), first);
    });
}

#[test]
#[ignore = "make test-all"]
fn each_link_is_cut() {
    ThreeSites::run("", |mut sites| {
        for site in 0..3 {
            sites.cut(site, &[(site + 1) % 3]);
            let leader = sites.writable(&[0, 1, 2, 3]);
            if site == 0 {
                assert_eq!(sites.sql(leader, "show synchronous_standby_names").unwrap().trim(), "");
            }
            sites.recover(&[]);
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn in_strict_mode_one_site_alone_acknowledges_nothing() {
    ThreeSites::run("-s synchronous_mode_strict=true -s fast_failover=true", |mut sites| {
        let lost = sites.settled_leader() / 2;
        let survivors = SITES[1 - lost];
        sites.lose(lost);
        wait_for_output(&sites.hosts, survivors[0], "tamadactl why", "as synchronous_cross_site requires");
        assert!(survivors.iter().all(|host| !sites.write(*host)));
        sites.configure(survivors[0], "-s synchronous_cross_site=prefer_remote");
        sites.writable(survivors);
        sites.recover(SITES[lost]);
    });
}
