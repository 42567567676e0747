//! Checks the metrics, the alert rules and the Grafana dashboard, with `promtool` and against running members, and
//! that the Zabbix template follows the rules.

use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use serde_json::{Value, json};
use tamada_diagnose::doctor::{CERTIFICATE_CRITICAL, CERTIFICATE_WARNING, DEFAULT_MAX_BACKUP_AGE, MAX_ARCHIVE_DELAY};

use super::http::get;
use crate::cluster::{TestCluster, wait};

const ALERTS: &str = include_str!("../../../../../../monitoring/alerts.yml");
const ALERT_TESTS: &str = include_str!("../../../../../../monitoring/alerts.test.yml");
const GRAFANA: &str = include_str!("../../../../../../monitoring/grafana-dashboard.json");
const ZABBIX: &str = include_str!("../../../../../../monitoring/zabbix-template.yaml");
const REFERENCE: &str = include_str!("../../../../../../docs/reference/metrics.md");

/// The metrics of parts that the test's cluster does not configure.
const OPTIONAL: [&str; 6] =
    ["tamada_backup_", "tamada_certificate_", "tamada_vip_", "tamada_store_", "tamada_router_", "tamada_pgbouncer_"];

fn scrape(port: u16) -> String {
    get(port, "/metrics").expect("it responds").body
}

/// The sum of the metric's samples; `None` if it has none.
pub fn sample(port: u16, name: &str) -> Option<f64> {
    sample_with(port, name, "")
}

fn sample_with(port: u16, name: &str, label: &str) -> Option<f64> {
    let page = scrape(port);
    let lines = page.lines().filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(label));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).reduce(|sum, value| sum + value)
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("tamada_") || word.starts_with("patroni_")).collect()
}

/// Returns whether it succeeded, and its output.
fn promtool(directory: &Path, arguments: &[&str], input: &str) -> (bool, String) {
    let mut command = Command::new("promtool");
    command.args(arguments).current_dir(directory).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("promtool is installed; see make test");
    child.stdin.take().expect("it was piped").write_all(input.as_bytes()).expect("promtool reads its input");
    let output = child.wait_with_output().expect("promtool ends");
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

pub fn check_metrics(cluster: &TestCluster, leader: usize, replica: usize) {
    cluster.sql(leader, "create table archived (); select pg_switch_wal()").expect("the primary is writable");
    let [leader, replica] = [leader, replica].map(|index| cluster.members[index].rest);
    let ttl = cluster.ttl().as_secs_f64();
    assert!(sample(leader, "tamada_lease_remaining_seconds").is_some_and(|left| 0.0 < left && left <= ttl));
    assert_eq!(sample(replica, "tamada_lease_remaining_seconds"), Some(0.0));
    assert_eq!(sample(leader, "tamada_failovers_total"), Some(0.0), "a bootstrap is no failover");
    assert_eq!(sample_with(replica, "tamada_dcs_request_duration_seconds_count", "\"renew\""), Some(0.0));
    for (name, label) in [
        ("tamada_dcs_request_duration_seconds_sum", "\"read\""),
        ("tamada_dcs_request_duration_seconds_sum", "\"renew\""),
        ("tamada_dcs_request_duration_seconds_sum", "\"member\""),
        ("tamada_ha_cycle_duration_seconds_sum", ""),
        ("tamada_guard_state", "\"armed\""),
        ("tamada_diagnosis", "\"leading\""),
        ("tamada_archive_ready_files", ""),
        ("tamada_archive_oldest_ready_age_seconds", ""),
    ] {
        wait(&format!("{name} {label} is positive"), || sample_with(leader, name, label).filter(|value| *value > 0.0));
    }

    // Patroni's names break some of Prometheus's conventions, and must stay as they are.
    let page = scrape(leader);
    let (_, problems) = promtool(&cluster.base, &["check", "metrics"], &page);
    assert!(problems.lines().all(|line| line.starts_with("patroni_")), "{problems}");

    let (served, documented) = (metric_names(&page), metric_names(REFERENCE));
    for name in page.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split(' ').next()) {
        assert!(documented.contains(name), "{name} is not in the reference");
    }
    for name in metric_names(ALERTS).union(&metric_names(GRAFANA)) {
        let is_optional = OPTIONAL.iter().any(|prefix| name.starts_with(prefix)) && documented.contains(name);
        assert!(served.contains(name) || is_optional, "{name} is queried, but not served");
    }
}

