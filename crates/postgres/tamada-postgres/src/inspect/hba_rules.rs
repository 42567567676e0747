//! Reads the TCP rules of `pg_hba.conf`, as PostgreSQL parses the file, for `tamadactl doctor`.

use tamada_wire::diagnostics::HbaRule;

use super::Inspector;
use crate::PgError;
use crate::connect::StatementTimeout;

/// The view returns the rules in the order in which they apply. Options are left out, because they may hold passwords.
const RULES: &str = "SELECT line_number, type, array_to_string(database, ','), array_to_string(user_name, ','), \
    address, netmask, auth_method FROM pg_catalog.pg_hba_file_rules WHERE type <> 'local' AND error IS NULL";

impl Inspector {
    pub async fn hba_rules(&self) -> Result<Vec<HbaRule>, PgError> {
        let mut client = self.connector.connect_locally("diagnostics", StatementTimeout::Short).await?;
        let rules = client.query(RULES).await?.into_iter().flatten().map(|row| HbaRule {
            line: row.number(0).unwrap_or_default(),
            kind: row.text(1),
            databases: row.text(2),
            users: row.text(3),
            address: row.text(4),
            netmask: row.get(5).map(str::to_owned),
            method: row.text(6),
        });
        Ok(rules.collect())
    }
}
