//! The DCS conformance checks for late writes and for a failing server, on a voter process.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Fault, Guarantees, Server, times};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_dcs_backends::embedded::Embedded;
use tamada_model::DcsScope;
use tamada_raft::Client;

use super::voters::{Setup, Voters, security};

struct SingleVoter {
    voters: Arc<Mutex<Voters>>,
    address: SocketAddr,
}

impl SingleVoter {
    fn start(name: &str) -> Arc<Self> {
        let mut voters = Voters::on_loopback(name, 1);
        voters.start_all();
        let address = voters.address(0).parse().expect("an IP address and a port");
        Arc::new(Self { voters: Arc::new(Mutex::new(voters)), address })
    }

    /// The clients keep running meanwhile.
    fn change(&self, change: impl FnOnce(&mut Voters) + Send + 'static) -> BoxFuture<'_, ()> {
        let voters = self.voters.clone();
        let changed = tokio::task::spawn_blocking(move || change(&mut voters.lock().expect("no change has failed")));
        Box::pin(async { changed.await.expect("the change succeeds") })
    }
}

impl Backend for SingleVoter {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        self.open_through(self.address, scope, member, ttl)
    }

    fn shortest_ttl(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn expiry_delay(&self) -> Duration {
        Duration::from_millis(500)
    }
}

impl Server for SingleVoter {
    fn address(&self) -> SocketAddr {
        self.address
    }

    fn open_through(&self, proxy: SocketAddr, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        let scope = DcsScope { base: format!("/service/{scope}"), name: member.into(), timeouts: times(ttl) };
        Arc::new(Embedded::open(Client::remote(vec![proxy.to_string()], security()), scope))
    }

    fn begin(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(move |voters| match fault {
            Fault::Frozen => voters.freeze(0),
            Fault::Killed => voters.kill(0),
            Fault::RestartedEmpty => {
                voters.kill(0);
                voters.lose_disk(0);
            }
            Fault::RefusingCredentials => {
                voters.kill(0);
                voters.configure(0, &Setup { password: "another password", ..voters.setup(0) });
                voters.start(0);
                crate::cluster::wait("the voter listens", || std::net::TcpStream::connect(voters.address(0)).ok());
            }
        })
    }

    fn end(&self, fault: Fault) -> BoxFuture<'_, ()> {
        self.change(move |voters| match fault {
            Fault::Frozen => voters.thaw(0),
            Fault::Killed | Fault::RestartedEmpty | Fault::RefusingCredentials => {
                voters.kill(0);
                voters.configure(0, &voters.setup(0));
                voters.start_all();
            }
        })
    }
}

fn block_on(checks: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts").block_on(checks);
}

#[test]
fn late_writes_to_a_voter_do_no_harm() {
    let voter = SingleVoter::start("late-writes");
    block_on(conformance::run_late_writes(voter.clone()));
}

#[test]
fn clients_recover_from_each_fault_of_a_voter() {
    let voter = SingleVoter::start("voter-faults");
    block_on(conformance::run_faults(voter.clone(), &Fault::ALL));
}
