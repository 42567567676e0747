//! Fits `pgbouncer.ini` to the PgBouncer that is installed on this host.

use std::process::Command;

use tamada_config::pooler::{PREPARED, TOO_OLD_HINT};

use super::ApplicationError;
use crate::application::pooler::PREPARED_STATEMENTS;

/// Debian's place, which only root has in `PATH`.
const PACKAGED: &str = "/usr/sbin/pgbouncer";
const FIRST_WITH_PREPARED_STATEMENTS: Version = Version(1, 21);

/// The major and the minor version.
#[derive(Clone, Copy, PartialEq, PartialOrd, Debug)]
pub struct Version(u32, u32);

impl Version {
    pub fn installed() -> Result<Self, ApplicationError> {
        let ask = |program: &str| Command::new(program).arg("--version").output().ok();
        let output = ask("pgbouncer").or_else(|| ask(PACKAGED));
        output
            .and_then(|output| Self::parse(&String::from_utf8_lossy(&output.stdout)))
            .ok_or(ApplicationError::NoPgBouncer)
    }

    /// From `PgBouncer 1.24.1`.
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(|c: char| !c.is_ascii_digit()).filter_map(|word| word.parse().ok());
        Some(Self(numbers.next()?, numbers.next()?))
    }

    /// Turns prepared statements on if this version has them, unless the operator has chosen a value.
    pub fn complete(self, settings: &str) -> String {
        let is_open = self >= FIRST_WITH_PREPARED_STATEMENTS && value(settings, "max_prepared_statements").is_none();
        if is_open { settings.replace(PREPARED_STATEMENTS, &PREPARED_STATEMENTS[1..]) } else { settings.to_owned() }
    }

    pub fn warning(self) -> Option<String> {
        let Self(major, minor) = self;
        (self < FIRST_WITH_PREPARED_STATEMENTS)
            .then(|| format!("Warning: PgBouncer {major}.{minor} is too old for {PREPARED}.\nHint: {TOO_OLD_HINT}."))
    }
}

pub fn port(settings: &str) -> Option<u16> {
    value(settings, "listen_port")?.parse().ok()
}

/// `None` if PgBouncer does not listen on every address.
pub fn firewall_note(settings: &str) -> Option<String> {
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
    fn prepared_statements_are_turned_on_where_pgbouncer_has_them() {
        let (open, chosen) =
            (format!("{PREPARED_STATEMENTS}\n"), format!("max_prepared_statements=0\n{PREPARED_STATEMENTS}\n"));
        for (printed, expected) in
            [("PgBouncer 1.9.0", None), ("PgBouncer 1.20.1", None), ("PgBouncer 1.21.0\nlibevent 2.1", Some("200"))]
        {
            let version = Version::parse(printed).unwrap();
            assert_eq!(value(&version.complete(&open), "max_prepared_statements"), expected, "{printed}");
            assert_eq!(version.warning().is_some(), expected.is_none(), "{printed}");
            assert_eq!(version.complete(&chosen), chosen);
        }
    }
}
