//! Converges on the cluster's secrets, which are already in force in this agent's configuration.
//!
//! A round saves this member's copy, sets the roles' passwords on the primary, restores what the DCS has lost, and
//! advances a change of the REST API's password. A round runs when its inputs change, and is repeated until it succeeds.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::client::Client;
use tamada_api::client::secrets::NoStatus;
use tamada_config::Layers;
use tamada_config::secrets::{Entry, Keys, Name, SealError, Sealed, Secrets, copy};
use tamada_dcs::{AuxiliaryKey, Dcs, WriteResult};
use tamada_model::{Cluster, MemberName, Report, UpgradePhase, Wall};
use tamada_net::clock;
use tamada_net::clock::Deadline;
use tamada_postgres::{PgError, Postgres};
use tamada_process::disk::{DiskError, ThreadLimit};
use tamada_wire::diagnostics::SecretsStatus;
use tokio::sync::watch;

use crate::Context;

const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_secs(5);
/// The first rounds usually wait for other members, so a problem is reported only once the delay has grown to this.
const REPORT_FROM: Duration = Duration::from_millis(1600);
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

#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    /// A primary with the leader lock. After a promotion, its roles may have older passwords. After a restore, they
    /// get the stored verifiers once they have been set.
    Leading {
        started: Wall,
    },
    Standby,
    /// Stopped for the rollback of an upgrade, so its data misses whatever happens to the roles meanwhile.
    Reserve,
    Other,
}

/// The inputs of a round.
struct View {
    layers: Arc<Layers>,
    cluster: Arc<Cluster>,
    server: Server,
    failsafe_mode: bool,
}

impl View {
    fn is_same(&self, other: &View) -> bool {
        Arc::ptr_eq(&self.layers, &other.layers)
            && self.cluster.secrets == other.cluster.secrets
            && self.server == other.server
    }

    fn secrets(&self) -> &Secrets {
        self.layers.local.secrets()
    }

    fn keys(&self) -> &Keys {
        &self.layers.checked.secrets_keys
    }
}

pub struct SecretsKeeper {
    dcs: Arc<dyn Dcs>,
    postgres: Postgres,
    client: Client,
    layers: watch::Receiver<Arc<Layers>>,
    reports: watch::Receiver<Arc<Report>>,
}

impl SecretsKeeper {
    pub fn start(context: &Context) -> watch::Receiver<SecretsStatus> {
        let (status, published) = watch::channel(key_status(&context.layers().checked.secrets_keys));
        let Context { dcs, postgres, client, layers, reports, .. } = context.clone();
        tokio::spawn(Self { dcs, postgres, client, layers, reports }.run(status));
        published
    }

    async fn run(mut self, status: watch::Sender<SecretsStatus>) {
        let (mut last, mut retry, mut delay) = (None::<View>, None::<Deadline>, FIRST_RETRY);
        let mut logged = Vec::new();
        loop {
            let due = retry.take_if(|retry| retry.has_passed()).is_some();
            if let Some(view) = self.view() {
                let is_new = last.as_ref().is_none_or(|last| !last.is_same(&view));
                if is_new || due {
                    delay = if is_new { FIRST_RETRY } else { LAST_RETRY.min(delay * 2) };
                    let pending = self.round(&view, &status).await;
                    retry = (!pending.is_empty()).then(|| Deadline::after(delay));
                    let lasting = pending.iter().filter(|_| delay >= REPORT_FROM).map(Pending::to_string).collect();
                    status.send_modify(|status| status.pending = lasting);
                    log_new_problems(&view, &status.borrow().pending, &mut logged);
                    last = Some(view);
                }
            }
            let changed = async {
                tokio::select! {
                    changed = self.layers.changed() => changed,
                    changed = self.reports.changed() => changed,
                }
            };
            let changed = match retry {
                Some(retry) => retry.limit(changed).await,
                None => Some(changed.await),
            };
            if matches!(changed, Some(Err(_))) {
                return;
            }
        }
    }

    fn view(&mut self) -> Option<View> {
        let (layers, report) = (self.layers.borrow_and_update().clone(), self.reports.borrow_and_update().clone());
        let upgrade = report.cluster.as_ref().and_then(|cluster| cluster.upgrade.as_ref()).map(|key| &key.value);
        let reserve = upgrade.filter(|it| it.held_reserve().is_some() || it.phase == UpgradePhase::RollingBack);
        let server = match report.postgres.as_ref().and_then(|facts| facts.probe.live()) {
            Some(live) if !live.is_primary() => Server::Standby,
            Some(live) if report.is_locked(clock::now().mono) && !self.postgres.has_restored_roles() => {
                Server::Leading { started: live.postmaster_start_time }
            }
            None if reserve.is_some_and(|it| it.reserve.as_ref() == Some(&report.name)) => Server::Reserve,
            Some(_) | None => Server::Other,
        };
        Some(View { layers, cluster: report.cluster.clone()?, server, failsafe_mode: report.failsafe_mode })
    }

    async fn round(&self, view: &View, status: &watch::Sender<SecretsStatus>) -> Vec<Pending> {
        let saved = save_copy(view).await;
        let mut pending = self.update_postgres(view).await;
        let in_use = view.secrets().entries().filter(|(name, entry)| {
            !pending.iter().any(|step| match step {
                Pending::Role(role, _) => name.is_role() && *role == entry.user,
                _ => name.is_role(),
            })
        });
        let revisions = in_use.map(|(name, entry)| (name.text().to_owned(), entry.revision())).collect();
        status.send_modify(|status| {
            status.key_ids = key_status(view.keys()).key_ids;
            status.revisions = revisions;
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

    /// A secret that is stored with another key is left alone: this member's key may be the wrong one.
    async fn update_dcs(&self, view: &View, next_stage: Option<&Entry>) -> Result<(), Pending> {
        let (mut sealed, mut has_changed) = (Sealed::of(&view.cluster), false);
        for (name, entry) in view.secrets().entries().chain(next_stage.map(|entry| (Name::RestApi, entry))) {
            if !sealed.has_other_key(name, view.keys()) {
                has_changed |= sealed.add(name, entry, view.keys())?;
            }
        }
        if !has_changed {
            return Ok(());
        }
        let version = view.cluster.secrets.as_ref().map(|key| &key.version);
        let limit = view.layers.checked.settings.retry_timeout;
        match self.dcs.set_auxiliary(AuxiliaryKey::Secrets, sealed.text(), version, limit).await {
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

fn log_new_problems(view: &View, pending: &[String], logged: &mut Vec<String>) {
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
    let problems: Vec<_> = unreadable.chain(pending.iter().cloned()).collect();
    for problem in problems.iter().filter(|problem| !logged.contains(problem)) {
        tracing::warn!("this member {problem}");
    }
    *logged = problems;
}
