//! The connection options of `postgresql.authentication`: each is obeyed, or refused or warned about by name.

use crate::fixture::{checked, errors_of, with};

fn with_replication(options: &str) -> String {
    with("").replace("replication: {username: r}", &format!("replication: {{username: r, {options}}}"))
}

#[test]
fn options_that_cannot_be_obeyed_are_refused_by_name() {
    for (options, expected) in [
        ("sslmode: verify_full", "sslmode: \"verify_full\" is not one of disable, allow, prefer, require, verify-ca"),
        ("sslmode: Require", "sslmode: \"Require\" is not one of"),
        ("channel_binding: required", "channel_binding: \"required\" is not one of disable, prefer, require"),
        ("channel_binding: require, sslmode: disable", "channel_binding: \"require\" needs TLS"),
        ("gssencmode: never", "gssencmode: \"never\" is not one of"),
        ("gssencmode: require", "gssencmode: \"require\" is not supported"),
        ("sslnegotiation: tls", "sslnegotiation: \"tls\" is not one of postgres, direct"),
        ("sslnegotiation: direct", "sslnegotiation: \"direct\" needs sslmode require"),
        ("sslrootcert: system, sslmode: require", "sslrootcert: \"system\" needs sslmode verify-full"),
    ] {
        let errors = errors_of(&with_replication(options), None);
        let expected = format!("postgresql.authentication.replication.{expected}");
        assert!(errors.len() == 1 && errors[0].contains(&expected), "{options}: {errors:?}");
    }
}

#[test]
fn a_revocation_list_is_warned_about_if_tls_is_optional() {
    let warnings = |options| checked(&with_replication(options)).warnings.join("\n");
    assert!(warnings("sslcrl: /crl").contains("replication.sslcrl is not enforced"));
    assert!(!warnings("sslcrl: /crl, sslmode: verify-ca").contains("sslcrl"));
}

#[test]
fn a_password_with_a_line_break_is_warned_about_and_not_shown() {
    let warnings = checked(&with_replication(r#"password: "hunter2\n""#)).warnings.join("\n");
    assert!(warnings.contains("replication.password contains a line break") && !warnings.contains("hunter2"));
}

#[test]
fn relative_paths_are_resolved_against_the_working_directory() {
    let text = with_replication("sslcert: tls/r.crt, sslrootcert: system").replace("/tmp/pgpass", "pgpass");
    let postgres = checked(&text).postgres;
    let cwd = std::env::current_dir().unwrap();
    assert_eq!(postgres.pgpass, cwd.join("pgpass"));
    assert_eq!(postgres.replication.options["sslcert"], cwd.join("tls/r.crt").display().to_string());
    assert_eq!(postgres.replication.options["sslrootcert"], "system");
}