#[test]
fn every_alert_fires_in_its_test_and_every_grafana_query_is_valid() {
    for alert in ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(ALERT_TESTS.contains(&format!("alertname=\"{alert}\"")), "{alert} has no test");
    }
    let dashboard: Value = serde_json::from_str(GRAFANA).expect("it is JSON");
    let list = |value: &Value| value.as_array().cloned().expect("a list");
    let targets = list(&dashboard["panels"]).into_iter().flat_map(|panel| list(&panel["targets"]));
    let rule = |(index, target): (usize, Value)| {
        let query =
            target["expr"].as_str().expect("a query").replace("$__rate_interval", "1m").replace("$__range", "1h");
        json!({"record": format!("query_{index}"), "expr": query})
    };
    let rules: Value = targets.chain(list(&dashboard["annotations"]["list"])).enumerate().map(rule).collect();
    let queries = json!({"groups": [{"name": "grafana", "rules": rules}]}).to_string();

    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../monitoring");
    for (arguments, input) in [
        (["check", "rules", "alerts.yml"], ""),
        (["test", "rules", "alerts.test.yml"], ""),
        (["check", "rules", "/dev/stdin"], queries.as_str()),
    ] {
        let (succeeded, output) = promtool(&directory, &arguments, input);
        assert!(succeeded, "promtool {arguments:?}: {output}");
    }
}

#[test]
fn the_alerts_have_the_thresholds_of_doctor() {
    let [warning, critical] = [CERTIFICATE_WARNING, CERTIFICATE_CRITICAL].map(|time| time.as_secs() / 86_400);
    for (alert, threshold) in [
        ("TamadaCertificateExpiring", format!("< {warning} * 86400 >= {critical} * 86400\n")),
        ("TamadaCertificateExpiryImminent", format!("< {critical} * 86400\n")),
        ("TamadaBackupTooOld", format!("> {} * 3600\n", DEFAULT_MAX_BACKUP_AGE.as_secs() / 3600)),
        // Later on purpose: `TamadaCondition` has warned by then, and this released alert wakes the operator.
        ("TamadaArchivingStalled", format!("> {} and", 3 * MAX_ARCHIVE_DELAY.as_secs())),
    ] {
        let rule = ALERTS.split("- alert: ").find(|rule| rule.lines().next() == Some(alert)).expect(alert);
        assert!(rule.contains(&threshold), "{threshold}: {rule}");
    }
}

/// The value of a key that takes one line of YAML, without its quotes.
fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let value = text.lines().find_map(|line| line.trim().strip_prefix(key)?.strip_prefix(": "))?;
    Some(value.trim_matches(['"', '\'']))
}

fn with_zabbix_macros(annotation: &str) -> String {
    let mut parts = annotation.split("{{ ");
    let mut text = parts.next().unwrap_or_default().to_owned();
    for (variable, rest) in parts.filter_map(|part| part.split_once(" }}")) {
        text += &match variable.strip_prefix("$labels.") {
            Some(label) => format!("{{#{}}}{rest}", label.to_uppercase()),
            None => format!("{{ITEM.VALUE}}{rest}"),
        };
    }
    text
}

/// `make package-test` lets each trigger fire in a real Zabbix.
#[test]
fn the_zabbix_template_has_the_same_alerts() {
    let triggers: Vec<&str> = ZABBIX.split("# Prometheus: ").skip(1).collect();
    let rules: Vec<&str> = ALERTS.split("- alert: ").skip(1).collect();
    assert_eq!(ZABBIX.matches("- tag: alert").count(), rules.len(), "each alert has one trigger");
    for rule in rules {
        let alert = rule.lines().next().expect("a name");
        let trigger = triggers.iter().find(|trigger| field(trigger, "value") == Some(alert));
        let trigger = trigger.unwrap_or_else(|| panic!("{alert} has no trigger"));
        let (trigger, _) = trigger.split_once("tags:").expect("a trigger ends with its tags");

        let words = rule.split_whitespace().skip_while(|word| *word != "expr:").skip(1).filter(|word| *word != ">-");
        let words: Vec<&str> = words.take_while(|word| !["for:", "labels:", "annotations:"].contains(word)).collect();
        let expression = words.join(" ");
        assert_eq!(trigger.lines().next(), Some(expression.as_str()), "change the trigger of {alert}, and its comment");

        let windows = trigger.split("],").skip(1).filter_map(|rest| rest.split([',', ')']).next());
        let windows: BTreeSet<&str> = windows.map(|window| window.trim_start_matches("#1:now-")).collect();
        assert_eq!(windows, BTreeSet::from_iter(field(rule, "for")), "the duration of {alert}");

        // The severity of `TamadaCondition` is the event's, which the discovery's overrides set.
        let priority = match field(rule, "labels") {
            Some("{severity: critical}") => "HIGH",
            Some("{severity: info}") => "INFO",
            _ => "WARNING",
        };
        assert_eq!(field(trigger, "priority"), Some(priority), "{alert}");
        for (annotation, key) in [("summary", "name"), ("description", "description")] {
            assert_eq!(field(trigger, key), field(rule, annotation).map(with_zabbix_macros).as_deref(), "{alert}");
        }
    }

    // `check_metrics` finds each metric of the rules on a member.
    let code: Vec<&str> = ZABBIX.lines().filter(|line| !line.trim().starts_with('#')).collect();
    assert_eq!(metric_names(&code.join("\n")), metric_names(ALERTS));
}
