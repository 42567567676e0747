//! Events and notifications on a cluster from `tamada init`.

use std::fs;
use std::sync::{Arc, Mutex};

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

use crate::cluster::wait;
use crate::init::hosts::Hosts;

const WEBHOOK: &str = "webhook: 'http://10.0.0.4:8065/hooks/t0ken'";
const COMMAND: &str = r#"command: 'echo "$TAMADA_EVENT_KIND $TAMADA_EVENT_CAUSE $(cat)" >> ~/mail'"#;

/// A webhook on the spare host. It refuses the first `failover`, and keeps what it accepts.
pub fn webhook(hosts: &Hosts) -> Arc<Mutex<Vec<Value>>> {
    let (machine, accepted) = (hosts.cluster.testbed.machine(3), Arc::<Mutex<Vec<Value>>>::default());
    let (listener, kept) = (machine.block_on(TcpListener::bind("10.0.0.4:8065")).unwrap(), accepted.clone());
    machine.start(async move {
        let mut has_refused = false;
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut request = Vec::new();
            while stream.read_buf(&mut request).await.is_ok_and(|bytes| bytes > 0) {
                let body = request.rsplit(|byte| *byte == b'\n').next().unwrap();
                let Ok(event) = serde_json::from_slice::<Value>(body) else { continue };
                let refuses = event["kind"] == "failover" && !std::mem::replace(&mut has_refused, true);
                kept.lock().unwrap().extend((!refuses).then_some(event));
                let response = format!("HTTP/1.1 {} X\r\nContent-Length: 0\r\n\r\n", if refuses { 500 } else { 200 });
                let _ = stream.write_all(response.as_bytes()).await;
                break;
            }
        }
    });
    accepted
}

fn configure(hosts: &Hosts, host: usize, keys: &str) {
    let file = hosts.home(host).join("etc/tamada.yml");
    fs::write(&file, format!("{}\nnotify: {{{keys}}}\n", fs::read_to_string(&file).unwrap())).unwrap();
    hosts.reload(host);
    wait("the member has the section", || {
        let settings = hosts.run(host, &format!("tamadactl show-config --effective db{} -f json", host + 1)).ok()?;
        assert!(!settings.contains("t0ken"));
        settings.contains("notify.").then_some(())
    });
}

fn events(hosts: &Hosts, host: usize) -> Vec<Value> {
    wait("the events are listed", || serde_json::from_str(&hosts.run(host, "tamadactl events -f json").ok()?).ok())
}

/// Waits until an event of this kind has been sent on so many channels.
fn sent(hosts: &Hosts, host: usize, kind: &str, channels: usize) -> Value {
    let is_it = |event: &Value| event["kind"] == kind && event["sent"].as_array().unwrap().len() == channels;
    wait(&format!("{kind} is sent"), || events(hosts, host).into_iter().find(is_it))
}

fn mail(hosts: &Hosts) -> String {
    [0, 1].map(|host| fs::read_to_string(hosts.home(host).join("mail")).unwrap_or_default()).concat()
}

fn leader_and_replica(hosts: &Hosts) -> (usize, usize) {
    if hosts.wait_for_replicas(0, 1) == "db1" { (0, 1) } else { (1, 0) }
}

fn the_witness_is_tested(hosts: &Hosts) {
    let file = hosts.home(2).join("etc/witness.yml");
    fs::write(&file, format!("{}\nnotify: {{{WEBHOOK}, command: exit 3}}\n", fs::read_to_string(&file).unwrap()))
        .unwrap();
    hosts.reload(2);
    let output = wait("the witness's command fails", || hosts.run(0, "tamadactl notify test").err());
    assert!(output.contains("witness: webhook sent\nwitness: command failed: "), "{output}");
}

#[test]
fn a_failover_is_sent_and_the_events_outlive_the_leader_and_the_dcs() {
    Hosts::with_a_past(|mut hosts| {
        let ((old, new), posted) = (leader_and_replica(&hosts), webhook(&hosts));
        let switchover = sent(&hosts, new, "switchover", 0);
        assert_eq!(switchover["change"]["loss"], "none", "{switchover}");
        assert!(hosts.run(0, "tamadactl notify test").unwrap_err().contains("No member has notify"));
        (0..2).for_each(|host| configure(&hosts, host, &format!("{WEBHOOK}, {COMMAND}")));
        let tested = hosts.succeeds(0, "tamadactl notify test");
        let members = "db1: webhook sent\ndb1: command sent\ndb2: webhook sent\ndb2: command sent\n";
        assert_eq!(tested, format!("{members}witness: notify is not configured\n"));
        the_witness_is_tested(&hosts);
        assert!(posted.lock().unwrap().iter().any(|event| event["recorded_by"] == "witness"));

        hosts.cluster.kill_host(old);
        let failover = sent(&hosts, new, "failover", 2);
        assert_eq!(failover["change"]["loss"], "none", "{failover}");
        assert!(failover["change"]["duration_seconds"].is_number(), "{failover}");
        let alone = sent(&hosts, new, "committing-alone", 2);
        assert_eq!(alone["recorded_by"], format!("db{}", new + 1), "{alone}");
        assert!(mail(&hosts).contains("failover lock-expired Cluster main, "), "{}", mail(&hosts));
        let count = |event: &Value| posted.lock().unwrap().iter().filter(|posted| posted["id"] == event["id"]).count();
        assert_eq!([count(&switchover), count(&failover)], [0, 1]);
        assert!(!hosts.cluster.log(new).contains("t0ken"));

        let file = hosts.cluster.data_dir(new);
        let file = file.with_file_name(format!(".{}.events", file.file_name().unwrap().display()));
        wait("the file has the delivery", || {
            let stored: Value = serde_json::from_slice(&fs::read(&file).ok()?).ok()?;
            let is_it = |event: &Value| event["id"] == failover["id"] && event["sent"] == failover["sent"];
            stored["events"].as_array()?.iter().any(is_it).then_some(())
        });
        hosts.cluster.kill_agent(new);
        hosts.start(new);
        sent(&hosts, new, "failover", 2);
        hosts.cluster.kill_host(2);
        let listed = events(&hosts, new);
        assert!(listed.contains(&switchover) && listed.contains(&failover), "{listed:?}");
        assert_eq!(count(&failover), 1);
        for (command, line) in [
            ("notify test", "witness: not tested: 10.0.0.3:"),
            ("doctor", "DCS node witness at 10.0.0.3:"),
            ("store status", "(node witness)"),
        ] {
            let output = hosts.run(new, &format!("tamadactl {command}")).unwrap_err();
            assert!(output.contains(line), "{output}");
        }
    });
}

