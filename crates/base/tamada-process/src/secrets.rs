//! Keeps the agent's passwords out of the environment of the programs that it runs.
//!
//! Other `PATRONI_*` variables stay, because scripts read `PATRONI_SCOPE` or `PATRONI_NAME`. PostgreSQL itself gets none
//! of them, and the guard gets an empty environment.

use tokio::process::Command;

/// Removes every inherited variable that holds a secret of the agent.
pub(crate) fn hide_from(command: &mut Command) {
    for (name, value) in std::env::vars_os() {
        if is_secret(&name.to_string_lossy(), &value.to_string_lossy()) {
            command.env_remove(name);
        }
    }
}

fn is_secret(name: &str, value: &str) -> bool {
    let Some(setting) = name.strip_prefix("PATRONI_") else { return false };
    let ends_with = |suffixes: &[&str]| suffixes.iter().any(|suffix| setting.ends_with(suffix));
    let url_with_credentials = ends_with(&["_URL", "_PROXY", "_HOST", "_HOSTS"]) && value.contains('@');
    setting == "CONFIGURATION" || ends_with(&["PASSWORD", "_TOKEN", "_AUTH", "_AUTH_DATA"]) || url_with_credentials
}
