//! Gets the member key for an agent that is starting.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tamada_api::client::Client;
use tamada_api::server::Listener;
use tamada_clock as clock;
use tamada_config::CheckedConfig;
use tamada_dcs::{Dcs, DcsError, WriteResult};
use tamada_model::{AgentId, Cluster, DcsConfig, Duplicate, Member, Mono};
use tamada_postgres::AgentsServer;

use super::rules::{Expiry, Newcomer};
use super::{Name, address, agent_id, duplicates};
use crate::configuration::Configuration;
use crate::runtime::FatalError;

/// How long the agent waits for a response from a running member that has the same name.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(3);
/// Only a few small files are read, so a file system that takes longer is considered hung.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Claimant {
    agent: AgentId,
    /// The member key at the last attempt, and since when it has been so.
    seen: Option<(Option<Arc<Member>>, Mono)>,
}

pub enum Attempt {
    /// The REST API's port is bound first, so that an agent that cannot start publishes nothing.
    Claimed(Name, Listener),
    /// Another agent may be alive under this name. The text says what this agent waits for.
    Waiting(String),
    /// The key has changed since it was read.
    Outdated,
    Failed(DcsError),
}

impl Claimant {
    pub async fn new(data_dir: &Path) -> Result<Self, FatalError> {
        Ok(Self { agent: inspect(data_dir, agent_id::new).await?, seen: None })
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
        let newcomer = Newcomer {
            record: &own,
            server: inspect(&checked.postgres.data_dir, AgentsServer::find).await?,
            is_lock_in_name: cluster.leader_name() == Some(name),
            unchanged_for,
            ttl,
            expiry: expiry(&checked.dcs),
        };
        if let Some(owner) = found {
            let answers = answers(checked, owner, limit(LIVENESS_TIMEOUT)).await;
            if answers || (!newcomer.may_claim(found) && (was_rewritten || unchanged_for > 2 * ttl)) {
                duplicates::record(dcs, name, self.agent, address(&own), address(owner)).await;
            }
            if answers {
                tracing::info!("Why: the agent at {} answers under the same name [duplicate-name]", address(owner));
                tracing::info!("Hint: {}", Duplicate::HINT);
                return Err(FatalError(format!("Can't start; there is already a node named '{name}' running")));
            }
        }
        if !newcomer.may_claim(found) {
            let holder = found
                .map_or("the holder of the leader lock".to_owned(), |owner| format!("the agent at {}", address(owner)));
            return Ok(Attempt::Waiting(format!(
                "the name {name} belongs to {holder}, which may be this host before a reboot, or a clone; waiting for \
                 its lease to end (ttl is {} s)",
                ttl.as_secs_f64()
            )));
        }
        // While the earlier agent's server runs, its key stays true until the first HA cycle rewrites it.
        let record = match found.filter(|_| newcomer.server.is_some()) {
            Some(found) => Member { agent: own.agent, api_url: own.api_url, conn_url: own.conn_url, ..found.clone() },
            None => own,
        };
        let listener = Listener::bind(&checked.restapi).map_err(FatalError::new)?;
        let previous = found.map_or(record.agent, |found| found.agent);
        Ok(match dcs.take_member(&record, previous, limit(checked.settings.retry_timeout)).await {
            WriteResult::Done(_) => Attempt::Claimed(Name::new(name.clone(), self.agent, record), listener),
            WriteResult::Conflict => Attempt::Outdated,
            WriteResult::Indeterminate(reason) => Attempt::Failed(DcsError::Unreachable(reason)),
            WriteResult::Failed(error) => Attempt::Failed(error),
        })
    }

    /// For how long the key has been unchanged, and whether an agent has written it since the last attempt.
    fn observe(&mut self, found: Option<&Arc<Member>>) -> (Duration, bool) {
        let now = clock::now().mono;
        let was_rewritten = self.seen.take_if(|(before, _)| before.as_ref() != found).is_some();
        (now.since(self.seen.get_or_insert_with(|| (found.cloned(), now)).1), was_rewritten)
    }
}

async fn inspect<T: Send + 'static>(data_dir: &Path, read: fn(&Path) -> T) -> Result<T, FatalError> {
    let path = data_dir.to_owned();
    let result = tokio::time::timeout(INSPECT_TIMEOUT, tokio::task::spawn_blocking(move || read(&path))).await;
    let hung = |_| FatalError(format!("the data directory {} does not respond", data_dir.display()));
    result.map_err(hung)?.map_err(FatalError::new)
}

/// Any HTTP response from the key's `api_url` means that its agent runs.
async fn answers(checked: &CheckedConfig, owner: &Member, timeout: Duration) -> bool {
    let Some(url) = owner.api_url.as_deref() else { return false };
    let liveness = format!("{}/liveness", url.trim_end_matches("/patroni"));
    Client::for_agent(&checked.ctl).get(&liveness, timeout).await.is_ok()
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
