//! Fits `pgbouncer.ini` to the PgBouncer that is installed on this host.

use std::process::Command;

use tamada_config::pooler::{MOVE_HINT, ON_DEFAULT_PORT, PREPARED, TOO_OLD_HINT, Version};

use super::ApplicationError;
use crate::application::READ_WRITE_PORT;
use crate::application::pooler::{LOOKUP_DATABASE, PREPARED_STATEMENTS};

/// Debian's place, which only root has in `PATH`.
const PACKAGED: &str = "/usr/sbin/pgbouncer";
/// Each commented setting, and the first version that supports it.
const OPTIONAL: [(&str, Version); 2] =
    [(PREPARED_STATEMENTS, Version::WITH_PREPARED), (LOOKUP_DATABASE, Version(1, 19))];

pub fn installed_version() -> Result<Version, ApplicationError> {
    let ask = |program: &str| Command::new(program).arg("--version").output().ok();
    let output = ask("pgbouncer").or_else(|| ask(PACKAGED));
    output
        .and_then(|output| Version::parse(&String::from_utf8_lossy(&output.stdout)))
        .ok_or(ApplicationError::NoPgBouncer)
}

/// Turns on the settings that this version supports, unless the operator has chosen a value.
pub fn complete(settings: &str, version: Version) -> String {
    let is_open = |line: &str| line[1..].split(' ').next().and_then(|key| value(settings, key)).is_none();
    let supported = OPTIONAL.into_iter().filter(|(line, first)| version >= *first && is_open(line));
    supported.fold(settings.to_owned(), |text, (line, _)| text.replace(line, &line[1..]))
}

/// What the operator should know about a pooler with these settings.
pub fn notes(settings: &str, version: Version) -> impl Iterator<Item = String> {
    [default_port_warning(settings), version_warning(settings, version), firewall_note(settings)].into_iter().flatten()
}

fn version_warning(settings: &str, version @ Version(major, minor): Version) -> Option<String> {
    (version < Version::WITH_PREPARED && value(settings, "max_prepared_statements").is_none())
        .then(|| format!("Warning: PgBouncer {major}.{minor} is too old for {PREPARED}.\nHint: {TOO_OLD_HINT}."))
}

fn default_port_warning(settings: &str) -> Option<String> {
    (port(settings) == Some(READ_WRITE_PORT))
        .then(|| format!("Warning: this pooler {ON_DEFAULT_PORT}.\nHint: {MOVE_HINT}."))
}

pub fn port(settings: &str) -> Option<u16> {
    value(settings, "listen_port")?.parse().ok()
}

/// `None` if PgBouncer does not listen on every address.
fn firewall_note(settings: &str) -> Option<String> {
    let port = port(settings).filter(|_| value(settings, "listen_addr") == Some("*"))?;
    Some(format!(
        "NOTE: open port {port} of this host to the members, and to no other host. PgBouncer rejects other hosts only \
         after it has looked their user up."
    ))
}

fn value<'a>(settings: &'a str, key: &str) -> Option<&'a str> {
    let mut entries = settings.lines().filter_map(|line| line.split_once('='));
    entries.rfind(|(name, _)| name.trim() == key).map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_on_every_address_is_for_the_members_only() {
        let note = |listen| firewall_note(&format!("listen_addr = {listen}\nlisten_port = 6432\n"));
        assert!(note("*").unwrap().contains("open port 6432 of this host to the members, and to no other host"));
        assert_eq!(note("localhost, 127.0.0.5"), None);
    }

    #[test]
    fn a_setting_is_turned_on_where_pgbouncer_supports_it() {
        let open = format!("{PREPARED_STATEMENTS}\n{LOOKUP_DATABASE}\n");
        let chosen = format!("max_prepared_statements=0\nauth_dbname = app\n{open}");
        for (printed, prepared, lookup) in [
            ("PgBouncer 1.9.0", None, None),
            ("PgBouncer 1.18.0", None, None),
            ("PgBouncer 1.21.0", None, Some("postgres")),
            ("PgBouncer 1.22.0\nlibevent 2.1", Some("200"), Some("postgres")),
        ] {
            let version = Version::parse(printed).unwrap();
            let completed = complete(&open, version);
            assert_eq!(value(&completed, "max_prepared_statements"), prepared, "{printed}");
            assert_eq!(value(&completed, "auth_dbname"), lookup, "{printed}");
            assert_eq!(version_warning(&completed, version).is_some(), prepared.is_none(), "{printed}");
            assert_eq!(complete(&chosen, version), chosen);
        }
    }
}
