//! The diagnostics that would help an attacker. They describe a secret, and never contain one.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tamada_config::Layers;
use tamada_model::{Code, Document, RaftConfig, Report, RestApiConfig, VerifyClient};
use tamada_pg_client::hba::subnets::HostSubnets;
use tamada_wire::diagnostics::{Diagnostics, HbaRule, HbaRules, HbaSource, Restricted, Trials, Unread};
use tamada_wire::hba::RouterBypass;

/// Without TLS, a recorded handshake lets an attacker test passwords offline.
const MIN_PASSWORD_LENGTH: usize = 16;
const MIN_DISTINCT_CHARACTERS: usize = 6;
const PASSWORDS_IN_THE_MANUAL: [&str; 2] = ["replace this secret", "a-long-random-string"];

pub fn restricted(
    layers: &Layers,
    report: &Report,
    subnets: &HostSubnets,
    hba_rules: Result<Vec<HbaRule>, Unread>,
    router_bypasses: Vec<RouterBypass>,
    trials: Trials,
    rejected_reload: Option<String>,
) -> Restricted {
    let restapi = &layers.checked.restapi;
    Restricted {
        rest_is_open: is_open(restapi),
        api_is_public: has_credentials(restapi)
            && admits_strangers(restapi)
            && !layers.dynamic.contains_key("private_api"),
        raft_weakness: layers.checked.dcs.raft().and_then(weakness),
        ignored_settings: layers.ignored(stored_config(report)),
        misplaced_settings: tamada_config::misplaced_settings(layers.local.document(), &layers.dynamic),
        hba_rules: Some(HbaRules(hba_rules)),
        router_bypasses: Some(router_bypasses),
        rejected_reload,
        hba_source: Some(hba_source(layers, report, subnets)),
        trials: Some(trials),
    }
}

fn hba_source(layers: &Layers, report: &Report, subnets: &HostSubnets) -> HbaSource {
    let config = &layers.checked.postgres;
    let (local, dynamic) = (hba_lines(layers.local.document()), hba_lines(&layers.dynamic));
    let of_role = |role: &str| config.role_pg_hba.get(role).or(config.pg_hba.as_ref());
    let leader_role = if report.is_standby_cluster { "standby_leader" } else { "primary" };
    let users = [&config.superuser, &config.replication].into_iter().chain(&config.rewind);
    HbaSource {
        is_local: local.is_some(),
        hides_dynamic: local.zip(dynamic).is_some_and(|(local, dynamic)| !dynamic.is_subset(&local)),
        depends_on_role: of_role("replica") != of_role(leader_role),
        own_users: users.filter_map(|user| user.username.clone()).collect(),
        other_subnets: Some(subnets.others.iter().map(ToString::to_string).collect()),
    }
}

/// The words of each rule in one layer's `postgresql.pg_hba`, which is a list or one text.
fn hba_lines(layer: &Document) -> Option<BTreeSet<Vec<&str>>> {
    let value = layer.get("postgresql")?.get("pg_hba").filter(|value| !value.is_null())?;
    let entries = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    let lines = entries.iter().filter_map(|entry| entry.as_str()).flat_map(str::lines);
    let rules = lines.map(|line| Vec::from_iter(line.split_whitespace().take_while(|word| !word.starts_with('#'))));
    Some(rules.filter(|words| !words.is_empty()).collect())
}

/// The facts that [`tamada_wire::public`] declares, without what their texts quote from files and programs. An
/// older agent does not set those quotations apart, so its texts are left out.
pub fn public_part(mut facts: Diagnostics) -> Value {
    facts.preconditions.iter_mut().for_each(|facts| facts.unread = facts.public_unread.clone());
    for problem in facts.routing.iter_mut().flat_map(|routing| &mut routing.problems) {
        let of_older_agent = (problem.code == Code::VipFailed).then(|| "a virtual IP has failed".to_owned());
        problem.message = problem.public_message.clone().or(of_older_agent).unwrap_or_else(|| problem.message.clone());
    }
    tamada_wire::public::diagnostics(json!(facts))
}

/// `/config` as written, with its invalid values.
pub fn stored_config(report: &Report) -> Option<&Document> {
    Some(&*report.cluster.as_ref()?.config.as_ref()?.value)
}

