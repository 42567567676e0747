//! Gets the member key for an agent that is starting.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tamada_api::client::Client;
use tamada_api::server::Listener;
use tamada_config::CheckedConfig;
use tamada_dcs::{Dcs, DcsError, WriteResult};
use tamada_dcs_lock::name::{Expiry, Newcomer, Ownership, ServerRole, has_same_addresses};
use tamada_fence::data_dirs::patroni_of;
use tamada_model::{AgentId, Cluster, Code, DcsConfig, Duplicate, Member, MemberName, Mono};
use tamada_net::clock;
use tamada_postgres::RunningServer;

use super::{Name, Shared, address, agent_id, duplicates};
use crate::configuration::Configuration;
use crate::runtime::FatalError;

/// How long the agent waits for a response from a running member that has the same name.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Only a few small files are read, so a file system that takes longer is considered hung.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Claimant {
    agent: AgentId,
    /// Asks whether another agent runs under this name.
    client: Client,
    /// The member key at the last attempt, and since when it has been so.
    seen: Option<(Option<Arc<Member>>, Mono)>,
    /// This agent has waited for the lease of an agent at other addresses.
    has_succeeded_another: bool,
}

pub enum Attempt {
    /// The REST API's port is bound first, so that an agent that cannot start publishes nothing.
    Claimed(Name, Listener),
    /// Another agent may be alive under this name. The text says what this agent waits for.
    Waiting {
        message: String,
        /// An earlier agent has left a primary running.
        has_primary: bool,
    },
    /// The key has changed since it was read.
    Outdated,
    Unreachable(String),
}

impl Claimant {
    pub async fn new(checked: &CheckedConfig) -> Result<Self, FatalError> {
        let agent = inspect(&checked.postgres.data_dir, agent_id::new).await?;
        Ok(Self { agent, client: Client::for_agent(&checked.ctl), seen: None, has_succeeded_another: false })
    }

    pub fn reconfigure(&self, checked: &CheckedConfig) {
        self.client.configure(&checked.ctl);
    }

    /// Fails if another agent answers under this name. `limit` shortens the timeout of a request.
    pub async fn attempt(
        &mut self,
        dcs: &dyn Dcs,
        cluster: &Cluster,
        configuration: &Configuration,
        limit: impl Fn(Duration) -> Duration,
    ) -> Result<Attempt, FatalError> {
        let checked = configuration.checked();
        let (name, ttl) = (&checked.me.name, checked.settings.ttl);
        let own = Member { agent: Some(self.agent), ..configuration.setup().member_record() };
        let found = cluster.members.get(name);
        let (unchanged_for, was_rewritten) = self.observe(found);
        let found = found.map(Arc::as_ref);
        let server = inspect(&checked.postgres.data_dir, RunningServer::find).await?;
        let server = server.filter(|server| server.was_started_by_an_agent || checked.settings.pause);
        let newcomer = Newcomer {
            record: &own,
            server: server.map(|server| if server.is_standby { ServerRole::Standby } else { ServerRole::Primary }),
            is_lock_in_name: cluster.leader_name() == Some(name),
            unchanged_for,
            ttl,
            expiry: expiry(&checked.dcs),
        };
        if let Some(url) = running_namesake(&self.client, checked, cluster, limit(LIVENESS_TIMEOUT)).await {
            // A Patroni on this data directory is this member before its migration, and no second host.
            if patroni_of(&checked.postgres.data_dir).is_none() {
                duplicates::record(dcs, name, self.agent, address(&own), url).await;
                tracing::info!("Why: the agent at {url} answers under the same name [{}]", Code::DuplicateName);
                tracing::info!("Hint: {}", Duplicate::HINT);
            }
            return Err(FatalError::new(format!("Can't start; there is already a node named '{name}' running")));
        }
        if !newcomer.may_claim(found) {
            // A pod keeps its identity when it gets a new address.
            let is_elsewhere =
                found.is_some_and(|key| !has_same_addresses(&own, key)) && newcomer.expiry != Expiry::Never;
            self.has_succeeded_another |= is_elsewhere;
            let is_overdue = unchanged_for > 2 * ttl;
            if let Some(owner) = found.filter(|_| was_rewritten || (is_overdue && is_elsewhere)) {
                duplicates::record(dcs, name, self.agent, address(&own), address(owner)).await;
            }
            let has_primary = newcomer.server == Some(ServerRole::Primary);
            return Ok(Attempt::Waiting { message: wait_message(name, found, ttl, is_overdue), has_primary });
        }
        // While the earlier agent's server runs, its key stays true until the first HA cycle rewrites it.
        let record = match found.filter(|_| newcomer.server.is_some()) {
            Some(found) => Member { agent: own.agent, api_url: own.api_url, conn_url: own.conn_url, ..found.clone() },
            None => own,
        };
        let listener = Listener::bind(&checked.restapi).map_err(FatalError::new)?;
        let previous = found.map_or(record.agent, |found| found.agent);
        let replaces = match dcs.take_member(&record, previous, limit(checked.settings.retry_timeout)).await {
            WriteResult::Done(_) => record.agent,
            // A full DCS must not keep a standby down. The agent gets no lock until it has the key.
            WriteResult::Failed(DcsError::Refused(_)) => previous,
            WriteResult::Conflict => return Ok(Attempt::Outdated),
            WriteResult::Indeterminate(reason) => return Ok(Attempt::Unreachable(reason)),
            WriteResult::Failed(DcsError::Unreachable(reason)) => return Ok(Attempt::Unreachable(reason.text)),
        };
        duplicates::withdraw(dcs, cluster, name, self.agent).await;
        let was_vacant = found.is_none() && cluster.leader_name() != Some(name);
        let ownership = Mutex::new(Ownership::new(record, replaces, was_vacant.then(|| clock::now().mono)));
        let may_be_outdated = self.has_succeeded_another || self.was_refused(cluster, name);
        let shared =
            Shared { name: name.clone(), agent: self.agent, may_be_outdated, ownership, is_deleted: false.into() };
        Ok(Attempt::Claimed(Name(Arc::new(shared)), listener))
    }

