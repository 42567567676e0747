//! Measures the manual's table of timeouts, and an idle witness's writes: `make chaos SCENARIO=timeouts`.

use std::time::Duration;

use super::pair::{Outage, Pair, WITNESS, distant, pause};
use super::{Advice, OF_INIT, TTL_3, TTL_5, TTL_10, TTL_20};
use crate::init::hosts::Hosts;
use crate::testbed::Testbed;
use crate::testbed::disk::Disk;

const OUTAGES: u32 = 20;
const LOSSES: u32 = 7;
const IDLE_TIME: Duration = Duration::from_secs(300);

/// Prints the median times for which writes stand, and until the host is a synchronous standby again. Returns the first.
fn losses(pair: &mut Pair, what: &str, loses_primary: bool, count: u32) -> Duration {
    let (mut gaps, mut returns): (Vec<_>, Vec<_>) = (0..count)
        .map(|_| {
            let host = pair.settled().host ^ usize::from(!loses_primary);
            // The cost depends on the time since the lock's last renewal.
            pause(Duration::from_millis(fastrand::u64(..3000)));
            (pair.lose(host), pair.bring_back(host))
        })
        .unzip();
    gaps.sort();
    returns.sort();
    let (middle, last) = (gaps.len() / 2, gaps.len() - 1);
    eprintln!("{what}: {:.2?} (at most {:.2?}), back in {:.1?}", gaps[middle], gaps[last], returns[middle]);
    gaps[middle]
}

fn measure_outages(advice: &Advice, count: u32) {
    Pair::with(advice.settings, |pair| {
        let mut stops = Vec::new();
        for outage in Outage::ALL {
            for trial in 0..count {
                let primary = pair.settled();
                pause(Duration::from_millis(fastrand::u64(..1000)));
                pair.interrupt(outage, primary.host, advice.outlasts);
                stops.extend((pair.settled() != primary).then_some((outage, trial)));
            }
        }
        let alone =
            [0, 1].map(|host| pair.hosts.cluster.log(host).matches("synchronous_standby_names to None").count());
        eprintln!(
            "[{}] {count} outages of {:?} of each kind; the standby was dropped {alone:?} times",
            advice.settings, advice.outlasts
        );
        assert_eq!(stops, []);
        pair.check_rows();
    });
}

fn measure_losses(advice: &Advice, count: u32) {
    Pair::with(advice.settings, |mut pair| {
        let row = format!("[{}]", advice.settings);
        let near = losses(&mut pair, &format!("{row} lost primary"), true, count);
        // A standby that is lost again and again is made to wait before it becomes synchronous.
        losses(&mut pair, &format!("{row} lost standby"), false, 3);
        let distances = std::collections::BTreeSet::from([150, advice.witness_ms]);
        let far = Vec::from_iter(distances.into_iter().map(|distance| {
            pair.set_witness_link(distant(distance));
            losses(&mut pair, &format!("{row} lost primary, witness at {distance} ms"), true, count)
        }));
        pair.check_rows();
        assert!(near <= advice.costs && far[0] <= near + Duration::from_secs(3), "{row}: {near:?}, and {far:?}");
    });
}

macro_rules! rows {
    ($($name:ident: $advice:expr, $outages:expr, $losses:expr;)*) => {$(
        mod $name {
            use super::*;

            #[test]
            #[ignore = "make chaos"]
            fn outages() {
                measure_outages(&$advice, $outages);
            }

            #[test]
            #[ignore = "make chaos"]
            fn losses() {
                measure_losses(&$advice, $losses);
            }
        }
    )*};
}

rows! {
    ttl_3: TTL_3, OUTAGES, LOSSES;
    ttl_5: TTL_5, OUTAGES, LOSSES;
    of_init: OF_INIT, OUTAGES, LOSSES;
    ttl_10: TTL_10, OUTAGES, LOSSES - 2;
    ttl_20: TTL_20, OUTAGES / 2, LOSSES - 4;
}

#[test]
#[ignore = "make chaos"]
fn fast_failover() {
    Pair::with("-s fast_failover=true", |mut pair| {
        losses(&mut pair, "[fast_failover] lost primary", true, LOSSES * 2 + 1);
        losses(&mut pair, "[fast_failover] lost standby", false, 3);
        pair.set_witness_link(distant(150));
        losses(&mut pair, "[fast_failover] lost primary, witness at 150 ms", true, LOSSES);
        pair.check_rows();
    });
}

/// The witness has an ext4 file system of its own, whose loop device counts what it is asked to write.
#[test]
#[ignore = "make chaos"]
fn idle_witness() {
    let hosts = Hosts::on(Testbed::separate_machines(5), 3);
    let at = hosts.home(WITNESS).join("tamada");
    let _disk = hosts.cluster.testbed.machine(WITNESS).run(move || Disk::mount(&at)).expect("root and loop devices");
    let pair = Pair::start(hosts);
    pair.stop_writing();
    // The fields for sectors written and for flushes, as the kernel's Documentation/block/stat.rst lists them.
    let counts = || {
        let stat = pair.hosts.succeeds(WITNESS, "cat /sys/dev/block/$(mountpoint -d tamada)/stat");
        [6, 15].map(|field| stat.split_whitespace().nth(field).unwrap().parse::<u64>().unwrap())
    };
    pause(Duration::from_secs(30));
    let before = counts();
    pause(IDLE_TIME);
    let after = counts();
    let [sectors, flushes] = [0, 1].map(|field| (after[field] - before[field]) * 86_400 / IDLE_TIME.as_secs());
    eprintln!("an idle witness writes {:.2} GB a day, in {flushes} flushes", sectors as f64 * 512.0 / 1e9);
    assert!(flushes > 0, "the store is not on that disk");
}
