//! Short outages and a poor link to the witness. Neither may stop the primary, within the limits of the manual's table.

mod measure;
pub mod pair;

use std::time::Duration;

use fastrand::Rng;

use crate::cluster::wait;
use crate::testbed::cable::Impairment;
use pair::{DEAD, Outage, Pair, distant, pause};

/// A row of the table in `docs/operate/safety-and-speed.md`.
struct Advice {
    /// Empty for the timeouts of `tamada init`.
    settings: &'static str,
    outlasts: Duration,
    witness_ms: u64,
    /// The longest that a lost primary may cost, in the median.
    costs: Duration,
}

const TTL_3: Advice = Advice {
    settings: "-s ttl=3 -s retry_timeout=1",
    outlasts: Duration::from_millis(1500),
    witness_ms: 150,
    costs: Duration::from_millis(3500),
};
const TTL_5: Advice = Advice {
    settings: "-s ttl=5 -s retry_timeout=2",
    outlasts: Duration::from_secs(2),
    witness_ms: 250,
    costs: Duration::from_secs(5),
};
const OF_INIT: Advice =
    Advice { settings: "", outlasts: Duration::from_secs(3), witness_ms: 300, costs: Duration::from_secs(6) };
const TTL_10: Advice = Advice {
    settings: "-s ttl=10 -s retry_timeout=4",
    outlasts: Duration::from_secs(3),
    witness_ms: 450,
    costs: Duration::from_secs(10),
};
const TTL_20: Advice = Advice {
    settings: "-s ttl=20 -s retry_timeout=5",
    outlasts: Duration::from_secs(8),
    witness_ms: 450,
    costs: Duration::from_secs(20),
};

/// The outages are half a second shorter than the table's, which leaves that time to a busy machine.
#[test]
fn a_new_clusters_primary_outlasts_short_outages() {
    Pair::with(OF_INIT.settings, |pair| {
        let primary = pair.settled();
        for outage in Outage::ALL {
            pair.interrupt(outage, primary.host, OF_INIT.outlasts - Duration::from_millis(500));
            assert_eq!(pair.settled(), primary, "{outage:?}");
        }
    });
}

#[test]
fn a_distant_witness_gives_a_failover_and_doctor_names_one_that_is_too_far() {
    Pair::with(TTL_10.settings, |mut pair| {
        let primary = pair.settled();
        pair.set_witness_link(distant(600));
        wait("doctor names the link", || pair.doctor().find("to the voter witness takes"));
        pair.set_witness_link(distant(350));
        wait("doctor accepts the link", || {
            pair.hosts
                .run(0, "tamadactl doctor --all")
                .unwrap_or_else(|findings| findings)
                .find("every member reaches the DCS")
        });
        // The Raft leader is the harder one to lose.
        let leads_store = format!("Leader: {}:", pair.hosts.cluster.testbed.address(primary.host));
        if !pair.hosts.succeeds(0, "tamadactl store status").contains(&leads_store) {
            pair.switch_over(primary.host);
        }
        pair.lose(pair.settled().host);
    });
}

fn random_link(rng: &mut Rng) -> Impairment {
    match rng.u8(..7) {
        0 => Impairment::NONE,
        1 => DEAD,
        2 => distant(rng.u64(40..400)),
        3 => Impairment { loss: 0.02 + rng.f64() / 4.0, ..distant(rng.u64(..200)) },
        4 => Impairment { longest_frame: [590, 1434][rng.usize(..2)], ..Impairment::NONE },
        // A full queue.
        5 => Impairment { loss: 0.1, jitter: Duration::from_millis(300), ..distant(rng.u64(600..3000)) },
        _ => Impairment { jitter: Duration::from_millis(200), ..Impairment::NONE },
    }
}

/// Each round gives the witness another link, and then has an outage, an election in the store, or a switchover.
fn mix_faults(advice: &Advice) {
    let number = |name, default| std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default);
    let (seed, minutes) = (number("TAMADA_CHAOS_SEED", fastrand::u64(..1_000_000)), number("TAMADA_CHAOS_MINUTES", 1));
    Pair::with(advice.settings, |mut pair| {
        let (mut rng, began, mut rounds) = (Rng::with_seed(seed), crate::cluster::clock(), 0);
        let mut primary = pair.settled();
        while began.elapsed() < Duration::from_secs(minutes * 60) {
            // The witness may win this election, with the last round's link or with a good one.
            if rng.bool() {
                if rng.bool() {
                    pair.set_witness_link(Impairment::NONE);
                    pause(Duration::from_secs(1));
                }
                pair.interrupt(Outage::PrimarysLink, rng.usize(..2), Duration::from_secs(1));
            }
            let link = random_link(&mut rng);
            pair.set_witness_link(link);
            let is_one_way = rng.u8(..6) == 0;
            (0..2).filter(|_| is_one_way).for_each(|host| pair.hosts.cluster.testbed.cut(host, pair::WITNESS));
            pause(Duration::from_millis(rng.u64(1000..4000)));
            let outage = Outage::ALL.get(rng.usize(..4)).copied();
            let round =
                format!("seed {seed}, round {rounds}: {outage:?}; the witness has {link:?}, one way: {is_one_way}");
            assert_eq!(pair.settled(), primary, "before the outage of {round}");
            match outage {
                Some(outage) => pair.interrupt(outage, primary.host, advice.outlasts.mul_f64(1.0 - rng.f64().powi(3))),
                None => {
                    let gap = pair.switch_over(primary.host);
                    assert!(gap < Duration::from_secs(3), "a switchover took {gap:?} in {round}");
                    primary = pair.settled();
                }
            }
            assert_eq!(pair.settled(), primary, "{round}");
            (0..2).for_each(|host| pair.hosts.cluster.testbed.reconnect(host, pair::WITNESS));
            rounds += 1;
        }
        pair.check_rows();
        eprintln!("seed {seed}: {rounds} rounds without a stop, with the settings {:?}", advice.settings);
    });
}

#[test]
#[ignore = "make chaos"]
fn mixed_faults_at_ttl_3() {
    mix_faults(&TTL_3);
}

#[test]
#[ignore = "make chaos"]
fn mixed_faults_at_ttl_5() {
    mix_faults(&TTL_5);
}

#[test]
#[ignore = "make chaos"]
fn mixed_faults_on_a_new_cluster() {
    mix_faults(&OF_INIT);
}
