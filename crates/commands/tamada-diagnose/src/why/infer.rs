//! Diagnoses what no agent reports: members that run Patroni, do not respond or are absent, and the cluster as a whole.

use tamada_model::{Cluster, Code, Ctl, Diagnosis, Duplicate, Member, MemberName, Role, Severity, State};
use tamada_net::Detail;
use tamada_wire::rest::{MemberStatus, MemberWhy};

use super::lost_voters;
use super::survey::{Response, Survey};
use crate::dcs_kind::DcsKind;
use crate::{Unfenced, dcs_hint, tls_hint};

/// What is wrong with the cluster as a whole.
#[derive(Clone)]
pub struct Problem {
    pub code: Code,
    pub cause: String,
    pub hint: String,
}

/// The diagnoses of the wanted members, or of all, by name.
pub fn members(survey: &Survey, wanted: &[String]) -> Result<Vec<MemberWhy>, String> {
    let mut absent = survey.cluster().map(Cluster::absent_names).unwrap_or_default();
    absent.retain(|absent| survey.members.keys().all(|name| name.slot_name() != MemberName::new(*absent).slot_name()));
    let mut members: Vec<MemberWhy> =
        survey.members.iter().filter_map(|(name, response)| of_response(name, response, survey)).collect();
    if wanted.is_empty() {
        members.extend(absent.iter().map(|slot| absent_member(slot, survey)));
    }
    for name in wanted.iter().map(MemberName::new).filter(|name| !survey.members.contains_key(name)) {
        if absent.iter().any(|known| MemberName::new(*known).slot_name() == name.slot_name()) {
            members.push(absent_member(name.as_str(), survey));
        } else if !survey.members.is_empty() || !absent.is_empty() {
            let mut known: Vec<&str> = survey.members.keys().map(MemberName::as_str).chain(absent).collect();
            known.sort_unstable();
            let (scope, known) = (&survey.scope, known.join(", "));
            return Err(format!("Cluster {scope} has no member {name}; its members are: {known}"));
        }
    }
    for why in &mut members {
        if survey.failed_voters.contains_key(&MemberName::new(why.name.as_str())) && why.severity == Severity::Ok.text()
        {
            why.hint = Some(survey.host_hint(&why.name));
        }
        let Some((cause, hint)) = survey.full_disks.get(&MemberName::new(why.name.as_str())) else { continue };
        why.cause = Some(why.cause.take().map_or(cause.clone(), |own| format!("{own}; {cause}")));
        why.hint = Some(why.hint.take().map_or(hint.clone(), |own| format!("{hint}. If that is not enough: {own}")));
    }
    if let Some(unfenced) = survey.dcs.as_ref().ok().and_then(|named| Unfenced::find(&named.cluster, named.mode())) {
        // The hint of a paused member advises a resume or a failover.
        for why in members.iter_mut().filter(|why| why.code == Code::Paused || unfenced.includes(&why.name)) {
            let then = why.hint.take().map(|hint| format!(". Then: {hint}")).unwrap_or_default();
            why.hint = Some(unfenced.warning() + &then);
        }
    }
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(members)
}

