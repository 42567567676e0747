//! The address rules of `pg_hba.conf` that the members' routers let clients past. `tamadactl hba add` reports them too.

use std::collections::BTreeMap;

use tamada_wire::diagnostics::Diagnostics;
use tamada_wire::hba::RouterBypass;

use crate::doctor::checks::OLDER_AGENT;
use crate::doctor::finding::{Code, Findings, Severity};

pub const BYPASS_HINT: &str =
    "PostgreSQL sees the router's address, not the client's: restrict the router's ports with a firewall";

/// A bypassed rule, and the members whose routers let clients past it.
pub struct Bypassed<'a> {
    pub bypass: &'a RouterBypass,
    pub members: Vec<&'a str>,
}

impl<'a> Bypassed<'a> {
    /// From each member's own list.
    pub fn collect(lists: impl IntoIterator<Item = (&'a str, &'a [RouterBypass])>) -> Vec<Self> {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (member, list) in lists {
            list.iter().for_each(|bypass| all.entry(bypass).or_default().push(member));
        }
        all.into_iter().map(|(bypass, members)| Self { bypass, members }).collect()
    }

    pub fn message(&self) -> String {
        let (RouterBypass { rule, rejects, admitted_by }, routers) = (self.bypass, self.members.join(", "));
        let effect = if *rejects { "does not keep out" } else { "does not limit the addresses of" };
        let gate = if rule == admitted_by { "it".to_owned() } else { format!("'{admitted_by}'") };
        format!("'{rule}' {effect} clients of the router on {routers}, because {gate} admits the router")
    }
}

/// Nearly every cluster admits its routers by a rule for some addresses, so only a rejection is a warning.
pub fn report(members: &[(&str, &Diagnostics)], passed: &str, findings: &mut Findings) {
    let routers = members.iter().filter(|(_, facts)| facts.routing.as_ref().is_some_and(|routing| routing.has_router));
    let lists =
        routers.filter_map(|(name, facts)| Some((*name, facts.restricted.as_ref()?.router_bypasses.as_deref())));
    let bypassed = Bypassed::collect(lists.clone().filter_map(|(name, list)| Some((name, list?))));
    if bypassed.iter().all(|found| !found.bypass.rejects) {
        findings.pass_if_empty(passed.to_owned());
    }
    for (name, _) in lists.filter(|(_, list)| list.is_none()) {
        findings.cannot_be_checked(&format!("the address rules behind the router on {name}: {OLDER_AGENT}"));
    }
    for found in bypassed {
        let (status, code) = match found.bypass.rejects {
            true => (Severity::Warning, Code::RouterBypassesReject),
            false => (Severity::Note, Code::RouterWidensRule),
        };
        findings.add(status, code, found.message()).on_members(&found.members).hint(BYPASS_HINT);
    }
}
