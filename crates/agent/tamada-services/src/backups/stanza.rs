//! Keeps the cluster's record in its stanza up to date, and finds out whether the stanza is this cluster's. See
//! `docs/design/operations.md`.
//!
//! One member reads and writes the repository. Every member makes pgBackRest obey the result in the `backups` key.

pub(crate) mod rules;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_config::Layers;
use tamada_dcs::{AuxiliaryKey, Change, Dcs};
use tamada_model::{Cluster, Ctl, Lsn, MemberName, Mono, Report, State, SystemId, Timeline, Versioned};
use tamada_os::clock;
use tamada_os::clock::Deadline;
use tamada_postgres::{PgError, Postgres, RecordReader};
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::events::one_line;
use tamada_wire::stanza::{ClusterRecord, History, Ownership};

use crate::Context;
use crate::service::{Input, Round, Service};
use rules::{Owner, Wait};

const POLL: Duration = Duration::from_secs(20);
/// While the cluster asks for the stanza, or something has failed for the first time.
const FAST_POLL: Duration = Duration::from_secs(3);
const QUICK_ATTEMPTS: u32 = 20;
/// An owner has several polls to answer, and one of an older release has `archive_timeout` to archive a segment.
const OWNER_TIMEOUT: Duration = Duration::from_secs(90);
/// A new leader's first moments belong to its clients. One whose server is still to start does not wait: it should know
/// of a successor before it takes the virtual IP.
const FIRST_DELAY: Duration = Duration::from_secs(1);

struct StanzaKeeper {
    postgres: Postgres,
    dcs: Arc<dyn Dcs>,
    /// The claim in the `backups` key, as last read or written.
    stored: Option<Ownership>,
    written_at: Mono,
    /// It outlasts a key that was lost, or rewritten by an older agent.
    known: Option<Ownership>,
    /// What was last asked of pgBackRest for which repository, and when that is to be checked again.
    applied: Option<(Access, Deadline)>,
    /// Why that has failed, as of the first attempt.
    apply_problem: Option<String>,
    duty: Option<Duty>,
}

#[derive(PartialEq)]
struct Access {
    repository: String,
    withheld: Option<bool>,
    /// It is settled that the members may write to a stanza that is new to them.
    is_admitted: bool,
}

/// The state of the member that reads and writes the repository.
struct Duty {
    subject: (String, SystemId),
    reader: RecordReader,
    due: Deadline,
    /// The inputs of the last check. A change of one makes the next due.
    inputs: Option<(Arc<Layers>, Option<History>, Option<Ownership>)>,
    /// The end of the wait for the owner, and the archive at its beginning.
    waiting: Option<(Deadline, BTreeSet<(Timeline, Lsn)>)>,
    failures: u32,
}

pub fn start(context: &Context) {
    context.spawn(StanzaKeeper {
        postgres: context.postgres.clone(),
        dcs: context.dcs.clone(),
        stored: None,
        written_at: Mono::default(),
        known: None,
        applied: None,
        apply_problem: None,
        duty: None,
    });
}

/// The leader. Without one, as during a point-in-time recovery, the first member shows that the cluster is alive.
/// It never makes the first claim, because only the member that has restored the data knows of the restore.
fn is_on_duty(report: &Report, cluster: &Cluster, has_claim: bool) -> bool {
    let first = cluster.members.iter().find(|(_, member)| member.supports_pitr).map(|(name, _)| name);
    let now = clock::now().mono;
    let stands_in = has_claim && cluster.leader_name().is_none() && first == Some(&report.name) && report.is_fresh(now);
    !report.is_standby_cluster && (report.is_locked(now) || stands_in)
}

fn history(report: &Report, cluster: &Cluster) -> Option<History> {
    let data = report.postgres.as_ref()?.data.present()?;
    // The member key follows a promotion a moment later than the probe.
    let lineage = data.lineage(cluster.member(&report.name)?.timeline?)?;
    let mixed = BackupTasks::of(cluster).check.unwrap_or_default().mixed_timelines;
    Some(History { mixed, ..History::from(&lineage) })
}

fn writers(cluster: &Cluster) -> BTreeSet<String> {
    cluster.hosts_by_member().iter().map(|(name, host)| writer(name, host)).collect()
}