/// `reader` names the program that made the survey.
pub fn problem(survey: &Survey, prog: &str, reader: &str) -> Option<Problem> {
    let (scope, ctl) = (&survey.scope, Ctl { program: prog, ..survey.ctl() });
    let cluster = match &survey.dcs {
        Ok(named) => &named.cluster,
        Err(error) => return Some(unreadable_dcs(survey, error, ctl, reader)),
    };
    if !cluster.members.is_empty() {
        let now = tamada_os::clock::now().wall;
        let causes: Vec<_> = cluster.duplicate_names(now).map(|refused| refused.describe(now)).collect();
        let (cause, hint) = (causes.join("; "), Duplicate::HINT.to_owned());
        let duplicate = (!causes.is_empty()).then_some(Problem { code: Code::DuplicateName, cause, hint });
        return super::unusable_database::find(ctl, cluster).or(survey.closed_port.clone()).or(duplicate);
    }
    let (cause, hint) = match &survey.other_clusters[..] {
        _ if !survey.members.is_empty() => (
            format!("the DCS has no member keys of cluster {scope}, although an agent of that cluster responds"),
            "compare the namespace and the DCS addresses in this configuration with the agent's".into(),
        ),
        _ if cluster.initialize.is_some() => {
            (format!("cluster {scope} exists in the DCS, but no agent is running"), "start the agents".into())
        }
        _ if let Some(group) = survey.group => (
            format!("the DCS has no Citus group {group} of cluster {scope}"),
            "start its agents, or check the cluster's name and --group".into(),
        ),
        [] => (
            format!("the DCS has no cluster {scope}, and no other in this namespace"),
            format!("start the agents, or check the namespace and the DCS addresses{}", hidden_keys(survey.dcs_kind)),
        ),
        others @ [first, ..] => (
            format!("the DCS has no cluster {scope}; this namespace has: {}", others.join(", ")),
            format!("the first argument is the cluster's name, as in: {prog} why {first}"),
        ),
    };
    Some(Problem { code: Code::NoMembers, cause, hint })
}

fn unreadable_dcs(survey: &Survey, error: &tamada_dcs::DcsError, ctl: Ctl<'_>, reader: &str) -> Problem {
    let remedy = dcs_hint::remedy(error, reader).filter(|_| survey.outage.is_none());
    let mut cause = format!("the DCS cannot be read ({error})");
    let hint = if let Some(member) = survey.members.iter().find_map(healthy_member) {
        cause = format!("{reader} cannot read the DCS ({error}), but {member} could in its last cycle");
        remedy.unwrap_or_else(|| {
            format!("try again; if only {reader} fails, check the DCS addresses and credentials in its configuration")
        })
    } else if survey.dcs_kind == DcsKind::Embedded && !survey.full_disks.is_empty() {
        let names = Vec::from_iter(survey.full_disks.keys().map(MemberName::as_str)).join(", ");
        format!("make room on {names} first, as shown below: a voter with a full disk cannot write")
    } else if let Some((name, failure)) = survey.failed_voters.first_key_value() {
        cause += &format!("; the voter of {name} has failed: {failure}");
        crate::host_hint::failed_voter_without_dcs(name.as_str(), survey.outage.as_ref())
    } else if survey.members.is_empty() && !survey.outage.as_ref().is_some_and(|outage| outage.is_first_start) {
        cause += ", and no member listed the others";
        cause.extend(survey.first_member_error.iter().map(|error| format!("; {error}")));
        let with_url = format!("name a running member: {} --url http://HOST:8008", ctl.command("why"));
        match &survey.outage {
            Some(outage) => format!("{}. To see the members meanwhile, {with_url}", outage.remedy),
            None => remedy.unwrap_or_else(|| format!("start the DCS, or {with_url}")),
        }
    } else if let Some(outage) = &survey.outage {
        outage.remedy.clone()
    } else {
        let remedy = remedy.as_deref().unwrap_or("start the DCS nodes, or repair the network to them");
        format!("{remedy}. The members below answered directly")
    };
    Problem { code: Code::DcsUnreachable, cause, hint }
}

/// Why the keys of a running cluster may not be found on this DCS.
fn hidden_keys(kind: DcsKind) -> &'static str {
    match kind {
        DcsKind::Etcd2 => ". Keys written with etcd's v3 API are not visible",
        DcsKind::Etcd3 => ". Keys written with etcd's v2 API are not visible",
        DcsKind::Kubernetes => ". kubernetes.labels, scope_label and use_endpoints must be those of the members",
        DcsKind::Consul | DcsKind::Embedded | DcsKind::Exhibitor | DcsKind::ZooKeeper => "",
    }
}

fn healthy_member<'a>((name, response): (&'a MemberName, &Response)) -> Option<&'a MemberName> {
    matches!(response, Response::Why(document) if document.member.severity == Severity::Ok.text()).then_some(name)
}

