//! Judges a change by what the members would do with it, whichever keys cause that.

use std::collections::BTreeSet;

use serde_json::Value;
use tamada_config::backup_repository::{retention, url};
use tamada_config::{dynamic, value_at};
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Ctl, Document, ManagedRepository, PermanentSlot};
use tamada_pg_client::hba::line;

use super::file::lines;
use super::merge::normalized;
use crate::commands::edit_config::{parameters, restart_hint};

pub const ARCHIVING: [&str; 3] = ["archive_mode", "archive_command", "archive_library"];

/// The parameters that will need a restart.
pub fn restarts(before: &Document, after: &Document) -> BTreeSet<String> {
    let mut names = restart_hint::names(before, after);
    let is_implied = value_at(after, "postgresql.parameters.archive_mode").is_none();
    names.extend((is_implied && url(before).is_some() != url(after).is_some()).then(|| "archive_mode".to_owned()));
    names
}

/// The keys whose values say that nothing is archived.
pub fn placeholders(config: &Document) -> BTreeSet<String> {
    let found = parameters::all(config).filter(|(_, name, value)| is_placeholder(name, value));
    found.map(|(section, name, _)| format!("postgresql.{section}.{name}")).collect()
}

fn is_placeholder(name: &str, value: &Value) -> bool {
    ManagedRepository::is_placeholder(name, &scalar_text(value))
}

/// The keys that take the place of the repository's `archive_command`.
fn diversions(config: &Document) -> BTreeSet<String> {
    let found = parameters::all(config)
        .filter(|(_, name, value)| is_archiver(name) && truthy(value) && !is_placeholder(name, value));
    found.map(|(section, name, _)| format!("postgresql.{section}.{name}")).collect()
}

pub fn is_archiver(name: &str) -> bool {
    ["archive_command", "archive_library"].contains(&name.to_lowercase().as_str())
}

/// The agents drop no slot in a pause.
pub fn deferred_drops(before: &Document, after: &Document) -> Vec<String> {
    let kept = dynamic::kept_slots(after);
    let dropped = dynamic::kept_slots(before).into_iter().filter(|(name, _)| kept.iter().all(|slot| slot.0 != *name));
    dropped.map(|(name, _)| format!("the slot {name} is dropped only when the pause ends")).collect()
}

fn archives(config: &Document) -> bool {
    url(config).is_some()
        || parameters::all(config).any(|(_, name, value)| {
            ARCHIVING.contains(&name.to_lowercase().as_str()) && truthy(value) && !is_placeholder(name, value)
        })
}

fn schedules_backups(config: &Document) -> bool {
    let schedule = value_at(config, "backup.schedule").and_then(Value::as_object);
    schedule.into_iter().flatten().any(|(task, times)| task != "verify" && truthy(times))
}

/// What only `--prune` permits.
pub fn losses(before: &Document, after: &Document) -> Vec<String> {
    let kept = dynamic::kept_slots(after);
    let dropped = dynamic::kept_slots(before).into_iter().filter(|slot| !kept.contains(slot));
    let mut losses: Vec<_> = dropped.map(|(name, _)| format!("dropping the slot {name}")).collect();
    if archives(before) {
        let new = &placeholders(after) - &placeholders(before);
        losses.extend(new.iter().map(|key| format!("ending archiving with {key}")));
    }
    if schedules_backups(before) && !schedules_backups(after) {
        losses.push("ending the scheduled backups".to_owned());
    }
    if let Some((old, new)) = url(before).zip(url(after)) {
        losses.extend((old != new).then(|| format!("leaving the backups in {old}")));
        let diverting = &diversions(after) - &diversions(before);
        losses.extend(diverting.iter().map(|key| format!("diverting WAL from {new} with {key}")));
        let is_lower = retention(before).into_iter().zip(retention(after)).any(|(old, new)| new < old);
        losses.extend(is_lower.then(|| "expiring backups with a lower backup.retention".to_owned()));
    }
    losses
}

/// What no option permits, and no member's trial would find.
pub fn refusals(before: &Document, after: &Document, group: Option<i64>) -> BTreeSet<String> {
    let [stanza, edit] = ["backups stanza", "edit-config"].map(|verb| Ctl::in_group(group, verb));
    let mut errors = BTreeSet::new();
    let [old, new] = [before, after].map(|config| value_at(config, "backup.pgbackrest.stanza"));
    if let Some(old) = old.filter(|_| old != new && (new.is_some() || url(after).is_some())) {
        errors.insert(format!("backup.pgbackrest.stanza is {old}, and only `{stanza}` changes it"));
    }
    let [decoded, decodes] = [before, after].map(|config| {
        let level = value_at(config, "postgresql.parameters.wal_level");
        level.is_some_and(|level| scalar_text(level).eq_ignore_ascii_case("logical"))
    });
    for (name, slot) in dynamic::kept_slots(after) {
        if decoded && !decodes && matches!(slot, PermanentSlot::Logical { .. }) {
            errors.insert(format!("PostgreSQL does not start with the slot {name} unless wal_level is logical"));
        }
    }
    if ["primary", "replica", "standby_leader"].iter().any(|role| narrows_used_map(before, after, role)) {
        errors.insert(format!(
            "pg_ident loses lines of a map that may be in use, which could lock the agents out; use `{edit}`"
        ));
    }
    errors
}

/// Without a list, the members have files of their own, which may hold anything.
fn narrows_used_map(before: &Document, after: &Document, role: &str) -> bool {
    let lists = |name: &str| {
        [before, after].map(|config| {
            let list = |key: String| value_at(config, &key).and_then(lines).filter(|list| !list.is_empty());
            let found = list(format!("postgresql.{name}_{role}")).or_else(|| list(format!("postgresql.{name}")));
            found.map(|list| normalized(&list))
        })
    };
    let [old, Some(new)] = lists("pg_ident") else { return false };
    let [used_before, used] = lists("pg_hba").map(|rules| {
        let fields = rules?.into_iter().flat_map(|rule| line::fields(&rule));
        Some(fields.filter_map(|field| Some(field.text().strip_prefix("map=")?.replace('"', ""))).collect::<Vec<_>>())
    });
    let may_use = |maps: &Option<Vec<String>>, map: &String| maps.as_ref().is_none_or(|maps| maps.contains(map));
    let Some(old) = old else { return used.is_none_or(|maps| maps.iter().any(|map| may_use(&used_before, map))) };
    let mut lost = old.iter().filter(|entry| !new.contains(entry));
    lost.any(|entry| line::fields(entry).first().is_some_and(|map| may_use(&used, &map.text().replace('"', ""))))
}