#[test]
#[ignore = "make test-all"]
fn a_failover_right_after_a_switchover_leaves_both_events() {
    Hosts::with_a_past(|mut hosts| {
        let (first, second) = leader_and_replica(&hosts);
        let changes = |hosts: &Hosts| -> Vec<Value> {
            events(hosts, first).into_iter().filter(|event| event["change"].is_object()).collect()
        };
        let wait_for = |hosts: &Hosts, count: usize| {
            wait("the changes are recorded", || Some(changes(hosts)).filter(|all| all.len() >= count))
        };
        let before = changes(&hosts).len();
        hosts.switch_over(0);
        hosts.wait_for_replicas(0, 1);
        hosts.cluster.kill_host(second);
        wait_for(&hosts, before + 2);
        hosts.start(second);
        hosts.wait_for_replicas(0, 1);
        // Without a synchronous standby, the proof is the clean shutdown.
        hosts.succeeds(0, "tamadactl edit-config --force -s synchronous_mode=false");
        wait("no standby is synchronous", || (!hosts.succeeds(0, "tamadactl list").contains("Standby")).then_some(()));
        hosts.succeeds(0, &format!("tamadactl switchover main --force --candidate db{}", second + 1));
        let all = wait_for(&hosts, before + 3).split_off(before);
        let kinds: Vec<_> = all.iter().map(|event| &event["kind"]).collect();
        assert_eq!(kinds, ["switchover", "failover", "switchover"], "{all:?}");
        assert!(all.iter().all(|event| event["change"]["loss"] == "none"), "{all:?}");
    });
}

#[test]
#[ignore = "make test-all"]
fn another_member_sends_what_the_recorder_cannot() {
    Hosts::with_a_past(|mut hosts| {
        let ((old, new), _posted) = (leader_and_replica(&hosts), webhook(&hosts));
        configure(&hosts, old, &format!("{WEBHOOK}, {COMMAND}"));
        configure(&hosts, new, "command: sleep 1000");
        hosts.switch_over(0);
        sent(&hosts, old, "switchover", 2);
        hosts.wait_for_replicas(0, 1);
        hosts.cluster.kill_host(old);
        wait("the member is lost", || {
            events(&hosts, new).into_iter().find(|event| event["kind"] == "member-lost" && event["open"] == true)
        });
        hosts.start(old);
        sent(&hosts, old, "member-lost", 2);
        sent(&hosts, old, "member-back", 2);
        hosts.cluster.kill_host(2);
        hosts.cluster.kill_host(new);
        sent(&hosts, old, "dcs-lost", 2);
        hosts.start(2);
        sent(&hosts, old, "dcs-back", 2);
        eprintln!("{}", hosts.succeeds(old, "tamadactl events") + &mail(&hosts));
    });
}

#[test]
#[ignore = "make test-all"]
fn the_witness_archiving_and_certificates_are_watched() {
    Hosts::with_a_past(|mut hosts| {
        (0..2).for_each(|host| configure(&hosts, host, COMMAND));
        hosts.succeeds(0, "tamadactl edit-config --force -p archive_mode=on -p archive_command=/bin/false");
        wait("restarts are pending", || {
            (hosts.succeeds(0, "tamadactl list").matches("archive_mode").count() == 2).then_some(())
        });
        hosts.succeeds(0, "tamadactl restart main --rolling --force");
        let (leader, _) = leader_and_replica(&hosts);
        hosts.succeeds(leader, "psql -U postgres -c 'create table t ()' -c 'select pg_switch_wal()'");
        let shorten = "openssl x509 -in old.crt -x509toreq -key etc/host.key -copy_extensions copy -ext subjectAltName | \
            openssl x509 -req -copy_extensions copy -CA main/ca/ca.crt -CAkey main/ca/ca.key -days 2 -out etc/host.crt";
        hosts.succeeds(
            0,
            &format!("cp etc/host.crt old.crt && {shorten} && tamadactl edit-config --force -p work_mem=8MB"),
        );
        hosts.cluster.kill_host(2);
        let begin = ["certificate-expiring", "dcs-node-lost", "failover-impossible", "archiving-fails"];
        begin.iter().for_each(|kind| drop(sent(&hosts, 0, kind, 1)));
        hosts.start(2);
        hosts.succeeds(0, "cp old.crt etc/host.crt && tamadactl edit-config --force -p archive_command=/bin/true");
        let end = ["certificate-renewed", "dcs-node-back", "failover-possible", "archiving-works"];
        end.iter().for_each(|kind| drop(sent(&hosts, 0, kind, 1)));
        eprintln!("{}", hosts.succeeds(0, "tamadactl events") + &mail(&hosts));
        for kind in begin.iter().chain(&end) {
            assert_eq!(mail(&hosts).matches(kind).count(), 1, "{}", mail(&hosts));
        }
    });
}
