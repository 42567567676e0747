//! Conditions that are brought about on real processes. Each must become an event, and end with the advised cure.
//!
//! The agents need several checkups to record either, so a test shortens their periods, and causes all its conditions
//! before it waits for one.

mod disks;
mod equivalence;
mod integrity;
mod logins;
mod preconditions;
mod watching;

use std::time::Duration;

use serde_json::Value;

use crate::cluster::{TestCluster, poll_for, wait};
use crate::init::hosts::Hosts;

const LIMIT: Duration = Duration::from_secs(240);

pub trait Conditions {
    /// What `tamadactl COMMAND` prints on the first host.
    fn output(&self, command: &str) -> String;

    fn json(&self, command: &str) -> Option<Value> {
        let output = self.output(&format!("{command} -f json"));
        output.lines().find_map(|line| serde_json::from_str(line).ok())
    }

    fn doctor_finds(&self, code: &str) -> Option<Option<Value>> {
        let is_it = |result: &&Value| result["code"] == code && result["status"] != "note";
        Some(self.json("doctor")?["results"].as_array()?.iter().find(is_it).cloned())
    }

    /// Waits until `doctor` reports the code, and returns that result.
    fn finding(&self, code: &str) -> Value {
        wait(&format!("doctor reports {code}"), || self.doctor_finds(code)?)
    }

    fn event(&self, what: &str, matches: impl Fn(&Value) -> bool) -> Value {
        let found = poll_for(LIMIT, || {
            let event = self.json("events").and_then(|all| all.as_array()?.iter().rfind(|it| matches(it)).cloned());
            event.or_else(|| poll_for(Duration::from_secs(2), || None))
        });
        found.unwrap_or_else(|| panic!("no event {what}:\n{}\n{}", self.output("events"), self.output("doctor")))
    }

    /// Waits for the finding and its open event, and returns the event.
    fn begins(&self, code: &str) -> Value {
        self.finding(code);
        self.event(code, |event| event["kind"] == code && event["open"] == true)
    }

    /// Waits until `doctor` no longer reports the code, and an event says so.
    fn ends(&self, code: &str) -> Value {
        wait(&format!("doctor no longer reports {code}"), || self.doctor_finds(code)?.is_none().then_some(()));
        let kind = format!("{code}-ended");
        self.event(&kind, |event| event["kind"] == *kind)
    }
}

impl Conditions for TestCluster {
    fn output(&self, command: &str) -> String {
        self.ctl(0, &Vec::from_iter(command.split(' '))).0
    }
}

impl Conditions for Hosts {
    fn output(&self, command: &str) -> String {
        self.run(0, &format!("tamadactl {command}")).unwrap_or_else(|output| output)
    }
}
