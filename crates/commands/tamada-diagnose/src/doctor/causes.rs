//! Groups findings by their cause, so that the operator gets one step for each thing that is wrong.

use std::cmp::Reverse;

use super::finding::{Code, Outcome, Severity};

/// A finding, and those that will end with it.
pub struct Entry<'a> {
    pub cause: &'a Outcome,
    pub consequences: Vec<&'a Outcome>,
}

/// The findings that can cause others. An earlier one also explains a later one, and never the reverse.
const CAUSES: [Code; 6] = [
    Code::SiteDown,
    Code::DcsUnreachable,
    Code::NoLeader,
    Code::MemberAbsent,
    Code::AgentUnreachable,
    Code::DcsNodeDown,
];

const HOST_IS_DOWN: [Code; 3] = [Code::MemberAbsent, Code::AgentUnreachable, Code::DcsNodeDown];

/// The worst entry comes first. Passed checks and ignored findings are left out.
pub fn entries(outcomes: &[Outcome]) -> Vec<Entry<'_>> {
    let mut findings: Vec<_> = outcomes.iter().filter(|outcome| outcome.status >= Severity::Note).collect();
    findings.sort_by_key(|outcome| CAUSES.iter().take_while(|code| outcome.code != Some(**code)).count());
    let mut entries = Vec::<Entry<'_>>::new();
    for finding in findings {
        match entries.iter_mut().find(|entry| explains(entry.cause, finding)) {
            Some(entry) => entry.consequences.push(finding),
            None => entries.push(Entry { cause: finding, consequences: Vec::new() }),
        }
    }
    entries.sort_by_key(|entry| Reverse(entry.status()));
    entries
}

impl Entry<'_> {
    pub fn status(&self) -> Severity {
        self.consequences.iter().map(|outcome| outcome.status).fold(self.cause.status, Severity::max)
    }
}

fn explains(cause: &Outcome, finding: &Outcome) -> bool {
    let Some((code, other)) = cause.code.zip(finding.code) else { return false };
    let is_about_host =
        finding.hosts().next().is_some() && finding.hosts().all(|host| cause.hosts().any(|it| it == host));
    match code {
        // Several members report one thing, such as a pooler's fault. An entry shows one hint, and the code does not
        // determine it, so only equal hints can be merged without losing a step. Their wording does not matter.
        _ if code == other && cause.hint == finding.hint && cause.status == finding.status => true,
        Code::SiteDown => HOST_IS_DOWN.contains(&other) || other == Code::FailoverImpossible && finding.host.is_some(),
        Code::DcsUnreachable => [Code::DcsNodeDown, Code::AgentUnreachable, Code::NotChecked].contains(&other),
        Code::NoLeader => other == Code::NotChecked && finding.members.is_empty(),
        _ if HOST_IS_DOWN.contains(&code) => {
            is_about_host
                && (matches!(other, Code::NotChecked | Code::FailoverImpossible) || HOST_IS_DOWN.contains(&other))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::finding::Findings;

    /// Each entry as `cause<consequence,…`, from findings that are about the named host or the cluster.
    fn grouped(found: &[(Severity, Code, &str)]) -> String {
        let mut findings = Findings::new("test");
        for (status, code, host) in found {
            let outcome = findings.add(*status, *code, format!("{}{host}", code.text()));
            outcome.host = Some((*host).to_owned()).filter(|host| !host.is_empty());
            outcome.hint(format!("mend {host}"));
        }
        let outcomes = findings.or_passed(String::new());
        let describe = |entry: Entry<'_>| {
            let consequences = Vec::from_iter(entry.consequences.iter().map(|outcome| outcome.message.as_str()));
            format!("{}<{}", entry.cause.message, consequences.join(","))
        };
        Vec::from_iter(entries(&outcomes).into_iter().map(describe)).join(" ")
    }

    #[test]
    fn a_lost_host_is_one_entry_and_hides_no_other_fault() {
        use Severity::{Critical, Warning};
        let found = [
            (Warning, Code::DcsNodeDown, "1"),
            (Warning, Code::DcsNodeDown, "3"),
            (Warning, Code::MemberAbsent, "1"),
            (Warning, Code::FailoverImpossible, "1"),
            (Warning, Code::FailoverImpossible, ""),
            (Critical, Code::DiskSpaceLow, "2"),
        ];
        let expected =
            "disk-space-low2< member-absent1<dcs-node-down1,failover-impossible1 dcs-node-down3< failover-impossible<";
        assert_eq!(grouped(&found), expected);
    }

    #[test]
    fn a_lost_majority_stands_for_its_voters() {
        let found = [(Severity::Warning, Code::DcsNodeDown, "1"), (Severity::Critical, Code::DcsUnreachable, "")];
        assert_eq!(grouped(&found), "dcs-unreachable<dcs-node-down1");
    }
}