pub(super) fn parse(texts: &[String]) -> Vec<ClusterRecord> {
    texts.iter().filter_map(|text| serde_json::from_str(text).ok()).collect()
}

/// For the trial of a new stanza: the other cluster that owns it. A standby cluster may share its source's.
pub(crate) fn other_owner(report: &Report, records: &[String]) -> Option<String> {
    let cluster = report.cluster.as_ref().filter(|_| !report.is_standby_cluster)?;
    let (records, id) = (parse(records), BackupTasks::of(cluster).ownership.map(|own| own.id));
    match rules::owner(&records, id.as_deref(), &writers(cluster), history(report, cluster).as_ref())? {
        Owner::Other(owner) => Some(one_line(&format!("the cluster {}, led by {}", owner.cluster, owner.leader))),
        Owner::This(_) | Owner::Unrecorded => None,
    }
}

impl Service for StanzaKeeper {
    const NAME: &'static str = "stanza";
    /// It makes several requests to a repository that may be far away, or not respond.
    const LONGEST_ROUND: Duration = Duration::from_secs(3600);

    /// A poll that is due happens at the next report, so an idle agent has no timer for it.
    async fn round(&mut self, Input { report, layers, .. }: &Input) -> Round {
        match (&report.cluster, &layers.checked.postgres.pgbackrest) {
            (Some(cluster), Some(tool)) => self.converge(report, cluster, layers, tool.repository_name()).await,
            _ => (self.duty, self.apply_problem) = (None, None),
        }
        Round { problems: Vec::from_iter(self.apply_problem.clone()), ..Round::default() }
    }

    /// The claim stays, because the key may have lost it. A wait for the owner begins again, as on a new leader.
    fn recover(&mut self) {
        (self.duty, self.applied) = (None, None);
    }

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

impl StanzaKeeper {
    async fn converge(&mut self, report: &Report, cluster: &Cluster, layers: &Arc<Layers>, repository: String) {
        if report.cluster_seen_at > Some(self.written_at) {
            self.stored = BackupTasks::of(cluster).ownership;
            self.known = self.stored.clone().or(self.known.take());
        }
        if self.known.is_none()
            && !report.is_standby_cluster
            && (cluster.is_bootstrapping() || report.is_locked(clock::now().mono))
            && let Err(error) = self.claim_if_restored(&repository, layers).await
        {
            tracing::debug!("cannot store the claim on the stanza: {}", error.with_causes());
        }
        // Until the cluster exists, its bootstrap decides.
        let Some(system) = cluster.system_id() else { return };
        self.apply(&repository, report).await;
        if report.is_standby_cluster
            && report.is_locked(clock::now().mono)
            && let Err(error) = self.give_up_claim(layers).await
        {
            tracing::debug!("cannot give up the claim on the stanza: {}", error.with_causes());
        }
        let (has_claim, subject) = (self.own(&repository).is_some(), (repository, system));
        let former = self.duty.take();
        if !is_on_duty(report, cluster, has_claim) {
            return;
        }
        let delay = if report.state == State::Running { FIRST_DELAY } else { Duration::ZERO };
        let mut duty = Duty::resume(former, subject, delay);
        let live = report.postgres.as_ref().and_then(|facts| facts.probe.live());
        let history = live.filter(|live| live.is_primary()).and_then(|_| history(report, cluster));
        let has_changed = duty.inputs.as_ref().is_some_and(|(old_layers, old_history, old_known)| {
            !Arc::ptr_eq(old_layers, layers) || history.is_some() && *old_history != history || *old_known != self.known
        });
        if has_changed || duty.due.has_passed() {
            let checked = self.check(&mut duty, report, cluster, layers, history.clone()).await;
            duty.failures = if checked.is_ok() { 0 } else { duty.failures.saturating_add(1) };
            if let Err(error) = checked {
                // The backup tasks and `doctor` report a repository that cannot be used.
                tracing::debug!("cannot check who owns the stanza: {}", error.with_causes());
                if duty.failures >= QUICK_ATTEMPTS {
                    self.report_unknown_owner(&duty.subject.0, &error, layers).await;
                }
            }
            let is_asking = self.known.as_ref().is_none_or(|own| own.term == 0 && own.rival.is_none());
            let is_urgent = is_asking && duty.failures < QUICK_ATTEMPTS || duty.failures == 1;
            duty.due = Deadline::after(if is_urgent { FAST_POLL } else { POLL });
            duty.inputs = Some((layers.clone(), history, self.known.clone()));
        }
        self.duty = Some(duty);
    }

