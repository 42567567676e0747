//! Decides when this member compares its host with what the databases use, and publishes the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, Equivalence, Live, Mono, PermanentSlot, PitrPhase, Report, Wall};
use tamada_os::clock::{self, Deadline};
use tamada_postgres::{ClusterLibraries, Impact, Postgres, Survey, UnmetNeed};
use tamada_wire::equivalence::{Comparison, Difference};
use tokio::sync::watch;

use crate::Context;
use crate::service::{Input, Next, Round, Service};

/// The time between two surveys, or that for each database if it gives more.
const INTERVAL: Duration = Duration::from_secs(10 * 60);
const INTERVAL_PER_DATABASE: Duration = Duration::from_secs(10);
/// While a database in use does not work. The cure may be a statement, which begins no survey.
const UNTIL_CURED: Duration = Duration::from_secs(10);
const BEFORE_SCHEDULED: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(60);
/// With many databases, a monitoring system that runs `doctor` must not keep a survey running.
const PAUSE_PER_DATABASE: Duration = Duration::from_millis(250);
/// How long a request waits for a new result. Released versions of `tamadactl` wait 6 s for the diagnostics.
const FRESH_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_DIFFERENCES: usize = 20;
const MAX_AFFECTED: usize = 5;

#[derive(Clone)]
pub struct Comparisons {
    requests: watch::Sender<()>,
    /// With the time at which its round began.
    last: watch::Receiver<(Mono, Comparison)>,
}

impl Comparisons {
    pub fn start(context: &Context) -> Self {
        let incomplete = Some("the first check has not ended".to_owned());
        let first = Comparison { is_pending: true, incomplete, ..Comparison::default() };
        let ((requests, requested), (results, last)) = (watch::channel(()), watch::channel((Mono::default(), first)));
        let (postgres, (seen, survey, failures)) = (context.postgres.clone(), Default::default());
        context.spawn(Surveyor { postgres, requested, results, seen, survey, failures });
        Self { requests, last }
    }

    /// A `fresh` request begins a survey, and gets the former result if that takes long.
    pub async fn get(&self, fresh: bool) -> Comparison {
        let (now, mut last) = (clock::mono(), self.last.clone());
        if fresh {
            self.requests.send_replace(());
            Deadline::after(FRESH_TIMEOUT).limit(last.wait_for(|(began, _)| *began >= now)).await;
        }
        let (began, mut comparison) = last.borrow().clone();
        if fresh && began < now {
            let age = tamada_model::rough_duration(now.since(began));
            comparison
                .incomplete
                .get_or_insert(format!("the changes of the last {age}, for which a check is under way"));
        }
        comparison
    }
}

struct Surveyor {
    postgres: Postgres,
    requested: watch::Receiver<()>,
    results: watch::Sender<(Mono, Comparison)>,
    seen: Circumstances,
    survey: Survey,
    /// The surveys in a row that have failed, wholly or in part.
    failures: u32,
}

/// A change of any of these begins a survey.
#[derive(Clone, PartialEq, Default)]
struct Circumstances {
    started: Option<Wall>,
    is_primary: bool,
    libraries: ClusterLibraries,
    before_handover: Option<Duration>,
    damaged_database: Option<u32>,
    libraries_changed: Option<String>,
}

impl Service for Surveyor {
    const NAME: &'static str = "equivalence";

    fn has_news(&mut self, input: &Input) -> bool {
        let is_requested = self.requested.borrow_and_update().has_changed();
        if !is_requested && self.postgres.lifecycle().checks_postponed_for().is_some() {
            return false;
        }
        let Some(server) = settled_server(&input.report) else { return is_requested };
        let now = Circumstances {
            started: Some(server.postmaster_start_time),
            is_primary: server.is_primary(),
            libraries: cluster_libraries(input).unwrap_or_else(|| self.seen.libraries.clone()),
            before_handover: before_handover(input),
            damaged_database: input.report.postgres.as_ref().and_then(|facts| facts.databases.damaged),
            libraries_changed: self.postgres.stalls().libraries_changed(),
        };
        std::mem::replace(&mut self.seen, now) != self.seen || is_requested
    }

