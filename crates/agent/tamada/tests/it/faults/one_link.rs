//! A voter that is cut off from the Raft leader only, and serves its clients through the third voter.

use std::time::Duration;

use bytes::Bytes;
use tamada_raft::{Consistency, Keys, Op, Previous, Put, Range, Submitted, Txn, Update};

use super::voters::Voters;
use crate::cluster::wait;
use crate::testbed::namespaces::with_machines;

/// Only guards against a hanging test.
const TIMEOUT: Duration = Duration::from_secs(20);
const KEY: Bytes = Bytes::from_static(b"key");

#[test]
fn a_voter_that_is_cut_off_from_the_leader_relays_each_write_once() {
    with_machines(|| {
        let mut voters = Voters::on_separate_machines("one-link", 3);
        voters.start_all();
        for (outgoing, incoming) in [(true, true), (true, false), (false, true)] {
            let leader = voters.wait_for_healthy();
            let (cut_off, term) = ((leader + 1) % 3, voters.wait_for_status(leader).term);
            assert!(matches!(put(&voters, cut_off), Submitted::Done(_)));
            if outgoing {
                voters.cut(cut_off, leader);
            }
            if incoming {
                voters.cut(leader, cut_off);
            }
            // This write may be sent before the voter notices the cut.
            assert!(matches!(put(&voters, cut_off), Submitted::Done(_) | Submitted::Indeterminate(_)));

            let before = version(&voters, cut_off, Consistency::Linearizable);
            for _ in 0..5 {
                let result = put(&voters, cut_off);
                assert!(matches!(result, Submitted::Done(_)), "{result:?}");
            }
            assert_eq!(version(&voters, cut_off, Consistency::Linearizable), before + 5);
            let revision = voters.wait_for_status(leader).revision;
            assert_eq!(version(&voters, cut_off, Consistency::AtLeast(revision)), before + 5);

            let status =
                wait("the voter reports the cut", || voters.status(cut_off).filter(|status| status.is_cut_off));
            assert!(status.warnings[0].contains("sends requests through other voters"), "{:?}", status.warnings);
            assert_eq!((voters.leader_of(leader), voters.wait_for_status(leader).term), (Some(leader), term));
            voters.heal_network();
        }
    });
}

fn put(voters: &Voters, through: usize) -> Submitted {
    let put = Put { key: KEY, value: Update::Set(Bytes::new()), lease: Update::Set(0), previous: Previous::Omit };
    let (client, txn) = (voters.client_of(through), Txn { then: vec![Op::Put(put)], ..Txn::default() });
    voters.outside.block_on(async move { client.submit(txn, TIMEOUT).await })
}

/// How often the key was written.
fn version(voters: &Voters, through: usize, consistency: Consistency) -> u64 {
    let (client, range) = (voters.client_of(through), Range::of(Keys::One(KEY)));
    let read = voters.outside.block_on(async move { client.read(vec![range], consistency, TIMEOUT).await });
    read.expect("the voter relays reads").ranges.remove(0).expect("the present is not compacted").kvs[0].version
}
