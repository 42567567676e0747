//! Reads the settings of systemd and of the DCS on which this member relies.

use std::path::Path;
use std::time::Duration;

use tamada_config::CheckedConfig;
use tamada_dcs_backends::{consul, etcd3};
use tamada_model::{DcsConfig, Mono};
use tamada_os::clock::{self, Deadline};
use tamada_process::child;
use tamada_process::control_group::ControlGroups;
use tamada_wire::diagnostics::Preconditions;
use tokio::sync::Mutex;

const TIMEOUT: Duration = Duration::from_millis(1500);
const REUSE: Duration = Duration::from_secs(15 * 60);
/// systemd-logind leaves the IPC objects of system users alone.
const LAST_SYSTEM_UID: u32 = 999;

/// The last facts, when they are read again, and how many reads in a row have failed.
#[derive(Default)]
pub struct Reader(Mutex<(Preconditions, Mono, u32)>);

impl Reader {
    /// A fact that cannot be read keeps its last value, so that its event does not end.
    pub async fn read(&self, config: &CheckedConfig, fresh: bool) -> Preconditions {
        let (facts, due, failures) = &mut *self.0.lock().await;
        if fresh || *due <= clock::mono() {
            let (systemd, dcs) = tokio::join!(systemd(), read_dcs(&config.dcs, facts));
            let systemd = systemd.map(|found| (facts.kill_mode, facts.removes_ipc) = found);
            let unread = [systemd.map_err(|why| ("systemd's settings", why)), dcs].into_iter().filter_map(Result::err);
            // An agent of 0.6.0 hides the reason from its events by the colon.
            (facts.public_unread, facts.unread) =
                unread.map(|(what, why)| (what.to_owned(), format!("{what}: {why}"))).unzip();
            *failures = if facts.unread.is_empty() { 0 } else { *failures + 1 };
            *due = clock::mono() + reuse(*failures);
        }
        Preconditions { uses_pg_rewind: config.postgres.use_pg_rewind, ..facts.clone() }
    }
}

/// A fact that was never read looks harmless, so the checkups that would end its event each read it again. A lasting
/// failure, as from a token without the right, soon costs no more than a success.
fn reuse(failures: u32) -> Duration {
    if failures == 0 { REUSE } else { REUSE.min(Duration::from_millis(100) * 2_u32.saturating_pow(failures)) }
}

/// The error has what could not be read, and why.
async fn read_dcs(config: &DcsConfig, facts: &mut Preconditions) -> Result<(), (&'static str, String)> {
    let deadline = Deadline::after(TIMEOUT);
    if let DcsConfig::Consul(config) = config {
        let leaves = consul::leaves_on_terminate(config, deadline).await;
        facts.consul_leaves = leaves.map_err(|error| ("Consul's leave_on_terminate", error.to_string()))?;
    } else if let DcsConfig::Etcd3(config) = config {
        let percent = etcd3::quota::used_percent(config, deadline).await;
        facts.etcd_used_percent =
            Some(percent.ok_or(("etcd's quota", "no configured endpoint has it in /metrics".into()))?);
    }
    Ok(())
}

/// `KillMode`, and whether `RemoveIPC` applies, if the agent is the main process of a system service.
async fn systemd() -> Result<(Option<String>, bool), String> {
    let groups = ControlGroups::of("self").unwrap_or_default();
    let is_service = std::os::unix::process::parent_id() == 1 && Path::new("/run/systemd/system").exists();
    let Some(unit) = groups.service().filter(|_| is_service) else { return Ok((None, false)) };
    let shown = output("systemctl", &["show", "--property=MainPID,KillMode", unit]).await?;
    let property = |name: &str| shown.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
    if property("MainPID=") != Some(std::process::id().to_string()) {
        return Ok((None, false));
    }
    let lingers = std::env::var_os("USER").is_some_and(|user| Path::new("/var/lib/systemd/linger").join(user).exists());
    let removes_ipc = rustix::process::getuid().as_raw() > LAST_SYSTEM_UID
        && !lingers
        // Without an argument, it shows the properties of systemd-logind itself.
        && output("loginctl", &["show-session", "--property=RemoveIPC"]).await?.trim() == "RemoveIPC=yes";
    Ok((property("KillMode="), removes_ipc))
}

async fn output(program: &str, arguments: &[&str]) -> Result<String, String> {
    let error = match child::output(child::with_args(child::command(Path::new(program)), arguments), TIMEOUT).await {
        Ok(output) if output.ok() => return Ok(output.stdout),
        Ok(output) => output.stderr,
        Err(error) => error.to_string(),
    };
    Err(format!("{program} failed: {}", error.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_read_is_repeated_at_once_and_then_ever_more_rarely() {
        assert_eq!([0, 1, 3, 10, 99].map(|failures| reuse(failures).as_secs()), [900, 0, 0, 102, 900]);
    }
}
