//! `--check`: reads each trigger once, and says whether this host should have the address, and why. It changes nothing.

use std::time::Duration;

use tamada_vip::VipError;

use crate::manager::hetzner::{HetznerError, Robot};
use crate::settings::{BasicSettings, ManagerSettings, Settings, Vip};
use crate::trigger::{Trigger, diagnose};
use crate::{own_address, print};

const TIMEOUT: Duration = Duration::from_secs(5);

/// What one check found: a fact, or a problem that keeps the address from following the leader.
type CheckResult = Result<String, String>;

/// Prints the findings, and returns whether there is no problem.
pub async fn run(settings: &Settings) -> bool {
    let mut is_sound = true;
    for vip in &settings.vips {
        let place = match &vip.manager {
            ManagerSettings::Basic(basic) => interface(basic).await,
            ManagerSettings::Hetzner(hetzner) => {
                route(&Robot::new(hetzner, vip.ip)).await.map_err(|error| error.to_string())
            }
        };
        print(format_args!("{}:", vip.cidr()));
        let member = own_address::of_a_member(vip).await.map(Err);
        for finding in [place].into_iter().chain(member).chain(trigger(vip).await) {
            is_sound &= finding.is_ok();
            match finding {
                Ok(fact) => print(format_args!("\t{fact}")),
                Err(problem) => print(format_args!("\tPROBLEM: {problem}")),
            }
        }
    }
    is_sound
}

async fn interface(basic: &BasicSettings) -> CheckResult {
    let (address, name) = (&basic.address, basic.address.interface());
    let state = async {
        match tamada_vip::has_carrier(name).await? {
            true => tamada_vip::is_present(address).await,
            false => Err(VipError::NoCarrier(name.to_owned())),
        }
    };
    match state.await.map_err(|error| error.to_string())? {
        true => Ok(format!("interface {name} is up, and has the address")),
        false => Ok(format!("interface {name} is up, and does not have the address")),
    }
}

async fn route(robot: &Robot<'_>) -> Result<String, HetznerError> {
    let own = robot.own_address().await?;
    let active = robot.active_server().await?.map_or_else(|| "no server".to_owned(), |server| server.to_string());
    Ok(format!("Hetzner routes the address to {active}; this server is {own}"))
}

async fn trigger(vip: &Vip) -> Vec<CheckResult> {
    let (key, expected) = (&vip.trigger.key, &vip.trigger.value);
    let trigger = Trigger::new(&vip.trigger);
    let found = match (trigger.read(TIMEOUT).await, &trigger) {
        (Err(error), _) => return vec![Err(format!("{key} cannot be read: {error}"))],
        (Ok(None), Trigger::Key(dcs)) => return vec![Err(diagnose::missing_key(&**dcs, key).await)],
        (Ok(found), _) => found.unwrap_or_default(),
    };
    let reading = match &trigger {
        Trigger::Key(_) => format!("key {key} = {}, trigger-value = {expected}", found.escape_debug()),
        Trigger::Rest(_) => format!("GET {key} returns {found}, trigger-value = {expected}"),
    };
    if found == *expected {
        return vec![Ok(format!("{reading}: equal, so this host must have the address"))];
    }
    let problem = match &trigger {
        Trigger::Key(dcs) => diagnose::wrong_value(&**dcs, key, &found, expected).await,
        Trigger::Rest(_) if ["200", "503"].contains(&found.as_str()) => None,
        Trigger::Rest(_) => Some("a health check returns 200 or 503; check dcs-endpoints and trigger-key".to_owned()),
    };
    let verdict = Ok(format!("{reading}: not equal, so this host must not have the address"));
    [verdict].into_iter().chain(problem.map(Err)).collect()
}
