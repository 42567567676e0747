//! The hosts for which the address `{members}` stands on this member.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{Cluster, MemberName, PostgresConfig};
use tamada_os::clock::Deadline;
use tamada_pg_client::hba::members::{Host, Hosts, PLACEHOLDER};

use super::Hba;
use crate::PgError;
use crate::job::CancelToken;

/// Three HA cycles of the source, at the default `loop_wait`.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(30);
const ADMISSION_RETRY: Duration = Duration::from_millis(500);
/// The SQLSTATE of a refusal by `pg_hba.conf`. A wrong password has another.
const NOT_ADMITTED: &str = "28000";

fn is_used(config: &PostgresConfig) -> bool {
    config.pg_hba.iter().chain(config.role_pg_hba.values()).flatten().any(|entry| entry.contains(PLACEHOLDER))
}

/// The host that each member has published, as of the last DCS read. If stale, `{members}` stands for the wrong hosts.
#[derive(Default)]
pub(super) struct MemberHosts(BTreeMap<MemberName, String>);

impl MemberHosts {
    /// Returns the hosts if they have changed. Without a roster the DCS may have lost its data, so no member is
    /// forgotten then.
    fn record(&mut self, cluster: &Cluster) -> Option<BTreeMap<MemberName, String>> {
        let mut hosts = cluster.hosts_by_member();
        for (name, host) in self.0.iter().filter(|_| cluster.roster.is_none()) {
            hosts.entry(name.clone()).or_insert_with(|| host.clone());
        }
        (std::mem::replace(&mut self.0, hosts) != self.0).then(|| self.0.clone())
    }
}

impl Hba {
    /// Returns whether the wanted `pg_hba.conf` may have changed.
    pub(crate) fn record_member_hosts(&self, cluster: &Cluster) -> bool {
        let Some(hosts) = self.hosts.with(|known| known.record(cluster)) else { return false };
        if !is_used(&self.config.get()) {
            return false;
        }
        for (name, host) in hosts.iter().filter(|(_, host)| Host::parse(host).is_none()) {
            tracing::warn!("member {name} gets no pg_hba rule: {host:?} is neither an IP address nor a host name");
        }
        true
    }

    /// This member counts before it has published its key.
    pub fn member_hosts(&self, config: &PostgresConfig) -> Hosts {
        self.hosts.with(|known| {
            known.0.values().chain([&config.connect_address.0]).filter_map(|host| Host::parse(host)).collect()
        })
    }

    /// The source of a clone admits a new member once it has read that member's key. The copy reports any other error.
    pub async fn await_admission(&self, host: &str, port: u16, cancel: &CancelToken) {
        let (deadline, mut is_logged) = (Deadline::after(ADMISSION_TIMEOUT), false);
        while is_used(&self.config.get()) && !deadline.has_passed() && !cancel.is_cancelled() {
            let error = self.connector.connect_replication_to(host, port).await.err();
            if !matches!(error, Some(PgError::Refused { sqlstate, .. }) if sqlstate == NOT_ADMITTED) {
                return;
            }
            if !std::mem::replace(&mut is_logged, true) {
                tracing::info!("waiting for {host} to add this member to its pg_hba.conf");
            }
            tokio::time::sleep(ADMISSION_RETRY).await;
        }
    }
}
