//! The check that each member's host has the collations, locales, libraries and extensions that the databases use.

use tamada_model::{Equivalence, shell_word};
use tamada_wire::equivalence::Difference;

use super::{Input, OLDER_AGENT, facts};
use crate::doctor::finding::{Code, Findings, Severity};

const REINDEX: &str = "run REINDEX DATABASE name in each affected database on the primary, and then ALTER DATABASE name \
    REFRESH COLLATION VERSION, or for an affected collation ALTER COLLATION name REFRESH VERSION";

const TIMESCALEDB: &str = "/usr/share/doc/tamada/manual/operate/timescaledb.md";

pub fn equivalence(input: &Input<'_>, findings: &mut Findings) -> String {
    let members = input.each(findings, facts);
    let leader =
        members.iter().find(|(name, _)| input.is_leader(name)).and_then(|(_, facts)| facts.equivalence.as_ref());
    for (name, facts) in &members {
        let comparison = facts.equivalence.as_ref();
        if let Some(reason) = comparison.map_or(Some(OLDER_AGENT), |comparison| comparison.incomplete.as_deref()) {
            // The note is for a former result that still counts, and for what `pg_hba.conf` rules out.
            let status = if comparison.is_some_and(|it| it.is_pending) { Severity::Unknown } else { Severity::Note };
            findings.add(status, Code::NotChecked, format!("not checked on {name}: {reason}")).on(name);
        }
        let key = input.cluster.members.iter().find(|member| member.name.as_str() == *name);
        let published =
            comparison.and_then(|it| it.published.as_ref()).or(key.and_then(|it| it.key.equivalence.as_deref()));
        for difference in comparison.iter().flat_map(|comparison| &comparison.differences) {
            let Some(code) = Equivalence::CODES.into_iter().find(|code| code.text() == difference.code) else {
                continue;
            };
            let text = &difference.text;
            let is_leaders = leader.is_some_and(|leader| leader.differences.iter().any(|other| other.text == *text));
            // An older agent says it only in its key, where a difference has no other name than its whole text.
            let is_fatal = matches!(code, Code::DataDamaged | Code::LocaleMissing)
                || difference.is_fatal.unwrap_or_else(|| published.is_some_and(|it| it.fatal.contains(text)));
            let role = if input.is_leader(name) { "the leader " } else { "" };
            let status = if input.is_leader(name) && is_fatal { Severity::Critical } else { Severity::Warning };
            let effect = if code == Code::CollationDiffers { ", so its indexes on text can miss rows" } else { "" };
            let hint = format!("{}{}", cure(input, name, code, difference, is_leaders), affected(difference));
            findings
                .add(status, code, format!("{role}{name} {text}{effect}"))
                .on(name)
                .about(&difference.name)
                .hint(hint);
        }
    }
    "every member has the collations, libraries and extensions that the databases use".to_owned()
}

/// A running server keeps the libraries and the list of locales with which it has started.
fn cure(input: &Input<'_>, name: &str, code: Code, difference: &Difference, is_leaders: bool) -> String {
    let restart = format!("{} {}", input.ctl.command("restart"), shell_word(name));
    if code == Code::CollationDiffers && is_leaders {
        format!("give all members the same version of the library; then {REINDEX}")
    } else if code == Code::CollationDiffers {
        format!(
            "give {name} the leader's release of the operating system and build of PostgreSQL, then {restart}; to keep its \
             version instead, see \"Move to another collation version\" in \
             /usr/share/doc/tamada/manual/reference/codes.md"
        )
    } else if code == Code::DataDamaged {
        super::damage::cure(input, name)
    } else if code == Code::LocaleMissing {
        format!("install the locale on {name} (locale-gen, localedef or a glibc-langpack package), then {restart}")
    } else if code == Code::LibraryMissing {
        let is_library = |it: &String| std::path::Path::new(it).file_stem().is_some_and(|it| *it == *difference.name);
        let mut others = input.cluster.members.iter().filter(|member| member.name.as_str() != name);
        match &difference.loaded_by {
            Some(parameter) => format!(
                "install its package on {name}, or connect with PGOPTIONS='-c {parameter}=' and remove it from that \
                 setting"
            ),
            None if difference.name.starts_with("timescaledb-tsl-") => {
                format!("install TimescaleDB's Community edition on {name}; see {TIMESCALEDB}")
            }
            None if difference.name.starts_with("timescaledb-") => {
                format!("install that version's package on {name}, or finish the update; see {TIMESCALEDB}")
            }
            None if difference.needs_preload => {
                let rows = (difference.name == "timescaledb")
                    .then(|| format!(". For rows written meanwhile, see {TIMESCALEDB}"));
                let (edit, rows) = (input.ctl.bare("edit-config"), rows.unwrap_or_default());
                format!("add the library to shared_preload_libraries with {edit}; then {restart}{rows}")
            }
            None if others.any(|other| other.key.equivalence.iter().flat_map(|it| &it.preloads).any(is_library)) => {
                format!("{name} needs its package, and the library in shared_preload_libraries; then {restart}")
            }
            None => format!("install its package on {name}"),
        }
    } else {
        format!("install or update the extension's package on {name}")
    }
}

fn affected(Difference { affected, affected_count, .. }: &Difference) -> String {
    match affected_count.saturating_sub(affected.len()) {
        _ if affected.is_empty() => String::new(),
        0 => format!(". Affected: {}", affected.join(", ")),
        more => format!(". Affected: {} and {more} more", affected.join(", ")),
    }
}
