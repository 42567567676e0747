//! Converges on the cluster's secrets, which are already in force in this agent's configuration.
//!
//! A round saves this member's copy, sets the roles' passwords on the primary, restores what the DCS has lost, and
//! advances a change of the REST API's password. A round runs when its inputs change, and is repeated until it succeeds.

mod view;

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::Client;
use tamada_api::client::secrets::NoStatus;
use tamada_config::secrets::{Entry, Keys, Name, SealError, Sealed, copy};
use tamada_dcs::key::{self, Key};
use tamada_dcs::{Dcs, WriteResult};
use tamada_model::MemberName;
use tamada_postgres::{PgError, Postgres};
use tamada_process::disk::{DiskError, ThreadLimit};
use tamada_wire::diagnostics::SecretsStatus;
use tokio::sync::watch;

use crate::Context;
use crate::service::{Input, Next, Round, Service};
use view::{Server, View};

/// The first rounds usually wait for other members, so a problem is reported only after these, which take about 1.5 s.
const QUIET_RETRIES: u32 = 5;
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum Pending {
    #[error("cannot save its copy of the secrets beside the data directory or the password file: {0}")]
    Copy(std::io::Error),
    #[error("cannot set the password of the role {0}: {1}")]
    Role(String, PgError),
    #[error("cannot record that a rollback has to set its roles: {0}")]
    Reserve(PgError),
    #[error("has not written the new replication password to postgresql.pgpass")]
    PasswordFile,
    #[error("cannot encrypt the secrets: {0}")]
    Seal(#[from] SealError),
    #[error("cannot write the key secrets to the DCS: {0}")]
    Dcs(String),
    #[error("still accepts the old REST API password, because {0} {1}")]
    NoStatus(MemberName, NoStatus),
    #[error("still accepts the old REST API password, because {0} does not have the new one")]
    MemberBehind(MemberName),
}

struct SecretsKeeper {
    dcs: Arc<dyn Dcs>,
    postgres: Postgres,
    client: Client,
    view: Option<View>,
    status: watch::Sender<SecretsStatus>,
}

pub fn start(context: &Context) -> watch::Receiver<SecretsStatus> {
    let (status, published) = watch::channel(key_status(&context.layers().checked.secrets_keys));
    let Context { dcs, postgres, client, .. } = context.clone();
    context.spawn(SecretsKeeper { dcs, postgres, client, view: None, status });
    published
}

impl Service for SecretsKeeper {
    const NAME: &'static str = "secrets";
    const WAKES_ON_RELOAD: bool = true;

    fn has_news(&mut self, input: &Input) -> bool {
        let last = std::mem::replace(&mut self.view, View::of(input, &self.postgres));
        self.view.as_ref().is_some_and(|view| last.is_none_or(|last| !last.is_same(view)))
    }

    async fn round(&mut self, input: &Input) -> Round {
        let Some(view) = &self.view else { return Round::default() };
        let pending = self.converge(view).await;
        let lasting: Vec<_> =
            pending.iter().filter(|_| input.retries >= QUIET_RETRIES).map(Pending::to_string).collect();
        let problems = undecryptable(view).into_iter().chain(lasting.clone());
        self.status.send_modify(|status| status.pending = lasting);
        Round {
            problems: problems.map(|problem| format!("this member {problem}")).collect(),
            next: if pending.is_empty() { Next::OnNews } else { Next::Retry },
            ..Round::default()
        }
    }

    /// A round depends on no earlier one.
    fn recover(&mut self) {
        self.view = None;
    }

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

impl SecretsKeeper {
    async fn converge(&self, view: &View) -> Vec<Pending> {
        let saved = save_copy(view).await;
        let mut pending = self.update_postgres(view).await;
        let in_use = view.secrets().entries().filter(|(name, entry)| {
            !pending.iter().any(|step| match step {
                Pending::Role(role, _) => name.is_role() && *role == entry.user,
                _ => name.is_role(),
            })
        });
        let revisions = in_use.map(|(name, entry)| (name.text().to_owned(), entry.revision())).collect();
        self.status.send_modify(|status| {
            status.key_ids = key_status(view.keys()).key_ids;
            status.revisions = revisions;
            let tool = view.layers.checked.postgres.pgbackrest.as_ref();
            status.encrypts_backups = tool.and_then(|tool| Some(tool.managed.as_ref()?.is_encrypted()));
            status.is_primary = matches!(view.server, Server::Leading { .. });
        });
        let next_stage = self.next_rest_stage(view).await;
        let stored = self.update_dcs(view, next_stage.as_ref().ok().and_then(Option::as_ref)).await;
        pending.extend([saved.err(), next_stage.err(), stored.err()].into_iter().flatten());
        pending
    }

    async fn update_postgres(&self, view: &View) -> Vec<Pending> {
        let (config, mut pending) = (&view.layers.checked.postgres, Vec::new());
        match view.server {
            Server::Leading { .. } => {
                let logins = [&config.replication, &config.superuser].into_iter().chain(&config.rewind);
                let roles: Vec<_> =
                    logins.filter_map(|login| view.secrets().of_role(login.username.as_ref()?)).collect();
                for Entry { user, verifier, .. } in roles {
                    let Some(verifier) = verifier else { continue };
                    match self.postgres.set_password(user, verifier).await {
                        Ok(true) => tracing::info!("set the rotated password of the role {user}"),
                        Ok(false) => {}
                        Err(error) => pending.push(Pending::Role(user.clone(), error)),
                    }
                }
            }
            Server::Standby if !config.replication.former_passwords.is_empty() => {
                let is_outdated = self.postgres.receiver_has_former_password().await.unwrap_or(true);
                pending.extend(is_outdated.then_some(Pending::PasswordFile));
            }
            Server::Reserve => pending.extend(self.postgres.mark_restored_roles().await.err().map(Pending::Reserve)),
            Server::Standby | Server::Other => {}
        }
        pending
    }

    /// The REST API's entry in its next stage, once every member has reached the present one. Any member may write it.
    async fn next_rest_stage(&self, view: &View) -> Result<Option<Entry>, Pending> {
        let Some(entry) = view.secrets().get(Name::RestApi) else { return Ok(None) };
        let Some(next) = entry.in_next_stage() else { return Ok(None) };
        // A primary that is cut off from the DCS has no member key, and depends on its failsafe requests.
        let in_failsafe = view.cluster.failsafe.as_ref().filter(|_| view.failsafe_mode);
        if let Some(name) = in_failsafe.and_then(|all| all.keys().find(|name| view.cluster.member(name).is_none())) {
            return Err(Pending::MemberBehind(name.clone()));
        }
        let mut checks = Vec::new();
        for (name, member) in view.cluster.members.iter().filter(|(name, _)| **name != view.layers.checked.me.name) {
            checks.push(async move {
                match self.client.secrets_of(name, member).await {
                    Ok(theirs) if theirs.status.uses(Name::RestApi.text(), entry.revision()) => Ok(()),
                    Ok(_) => Err(Pending::MemberBehind(name.clone())),
                    Err(error) => Err(Pending::NoStatus(name.clone(), error)),
                }
            });
        }
        join_all(checks).await.into_iter().collect::<Result<(), _>>().map(|()| Some(next))
    }

    async fn update_dcs(&self, view: &View, next_stage: Option<&Entry>) -> Result<(), Pending> {
        let (mut sealed, mut has_changed) = (Sealed::of(&view.cluster), false);
        for (name, entry) in view.secrets().entries().chain(next_stage.map(|entry| (Name::RestApi, entry))) {
            if sealed.agent_may_store(name, view.keys()) {
                has_changed |= sealed.add(name, entry, view.keys())?;
            }
        }
        if !has_changed {
            return Ok(());
        }
        let limit = view.layers.checked.settings.retry_timeout;
        match key::Secrets.swap(&*self.dcs, &view.cluster, sealed.text(), limit).await {
            WriteResult::Done(_) => Ok(()),
            WriteResult::Conflict => Err(Pending::Dcs("it was changed concurrently".to_owned())),
            WriteResult::Indeterminate(reason) => Err(Pending::Dcs(reason)),
            WriteResult::Failed(error) => Err(Pending::Dcs(error.to_string())),
        }
    }
}

fn key_status(keys: &Keys) -> SecretsStatus {
    let key_ids = Name::ALL.into_iter().filter_map(|name| Some((name.key_setting().to_owned(), keys.id(name)?)));
    SecretsStatus { key_ids: key_ids.collect(), ..SecretsStatus::default() }
}

/// A thread that hangs on the disk keeps its turn, so no second one is started.
async fn save_copy(view: &View) -> Result<(), Pending> {
    static WRITER: LazyLock<ThreadLimit> = LazyLock::new(|| ThreadLimit::new(1));
    if view.secrets().entries().next().is_none() {
        return Ok(());
    }
    let timed_out = || Pending::Copy(std::io::ErrorKind::TimedOut.into());
    let (turn, layers) = (WRITER.try_turn().ok_or_else(timed_out)?, view.layers.clone());
    match turn.run(DISK_TIMEOUT, move || copy::save(&layers.checked, layers.local.secrets())).await {
        Ok(saved) => saved.map_err(Pending::Copy),
        Err(DiskError::TimedOut(_)) => Err(timed_out()),
        Err(error) => Err(Pending::Copy(std::io::Error::other(error))),
    }
}

fn undecryptable(view: &View) -> Vec<String> {
    let sealed = Sealed::of(&view.cluster);
    let unreadable = Name::ALL.into_iter().filter(|name| sealed.has_other_key(*name, view.keys())).map(|name| {
        let state = if view.keys().id(name).is_some() { "is not the cluster's" } else { "is not set" };
        format!(
            "cannot decrypt the secret {}, because its {} {state}; copy the secrets section from another member, and \
             reload",
            name.text(),
            name.key_setting()
        )
    });
    unreadable.collect()
}