    /// The next check that succeeds ends the report.
    async fn report_unknown_owner(&mut self, repository: &str, error: &PgError, layers: &Layers) {
        let Some(own) = self.own(repository).filter(|own| own.owner_error.is_none()).cloned() else { return };
        if self.postgres.pgbackrest().is_stanza_unchecked().await.is_ok_and(|it| it) {
            let why = one_line(&error.with_causes());
            if self.store(Ownership { owner_error: Some(why.clone()), ..own }, layers).await.is_ok() {
                tracing::warn!("archiving waits until the stanza's owner is known: {why}");
            }
        }
    }

    fn own(&self, repository: &str) -> Option<&Ownership> {
        self.known.as_ref().filter(|known| known.repository == repository)
    }

    /// Makes pgBackRest on this host refuse to write while the stanza is withheld, or new and not checked yet.
    async fn apply(&mut self, repository: &str, report: &Report) {
        let (own, pgbackrest) = (self.own(repository), self.postgres.pgbackrest());
        let is_admitted =
            report.is_standby_cluster || own.is_some_and(|own| !own.withheld && (own.term > 0 || own.rival.is_some()));
        let access = Access { repository: repository.to_owned(), withheld: own.map(|own| own.withheld), is_admitted };
        if self.applied.as_ref().is_some_and(|(last, due)| *last == access && !due.has_passed()) {
            return;
        }
        let mut result = pgbackrest.withhold_stanza(access.withheld).await.map(drop);
        if is_admitted && result.is_ok() {
            result = pgbackrest.admit_stanza(repository).await;
        }
        let problem =
            |error: &PgError| format!("cannot set whether pgBackRest may write to the stanza: {}", error.with_causes());
        self.apply_problem = result.as_ref().err().map(|error| self.apply_problem.take().unwrap_or(problem(error)));
        let due = Deadline::after(if result.is_ok() { POLL } else { FAST_POLL });
        self.applied = Some((access, due));
    }

    async fn check(
        &mut self,
        duty: &mut Duty,
        report: &Report,
        cluster: &Cluster,
        layers: &Layers,
        history: Option<History>,
    ) -> Result<(), PgError> {
        let (repository, system) = duty.subject.clone();
        self.require_in_force(&repository)?;
        let before = match self.own(&repository) {
            Some(own) => own.clone(),
            None => self.newcomer(&repository).await?,
        };
        // Stored before the repository is read, so that no other member archives meanwhile.
        self.store(before.clone(), layers).await?;
        let members = writers(cluster);
        let Some(own) = self.enter(before.clone(), system, &members, history.as_ref()).await? else { return Ok(()) };
        self.store(own.clone(), layers).await?;
        let texts = self.postgres.pgbackrest().read_records(&mut duty.reader, Some(system)).await;
        // The owner may have been unable to answer too, so its time begins again.
        let texts = texts.inspect_err(|_| duty.waiting = None)?;
        self.require_in_force(&repository)?;
        let records = parse(&texts);
        let Some(own) = rules::recognize(own, &records, &members, history.as_ref()) else { return Ok(()) };
        let (mut published, others): (Vec<_>, Vec<_>) = records.into_iter().partition(|record| record.id == own.id);
        let published = published.pop();
        let is_asking = published.is_some() && own.term == 0 && own.rival.is_none();
        let wait = if is_asking { duty.wait(&self.postgres, own.withheld).await? } else { Wait::Running };
        let mut next = Ownership { owner_error: None, ..rules::next(&own, &others, wait) };
        if next.withheld {
            // Also if the DCS cannot be written.
            self.postgres.pgbackrest().withhold_stanza(Some(true)).await?;
        }
        self.store(next.clone(), layers).await?;
        log_change(&before, &next, report.ctl(), duty.inputs.is_none());
        let record = record(&next, &others, layers, history.or_else(|| published.as_ref()?.history.clone()), report);
        let is_current = published.is_some_and(|old| ClusterRecord { written_at: record.written_at, ..old } == record);
        let mut written = Ok(());
        if !is_current {
            written = self.postgres.pgbackrest().write_record(&record.id, json!(record).to_string()).await;
        }
        let lasting = written.as_ref().err().filter(|_| duty.failures > 0);
        next.record_error = lasting.map(|error| next.record_error.take().unwrap_or(one_line(&error.with_causes())));
        self.store(next.clone(), layers).await?;
        self.apply(&repository, report).await;
        if own.withheld && !next.withheld {
            // After failures the archiver rests for a minute, unless a segment is completed.
            let postgres = self.postgres.clone();
            // Ends when the segment is archived, or has stalled.
            tokio::spawn(async move { postgres.archive_current_wal().await.map(drop) });
        }
        written
    }

