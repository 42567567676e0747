//! Runs the trials of the diagnostics concurrently, and keeps their results, so that repeated checks cause few logins.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_config::Layers;
use tamada_model::{LoginObstacle, Report, STALLED_STATE};
use tamada_postgres::{ArchiveTrial, PgError, Postgres};
use tamada_wire::diagnostics::{Login, Trial, Trials, Verdict};

use super::{Cache, Inquiry};
use crate::Periods;

/// For each trial. Released versions of `tamadactl` wait 6 s for the response.
const TIMEOUT: Duration = Duration::from_secs(5);
const REUSE: Duration = Duration::from_secs(15 * 60);
/// For results of which one has failed or is unknown, so that the repair is soon noticed.
const REUSE_FAILED: Duration = Duration::from_secs(2 * 60);

const REPLICATION: &str = "replication";

const INVALID_AUTHORIZATION: &str = "28000";
const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// A member that is the leader or can become it.
#[derive(Clone, PartialEq)]
struct Upstream {
    name: String,
    /// `None` unless the member is `running`.
    address: Option<(String, u16)>,
    /// PostgreSQL runs, and makes no progress.
    is_stalled: bool,
}

#[derive(Clone)]
struct Round {
    layers: Weak<Layers>,
    upstreams: Vec<Upstream>,
    results: Results,
}

#[derive(Clone)]
struct Results {
    trials: Trials,
    is_stanza_closed: bool,
}

pub struct Runner(Cache<Round>, Periods);

impl Runner {
    pub fn new(periods: Periods) -> Self {
        Self(Cache::default(), periods)
    }

    /// Requests that arrive during a round share it. So do later ones, while the configuration and the running members
    /// are the same, unless they ask for new results.
    pub async fn results(
        &self,
        postgres: &Postgres,
        layers: &Arc<Layers>,
        report: &Report,
        inquiry: Inquiry,
    ) -> Trials {
        let upstreams = upstreams(report);
        let reuse = |round: &Round| {
            let is_unchanged = round.upstreams == upstreams && round.layers.ptr_eq(&Arc::downgrade(layers));
            if is_unchanged { self.1.scale(reuse_time(&round.results, inquiry)) } else { Duration::ZERO }
        };
        let round = async {
            let results = run(postgres, report, &upstreams, layers.checked.postgres.use_pg_rewind).await;
            Round { layers: Arc::downgrade(layers), upstreams: upstreams.clone(), results }
        };
        self.0.get(reuse, Box::pin(round)).await.results.trials
    }
}

fn reuse_time(Results { trials, is_stanza_closed }: &Results, inquiry: Inquiry) -> Duration {
    let of_trial = |trial: &Trial| {
        let is_repeated = inquiry == Inquiry::SlowDiagnostics && trial.verdict == Verdict::Unknown;
        let is_lasting = matches!(trial.verdict, Verdict::Passed | Verdict::Off | Verdict::Unsupported);
        if is_repeated || inquiry == Inquiry::FreshDiagnostics {
            Duration::ZERO
        } else if is_lasting && !is_stanza_closed {
            REUSE
        } else {
            REUSE_FAILED
        }
    };
    let others = trials.logins.iter().map(|login| &login.trial).chain(&trials.start);
    others.map(of_trial).fold(of_trial(&trials.archiving), Duration::min)
}

/// Includes this member, so that the start of its server ends the reuse too.
fn upstreams(report: &Report) -> Vec<Upstream> {
    let Some(cluster) = &report.cluster else { return Vec::new() };
    if cluster.member(&report.name).is_some_and(|own| own.tags.nostream()) {
        return Vec::new();
    }
    let possible =
        cluster.members.iter().filter(|(name, key)| !key.tags.nofailover() || cluster.leader_name() == Some(*name));
    possible
        .map(|(name, key)| Upstream {
            name: name.to_string(),
            address: key.address().filter(|_| key.is_running()),
            is_stalled: key.state.as_deref() == Some(STALLED_STATE),
        })
        .collect()
}

