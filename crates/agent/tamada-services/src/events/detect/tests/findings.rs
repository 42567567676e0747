//! Findings of `doctor`, silences, and conditions that recur.

use tamada_diagnose::doctor::Outcome;
use tamada_model::{Code, Escalation, Severity};

use super::super::findings::{Checkup, Tracker};
use super::*;

impl Watcher {
    /// One checkup every 15 s, in which `a` has a warning (`w`), a critical finding (`c`), none (`.`), is down (`d`),
    /// or cannot be checked (`?`). Returns the same letters for the events that are sent, and `e` for an end.
    fn checks(&mut self, code: Code, members: &str, results: &str) -> String {
        let (keys, mut tracker) = (cluster("b", members, &[]), Tracker::default());
        let check = |result| {
            self.seconds += 15;
            let (status, code) = match result {
                'w' => (Severity::Warning, code),
                'c' => (Severity::Critical, code),
                'd' => (Severity::Warning, Code::PostgresNotRunning),
                '?' => (Severity::Unknown, Code::NotChecked),
                _ => (Severity::Note, code),
            };
            let (members, message) = (vec!["a".to_owned()], "text".to_owned());
            let outcome = Outcome {
                check: "disks",
                status,
                code: Some(code),
                members,
                host: None,
                object: None,
                message,
                hint: None,
            };
            let now = Now { mono: Mono::new(Duration::from_secs(self.seconds)), wall: self.after(0) };
            let input = Input { report: &self.report, list: &self.list, rank: Some(0), now };
            let mut events = tracker.step(&input, &Checkup { keys: &keys, outcomes: vec![outcome] });
            events.extend(quiet::expired_silences(&input));
            let events: Vec<_> = events.into_iter().map(|event| quiet::apply(&self.list, event)).collect();
            self.list = self.list.merged(&events);
            let sent = events.iter().find(|event| !event.silenced);
            let index = |event: &Event| Severity::OF_EVENTS.iter().position(|it| *it == event.severity()).unwrap();
            sent.map_or('.', |event| ['e', 'w', 'c'][index(event)])
        };
        results.chars().map(check).collect()
    }

    fn after(&self, seconds: u64) -> Wall {
        Wall::from_micros((self.seconds + seconds) as i64 * 1_000_000)
    }

    fn silence(&mut self, code: &str, seconds: u64) {
        let event = Event::new(self.seconds.to_string(), self.after(0), Kind::Silenced, "", "");
        self.list =
            self.list.merged(&[Event { subject: Some(code.into()), until: Some(self.after(seconds)), ..event }]);
    }
}

fn sent(code: Code, members: &str, results: &str) -> String {
    Watcher::new().checks(code, members, results)
}

#[test]
fn every_warning_gets_an_event_and_an_end() {
    for code in Code::findings() {
        let is_detected_sooner = Kind::parse(code.text()).map(Escalation::Event) == code.escalation();
        let sent = sent(code, "a b", &("w".repeat(50) + "....")).replace('.', "");
        let is_standing = code.escalation() == Some(Escalation::Standing);
        assert_eq!(sent, if is_detected_sooner || is_standing { "" } else { "we" }, "{code}");
    }
}

#[test]
fn a_fallback_is_sent_late_and_only_without_its_event() {
    let warnings = "w".repeat(50);
    assert_eq!(sent(Code::MemberAbsent, "a b", &warnings).find('w'), Some(42));
    let mut b = Watcher::new();
    assert_eq!(b.sees(20, cluster("a", "a", &[])), "member-lost");
    assert_eq!(b.checks(Code::MemberAbsent, "b", &warnings).find('w'), None);
}

#[test]
fn a_finding_is_confirmed_and_ends_only_with_evidence() {
    for (results, expected) in [
        ("www....", "..w...e"),
        ("ww....ww....", "............"),
        ("w.w..w.w...w..w....", ".....w............e"),
        ("wwwcccwwwwc....", "..w..c........e"),
        ("www..dd....", "..w.......e"),
        ("www..??....", "..w.......e"),
    ] {
        assert_eq!(sent(Code::DcsAlarm, "a b", results), expected, "{results}");
    }
    let mut b = Watcher::new();
    assert_eq!(b.checks(Code::DcsAlarm, "a b", "www"), "..w");
    assert_eq!(b.checks(Code::DcsAlarm, "b", "......"), "......", "a is lost");
    assert_eq!(b.checks(Code::DcsAlarm, "a b", "www...."), "......e", "a new agent does not repeat it");
}

#[test]
fn slow_checks_are_sent_only_if_they_follow_each_other() {
    for code in [Code::NotChecked, Code::PeerUnreachable] {
        assert_eq!(sent(code, "a b", "w.ww.w.www"), ".........w", "{code}");
    }
}

#[test]
fn a_restart_excuses_only_what_it_causes_and_not_for_ever() {
    let first = |code| sent(code, "a:starting b", &"w".repeat(50)).find('w');
    assert_eq!([Code::DiskSpaceLow, Code::DcsAlarm, Code::NotStreaming].map(first), [Some(0), Some(2), Some(42)]);
    assert_eq!(sent(Code::NotChecked, "a:stopped b", "www"), "..w");
}

#[test]
fn each_loss_of_a_logical_slot_is_sent() {
    assert_eq!(sent(Code::SlotLost, "a b", &"c....".repeat(3)), "c...e".repeat(3));
}

#[test]
fn what_recurs_stays_open() {
    let results = "www......".repeat(20) + &".".repeat(40);
    assert_eq!(sent(Code::DcsAlarm, "a b", &results).replace('.', ""), "wewe");
    let mut b = Watcher::new();
    let rounds = (0..20).flat_map(|_| [b.sees(20, cluster("a", "a", &[])), b.sees(20, cluster("a", "a b", &[]))]);
    assert_eq!(rounds.filter(|kinds| !kinds.is_empty()).count(), 5);
    assert_eq!(b.sees(600, cluster("a", "a b", &[])), "member-back");
}

#[test]
fn a_silence_hides_only_what_begins_and_ends_in_it() {
    let mut b = Watcher::new();
    b.silence("dcs-alarm", 12 * 15);
    assert_eq!(b.checks(Code::DcsAlarm, "a b", "www....ccccc"), "...........c");
    assert!(b.last_text().starts_with("dcs-alarm is no longer silenced; still open: text"), "{}", b.last_text());
    let mut b = Watcher::new();
    b.silence("stalled", 1000);
    assert!(b.list.is_silenced(Kind::Stall, b.after(999)));
    assert_eq!(b.checks(Code::DcsAlarm, "a b", "www"), "..w");
    b.silence("dcs-alarm", 1000);
    assert_eq!(b.checks(Code::DcsAlarm, "a b", "ccc...."), "......e");
}