    /// What is read from one stanza must not decide about another.
    fn require_in_force(&self, repository: &str) -> Result<(), PgError> {
        match self.postgres.pgbackrest().stanza_in_force().as_deref() == Some(repository) {
            true => Ok(()),
            false => Err(PgError::Misconfigured("the stanza is being changed".to_owned())),
        }
    }

    /// Finds out who owns a stanza that is new to the cluster. Any other claim stays. `None` until the history is known.
    async fn enter(
        &self,
        own: Ownership,
        system: SystemId,
        members: &BTreeSet<String>,
        history: Option<&History>,
    ) -> Result<Option<Ownership>, PgError> {
        let pgbackrest = self.postgres.pgbackrest();
        if own.term > 0 || own.withheld || own.take_over || !pgbackrest.is_stanza_unchecked().await? {
            return Ok(Some(own));
        }
        // The cluster's own record may be from before a major upgrade.
        let records = parse(&pgbackrest.read_records(&mut RecordReader::default(), None).await?);
        let Some(owner) = rules::owner(&records, Some(own.id.as_str()), members, history) else { return Ok(None) };
        let has_wal = match owner {
            Owner::This(_) => true,
            Owner::Other(_) | Owner::Unrecorded => {
                // A stanza with another system ID stays closed, and the backup tasks say why.
                pgbackrest.read_records(&mut RecordReader::default(), Some(system)).await?;
                !pgbackrest.archive_ends().await?.is_empty()
            }
        };
        self.require_in_force(&own.repository)?;
        // This member may have created the stanza meanwhile, and the WAL is then its own.
        Ok(Some(if pgbackrest.is_stanza_unchecked().await? { rules::enter(own, &owner, has_wal) } else { own }))
    }

    /// Only the host that has restored the data knows of the restore. It tells the others before they can have a copy,
    /// so that none archives if it is promoted.
    async fn claim_if_restored(&mut self, repository: &str, layers: &Layers) -> Result<(), PgError> {
        let claim = self.newcomer(repository).await?;
        if claim.withheld { self.store(claim, layers).await } else { Ok(()) }
    }

    /// A cluster keeps its ID when it moves to another stanza. The bootstrap of a restored one has withheld the stanza.
    async fn newcomer(&self, repository: &str) -> Result<Ownership, PgError> {
        let fresh = no_claim()?;
        let id = self.known.as_ref().map_or(fresh.id.clone(), |former| former.id.clone());
        let (repository, withheld) = (repository.to_owned(), self.postgres.pgbackrest().withhold_stanza(None).await?);
        Ok(Ownership { id, repository, withheld, ..fresh })
    }

    /// A standby cluster leaves the stanza to its source. With its former term it would count as replaced after its next
    /// promotion, and with its former ID as answered.
    async fn give_up_claim(&mut self, layers: &Layers) -> Result<(), PgError> {
        match self.known.as_ref().is_some_and(|known| !known.repository.is_empty()) {
            true => self.store(no_claim()?, layers).await,
            false => Ok(()),
        }
    }

