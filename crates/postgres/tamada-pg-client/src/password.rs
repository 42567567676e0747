//! Passwords as the server stores them.

/// The SCRAM verifier that stands for the password in `ALTER ROLE` and `pg_authid`.
pub fn password_verifier(password: &str) -> String {
    postgres_protocol::password::scram_sha_256(password.as_bytes())
}

/// What a server with this `password_encryption` would store for the password. It takes a hash as it is.
pub fn stored_password(password: &str, role: &str, encryption: &str) -> String {
    let is_hex =
        |digits: &str| digits.len() == 32 && digits.chars().all(|digit| matches!(digit, '0'..='9' | 'a'..='f'));
    if password.starts_with("SCRAM-SHA-256$") || password.strip_prefix("md5").is_some_and(is_hex) {
        password.to_owned()
    } else if encryption == "md5" {
        postgres_protocol::password::md5(password.as_bytes(), role)
    } else {
        password_verifier(password)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_hashed_once_by_the_servers_method() {
        let [md5, scram] = ["md5", "scram-sha-256"].map(|encryption| stored_password("a", "bc", encryption));
        assert_eq!(md5, "md5900150983cd24fb0d6963f7d28e17f72");
        assert!(scram.starts_with("SCRAM-SHA-256$4096:"), "{scram}");
        for hash in [md5, scram] {
            assert_eq!(stored_password(&hash, "bc", "md5"), hash);
        }
    }
}