fn has_credentials(restapi: &RestApiConfig) -> bool {
    restapi.authentication.is_some() || restapi.tls.cert.is_some() && restapi.verify_client != VerifyClient::None
}

/// With `verify_client: required`, a client without a certificate reads nothing.
fn admits_strangers(restapi: &RestApiConfig) -> bool {
    restapi.tls.cert.is_none() || restapi.verify_client != VerifyClient::Required
}

fn is_open(restapi: &RestApiConfig) -> bool {
    let has_allowlist = !restapi.allowlist.is_empty() || restapi.allowlist_include_members;
    let is_everywhere = |entry: &String| entry.trim().ends_with("/0") || entry.trim().ends_with("/0.0.0.0");
    let checks_address = has_allowlist && !restapi.allowlist.iter().any(is_everywhere);
    !has_credentials(restapi) && !checks_address
}

/// With `cacert`, every client needs a certificate, so the password does not matter.
fn weakness(raft: &RaftConfig) -> Option<String> {
    if raft.tls.ca.is_some() {
        return None;
    }
    let Some(password) = raft.password.as_ref().map(|password| password.expose()) else {
        return Some("neither raft.password nor raft.cacert is set".to_owned());
    };
    if password.chars().count() < MIN_PASSWORD_LENGTH {
        Some(format!("raft.password is shorter than {MIN_PASSWORD_LENGTH} characters"))
    } else if password.chars().collect::<BTreeSet<_>>().len() < MIN_DISTINCT_CHARACTERS {
        Some(format!("raft.password has fewer than {MIN_DISTINCT_CHARACTERS} different characters"))
    } else {
        PASSWORDS_IN_THE_MANUAL.contains(&password).then(|| "raft.password is the manual's example".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use tamada_model::{Secret, TlsFiles};

    use super::*;

    #[test]
    fn guessable_raft_passwords_are_weak() {
        let with = |password: &str| RaftConfig { password: Some(Secret::new(password)), ..RaftConfig::default() };
        for weak in [RaftConfig::default(), with("Xq3-91kd"), with(&"ab".repeat(20)), with("replace this secret")] {
            assert!(weakness(&weak).is_some());
            let tls = TlsFiles { ca: Some("ca.crt".into()), ..TlsFiles::default() };
            assert_eq!(weakness(&RaftConfig { tls, ..weak }), None);
        }
        assert_eq!(weakness(&with("0f9c2d71b6e84a35")), None);
    }

    #[test]
    fn the_output_of_a_program_is_private_whichever_agent_reports_it() {
        let public = |is_older: bool| {
            let sample = include_str!("../../../../decide/tamada-wire/samples/diagnostics.json");
            let mut facts: Value = serde_json::from_str(sample).unwrap();
            facts["preconditions"] = json!({"unread": ["systemd: s3cret"]});
            facts["routing"]["problems"] = json!([{"code": "vip-failed", "message": "claim s3cret", "hint": ""}]);
            if !is_older {
                facts["preconditions"]["public_unread"] = json!(["systemd"]);
                facts["routing"]["problems"][0]["public_message"] = json!("claim");
            }
            let once = public_part(serde_json::from_value(facts).unwrap());
            assert_eq!(public_part(serde_json::from_value(once.clone()).unwrap()), once);
            assert!(!once.to_string().contains("s3cret"), "{once}");
            json!([once["preconditions"]["unread"], once["routing"]["problems"][0]["message"]])
        };
        assert_eq!(public(false), json!([["systemd"], "claim"]));
        assert_eq!(public(true), json!([[], "a virtual IP has failed"]));
    }

    #[test]
    fn verify_client_protects_only_with_tls() {
        let mut restapi = RestApiConfig { verify_client: VerifyClient::Optional, ..RestApiConfig::default() };
        assert!(is_open(&restapi));
        restapi.tls.cert = Some("member.crt".into());
        assert!(!is_open(&restapi));
        assert!(is_open(&RestApiConfig { allowlist: vec!["0.0.0.0/0".into()], ..RestApiConfig::default() }));
        assert!(!is_open(&RestApiConfig { allowlist_include_members: true, ..RestApiConfig::default() }));
    }
}