async fn run(postgres: &Postgres, report: &Report, upstreams: &[Upstream], rewinds: bool) -> Results {
    let others = upstreams.iter().filter(|upstream| upstream.name != report.name.as_str());
    let logins = join_all(others.map(|upstream| log_in(postgres, upstream, rewinds)));
    let mut hba_needs_reload = false;
    let archiving = in_time(async {
        let settings = postgres.inspector().primary_settings().await?;
        hba_needs_reload = settings.hba_needs_reload;
        postgres.inspector().try_archiving(&settings, TIMEOUT).await
    });
    let start = in_time(postgres.configurator().try_next_start());
    let needs_peer = tokio::time::timeout(TIMEOUT, postgres.needs_peer());
    let (logins, archiving, start, needs_peer) = tokio::join!(logins, archiving, start, needs_peer);
    let start = match start {
        Ok(None) => Trial::new(Verdict::Passed, ""),
        Ok(Some(message)) => Trial::new(Verdict::Failed, message),
        Err(error @ PgError::NotRun { .. }) => Trial::new(Verdict::Failed, error.with_causes()),
        Err(error) => Trial::new(Verdict::Unknown, error.with_causes()),
    };
    let logins = logins.concat();
    let is_stanza_closed = matches!(archiving, Ok(ArchiveTrial::StanzaClosed));
    let archiving = match archiving {
        Ok(ArchiveTrial::Passed) => Trial::new(Verdict::Passed, ""),
        Ok(ArchiveTrial::Off) => Trial::new(Verdict::Off, "archive_mode is off"),
        Ok(ArchiveTrial::Unsupported(reason)) => Trial::new(Verdict::Unsupported, reason),
        Ok(ArchiveTrial::StanzaClosed) => Trial::new(Verdict::Unsupported, "another cluster may own the stanza"),
        Ok(ArchiveTrial::Failed(error)) => Trial::new(Verdict::Failed, error),
        Err(error) => Trial::new(Verdict::Unknown, error.with_causes()),
    };
    let uses_peer = needs_peer.unwrap_or(false);
    Results { trials: Trials { logins, archiving, hba_needs_reload, start: Some(start), uses_peer }, is_stanza_closed }
}

async fn log_in(postgres: &Postgres, upstream: &Upstream, rewinds: bool) -> Vec<Login> {
    if upstream.is_stalled {
        // A login would only add to the stalled server's queue. Without an entry, the check would pass.
        let trial = Trial::new(Verdict::Off, format!("{} is stalled", upstream.name));
        return vec![Login { member: upstream.name.clone(), purpose: REPLICATION.to_owned(), trial, grant: None }];
    }
    let Some((host, port)) = &upstream.address else { return Vec::new() };
    let rewind =
        async { if rewinds { Some(in_time(postgres.inspector().try_rewind_login(host, *port)).await) } else { None } };
    let (replication, rewind) = tokio::join!(in_time(postgres.inspector().try_replication_login(host, *port)), rewind);
    let login = |purpose: &str, result: Result<(), PgError>| {
        let trial = result.map_or_else(|error| failed_login(&error), |()| Trial::new(Verdict::Passed, ""));
        let grant =
            postgres.inspector().grant(purpose, &trial.detail).filter(|_| trial.verdict == Verdict::NotPrivileged);
        Login { member: upstream.name.clone(), purpose: purpose.to_owned(), trial, grant }
    };
    let mut logins = vec![login(REPLICATION, replication)];
    logins.extend(rewind.map(|result| login(postgres.inspector().rewind_purpose(), result)));
    logins
}

async fn in_time<T>(trial: impl Future<Output = Result<T, PgError>>) -> Result<T, PgError> {
    tokio::time::timeout(TIMEOUT, trial).await.unwrap_or(Err(PgError::TimedOut(TIMEOUT)))
}

fn failed_login(error: &PgError) -> Trial {
    if let PgError::Refused { sqlstate, message } = error {
        let obstacle = LoginObstacle::of_error(sqlstate, message);
        let verdict = match sqlstate.as_str() {
            _ if obstacle.is_none() => Verdict::ServerError,
            _ if error.is_wrong_password() => Verdict::WrongPassword,
            INVALID_AUTHORIZATION => Verdict::NotAdmitted,
            INSUFFICIENT_PRIVILEGE => Verdict::NotPrivileged,
            // Load, or a conflict with the replay of a lock, says nothing about the login.
            _ if matches!(obstacle, Some(LoginObstacle::Connections | LoginObstacle::Slow)) => Verdict::Unknown,
            _ => Verdict::ServerError,
        };
        Trial::new(verdict, message)
    } else if let PgError::ConnectionFailed { why, .. } = error {
        Trial::new(if error.is_wrong_password() { Verdict::WrongPassword } else { Verdict::Failed }, why)
    } else {
        Trial::new(Verdict::Unknown, error.with_causes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_stanza_is_tried_again_as_soon_as_a_failure() {
        let reuse = |verdict, is_stanza_closed| {
            let archiving = Trial::new(verdict, "");
            let trials =
                Trials { logins: Vec::new(), archiving, hba_needs_reload: false, start: None, uses_peer: false };
            reuse_time(&Results { trials, is_stanza_closed }, Inquiry::FullDiagnostics)
        };
        assert_eq!(reuse(Verdict::Unsupported, false), REUSE);
        assert_eq!(reuse(Verdict::Unsupported, true), REUSE_FAILED);
        assert_eq!(reuse(Verdict::Failed, false), REUSE_FAILED);
    }
}
