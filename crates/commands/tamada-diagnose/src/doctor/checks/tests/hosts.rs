//! The checks of each member's host.

use super::*;

#[test]
fn delay_is_not_taken_for_clock_skew() {
    let mut case = Case::healthy();
    let slow = case.diagnosed(1);
    (slow.facts.received_at, slow.facts.sent_at, slow.answered_at) = (at(3), at(5), at(5));
    assert_eq!(case.findings(), NONE);
    let late = case.diagnosed(2);
    (late.facts.received_at, late.facts.sent_at) = (at(-4), at(-4));
    assert!(case.message("clocks").ends_with("is at least 4.0 s ahead of that of c"));
}

#[test]
fn disks_and_certificates_have_two_thresholds() {
    let disk = |used_bytes: u64| {
        let space = Ok(Space { used_bytes, free_bytes: 100 - used_bytes, inodes: None });
        findings(|case| {
            case.host(1).volumes.push(Volume { path: "/data".to_owned(), space, contents: None, growth: Vec::new() })
        })
    };
    assert_eq!([89, 90, 97].map(|used| disk(used).concat()), ["", "warning disk-space-low", "critical disk-space-low"]);
    let valid = |valid_from, expires_at| {
        let (setting, file) = ("raft.cert".to_owned(), "a.crt".to_owned());
        let certificate = Certificate { setting, file, expires_at, valid_from, authority: None };
        findings(|case| case.host(1).certificates.push(certificate)).concat()
    };
    for (lifetime, first_day) in [(1825, 182), (365, 36), (90, 20)] {
        let warnings =
            [first_day + 1, first_day].map(|left| valid(Some(at((left - lifetime) * DAY)), Ok(at(left * DAY))));
        assert_eq!(warnings, ["", "warning certificate-expiring"], "{lifetime}");
    }
    let certificate = |expires_at| valid(None, expires_at);
    let expected =
        ["", "warning certificate-expiring", "critical certificate-expiring", "critical certificate-expiring"];
    assert_eq!([21, 20, 2, -1].map(|days| certificate(Ok(at(days * DAY)))), expected);
    assert_eq!(certificate(Err("no such file".to_owned())), "warning certificate-unreadable");
}

#[test]
fn an_agent_without_its_protections_is_a_note() {
    let missing = vec!["OOMScoreAdjust=-900".to_owned()];
    assert_eq!(findings(|case| case.host(1).missing_protections = missing), ["note agent-unprotected"]);
}