    /// Whether this agent, or an earlier one on its data directory, was refused lately.
    fn was_refused(&self, cluster: &Cluster, name: &MemberName) -> bool {
        let is_own = |entry: &&Duplicate| entry.name == *name && entry.agent.instance == self.agent.instance;
        cluster.duplicates.iter().filter(is_own).any(|entry| entry.is_recent(clock::now().wall))
    }

    /// For how long the key has been unchanged, and whether an agent has written it since the last attempt.
    fn observe(&mut self, found: Option<&Arc<Member>>) -> (Duration, bool) {
        let now = clock::now().mono;
        let was_rewritten = self.seen.take_if(|(before, _)| before.as_ref() != found).is_some();
        (now.since(self.seen.get_or_insert_with(|| (found.cloned(), now)).1), was_rewritten)
    }
}

/// Reads the data directory on another thread, because its disk may hang.
pub async fn inspect<T: Send + 'static>(data_dir: &Path, read: fn(&Path) -> T) -> Result<T, FatalError> {
    let path = data_dir.to_owned();
    let result = tokio::time::timeout(INSPECT_TIMEOUT, tokio::task::spawn_blocking(move || read(&path))).await;
    let hung = |_| FatalError::new(format!("the data directory {} does not respond", data_dir.display()));
    result.map_err(hung)?.map_err(FatalError::new)
}

/// The `api_url` of another agent that answers under this name.
///
/// In failsafe mode a member runs on after its key has expired, so its address in `/failsafe` is tried too. That entry can
/// be old, and the address another member's by now.
async fn running_namesake<'c>(
    client: &Client,
    checked: &CheckedConfig,
    cluster: &'c Cluster,
    timeout: Duration,
) -> Option<&'c str> {
    let me = &checked.me;
    if let Some(owner) = cluster.member(&me.name) {
        let url = owner.api_url.as_deref()?;
        let liveness = format!("{}/liveness", url.trim_end_matches("/patroni"));
        return client.get(&liveness, timeout).await.is_ok().then_some(url);
    }
    let url = cluster.failsafe.as_ref().filter(|_| cluster.is_unlocked())?.get(&me.name)?;
    let status = tamada_wire::json::object(client.get(url, timeout).await.ok()?.body.as_ref())?;
    let identity = status.get("patroni")?;
    (identity["name"] == me.name.as_str() && identity["scope"] == me.scope).then_some(url)
}

fn wait_message(name: &MemberName, owner: Option<&Member>, ttl: Duration, is_overdue: bool) -> String {
    let holder =
        owner.map_or("the holder of the leader lock".to_owned(), |key| format!("the agent at {}", address(key)));
    match is_overdue {
        false => format!(
            "the name {name} belongs to {holder}, which may be this host before a reboot, or a clone; waiting for its \
             lease to end (ttl is {} s)",
            ttl.as_secs_f64()
        ),
        true => format!(
            "the name {name} still belongs to {holder}, which does not answer; stop that agent or rename this one, or if \
             there is no such agent, delete the key members/{name}"
        ),
    }
}

fn expiry(dcs: &DcsConfig) -> Expiry {
    match dcs {
        DcsConfig::Etcd2(_) => Expiry::Ttl,
        DcsConfig::Kubernetes(_) => Expiry::Never,
        DcsConfig::Etcd3(_)
        | DcsConfig::Raft(_)
        | DcsConfig::Consul(_)
        | DcsConfig::ZooKeeper(_)
        | DcsConfig::Exhibitor(_) => Expiry::Session,
    }
}
