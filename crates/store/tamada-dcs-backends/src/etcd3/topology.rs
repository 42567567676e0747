//! Keeps the list of endpoints current: from SRV records before connecting, and from etcd's member list afterwards.

use std::time::Duration;

use tamada_etcd_proto::MemberListRequest;
use tamada_model::Mono;
use tamada_net::tls::{Reloading, TlsClient};
use tamada_os::clock::{Deadline, mono};
use tamada_os::locked;
use tracing::debug;

use super::client::Client;
use crate::etcd_shared::discovery::Search;
use crate::etcd_shared::{configured, http_options};
use crate::http::Endpoint;

/// The member list is refreshed after this many ttl periods.
const MEMBERS_EVERY_TTLS: u32 = 10;
/// SRV records are looked up again for a new connection, but at most at this interval.
const SRV_EVERY: Duration = Duration::from_secs(60);

/// When the endpoints were last refreshed.
#[derive(Default)]
pub struct DiscoveryState {
    /// The last request for the member list. Cleared when a node fails, so that it is repeated soon.
    pub members: Option<Mono>,
    /// A request for the member list is in flight.
    fetching_members: bool,
    /// The last successful SRV lookup.
    srv: Option<Mono>,
}

/// The TLS configuration for a new connection. Renewed certificates need no restart.
pub(super) async fn load_tls(tls: &Reloading<TlsClient>, share: Deadline) -> Result<TlsClient, String> {
    share.limit(tls.get()).await.ok_or("timed out reading the certificate files")?.map_err(|e| e.to_string())
}

impl Client {
    /// Updates the endpoints from SRV records, if `srv` is configured. A failure is an error only if no endpoint is
    /// known.
    pub(super) async fn find_nodes(&self, share: Deadline) -> Result<(), String> {
        let Some((domain, suffix)) = &self.config.endpoints.srv else { return Ok(()) };
        if locked(&self.discovery).srv.is_some_and(|at| mono().since(at) < SRV_EVERY) {
            return Ok(());
        }
        let limit = Deadline::after(share.left() / 2);
        let client = crate::http::Client::new(http_options(&self.config));
        let search = Search { dns: &self.dns, client: &client, limit };
        match search.nodes(domain, suffix.as_deref()).await {
            Ok(mut nodes) => {
                locked(&self.discovery).srv = Some(mono());
                nodes.extend(configured(&self.config));
                locked(&self.endpoints).configure(nodes);
                Ok(())
            }
            Err(reason) if locked(&self.endpoints).current().is_none() => Err(reason),
            Err(reason) => {
                debug!("could not discover etcd: {reason}");
                Ok(())
            }
        }
    }

    /// Runs in the background, so that it takes no time from the current call's deadline.
    pub(super) fn refresh_members_if_due(&self) {
        let every = self.times().ttl * MEMBERS_EVERY_TTLS;
        let now = mono();
        let mut state = locked(&self.discovery);
        let is_known = state.members.is_some_and(|at| now.since(at) < every);
        if self.config.fixed_endpoints || is_known || state.fetching_members {
            return;
        }
        state.members = Some(now);
        state.fetching_members = true;
        if let Some(client) = self.myself.upgrade() {
            tokio::spawn(async move { client.refresh_members().await });
        }
    }

    async fn refresh_members(&self) {
        let deadline = Deadline::after(self.times().retry_timeout);
        match self.call_local(MemberListRequest {}, deadline).await {
            Ok(list) => {
                let voters = list.members.iter().filter(|member| !member.is_learner);
                locked(&self.endpoints).set_voters(voters.clone().count());
                let urls = voters.flat_map(|member| &member.client_urls);
                locked(&self.endpoints).set_members(urls.filter_map(|url| Endpoint::parse(url)).collect());
            }
            Err(error) => debug!("could not read etcd's member list: {}", error.into_error()),
        }
        locked(&self.discovery).fetching_members = false;
    }
}
