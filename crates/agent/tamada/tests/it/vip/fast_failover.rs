//! The virtual IP in a fast failover.

use super::{V4, configured_cluster, start, wait_until_served};
use crate::dcs::DcsKind;
use crate::fast_failover::{LONG_TTL, enable, isolate, successor};
use crate::testbed::namespaces::with_machines;

#[test]
fn the_address_moves_while_the_former_owners_lease_runs() {
    with_machines(|| {
        // Both hosts may have the address for a moment, so its owners are not watched.
        let (mut cluster, _) = configured_cluster(DcsKind::Embedded { witnesses: 1 }, 2, LONG_TTL);
        (0..2).for_each(|member| start(&mut cluster, member));
        let old = enable(&cluster, "quorum");
        wait_until_served(&cluster, V4, old);
        cluster.freeze_agent(old);
        isolate(&cluster, old, cluster.client_host());
        wait_until_served(&cluster, V4, successor(&cluster, old));
    });
}
