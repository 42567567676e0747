//! `GET /metrics`: the report in Prometheus text format. Names, order and values are Patroni's, because dashboards
//! depend on them; the help texts differ.

use std::fmt::{Display, Write};

use serde_json::Number;
use tamada_model::document::number_text;
use tamada_model::{AgentVersion, Lsn, Mono, Report, Role, Standby, State, Timeline, Wall};

use super::StatusView;

const GAUGE: &str = "gauge";
const COUNTER: &str = "counter";

/// The first PostgreSQL version that has `pg_stat_wal_receiver`.
const HAS_REPLICATION_STATE: u32 = 90_600;

pub fn metrics_text(report: &Report, now: Mono) -> String {
    let view = StatusView::new(report, now);
    let mut page = Page::new(report);
    page.gauge("patroni_version", "Compatible Patroni version, two digits per part, no dots.", version_digits());
    page.gauge("patroni_postgres_running", "Whether PostgreSQL runs.", flag(view.is_running()));
    put_postgres(&view, &mut page);
    put_cluster(&view, &mut page);
    put_member(&view, &mut page);
    page.text
}

fn put_postgres(view: &StatusView, page: &mut Page) {
    let role = view.role();
    let started = view.live().map_or("0".into(), |live| epoch(live.postmaster_start_time));
    page.gauge("patroni_postmaster_start_time", "When PostgreSQL was started, epoch seconds.", started);
    page.gauge("patroni_primary", "Whether this node is a primary.", flag(role == Role::Primary));
    page.counter("patroni_xlog_location", "WAL position of the primary, 0 on a replica.", bytes(view.location()));
    page.gauge("patroni_standby_leader", "Whether this node is a standby leader.", flag(role == Role::StandbyLeader));
    page.gauge("patroni_replica", "Whether this node is a replica.", flag(role == Role::Replica));
    page.gauge("patroni_sync_standby", "Whether this node is a synchronous standby.", flag(view.is_sync_standby()));
    page.gauge("patroni_quorum_standby", "Whether this node is a quorum standby.", flag(view.is_quorum_standby()));
    put_standby(view, page);
    put_streaming(view, page);
    let version = view.live().map_or(0, |live| live.server_version.number());
    page.gauge("patroni_postgres_server_version", "Version of PostgreSQL, 0 if unknown.", version);
}

fn put_standby(view: &StatusView, page: &mut Page) {
    let standby = view.standby();
    let replayed_at = standby.and_then(|standby: &Standby| standby.replayed_at);
    let paused = standby.is_some_and(|standby| standby.replay_paused);
    page.counter("patroni_xlog_received_location", "WAL received by a replica.", bytes(view.received_location()));
    page.counter("patroni_xlog_replayed_location", "WAL replayed by a replica.", bytes(view.replayed_location()));
    let replayed_at = replayed_at.map_or("0".into(), epoch);
    page.gauge("patroni_xlog_replayed_timestamp", "Commit time of the last replayed transaction.", replayed_at);
    page.gauge("patroni_xlog_paused", "Whether replay is paused.", flag(paused));
}

fn put_streaming(view: &StatusView, page: &mut Page) {
    if view.live().is_none_or(|live| live.server_version.number() < HAS_REPLICATION_STATE) {
        return;
    }
    let is = |state: &str| flag(view.replication_state() == Some(state));
    page.gauge("patroni_postgres_streaming", "Whether a replica streams.", is("streaming"));
    let archive = is("in archive recovery");
    page.gauge("patroni_postgres_in_archive_recovery", "Whether a replica reads the archive.", archive);
}

fn put_cluster(view: &StatusView, page: &mut Page) {
    let report = view.report();
    let failsafe = report.cluster.as_ref().and_then(|cluster| cluster.failsafe.as_ref());
    let is_failsafe_member = failsafe.is_some_and(|members| members.contains_key(&report.name));
    let unlocked = flag(view.is_cluster_unlocked());
    page.gauge("patroni_cluster_unlocked", "Whether no leader is known.", unlocked);
    let active = flag(view.is_failsafe_active());
    page.gauge("patroni_failsafe_mode_is_active", "Whether failsafe mode is keeping the primary running.", active);
    page.gauge("patroni_failsafe_mode_enabled", "Whether failsafe mode is enabled.", flag(report.failsafe_mode));
    page.gauge("patroni_failsafe_member", "Whether the failsafe key lists this node.", flag(is_failsafe_member));
    let timeline = view.timeline().map_or(0, Timeline::number);
    page.gauge("patroni_postgres_timeline", "Timeline of PostgreSQL, 0 if unknown.", timeline);
    page.gauge("patroni_dcs_last_seen", "When the DCS was last read, epoch seconds.", report.dcs_last_seen.seconds());
}

fn put_member(view: &StatusView, page: &mut Page) {
    let report = view.report();
    let pending = report.postgres.as_ref().is_some_and(|facts| !facts.pending_restart.is_empty());
    page.gauge("patroni_pending_restart", "Whether a parameter waits for a restart.", flag(pending));
    page.gauge("patroni_is_paused", "Whether the cluster is in maintenance mode.", flag(report.pause));
    page.describe("patroni_postgres_state", "State of PostgreSQL.", GAUGE, &state_numbers());
    page.sample("patroni_postgres_state", view.state().number());
    let priority = report.tags.failover_priority();
    page.gauge("patroni_failover_priority", "Priority in the leader race, 0 for never.", priority);
}

/// `# Values: 0=initdb, 1=initdb_failed, …` between help and type.
fn state_numbers() -> String {
    let values: Vec<String> = State::ALL.iter().map(|state| format!("{}={}", state.number(), state.label())).collect();
    format!("# Values: {}\n", values.join(", "))
}

/// `4.1.4` → `040104`
fn version_digits() -> String {
    AgentVersion::COMPATIBLE.split('.').map(|part| format!("{part:0>2}")).collect()
}

fn flag(flag: bool) -> u8 {
    u8::from(flag)
}

fn bytes(lsn: Option<Lsn>) -> u64 {
    lsn.unwrap_or_default().bytes()
}

/// Epoch seconds with their fraction.
fn epoch(at: Wall) -> String {
    Number::from_f64(at.micros() as f64 / 1e6).map_or("0".into(), |seconds| number_text(&seconds))
}

/// The text so far, and the labels of every sample.
struct Page {
    text: String,
    labels: String,
}

impl Page {
    fn new(report: &Report) -> Self {
        let labels =
            format!("{{scope=\"{}\",name=\"{}\"}}", escape_label(&report.scope), escape_label(report.name.as_str()));
        Self { text: String::with_capacity(6 * 1024), labels }
    }

    fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.describe(name, help, GAUGE, "");
        self.sample(name, value);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.describe(name, help, COUNTER, "");
        self.sample(name, value);
    }

    // Writing into a String cannot fail.
    fn describe(&mut self, name: &str, help: &str, kind: &str, between: &str) {
        let _ = writeln!(self.text, "# HELP {name} {help}\n{between}# TYPE {name} {kind}");
    }

    fn sample(&mut self, name: &str, value: impl Display) {
        let _ = writeln!(self.text, "{name}{} {value}", self.labels);
    }
}

/// Escapes a label value for the Prometheus text format.
pub fn escape_label(label: &str) -> String {
    label.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}
