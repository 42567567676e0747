//! What members make of a dynamic configuration, computed without any member's local configuration.

pub mod subscriptions;

use tamada_model::{Document, PermanentSlot, Settings};

pub use crate::last_valid::{LAST_VALID, Resolved, in_force, resolve};
use crate::rows::{key, row};
use crate::{check, effective, keys, timing};

/// The keys that protect data or access. A replacement of the whole configuration keeps those that it omits, because
/// a file that was written for every day does not know of them.
pub const PROTECTIONS: [&str; 5] =
    [key!("on_hold"), key!("subscriptions"), key!("isolated"), key!("vip_withheld"), key!("private_api")];

/// Whether the REST API needs a password or a certificate for reads.
pub fn is_api_private(in_force: &Document) -> bool {
    row!("private_api").flag(in_force)
}

/// The settings of a member whose own file overrides nothing, and the warnings about adjusted timeouts. `dcs` is the
/// name of the DCS section.
pub fn shared_settings(in_force: &Document, dcs: &str) -> (Settings, Vec<String>) {
    let (timing, adjustments) = timing::timing(in_force, Some(dcs)).unwrap_or_default();
    let effective = effective::effective(&Document::new(), in_force, &mut Vec::new());
    (check::settings(in_force, &effective, timing, &mut Vec::new()), adjustments)
}

/// Resolves an operator's change of `/config`. The warnings name every invalid value, and whatever else members will
/// ignore or adjust because of this change. `dcs` is the name of the DCS section, which sets the shortest `ttl`.
/// `group` is the Citus group, for the commands in the warnings.
pub fn review_change(before: &Document, after: &Document, dcs: &str, group: Option<i64>) -> Resolved {
    let previous = in_force(before);
    let mut after = after.clone();
    after.shift_remove(LAST_VALID);
    let mut resolved = resolve(&after, &previous);
    let known = other_warnings(&previous, dcs);
    let others = other_warnings(&resolved.in_force, dcs);
    resolved.warnings.extend(others.into_iter().filter(|warning| !known.contains(warning)));
    resolved.warnings.extend(side_effects(&previous, &resolved.in_force, group));
    resolved
}

/// The warnings for a valid change that removes the members' rule or the backups.
pub fn side_effects(before: &Document, after: &Document, group: Option<i64>) -> Vec<String> {
    check::lost_member_rule(before, after)
        .into_iter()
        .chain(crate::backup_repository::lost_settings(before, after, group))
        .collect()
}

/// What members would ignore or adjust in `after`, and do not in `before`.
pub fn new_mistakes(before: &Document, after: &Document, dcs: &str) -> Vec<String> {
    let [known, mut found] = [before, after].map(|config| {
        let Resolved { mut in_force, mut mistakes, .. } = resolve(config, &Document::new());
        // It may stay on while synchronous mode is off.
        in_force.shift_remove("manage_synchronized_standby_slots");
        mistakes.extend(other_warnings(&in_force, dcs));
        mistakes
    });
    found.retain(|warning| !known.contains(warning));
    found
}

/// The permanent slots that the members keep.
pub fn kept_slots(config: &Document) -> Vec<(String, PermanentSlot)> {
    let uses_slots = row!("postgresql.use_slots").flag(config);
    check::permanent_slots(config, &mut Vec::new()).into_iter().filter(|_| uses_slots).collect()
}

/// Why no member may take a virtual IP.
pub fn vip_withheld(config: &Document) -> Option<String> {
    // An operator who sets it to `false` means to remove it.
    crate::path::text(config, key!("vip_withheld")).filter(|why| !why.eq_ignore_ascii_case("false"))
}

/// `None` if the addresses are withheld already.
pub fn with_vip_withheld(config: &Document, why: &str) -> Option<Document> {
    let mut after = config.clone();
    after.insert(key!("vip_withheld").to_owned(), why.into());
    vip_withheld(config).is_none().then_some(after)
}

fn other_warnings(in_force: &Document, dcs: &str) -> Vec<String> {
    let mut warnings = timing::timing(in_force, Some(dcs)).map(|(_, warnings)| warnings).unwrap_or_default();
    effective::effective(&Document::new(), in_force, &mut warnings);
    check::permanent_slots(in_force, &mut warnings);
    warnings.extend(keys::in_dynamic(in_force, &Document::new()));
    warnings
}
