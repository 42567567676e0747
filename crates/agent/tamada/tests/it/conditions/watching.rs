//! The way from a finding to a message and a metric, without anyone running `doctor`.

use super::Conditions;
use crate::cluster::wait;
use crate::init::hosts::Hosts;

#[test]
fn findings_are_sent_once_unless_silenced_and_the_next_leader_ends_them() {
    Hosts::with_a_past(|hosts| {
        let posted = crate::events::webhook(&hosts);
        let sent = |kind: &str| Vec::from_iter(posted.lock().unwrap().iter().filter(|it| it["kind"] == kind).cloned());
        hosts.succeeds(0, "tamadactl notify webhook http://10.0.0.4:8065/hook");
        assert!(hosts.output("notify silence restart --for 1h").contains("cannot silence 'restart'"));
        assert!(hosts.output("notify silence restart-pending --remove").contains("is not silenced"));
        hosts.succeeds(2, "tamadactl notify silence restart-pending --for 1h");
        hosts.succeeds(
            0,
            "tamadactl edit-config --force -p max_files_per_process=900 -s private_typo=1 --accept unsafe-settings",
        );

        let pending = hosts.event("restart-pending", |event| event["kind"] == "restart-pending");
        assert!(pending["text"].as_str().unwrap().contains("max_files_per_process"), "{pending}");
        let ignored = wait("the other finding is sent", || sent("setting-ignored").pop());
        assert_eq!(ignored["severity"], "warning");
        assert!(hosts.finding("setting-ignored").to_string().contains("private_typo"));
        assert!(!hosts.output("events").contains("private_typo"), "that needs the password");
        for (host, code, silenced) in [(0, "restart-pending", true), (1, "setting-ignored", false)] {
            let scrape = format!("curl -sS --noproxy '*' --cacert etc/ca.crt https://10.0.0.{}:8008/metrics", host + 1);
            let is_it = |line: &str| line.contains(code) && line.contains(&format!("silenced=\"{silenced}\""));
            wait("the metric has it", || hosts.succeeds(host, &scrape).lines().any(is_it).then_some(()));
        }

        hosts.succeeds(0, "tamadactl edit-config --force -s private_typo=null");
        hosts.succeeds(0, "tamadactl notify silence main restart-pending --remove");
        let over = wait("the end of the silence is sent", || sent("silence-ended").pop());
        assert!(over["severity"] == "warning" && over.to_string().contains("max_files_per_process"), "{over}");
        assert!(sent("restart-pending").is_empty());
        hosts.switch_over(0);
        assert_ne!(hosts.ends("setting-ignored")["recorded_by"], ignored["recorded_by"]);
        wait("the end is sent", || {
            sent("setting-ignored-ended").into_iter().find(|end| end["ends"][0] == ignored["id"])
        });
        assert_eq!(sent("setting-ignored").iter().filter(|event| event["subject"] == ignored["subject"]).count(), 1);
    });
}
