//! What the dashboard shows on the morning after a cluster from `tamada init` has lost its primary.

use serde_json::Value;

use crate::cluster::wait;
use crate::init::hosts::Hosts;

const CURL: &str = "curl -sSf -m 10 --noproxy '*' --cacert /etc/tamada/ca.crt";

fn overview(hosts: &Hosts, host: usize, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let password = r#"$(grep -m1 'username: admin' /etc/tamada/tamada.yml | cut -d"'" -f2)"#;
    let command = format!("{CURL} -u admin:{password} https://localhost:8008/ui/state");
    wait(what, || serde_json::from_str(&hosts.run(host, &command).ok()?).ok().filter(&condition))
}

#[test]
#[ignore = "make test-all"]
fn a_failover_makes_the_headline_and_the_lost_host_stays_until_it_is_removed() {
    Hosts::with_a_past(|mut hosts| {
        let name = hosts.wait_for_replicas(0, 1);
        let (lost, survivor) = if name == "db1" { (0, 1) } else { (1, 0) };
        check_certificate_metric(&hosts, survivor);
        hosts.succeeds(0, "tamadactl edit-config --force -s member_slots_ttl=0");
        let before =
            overview(&hosts, survivor, "the witness has a name", |state| state["dcs"]["nodes"][2]["name"] == "witness");
        assert_eq!(before["verdict"]["incident"], Value::Null, "a switchover is no failover: {before}");

        hosts.cluster.kill_host(lost);
        let has = |text: &Value, part: &str| text.as_str().is_some_and(|text| text.contains(part));
        let after = overview(&hosts, survivor, "the failover is shown", |state| {
            has(&state["verdict"]["incident"]["summary"], "s ago, no acknowledged commit lost")
                && state["members"][lost]["why"]["code"] == "member-absent"
                && state["history"][0]["kind"] == "failover"
                && state["members"][survivor]["server_version"].is_string()
                && state["doctor"]["outdated"] == false
        });
        assert_ne!(after["verdict"]["level"], "ok", "{after}");
        assert_eq!(after["backups"][0]["text"], "not configured", "{after}");
        assert!(after["events"].as_array().unwrap().iter().any(|event| event["kind"] == "failover"), "{after}");
        check_terminal_output(&hosts, survivor, &name, &after);

        let command = |index: usize| after["members"][lost]["actions"][index]["command"].as_str().unwrap();
        let why = hosts.run(survivor, command(0)).unwrap_or_else(|output| output);
        assert!(why.contains("member-absent"), "{why}");
        hosts.succeeds(survivor, &format!("{} --force", command(1)));
        overview(&hosts, survivor, "the member is gone", |state| state["members"].as_array().map(Vec::len) == Some(1));
    });
}

/// A terminal gets the dashboard's words, and a script gets patronictl's output.
fn check_terminal_output(hosts: &Hosts, host: usize, former: &str, state: &Value) {
    let texts = [&state["leader"], &state["history"][0]["loss_text"], &state["members"][host]["server_version"]];
    let [leader, loss, version] = texts.map(|text| text.as_str().unwrap_or_else(|| panic!("{state}")));
    for (command, line) in [
        ("history", format!("failover from {former} to {leader}; {loss}")),
        ("list -e", format!(" PostgreSQL {version}: {leader}")),
        ("version main", format!("PostgreSQL {version} (Tamada {})", env!("CARGO_PKG_VERSION"))),
    ] {
        let on_terminal = format!("SHELL=/bin/sh script -qec 'tamadactl {command}' /dev/null");
        wait(&line, || hosts.succeeds(host, &on_terminal).contains(&line).then_some(()));
        assert!(!hosts.succeeds(host, &format!("tamadactl {command}")).contains(&line));
    }
}

fn check_certificate_metric(hosts: &Hosts, host: usize) {
    let end = "date +%s -d \"$(openssl x509 -noout -enddate -in /etc/tamada/host.crt | cut -d= -f2)\"";
    let sample = format!("setting=\"restapi.certfile\"}} {}", hosts.succeeds(host, end));
    let page = wait("the certificate's end is a metric", || {
        hosts.run(host, &format!("{CURL} https://localhost:8008/metrics")).ok().filter(|page| page.contains(&sample))
    });
    assert!(!page.contains("host.crt"), "{page}");
}
