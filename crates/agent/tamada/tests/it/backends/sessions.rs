//! Consul ends the members' sessions and creates no new ones for a while, as when their Consul agents restart.

use tamada_testing::servers::ConsulServer;

use super::{configured, wait_until_tamadactl_lists};
use crate::cluster::{Timing, wait};

#[test]
fn the_primary_outlasts_the_end_of_its_consul_session() {
    let timing = Timing { ttl: 90, loop_wait: 1, retry_timeout: 4 };
    let mut cluster = configured(|| Box::new(ConsulServer::start()), 2, timing);
    cluster.start_all();
    let leader = cluster.wait_for_cluster(1);
    wait_until_tamadactl_lists(&cluster, leader);
    let started = cluster.sql(leader, "select pg_postmaster_start_time()");
    let logged = cluster.log(leader).len();

    cluster.dcs.server().end_sessions();
    wait("an attempt to take the lock fails", || cluster.log(leader)[logged..].find("could not be taken"));
    cluster.sql(leader, "create table t ()").expect("the primary is writable");
    cluster.dcs.server().refuse_credentials();
    cluster.dcs.server().accept_credentials();

    wait_until_tamadactl_lists(&cluster, leader);
    assert_eq!(cluster.sql(leader, "select pg_postmaster_start_time()"), started);
    let (events, _) = cluster.ctl(leader, &["events"]);
    assert!(!events.contains("leader-interrupted"), "{events}");
}
