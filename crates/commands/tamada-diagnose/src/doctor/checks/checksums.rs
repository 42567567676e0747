//! The check for pages that a member has read with a wrong checksum.

use tamada_model::{Action, shell_word};
use tamada_wire::integrity::{ChecksumFailures, Checksums};
use tamada_wire::time::ZonedTime;

use super::hosts::DATE;
use super::{Input, older_agent, server};
use crate::doctor::finding::{Code, Findings, Severity};

const REPAIR: &str = "If PostgreSQL's log names an index's file, REINDEX it; restore a table from a backup. Then run \
    SELECT pg_stat_reset() and ANALYZE in that database";

pub fn checksums(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = input.each(findings, |member| server(member)?.checksums.as_ref().ok_or_else(older_agent));
    for (name, checksums) in members.iter().filter(|(_, checksums)| !checksums.failures.is_empty()) {
        let status = if input.is_leader(name) { Severity::Critical } else { Severity::Warning };
        let places: Vec<_> = checksums.failures.iter().map(describe).collect();
        let message = format!("{name} has read pages with a wrong checksum: {}", places.join("; "));
        let hint = format!("check the disk and the memory of {name}. {}", cure(input, name, &members));
        findings.add(status, Code::ChecksumFailures, message).on(name).hint(hint);
    }
    let unprotected: Vec<_> = members.iter().filter(|(_, it)| !it.enabled).map(|(name, _)| *name).collect();
    match unprotected.is_empty() {
        true => "no member has read a page with a wrong checksum".to_owned(),
        false => format!("data checksums are off on {}, so damaged pages go unnoticed there", unprotected.join(", ")),
    }
}

fn describe(ChecksumFailures { database, count, last_at, .. }: &ChecksumFailures) -> String {
    let place = database.as_ref().map_or("the shared catalogs".to_owned(), |name| format!("the database {name}"));
    format!("{count} in {place}, the last at {}", ZonedTime::utc(*last_at).format(DATE))
}

/// A member's data is discarded only in favor of a leader without failures: it may have the only good copy of a page.
fn cure(input: &Input<'_>, name: &str, members: &[(&str, &Checksums)]) -> String {
    let intact = || members.iter().filter(|(_, it)| it.failures.is_empty()).map(|(name, _)| *name);
    let reinit = format!("{} {}{}", input.ctl.command("reinit"), shell_word(name), input.caveat(Action::Reinit));
    if let Some((leader, checksums)) =
        members.iter().find(|(other, it)| input.is_leader(other) && it.failures.is_empty())
    {
        let doubt = if checksums.enabled { "may never have read that page" } else { "has data checksums off" };
        return format!(
            "The leader {leader} {doubt}, so first check there the relation that PostgreSQL's log on {name} names; see \
             /usr/share/doc/tamada/manual/troubleshoot/wraparound-and-checksums.md. If only {name} is damaged, \
             replace its data: {reinit}"
        );
    }
    if !input.is_leader(name) {
        return format!("Keep its data until the leader is known to have no damage; then: {reinit}");
    }
    match intact().find(|other| input.can_lead(other)) {
        Some(other) => format!(
            "If {other} can read the relation that PostgreSQL's log names, this loses nothing: {} --candidate {}; \
             then: {reinit}",
            input.ctl.command("switchover"),
            shell_word(other)
        ),
        None => format!("No possible leader is known to be intact; switch over if you can bring one back. {REPAIR}"),
    }
}