fn of_response(name: &MemberName, response: &Response, survey: &Survey) -> Option<MemberWhy> {
    Some(match response {
        Response::Why(document) => completed(document.member.clone(), document.checks_dcs, survey),
        Response::Status(status) => of_status(name, status, survey),
        Response::Unreachable(error) => unreachable(name, error, survey),
        Response::NotQueried => return None,
    })
}

/// Adds what the agent's HA cycle does not know: which kind of DCS there is, and the state of the virtual IPs.
fn completed(mut why: MemberWhy, checks_dcs: bool, survey: &Survey) -> MemberWhy {
    if checks_dcs {
        why.hint = Some(Diagnosis::dcs_hint(Some(survey.dcs_kind.status_command())));
    }
    // PostgreSQL shows `streaming` for a minute after its upstream's host has gone.
    let mut others = survey.members.iter().filter(|(name, _)| name.as_str() != why.name);
    let is_alone = survey.dcs.is_err()
        && survey.members.len() > 1
        && others.all(|(_, response)| matches!(response, Response::Unreachable(_)));
    if why.state.as_deref() == Some("streaming") && (is_alone || why.code == Code::NotStreaming) {
        why.state = Some(State::Running.text().to_owned());
    }
    let is_leader = survey.cluster().and_then(Cluster::leader_name).is_some_and(|leader| leader.as_str() == why.name);
    if let Some(cluster) = survey.cluster().filter(|_| is_leader && !survey.missing_addresses.is_empty()) {
        let missing = survey.missing_addresses.iter();
        let missing = missing.map(|(ip, cause)| format!("the leader does not have the virtual IP {ip}: {cause}"));
        missing.for_each(|cause| append(&mut why.cause, &cause));
        let hint = crate::vip::missing_hint(cluster, survey.ctl(), &why.name);
        append(&mut why.hint, &hint);
    }
    why
}

/// Adds the embedded store's lost voters to the leader's diagnosis.
pub fn add_lost_voters(survey: &Survey, members: &mut [MemberWhy]) {
    let leader = survey.cluster().and_then(Cluster::leader_name);
    let leader = leader.filter(|name| matches!(survey.members.get(*name), Some(Response::Why(_))));
    let why = members.iter_mut().find(|why| leader.is_some_and(|name| name.as_str() == why.name));
    if let Some((why, lost)) = why.zip(survey.store.as_ref().and_then(lost_voters::cause)) {
        append(&mut why.cause, &lost);
        append(&mut why.hint, &lost_voters::hint(survey));
    }
}

fn append(text: &mut Option<String>, more: &str) {
    let before = text.take().map(|before| format!("{}; ", before.trim_end_matches('.')));
    *text = Some(before.unwrap_or_default() + more);
}

/// A status document shows whether a member is healthy, and some facts if it is not.
fn of_status(name: &MemberName, status: &MemberStatus, survey: &Survey) -> MemberWhy {
    let (role, state) = (status.role_text.clone(), status.replication_state.clone().or(status.state.clone()));
    let cluster = survey.cluster();
    let may_lead = matches!(status.role(), Some(Role::Primary | Role::StandbyLeader));
    let code = match cluster.map(Cluster::leader_name) {
        None if status.is_failsafe_active && may_lead => Code::FailsafeLeading,
        Some(Some(leader)) if leader == name && status.is(State::Running) && may_lead => Code::Leading,
        Some(Some(leader)) if leader != name && state.as_deref() == Some("streaming") => Code::Following,
        Some(_) | None => Code::NoDiagnosis,
    };
    let why = MemberWhy { role, state, ..MemberWhy::new(name.as_str(), code) };
    if code == Code::FailsafeLeading {
        let cause = "this primary continues in failsafe mode, because it cannot renew the leader lock".into();
        let hint = "start the DCS nodes, or repair the network to them".into();
        return MemberWhy { cause: Some(cause), hint: Some(hint), ..why };
    }
    if code != Code::NoDiagnosis {
        return why;
    }
    let mut cause = "this member runs Patroni or an older Tamada, which does not report its reasons".to_owned();
    if let Some((named, position)) = survey.dcs.as_ref().ok().zip(status.position())
        && let (mine, published) = (named.shared_position(status.timeline, position), named.cluster.status.optime)
        && mine < published
    {
        let lag = (published - mine).pretty();
        let leader = if cluster.is_some_and(Cluster::is_unlocked) { "former leader" } else { "leader" };
        cause += &format!("; it is {lag} behind the {leader} ({mine} < {published})");
    }
    MemberWhy { cause: Some(cause), hint: Some(format!("read the agent's log on {name}")), ..why }
}

