//! The agent's metrics that Patroni lacks: the lease, DCS requests, HA cycles, failovers, the guard, archiving,
//! backups and certificates.
//!
//! The agent's thread publishes counters in a `watch` channel. A scrape copies them, and formats the copy.

mod archive;
mod backups;
mod certificates;
pub mod conditions;
mod takeovers;

use std::time::Duration;

use tamada_api::metrics::{Histogram, Kind, Page};
use tamada_core::DcsWrite;
use tamada_dcs::WriteResult;
use tamada_model::{Cluster, GuardStatus, MemberName, Mono, Now, PotentialLoss, Report};
use tamada_os::clock;
use tokio::sync::watch;

use archive::Archive;
use backups::Backups;
use certificates::Certificates;
use takeovers::Takeovers;

#[derive(Clone, Default)]
pub struct AgentMetrics {
    counters: watch::Sender<Counters>,
    pub archive: Archive,
    pub backups: Backups,
    pub certificates: Certificates,
}

#[derive(Clone, Default)]
struct Counters {
    /// In the order of [`DcsOperation::ALL`].
    dcs: [DcsRequests; DcsOperation::ALL.len()],
    cycles: Histogram,
    cycle_started: Option<Mono>,
    takeovers: Takeovers,
}

#[derive(Clone, Default)]
struct DcsRequests {
    durations: Histogram,
    failures: u64,
}

#[derive(Clone, Copy)]
pub enum DcsOperation {
    Read,
    /// Of the leader lock.
    Renew,
    /// A write of the member key.
    Member,
    /// Any other write of an HA cycle.
    Write,
}

impl DcsOperation {
    const ALL: [Self; 4] = [Self::Read, Self::Renew, Self::Member, Self::Write];

    pub fn of(write: &DcsWrite) -> Self {
        if matches!(write, DcsWrite::Renew { .. }) { Self::Renew } else { Self::Write }
    }

    fn label(self) -> [(&'static str, &'static str); 1] {
        let name = match self {
            Self::Read => "read",
            Self::Renew => "renew",
            Self::Member => "member",
            Self::Write => "write",
        };
        [("operation", name)]
    }
}

/// Measures one DCS request.
#[must_use]
pub struct DcsTimer<'a> {
    counters: &'a watch::Sender<Counters>,
    operation: DcsOperation,
    started: Mono,
}

impl DcsTimer<'_> {
    pub fn ended(self, succeeded: bool) {
        let duration = clock::now().mono.since(self.started);
        self.counters.send_modify(|counters| {
            let requests = &mut counters.dcs[self.operation as usize];
            requests.durations.record(duration);
            requests.failures += u64::from(!succeeded);
        });
    }

    /// A conflict is a response of a working DCS, so it is no failure.
    pub fn write_ended(self, result: &WriteResult) {
        self.ended(match result {
            WriteResult::Done(_) | WriteResult::Conflict => true,
            WriteResult::Indeterminate(_) | WriteResult::Failed(_) => false,
        });
    }
}

impl AgentMetrics {
    pub fn dcs_request(&self, operation: DcsOperation) -> DcsTimer<'_> {
        DcsTimer { counters: &self.counters, operation, started: clock::now().mono }
    }

    /// One cycle may follow another at once, so this also ends the previous one.
    pub fn cycle_started(&self) {
        self.cycle_ended();
        self.counters.send_modify(|counters| counters.cycle_started = Some(clock::now().mono));
    }

    pub fn cycle_ended(&self) {
        self.counters.send_modify(|counters| {
            if let Some(started) = counters.cycle_started.take() {
                counters.cycles.record(clock::now().mono.since(started));
            }
        });
    }

    pub fn cluster_read(&self, cluster: &Cluster, me: &MemberName) {
        self.counters.send_modify(|counters| counters.takeovers.update(cluster, me));
    }

    pub fn write(&self, page: &mut Page, report: &Report, now: Now) {
        let counters = self.counters.borrow().clone();
        let version = [("version", env!("CARGO_PKG_VERSION"))];
        page.family("tamada_build_info", Kind::Gauge, "Version of Tamada.").sample(&version, 1);
        write_report(page, report, now.mono);
        write_dcs(page, &counters.dcs);
        page.family("tamada_ha_cycle_duration_seconds", Kind::Histogram, "Duration of HA cycles.")
            .histogram(&[], &counters.cycles);
        counters.takeovers.write(page);
        self.archive.write(page, now);
        self.backups.write(page, now.mono);
        backups::write_tasks(page, report);
        self.certificates.write(page, now.mono);
    }
}

fn write_report(page: &mut Page, report: &Report, now: Mono) {
    let lease = report.lease_until.map(|until| now.until(until)).unwrap_or_default();
    let overdue = now.since(report.next_cycle);
    let stalled = report.stall.as_ref().map(|stall| stall.waited.max(Duration::from_millis(1))).unwrap_or_default();
    for (name, help, time) in [
        ("tamada_stalled_seconds", "How long a stalled member has made no progress, 0 on any other.", stalled),
        ("tamada_lease_remaining_seconds", "Time left on this member's leader lease, 0 without one.", lease),
        ("tamada_ttl_seconds", "The ttl in force.", report.ttl),
        ("tamada_ha_cycle_overdue_seconds", "How long the result of the next HA cycle is overdue.", overdue),
    ] {
        page.family(name, Kind::Gauge, help).sample(&[], time.as_secs_f64());
    }
    let lost = report.potential_loss.as_ref().map_or(0, PotentialLoss::known_bytes);
    page.family("tamada_failover_lost_bytes", Kind::Gauge, "WAL known to be lost when this member became the leader.")
        .sample(&[], lost);
    let code = tamada_wire::rest::StatusView::new(report, now).code();
    page.family("tamada_diagnosis", Kind::Gauge, "What this member is doing, as a code of tamadactl why.")
        .sample(&[("code", code.text()), ("severity", code.severity().text())], 1);
    let mut guard = page.family("tamada_guard_state", Kind::Gauge, "Whether the guard is in this state.");
    let states = [GuardStatus::Starting, GuardStatus::Armed, GuardStatus::Disarmed, GuardStatus::Failed];
    for state in states.map(Some).into_iter().chain([None]) {
        guard.sample(&[("state", state.map_or("off", GuardStatus::text))], u8::from(report.guard == state));
    }
}

fn write_dcs(page: &mut Page, requests: &[DcsRequests]) {
    let by_operation = || DcsOperation::ALL.into_iter().map(DcsOperation::label).zip(requests);
    let mut durations =
        page.family("tamada_dcs_request_duration_seconds", Kind::Histogram, "Duration of the HA cycle's DCS requests.");
    by_operation().for_each(|(label, requests)| durations.histogram(&label, &requests.durations));
    let mut failures =
        page.family("tamada_dcs_request_failures_total", Kind::Counter, "DCS requests that failed or timed out.");
    by_operation().for_each(|(label, requests)| failures.sample(&label, requests.failures));
}
