//! The drivers that `connect --driver` takes, and their names.

use std::sync::LazyLock;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Driver {
    Libpq,
    Jdbc,
    NodePostgres,
    Asyncpg,
    /// lib/pq and pgx.
    Go,
}

/// The drivers' own names come first, in the order of the variants.
const TABLE: [(&str, Driver); 16] = [
    ("libpq", Driver::Libpq),
    ("jdbc", Driver::Jdbc),
    ("node-postgres", Driver::NodePostgres),
    ("asyncpg", Driver::Asyncpg),
    ("go", Driver::Go),
    ("psql", Driver::Libpq),
    ("psycopg", Driver::Libpq),
    ("psycopg2", Driver::Libpq),
    ("sqlalchemy", Driver::Libpq),
    ("django", Driver::Libpq),
    ("pdo", Driver::Libpq),
    ("pgjdbc", Driver::Jdbc),
    ("pg", Driver::NodePostgres),
    ("node", Driver::NodePostgres),
    ("pgx", Driver::Go),
    ("pq", Driver::Go),
];

pub(super) static NAMES: LazyLock<Vec<&str>> = LazyLock::new(|| TABLE.iter().map(|(name, _)| *name).collect());

impl Driver {
    pub const ALL: [Self; 5] = [Self::Libpq, Self::Jdbc, Self::NodePostgres, Self::Asyncpg, Self::Go];

    pub fn named(name: &str) -> Option<Self> {
        TABLE.iter().find(|(known, _)| *known == name).map(|(_, driver)| *driver)
    }

    pub fn name(self) -> &'static str {
        TABLE[self as usize].0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_leads_to_its_driver() {
        assert_eq!(Driver::ALL.map(|driver| Driver::named(driver.name())), Driver::ALL.map(Some));
        let names = ["psycopg2", "pgjdbc", "node", "odbc"].map(|name| Driver::named(name).map(Driver::name));
        assert_eq!(names, [Some("libpq"), Some("jdbc"), Some("node-postgres"), None]);
    }
}