fn unreachable(name: &MemberName, error: &Detail, survey: &Survey) -> MemberWhy {
    let lifetime = if survey.dcs_kind == DcsKind::Kubernetes { "as long as its pod" } else { "for up to one ttl" };
    let last_key = |member: &Member| {
        let role = member.role.map_or("unknown", |role| role.text());
        format!(
            "; its member key, which lasts {lifetime}, shows the role {role} and the state {}",
            member.state.as_deref().unwrap_or("unknown")
        )
    };
    let key = survey.cluster().and_then(|cluster| cluster.member(name)).map(last_key).unwrap_or_default();
    MemberWhy {
        cause: Some(format!("this member's agent could not be queried: {error}{key}")),
        hint: Some(unreachable_hint(name, error, survey)),
        ..MemberWhy::new(name.as_str(), Code::AgentUnreachable)
    }
}

fn unreachable_hint(name: &MemberName, error: &Detail, survey: &Survey) -> String {
    let api_url = |name| survey.cluster()?.member(name)?.api_url.as_ref();
    let mut answered = survey.members.iter().filter(|(_, it)| matches!(it, Response::Why(_) | Response::Status(_)));
    match (
        answered.find(|(other, _)| api_url(name).is_some() && api_url(other) == api_url(name)),
        tls_hint::for_member(error.cause),
    ) {
        (Some((other, _)), _) => {
            format!("{other} has that address now; if {name} is its former name, wait until this key has expired")
        }
        (None, Some(remedy)) => remedy.to_owned(),
        (None, None) => format!(
            "check the host, the network and the agent's log on {name}. An agent opens its REST API only after it has read \
             the DCS once"
        ),
    }
}

