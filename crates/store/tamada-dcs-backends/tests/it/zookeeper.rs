//! The backend against real ZooKeeper servers.

mod access;
mod conformance;
mod ensemble;
mod exhibitor;
mod nodes;
mod pool;
mod relay;
mod sessions;
mod support;

use tamada_testing::servers::ZooKeeperServer;

/// A JVM is slow to start, so these checks share one. Each has its own scope.
#[tokio::test]
async fn checks_on_one_server() {
    let server = ZooKeeperServer::start_with(1, "minSessionTimeout=3000\nmaxSessionTimeout=60000");
    tokio::join!(
        access::digest_acls_keep_others_out(&server),
        access::sasl_acls_keep_others_out(&server),
        access::errors_name_the_setting(&server),
        exhibitor::servers_are_discovered_and_refreshed(&server),
        nodes::the_layout_is_patronis_under_a_chroot(&server),
        nodes::a_takeover_spares_the_next_leaders_lock(&server),
        nodes::a_delayed_swap_spares_a_recreated_key(&server),
        nodes::an_unwritable_status_does_not_cost_the_lock(&server),
        sessions::the_negotiated_timeout_is_granted(&server),
        sessions::dead_and_silent_servers_are_skipped(&server),
        sessions::a_lost_connection_keeps_lock_and_watch(&server),
    );
    // This one counts all sessions of the server.
    sessions::a_short_lived_client_leaves_no_session(&server);
}
