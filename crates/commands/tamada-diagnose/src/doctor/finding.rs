//! The results of checks.

use std::cmp::Reverse;

use serde_json::{Value, json};
pub use tamada_model::{Code, Severity};
use tamada_model::{Ctl, printable_line};

/// A finding, or the statement that a check has passed.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    pub check: &'static str,
    pub status: Severity,
    /// `None` for a check that has passed.
    pub code: Option<Code>,
    /// Empty for a finding about the cluster.
    pub members: Vec<String>,
    /// The host whose return ends a finding that names no member, such as one about a voter.
    pub host: Option<String>,
    /// Tells findings with the same code and member apart, so that each gets an event.
    pub object: Option<String>,
    pub message: String,
    pub hint: Option<String>,
}

impl Outcome {
    /// The worst come first, and among them a lost site, which causes many of the others.
    pub fn order(&self) -> (Reverse<Severity>, bool) {
        (Reverse(self.status), self.code != Some(Code::SiteDown))
    }

    /// The status of a cluster whose worst result this is, and the severity of the finding's event.
    pub fn verdict(&self) -> Severity {
        match self.status {
            Severity::Critical | Severity::Fatal => Severity::Critical,
            Severity::Unknown | Severity::Warning => Severity::Warning,
            Severity::Ok | Severity::Ignored | Severity::Note | Severity::Info => Severity::Ok,
        }
    }

    pub(super) fn hosts(&self) -> impl Iterator<Item = &String> {
        self.members.iter().chain(&self.host)
    }

    pub fn on(&mut self, member: &str) -> &mut Self {
        self.on_members(&[member])
    }

    pub fn on_members(&mut self, members: &[&str]) -> &mut Self {
        self.members = members.iter().map(ToString::to_string).collect();
        self
    }

    /// Any client may read `object` in the events.
    pub fn about(&mut self, object: &str) -> &mut Self {
        self.object = Some(object.to_owned());
        self
    }

    pub fn hint(&mut self, hint: impl Into<String>) {
        self.hint = Some(printable_line(&hint.into()).into_owned());
    }

    /// For a message that may quote pgBackRest: the remedy for its error if there is one, or else `hint`.
    pub fn pgbackrest_remedy_or(&mut self, ctl: Ctl<'_>, hint: impl Into<String>) {
        self.hint(crate::backups::pgbackrest_remedy(&self.message, ctl).unwrap_or_else(|| hint.into()));
    }

    /// One result for each member, because programs select findings by member.
    pub fn results(&self) -> Vec<Value> {
        match self.members.as_slice() {
            [] => vec![self.to_json(None)],
            members => members.iter().map(|member| self.to_json(Some(member))).collect(),
        }
    }

    fn to_json(&self, member: Option<&str>) -> Value {
        json!({
            "check": self.check,
            "status": self.status.text(),
            "code": self.code.map(Code::text),
            "member": member,
            "message": self.message,
            "hint": self.hint,
        })
    }
}

/// The findings of one check.
pub struct Findings {
    check: &'static str,
    outcomes: Vec<Outcome>,
}

impl Findings {
    pub fn new(check: &'static str) -> Self {
        Self { check, outcomes: Vec::new() }
    }

    pub fn add(&mut self, status: Severity, code: Code, message: impl Into<String>) -> &mut Outcome {
        self.push(status, Some(code), &message.into())
    }

    pub fn warn(&mut self, code: Code, message: impl Into<String>) -> &mut Outcome {
        self.add(Severity::Warning, code, message)
    }

    fn push(&mut self, status: Severity, code: Option<Code>, message: &str) -> &mut Outcome {
        let (check, members, message) = (self.check, Vec::new(), printable_line(message).into_owned());
        self.outcomes.push_mut(Outcome { check, status, code, members, host: None, object: None, message, hint: None })
    }

    /// For a finding that is as severe as its event, whatever the facts.
    pub fn add_as_event(&mut self, code: Code, message: impl Into<String>) -> &mut Outcome {
        self.add(code.event().usual_severity(), code, message)
    }

    pub fn not_checked(&mut self, reason: &str) {
        self.add(Severity::Unknown, Code::NotChecked, format!("not checked: {reason}"));
    }

    pub fn not_checked_on(&mut self, member: &str, reason: &str) {
        let message = format!("not checked on {member}: {reason}");
        if self.outcomes.iter().all(|outcome| outcome.message != message) {
            self.add(Severity::Unknown, Code::NotChecked, message).on(member);
        }
    }

    /// For what a valid configuration keeps from being checked, which must not fail the cluster on every run.
    pub fn cannot_be_checked(&mut self, reason: &str) {
        self.add(Severity::Note, Code::NotChecked, format!("not checked: {reason}"));
    }

    pub fn retain(&mut self, keeps: impl FnMut(&Outcome) -> bool) {
        self.outcomes.retain(keeps);
    }

    pub fn has_any_on(&self, member: &str) -> bool {
        self.outcomes.iter().any(|outcome| outcome.members.iter().any(|name| name == member))
    }

    /// A check has passed only if it has no finding. A part that could not be checked is a finding.
    pub fn or_passed(mut self, message: String) -> Vec<Outcome> {
        self.pass_if_empty(message);
        self.outcomes
    }

    /// For a check whose later notes are not to hide that it has passed.
    pub fn pass_if_empty(&mut self, message: String) {
        if self.outcomes.is_empty() {
            self.push(Severity::Ok, None, &message);
        }
    }
}