    /// Writes the claim, unless the key has it already. The key is read anew, because a backup that waits for the stanza
    /// changes the rest of it after every report.
    async fn store(&mut self, ownership: Ownership, layers: &Layers) -> Result<(), PgError> {
        if self.stored.as_ref() == Some(&ownership) {
            return Ok(());
        }
        let begins_history = ownership.term > 0 && self.own(&ownership.repository).is_some_and(|own| own.withheld);
        let change = |key: Option<Versioned<String>>| {
            let tasks = key.map(|key| BackupTasks::parse(&key.value)).unwrap_or_default();
            let changed = rules::replace_claim(tasks, self.stored.as_ref(), &ownership).map(|mut tasks| {
                if begins_history {
                    super::rules::begin_history(&mut tasks, clock::now().wall);
                }
                Change::Write(Some(tasks.next_value()), ())
            });
            ready(changed.ok_or("its claim has changed"))
        };
        // For a read and a write.
        let deadline = Deadline::after(2 * layers.checked.settings.retry_timeout);
        let written = tamada_dcs::update(&*self.dcs, AuxiliaryKey::Backups, deadline, change).await;
        written.map_err(|error| PgError::Misconfigured(format!("the backups key was not written: {error}")))?;
        (self.stored, self.known, self.written_at) = (Some(ownership.clone()), Some(ownership), clock::now().mono);
        Ok(())
    }
}

impl Duty {
    fn resume(former: Option<Self>, subject: (String, SystemId), delay: Duration) -> Self {
        former.filter(|duty| duty.subject == subject).unwrap_or_else(|| {
            let (reader, due) = (RecordReader::default(), Deadline::after(delay));
            Self { subject, reader, due, inputs: None, waiting: None, failures: 0 }
        })
    }

    /// The wait begins when the cluster's record is in the repository. Only a cluster that does not archive can learn
    /// from the archive.
    async fn wait(&mut self, postgres: &Postgres, is_withheld: bool) -> Result<Wait, PgError> {
        let ends = async || if is_withheld { postgres.pgbackrest().archive_ends().await } else { Ok(BTreeSet::new()) };
        Ok(match &self.waiting {
            None => {
                let before = ends().await?;
                self.waiting = Some((Deadline::after(OWNER_TIMEOUT), before));
                Wait::Running
            }
            Some((deadline, _)) if !deadline.has_passed() => Wait::Running,
            Some((_, before)) if ends().await?.is_subset(before) => Wait::Over,
            Some(_) => Wait::ArchiveGrew,
        })
    }
}

/// A new ID, for no repository yet.
fn no_claim() -> Result<Ownership, PgError> {
    let random =
        tamada_config::secrets::random_password().map_err(|error| PgError::Misconfigured(error.to_string()))?;
    Ok(Ownership { id: random[..16].to_owned(), ..Ownership::default() })
}

fn writer(name: &MemberName, host: &str) -> String {
    format!("{name} at {host}")
}

fn record(
    own: &Ownership,
    others: &[ClusterRecord],
    layers: &Layers,
    history: Option<History>,
    report: &Report,
) -> ClusterRecord {
    let postgres = &layers.checked.postgres;
    let logins = [Some(&postgres.superuser), Some(&postgres.replication), postgres.rewind.as_ref()];
    ClusterRecord {
        id: own.id.clone(),
        term: own.term,
        seen: others.iter().filter(|_| own.term > 0).map(|other| other.id.clone()).collect(),
        cluster: report.scope.clone(),
        leader: writer(&report.name, &postgres.connect_address.0),
        history,
        roles: logins.map(|login| login?.username.clone()),
        configuration: tamada_config::restored::with_rules_in_force(&layers.dynamic, layers.local.document()),
        written_at: clock::now().wall,
    }
}

fn log_change(before: &Ownership, after: &Ownership, ctl: Ctl<'_>, is_first_check: bool) {
    match after.conflict() {
        Some(conflict) if before.rival.is_none() || is_first_check => {
            tracing::error!("{conflict}");
            tracing::info!("Hint: {}", after.remedy(ctl));
        }
        None if before.withheld && !after.withheld => {
            tracing::info!("this cluster owns the stanza now; archiving begins")
        }
        None if after.withheld && (is_first_check || !before.withheld) => tracing::info!(
            "archiving waits for about {} s, to see whether another cluster still uses the stanza",
            OWNER_TIMEOUT.as_secs()
        ),
        Some(_) | None => {}
    }
}
