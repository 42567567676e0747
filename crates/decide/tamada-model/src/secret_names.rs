//! The names that suggest a secret, for masking settings and command lines.

const WORDS: [&str; 7] = ["pass", "pwd", "secret", "key", "token", "credential", "authorization"];

/// Whether any part of the text suggests a secret. This errs towards masking, and suits free text.
pub fn mentions_secret(text: &str) -> bool {
    let text = text.to_lowercase();
    WORDS.iter().any(|word| text.contains(word))
}

/// Whether a setting with this name holds a secret. Its end decides, so `password_encryption` does not.
pub fn names_secret(name: &str) -> bool {
    let name = name.to_lowercase();
    let mut endings = WORDS.iter().chain(&["passwd", "password", "passphrase", "auth"]);
    name.contains("secret") || name.contains("credential") || endings.any(|ending| name.ends_with(ending))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_classified_by_its_end_and_free_text_by_any_part() {
        for (name, is_named, is_mentioned) in [
            ("repo1-cipher-pass", true, true),
            ("Authorization", true, true),
            ("AWS_SECRET_ACCESS_KEY", true, true),
            ("password_encryption", false, true),
            ("auth-host", false, false),
        ] {
            assert_eq!((names_secret(name), mentions_secret(name)), (is_named, is_mentioned), "{name}");
        }
    }
}
