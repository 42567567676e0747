//! The results of checks.

use serde_json::{Value, json};
pub use tamada_model::Code;

/// The worst comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Status {
    /// The cluster is down, or will be without action.
    Critical,
    Warning,
    /// The check could not be made.
    Unknown,
    /// Worth knowing, and often intended.
    Note,
    /// The operator has accepted the finding with `--ignore`.
    Ignored,
    Ok,
}

impl Status {
    pub fn text(self) -> &'static str {
        match self {
            Status::Critical => "critical",
            Status::Warning => "warning",
            Status::Unknown => "unknown",
            Status::Note => "note",
            Status::Ignored => "ignored",
            Status::Ok => "ok",
        }
    }

    /// The status of a cluster whose worst result has this one.
    pub fn verdict(self) -> Status {
        match self {
            Status::Critical => Status::Critical,
            Status::Warning | Status::Unknown => Status::Warning,
            Status::Note | Status::Ignored | Status::Ok => Status::Ok,
        }
    }
}

/// A finding, or the statement that a check has passed.
#[derive(Clone, PartialEq, Debug)]
pub struct Outcome {
    pub check: &'static str,
    pub status: Status,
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
    pub fn order(&self) -> (Status, bool) {
        (self.status, self.code != Some(Code::SiteDown))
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
        self.hint = Some(hint.into());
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

    pub fn add(&mut self, status: Status, code: Code, message: impl Into<String>) -> &mut Outcome {
        let (check, message) = (self.check, message.into());
        self.outcomes.push_mut(Outcome {
            check,
            status,
            code: Some(code),
            members: Vec::new(),
            host: None,
            object: None,
            message,
            hint: None,
        })
    }

    pub fn not_checked(&mut self, reason: &str) {
        self.add(Status::Unknown, Code::NotChecked, format!("not checked: {reason}"));
    }

    pub fn not_checked_on(&mut self, member: &str, reason: &str) {
        let message = format!("not checked on {member}: {reason}");
        if self.outcomes.iter().all(|outcome| outcome.message != message) {
            self.add(Status::Unknown, Code::NotChecked, message).on(member);
        }
    }

    /// For what a valid configuration keeps from being checked, which must not fail the cluster on every run.
    pub fn cannot_be_checked(&mut self, reason: &str) {
        self.add(Status::Note, Code::NotChecked, format!("not checked: {reason}"));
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
            self.outcomes.push(Outcome {
                check: self.check,
                status: Status::Ok,
                code: None,
                members: Vec::new(),
                host: None,
                object: None,
                message,
                hint: None,
            });
        }
    }
}