fn absent_member(name: &str, survey: &Survey) -> MemberWhy {
    let slot = MemberName::new(name).slot_name();
    let retained = survey.cluster().and_then(|cluster| {
        let (position, leader) = (*cluster.status.slots.get(&slot)?, cluster.status.optime);
        (position < leader).then(|| format!(", which holds back at least {} of WAL", (leader - position).pretty()))
    });
    let retained = match survey.cluster().is_some_and(|cluster| cluster.status.retain_slots.contains(&slot)) {
        true => format!(", and its replication slot {slot} is retained{}", retained.unwrap_or_default()),
        false => String::new(),
    };
    MemberWhy {
        cause: Some(format!("this member is down or unreachable: its member key has expired{retained}")),
        hint: Some(survey.host_hint(name)),
        ..MemberWhy::new(name, Code::MemberAbsent)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_dcs::DcsError;
    use tamada_wire::rest::WhyDocument;

    use super::*;

    fn without_dcs(response: Response) -> Survey {
        Survey {
            scope: "test".into(),
            group: None,
            dcs: Err(DcsError::unreachable("timeout")),
            members: [(MemberName::new("a"), response)].into(),
            first_member_error: None,
            other_clusters: Vec::new(),
            dcs_kind: DcsKind::Etcd3,
            outage: None,
            store: None,
            missing_addresses: Vec::new(),
            full_disks: Default::default(),
            failed_voters: Default::default(),
            closed_port: None,
        }
    }

    #[test]
    fn the_dcs_is_blamed_only_if_no_member_is_healthy() {
        let hint = |code| {
            let document = WhyDocument {
                member: MemberWhy::new("a", code),
                scope: "test".into(),
                members: [].into(),
                checks_dcs: false,
            };
            problem(&without_dcs(Response::Why(Box::new(document))), "tamadactl", "it").unwrap().hint
        };
        assert!(hint(Code::Leading).starts_with("try again"));
        assert!(hint(Code::DcsUnreachable).starts_with("start the DCS nodes"));
    }

    #[test]
    fn a_store_on_full_disks_needs_room() {
        let full_disks = [(MemberName::new("a"), Default::default())].into();
        let survey = Survey { dcs_kind: DcsKind::Embedded, full_disks, ..without_dcs(Response::NotQueried) };
        assert!(problem(&survey, "tamadactl", "it").unwrap().hint.starts_with("make room on a"));
    }

    #[test]
    fn an_agent_whose_voter_has_failed_is_not_to_be_started() {
        let failed_voters = [(MemberName::new("a"), "store.redb is damaged".to_owned())].into();
        let survey = Survey { failed_voters, ..without_dcs(Response::NotQueried) };
        let Problem { cause, hint, .. } = problem(&survey, "tamadactl", "it").unwrap();
        assert!(cause.ends_with("store.redb is damaged") && hint.contains("restart Tamada on a"), "{cause}: {hint}");
    }

    #[test]
    fn a_host_that_answers_is_not_to_be_started() {
        let why = WhyDocument {
            member: MemberWhy::new("a", Code::Leading),
            scope: "test".into(),
            members: [].into(),
            checks_dcs: false,
        };
        let mut survey = without_dcs(Response::Why(Box::new(why)));
        assert!(survey.host_hint("a").starts_with("Tamada runs on a"));
        survey.full_disks.insert("a".into(), Default::default());
        assert_eq!(survey.host_hint("a"), "make room on a");
    }

    #[test]
    fn an_agents_hint_gets_the_status_command_of_the_dcs() {
        let why = MemberWhy { hint: Some(Diagnosis::dcs_hint(None)), ..MemberWhy::new("a", Code::DcsUnreachable) };
        assert_eq!(completed(why.clone(), false, &without_dcs(Response::NotQueried)).hint, why.hint);
        let hint = completed(why, true, &without_dcs(Response::NotQueried)).hint.unwrap();
        assert!(hint.ends_with("; check with `etcdctl endpoint status --cluster`"), "{hint}");
    }

    #[test]
    fn a_certificate_for_another_host_is_not_blamed_on_the_network() {
        let error = tamada_net::tls::HandshakeError::HostName { host: "new".into(), names: vec!["old".into()] };
        let survey = without_dcs(Response::Unreachable(error.into()));
        let Ok(found) = members(&survey, &[]) else { panic!("no members") };
        assert!(found[0].hint.as_ref().is_some_and(|hint| hint.contains("restapi.certfile")), "{found:?}");
    }

    #[test]
    fn a_dcs_that_refuses_is_not_to_be_started() {
        let mut survey = without_dcs(Response::NotQueried);
        survey.dcs = Err(DcsError::refused("ACL not found"));
        assert!(problem(&survey, "tamadactl", "it").unwrap().hint.starts_with("fix the cause"));
        survey.members.clear();
        assert!(problem(&survey, "tamadactl", "it").unwrap().hint.starts_with("fix the cause"));
    }

    #[test]
    fn a_patroni_member_without_the_dcs_has_a_cause_and_a_hint() {
        for (is_failsafe, code) in [(true, Code::FailsafeLeading), (false, Code::NoDiagnosis)] {
            let status = json!({"state": "running", "role": "primary", "failsafe_mode_is_active": is_failsafe});
            let Ok(found) = members(&without_dcs(Response::Status(MemberStatus::of(&status).into())), &[]) else {
                panic!("no members")
            };
            assert!(found[0].code == code && found[0].cause.is_some() && found[0].hint.is_some(), "{found:?}");
        }
    }
}
