//! The REST API's certificates are loaded before a configuration is accepted, so that a mistake in them stops a start
//! or a reload, and does not stop the health checks.

use tamada_api::tls::{UnusableTls, check_agent_client, check_server, file_warnings, server_options};
use tamada_config::CheckedConfig;

/// Checks what differs from the `previous` configuration: files that are already in use may be in the middle of a
/// renewal. A member without TLS may name `ctl` files that only the operator can read, so those cause only
/// [`warnings`].
pub fn check(new: &CheckedConfig, previous: Option<&CheckedConfig>) -> Result<(), UnusableTls> {
    let server = server_options(&new.restapi);
    if server.is_none() {
        return Ok(());
    }
    let previous_server = previous.and_then(|previous| server_options(&previous.restapi));
    if previous_server != server {
        check_server(&new.restapi)?;
    }
    if previous_server.is_none() || previous.is_some_and(|previous| previous.ctl != new.ctl) {
        check_agent_client(&new.ctl)?;
    }
    Ok(())
}

/// Mistakes in the files that stop neither a start nor a reload.
pub fn warnings(checked: &CheckedConfig) -> Vec<String> {
    file_warnings(&checked.restapi, &checked.ctl)
}