    async fn round(&mut self, input: &Input) -> Round {
        let began = clock::mono();
        let server = settled_server(&input.report);
        let surveyed = match server {
            Some(_) => self
                .postgres
                .surveyor()
                .survey(&self.seen.libraries, &self.survey)
                .await
                .map_err(|error| error.without_names()),
            None => Err("PostgreSQL is down, or an operation is in progress".to_owned()),
        };
        let failure = surveyed.map(|survey| self.survey = survey).err();
        let has_failed = failure.is_some() || self.survey.has_failed;
        self.failures = if has_failed { self.failures + u32::from(server.is_some()) } else { 0 };
        let differences = differences(&self.survey, self.seen.is_primary);
        let problems = differences.iter().map(|it| format!("this member {}; see tamadactl doctor", it.text)).collect();
        let mut round = Round { problems, next: Next::Within(RETRY), ..Round::default() };
        let mut published = self.results.borrow().1.published.clone();
        if failure.is_none() {
            let summary = published.insert(summary(&self.survey, &differences));
            self.postgres.surveyor().set_equivalence(summary.clone());
            let times = |count: usize, each: Duration| each * u32::try_from(count).unwrap_or(u32::MAX);
            round.pause = times(self.survey.databases().saturating_sub(Survey::FEW_DATABASES), PAUSE_PER_DATABASE);
            let interval = INTERVAL.max(times(self.survey.databases(), INTERVAL_PER_DATABASE));
            let interval = if self.seen.is_primary && !summary.fatal.is_empty() { UNTIL_CURED } else { interval };
            let interval = interval.min(before_handover(input).unwrap_or(interval));
            round.next = Next::Within(if has_failed { interval.min(RETRY * self.failures) } else { interval });
        }
        // A former result outlasts one failure, which a brief lock or a peak of load can cause.
        let is_pending = has_failed && (self.failures > 1 || self.results.borrow().1.is_pending);
        let incomplete = failure.or_else(|| self.survey.incomplete.clone());
        self.results.send_replace((began, Comparison { differences, is_pending, incomplete, published }));
        round
    }

    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{}", tamada_model::printable_line(problem));
    }

    async fn woken(&self) {
        let mut requested = self.requested.clone();
        if let Some(delay) = self.postgres.lifecycle().checks_postponed_for() {
            Deadline::after(delay).limit(requested.changed()).await;
        } else if requested.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// The server, if it answers, and no job, recovery or upgrade could be disturbed. A recovery that has paused at its
/// target waits for the operator, who needs the result.
fn settled_server(report: &Report) -> Option<&Live> {
    let is_at_target =
        |cluster: &Cluster| cluster.active_pitr().is_some_and(|it| it.value.phase == PitrPhase::AtTarget);
    let cluster = report.cluster.as_ref();
    let is_busy = report.action.is_some() || cluster.is_some_and(|it| it.has_active_operation() && !is_at_target(it));
    report.postgres.as_ref()?.probe.live().filter(|_| !is_busy)
}

/// `None` without a leader, so that what the former one used still counts in the leader race.
fn cluster_libraries(Input { report, layers, .. }: &Input) -> Option<ClusterLibraries> {
    let cluster = report.cluster.as_ref()?;
    let leader = cluster.leader_member()?.equivalence.clone().map(Arc::unwrap_or_clone).unwrap_or_default();
    let permanent = layers.checked.settings.permanent_slots.values().filter_map(|slot| match slot {
        PermanentSlot::Logical { plugin, .. } => Some(plugin.clone()),
        PermanentSlot::Physical { .. } => None,
    });
    let own = report.postgres.as_ref()?.probe.live()?.slots.iter().filter_map(|slot| slot.plugin.clone());
    // The leader's own key would hide that it has dropped a slot.
    let published = leader.plugins.into_iter().filter(|_| cluster.leader_name() != Some(&report.name));
    let members = cluster.members.values().filter_map(|member| member.equivalence.as_ref());
    Some(ClusterLibraries {
        plugins: published.chain(permanent).chain(own).collect(),
        leaders_preloads: leader.preloads,
        preloads: members.flat_map(|member| member.preloads.iter().cloned()).collect(),
    })
}

/// The time between the surveys before a scheduled switchover, and of a leader that is going to switch back. No command
/// asks for a new result first.
fn before_handover(Input { report, layers, .. }: &Input) -> Option<Duration> {
    let (settings, cluster) = (&layers.checked.settings, report.cluster.as_ref()?);
    let request = cluster.failover.as_ref().map(|key| &key.value).filter(|request| !request.cancel_for.is_empty());
    let due = request.and_then(|request| request.scheduled_at.as_ref()?.at);
    if due.is_some_and(|due| due.seconds_from(clock::now().wall) < RETRY.as_secs_f64()) {
        return Some(BEFORE_SCHEDULED);
    }
    let target = settings.switchback_target().filter(|target| **target != report.name)?;
    let is_expected = cluster.leader_name() == Some(&report.name) && cluster.status.switchback.as_ref() != Some(target);
    is_expected.then(|| (settings.switchback_after / 4).clamp(Duration::from_secs(1), RETRY))
}

/// The result for the member's key.
fn summary(survey: &Survey, differences: &[Difference]) -> Equivalence {
    let mut unlogged = Vec::from_iter(survey.unlogged().take(MAX_AFFECTED).map(printable));
    let more = survey.unlogged().count() - unlogged.len();
    unlogged.extend((more > 0).then(|| format!("and {more} more")));
    Equivalence {
        fatal: differences.iter().filter(|it| it.is_fatal == Some(true)).map(|it| it.text.clone()).collect(),
        differences: differences.iter().map(|it| it.text.clone()).collect(),
        preloads: survey.preloads.clone(),
        plugins: survey.plugins.clone(),
        lost_by_restart: survey.lost_by_restart(),
        unlogged,
        slots: survey.slots.clone(),
    }
}

fn differences(survey: &Survey, is_primary: bool) -> Vec<Difference> {
    let fatal = BTreeSet::from_iter(survey.fatal(is_primary));
    let mut grouped = BTreeMap::<_, Vec<&UnmetNeed>>::new();
    for unmet in survey.unmet() {
        grouped.entry((unmet.code, &unmet.text, &unmet.name, unmet.impact == Impact::Loading)).or_default().push(unmet);
    }
    let differences = grouped.into_iter().take(MAX_DIFFERENCES).map(|((code, text, name, needs_preload), needs)| {
        let affected = BTreeSet::from_iter(needs.iter().map(|it| &it.affected));
        let parameters = needs.iter().filter_map(|it| if let Impact::Logins(by) = it.impact { Some(by) } else { None });
        Difference {
            name: printable(name),
            code: code.text().to_owned(),
            text: printable(text),
            needs_preload,
            loaded_by: parameters.max().map(str::to_owned),
            is_fatal: Some(needs.iter().any(|it| fatal.contains(it))),
            affected_count: affected.len(),
            affected: affected.into_iter().take(MAX_AFFECTED).map(printable).collect(),
        }
    });
    differences.collect()
}

fn printable(text: impl AsRef<str>) -> String {
    tamada_model::printable_line(text.as_ref()).into_owned()
}
