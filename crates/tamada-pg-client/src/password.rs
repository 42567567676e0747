//! Passwords as the server stores them.

/// The SCRAM verifier that stands for the password in `ALTER ROLE` and `pg_authid`.
pub fn password_verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}
