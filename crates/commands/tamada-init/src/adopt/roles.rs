//! The agents' roles on an adopted server. They are new, so that `postgres` and any `replicator` keep their passwords
//! and their access rules.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_literal;
use postgres_protocol::password::scram_sha_256;
use tamada_model::PostgresConfig;
use tamada_postgres::{ADOPTED_ROLE_COMMENT as COMMENT, ADOPTED_ROLES, REWIND_FUNCTIONS};

use super::AdoptError;

/// For `superuser`, `replication` and `rewind` in `postgresql.authentication`.
pub const ROLES: [&str; 3] = ADOPTED_ROLES;

pub fn check_free(existing: &BTreeMap<String, Option<String>>) -> Result<(), AdoptError> {
    let is_foreign = |name: &&str| existing.get(*name).is_some_and(|comment| comment.as_deref() != Some(COMMENT));
    ROLES.into_iter().find(is_foreign).map_or(Ok(()), |name| Err(AdoptError::RoleExists(name.to_owned())))
}

/// One transaction.
pub fn statements(config: &PostgresConfig, existing: &BTreeMap<String, Option<String>>) -> String {
    let logins = [Some(&config.superuser), Some(&config.replication), config.rewind.as_ref()];
    let mut sql = "BEGIN;\n".to_owned();
    for ((name, login), attribute) in ROLES.into_iter().zip(logins).zip(["SUPERUSER", "REPLICATION", ""]) {
        let verb = if existing.contains_key(name) { "ALTER" } else { "CREATE" };
        let hash = login.and_then(|login| login.password.as_ref()).map(|text| scram_sha_256(text.expose().as_bytes()));
        let password = hash.map_or("NULL".to_owned(), |hash| escape_literal(&hash));
        sql += &format!(
            "{verb} ROLE {name} LOGIN {attribute} PASSWORD {password};
             COMMENT ON ROLE {name} IS '{COMMENT}';
             GRANT CONNECT ON DATABASE postgres TO {name};\n"
        );
    }
    let ([superuser, _, rewinder], functions) = (ROLES, REWIND_FUNCTIONS.join(", "));
    // The members' rules require SCRAM, also where the server's default is md5.
    format!(
        "{sql}ALTER ROLE {superuser} SET password_encryption = 'scram-sha-256';
         GRANT EXECUTE ON FUNCTION {functions} TO {rewinder};
         COMMIT;"
    )
}
