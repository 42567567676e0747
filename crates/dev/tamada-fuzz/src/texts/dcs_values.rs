//! The values of the DCS keys, also as Kubernetes annotations, and the members' REST responses.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tamada_backup::Catalog;
use tamada_config::dynamic;
use tamada_config::secrets::Sealed;
use tamada_core::Setup;
use tamada_dcs_backends::kubernetes::object::Object;
use tamada_dcs_backends::kubernetes::{annotations, expiry};
use tamada_model::{
    Cluster, Document, KeyVersion, Lsn, Member, PeerResponse, PitrRequest, PitrStart, RecoveryTarget, RestoreRequest,
    Settings, Status, SyncState, SystemId, Wall,
};
use tamada_pgbouncer::record::Record;
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::backup_trial::TrialResponse;
use tamada_wire::beside::BesideResponse;
use tamada_wire::diagnostics::{self, Diagnostics};
use tamada_wire::events::EventsDocument;
use tamada_wire::hba::HbaStatus;
use tamada_wire::parameters::ParametersResponse;
use tamada_wire::vip::ConnectionsReply;
use tamada_wire::{backups, fixture, json, keys, rest, time};

use super::Reader::{self, Text};
use super::configuration::{SAMPLE, defaults};
use super::{cluster_records, ha_cycle, owned, reads_back};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes, and a member's tags are copied a few times.
pub const MEMORY_LIMIT: usize = 48 * MIB;

macro_rules! sample {
    ($name:literal) => {
        include_str!(concat!("../../../../decide/tamada-wire/samples/", $name, ".json")).trim_ascii_end()
    };
}

pub(super) const READERS: &[Reader] = &[
    Text(cluster, clusters),
    Text(kubernetes_object, kubernetes_objects),
    Text(catalog, || owned(&[sample!("backups")])),
    Text(why, || owned(&[sample!("why")])),
    Text(topology, topologies),
    Text(json_response::<EventsDocument>, || vec![EVENTS.to_owned()]),
    Text(response::<Diagnostics>, diagnostics_examples),
    Text(response::<diagnostics::Settings>, || owned(&[sample!("settings")])),
    Text(response::<HbaStatus>, || owned(&[HBA_STATUS])),
    Text(response::<BesideResponse>, || owned(&[BESIDE])),
    Text(response::<TrialResponse>, || owned(&[r#"{"result":"passed","marks":[7],"needs_restart":true}"#])),
    Text(response::<ConnectionsReply>, || owned(&[r#"{"count":2,"connections":[["[fd00::5]:40000",5432]]}"#])),
    Text(cluster_records::read, cluster_records::examples),
    Text(citus_event, || owned(&[r#"{"type":"before_demote","group":1,"leader":"a","timeout":30,"cooldown":10}"#])),
    Text(timestamp, || owned(&["2030-01-01 00:00:00.5+01:00", "2030/01/01 00:00 UTC", "Tue, 1 Jan 2030 00:00:00 GMT"])),
    Text(member_status, || owned(&[sample!("status-primary"), sample!("status-replica")])),
    Text(json_response::<ParametersResponse>, || owned(&[PARAMETERS])),
];

/// Stands for the response of another member to `GET /patroni`.
const PEER: &str = "peer";
const MAX_KEYS: usize = 32;

macro_rules! member {
    ($host:literal, $role:literal) => {
        concat!(
            r#"{"conn_url":"postgres://"#,
            $host,
            r#":5432/postgres","api_url":"http://"#,
            $host,
            r#":8008/patroni","#,
            r#""role":""#,
            $role,
            r#"","state":"running","version":"4.1.4","xlog_location":67419744,"timeline":5,"#,
            r#""pitr":true,"upgrade":true,"switchback":true,"fast_failover":true,"failsafe_quorum":true,"#,
            r#""held_slots":true}"#
        )
    };
}

/// A cluster for the members of `tamada_wire::fixture`.
const BASE: [(&str, &str); 7] = [
    ("initialize", "7277694203142172922"),
    ("leader", "a"),
    ("members/a", member!("10.0.0.1", "primary")),
    ("members/b", member!("10.0.0.2", "replica")),
    ("members/c", member!("10.0.0.3", "replica")),
    ("status", r#"{"optime":67419744,"slots":{"b":67419744,"c":67419712},"retain_slots":["a","b","c"]}"#),
    ("config", "{}"),
];

/// Each line has a key, a space and a value, which replaces that of [`BASE`].
fn cluster(text: &str) -> bool {
    let values: Vec<(&str, &str)> = text.lines().filter_map(|line| line.split_once(' ')).take(MAX_KEYS).collect();
    let refused = values.iter().filter(|(key, value)| !value_reads_back(key, value)).count();
    use_cluster(&values);
    refused == 0
}

/// Returns the status messages of the primary and of a standby.
fn use_cluster(values: &[(&str, &str)]) -> [Option<String>; 2] {
    static DEFAULTS: LazyLock<Settings> = LazyLock::new(|| dynamic::shared_settings(&Document::new(), "raft").0);
    let entries = BASE.iter().chain(values).map(|(key, value)| keys::Entry {
        key,
        value: value.as_bytes(),
        version: KeyVersion::new("1"),
        session: None,
    });
    let cluster = Arc::new(keys::parse_cluster(entries));
    let stored = cluster.config.as_ref().map(|config| &*config.value).filter(|config| !config.is_empty());
    let in_force = stored.map(dynamic::in_force).unwrap_or_default();
    let settings = stored.map_or_else(|| DEFAULTS.clone(), |_| dynamic::shared_settings(&in_force, "raft").0);
    let peer = values.iter().find(|(key, _)| *key == PEER).map_or(sample!("status-replica"), |(_, body)| body);
    let peer = rest::parse_peer_status(peer.as_bytes());
    use_outside_the_cycle(&cluster, &settings);
    [fixture::leader(), fixture::standby()].map(|report| {
        let setup = Setup { me: SAMPLE.checked.me.clone(), settings: settings.clone(), dynamic: in_force.clone() };
        ha_cycle::run(&report, setup, &cluster, &peer)
    })
}

fn use_outside_the_cycle(cluster: &Cluster, settings: &Settings) {
    let now = Wall::from_micros(1_800_000_000_000_000);
    cluster.duplicate_names(now).for_each(|refused| drop(refused.describe(now)));
    tamada_pg_client::hba::members::hosts(cluster);
    let _ = cluster.claim().map(|claim| claim.silence_to_replace("switchover", now));
    Sealed::of(cluster).open(&SAMPLE.checked.secrets_keys);
    if let Some(pitr) = cluster.pitr.as_ref().map(|key| &key.value) {
        let (member, plan, archived_timeline) = (pitr.member.clone(), pitr.plan.clone(), pitr.last_timeline);
        let start = PitrStart { member, plan, archived_timeline, archive_wal: true, dry_run: false };
        let _ = tamada_core::next_pitr(&PitrRequest::Start(start.into()), cluster, settings);
    }
}

fn value_reads_back(key: &str, value: &str) -> bool {
    match key {
        keys::LEADER => true,
        keys::INITIALIZE => reads_back(value, SystemId::parse, SystemId::to_string),
        keys::CONFIG | keys::FAILSAFE => reads_back(value, |text| json::object(text.as_bytes()), keys::config_json),
        keys::STATUS | keys::LEADER_OPTIME => reads_back(value, status, keys::status_json),
        keys::SYNC => reads_back(value, sync, keys::sync_json),
        keys::FAILOVER => reads_back(value, |text| keys::parse_failover(text.as_bytes()), keys::failover_json),
        keys::HISTORY => reads_back(value, |text| keys::parse_history(text.as_bytes()), |all| keys::history_json(all)),
        keys::PITR => reads_back(value, |text| keys::parse_pitr(text.as_bytes()), keys::pitr_json),
        keys::UPGRADE => reads_back(
            value,
            |text| keys::parse_upgrade(text.as_bytes()),
            |upgrade| json::compact(&keys::upgrade_object(upgrade)),
        ),
        keys::RENEWAL => reads_back(value, |text| keys::parse_renewal(text.as_bytes()), keys::renewal_json),
        keys::ROSTER => reads_back(value, |text| not_default(keys::parse_roster(text.as_bytes())), keys::roster_json),
        keys::CLAIM => reads_back(
            value,
            |text| not_default(keys::parse_claims(text.as_bytes())),
            |all| keys::claims_json(all.clone()),
        ),
        keys::DUPLICATES => reads_back(
            value,
            |text| not_default(keys::parse_duplicates(text.as_bytes())),
            |all| keys::duplicates_json(all),
        ),
        keys::SECRETS => reads_back(value, |text| Some(Sealed::parse(text).text()), String::clone),
        keys::BACKUPS => response::<BackupTasks>(value),
        "pgbouncer" => reads_back(value, Record::parse, Record::to_json),
        PEER => matches!(rest::parse_peer_status(value.as_bytes()), PeerResponse::Answered(_)),
        _ => reads_back(value, member, keys::member_json),
    }
}

/// These readers give the default for what they do not understand.
pub fn not_default<T: Default + PartialEq>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// A position of 0 is not written.
fn member(text: &str) -> Option<Member> {
    let mut member = keys::parse_member(text.as_bytes());
    for position in [&mut member.xlog_location, &mut member.receive_lsn, &mut member.replay_lsn] {
        position.take_if(|lsn| lsn.is_zero());
    }
    not_default(member)
}

/// The names are written in order, here and in `sync`.
fn status(text: &str) -> Option<Status> {
    let mut status = keys::parse_status(text.as_bytes());
    status.retain_slots.sort();
    not_default(status)
}

fn sync(text: &str) -> Option<SyncState> {
    let mut sync = keys::parse_sync(text.as_bytes());
    sync.standbys.sort();
    not_default(sync)
}

const MORE_VALUES: &[&str] = &[
    concat!("failover ", r#"{"leader":"a","site":"east","scheduled_at":"2026-11-23T09:10:05+00:00"}"#),
    "failover a:b",
    concat!(
        "claim ",
        r#"{"held":{"id":"1","command":"member remove c","by":"dba","renewed_at":"2026-11-23T09:00:00+00:00","#,
        r#""ttl_ms":30000,"leaving":{"member":"c","node":"10.0.0.3:2222","node_id":"ff"}},"pitr":{"id":1,"by":"dba"}}"#
    ),
    concat!(
        "backups ",
        r#"{"ownership":{"id":"ab","repository":"main /r","term":0,"withheld":true,"take_over":false,"#,
        r#""rival":{"is_successor":true,"leader":"db1","timeline":2}}}"#
    ),
    concat!(
        "members/b ",
        r#"{"role":"replica","data":"rewind failed","logins_fail":true,"outdated_sync":"1","#,
        r#""equivalence":{"differences":["d"],"preloads":["p"],"plugins":["pgoutput"]}}"#
    ),
    "optime/leader 67419744",
    "members/b postgres://10.0.0.2:5433/postgres?application_name=http%3A%2F%2F10.0.0.2%3A8008%2Fpatroni",
    concat!(
        "history ",
        r#"[[3,50331744,"r; may have lost what a wrote after 0/3000060, 24 bytes or more"],[4,67108864,"r"]]"#
    ),
    concat!(
        "sync ",
        r#"{"leader":"a","quorum":1,"sync_standby":"b,c,x","aliases":{"x":"d,e"},"failsafe":"quorum","timeline":5,"#,
        r#""promoted_from":67108864,"fast_failover":"1","revoking":true,"revoked":["c"]}"#
    ),
    concat!("renewal ", r#"{"holder":"a","sequence":7,"ttl_ms":29000}"#),
    concat!(
        "roster ",
        r#"{"generation":3,"members":{"a":{"host":"10.0.0.1","site":"east","joined_at":"2026-11-23 09:00:00+00"}},"#,
        r#""removed":{"d":{"at":"2026-11-23 09:00:00+00","node":"10.0.0.4:2222","node_id":"00000000000000ff"}}}"#
    ),
    concat!(
        "duplicates ",
        r#"[{"name":"b","agent":"1-2","host":"h","api_url":"http://h:1","owner_api_url":"http://i:1","#,
        r#""seen_at":"2027-01-15 08:00:00+00"}]"#
    ),
    concat!(
        "upgrade ",
        r#"{"id":1,"from":"15","to":"17","phase":"checked","since":"2026-11-23 09:00:00+00","leader":"a","#,
        r#""members":{"a":{"step":"checked","estimate_ms":1500,"warnings":["w"]}},"#,
        r#""old_system_id":"7277694203142172922"}"#
    ),
    concat!(
        "backups ",
        r#"{"generation":2,"full":{"request":{"reason":"first","at":"2026-11-23T09:00:00+00:00","attempts":1},"#,
        r#""last":{"member":"a","ended_at":"2026-11-23T09:00:00+00:00","seconds":7,"backup":"20261123-090000F"}}}"#
    ),
    concat!(
        "secrets ",
        r#"{"superuser":{"key_id":"0a1b2c3d4e5f","data":"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA"}}"#
    ),
];

/// Each value in a cluster with a leader, and in a synchronous one without.
fn clusters() -> Vec<String> {
    let stored: Vec<Value> =
        serde_json::from_str(include_str!("../../../../../fixtures/format-2/values.json")).unwrap();
    let line = |entry: &Value| format!("{} {}", entry["key"].as_str().unwrap(), entry["value"].as_str().unwrap());
    let renamed = |line: String| line.replace("n1", "a").replace("n2", "b").replace("n3", "c");
    let mut lines: Vec<String> = stored.iter().map(line).map(renamed).collect();
    // The fixture also has keys that were cleared.
    lines.retain(|line| line.split_once(' ').is_some_and(|(key, value)| value_reads_back(key, value)));
    assert!(lines.len() > stored.len() * 9 / 10);
    lines.extend(owned(MORE_VALUES));
    lines.extend([sample!("member-primary"), sample!("member-standby")].map(|value| format!("members/c {value}")));
    lines.push(format!("config {}", keys::config_json(&defaults(|row| row.is_dynamic()))));
    lines.extend([sample!("status-primary"), sample!("status-replica")].map(|body| format!("{PEER} {body}")));
    let leaderless = concat!(
        "leader \nconfig ",
        r#"{"synchronous_mode":"quorum"}"#,
        "\nsync ",
        r#"{"leader":"a","sync_standby":"b,c"}"#
    );
    lines.iter().flat_map(|line| [line.clone(), format!("{leaderless}\n{line}")]).collect()
}

fn kubernetes_object(text: &str) -> bool {
    let Some(object) = serde_json::from_str(text).ok().as_ref().and_then(Object::parse) else { return false };
    let sighting = expiry::Sighting { now: fixture::now(), default_ttl: Duration::from_secs(30), age: Duration::ZERO };
    expiry::LockObserver::default().observe(Some(&object), sighting);
    for key in annotations::keys() {
        let Some(value) = annotation(key, &object) else { continue };
        let patch = annotations::write(key, Some(&value));
        let written = json!({"metadata": {"name": "main", "resourceVersion": "1", "annotations": patch}});
        assert_eq!(annotation(key, &Object::parse(&written).unwrap()), Some(value), "written as {written}");
    }
    true
}

/// The value as Tamada would write it.
fn annotation(key: &str, object: &Object) -> Option<String> {
    let value = annotations::read(key, object)?.value;
    match key {
        keys::SYNC => Some(keys::sync_json(&keys::parse_sync(&value))),
        keys::FAILOVER => keys::parse_failover(&value).as_ref().map(keys::failover_json),
        _ => String::from_utf8(value).ok(),
    }
}

fn kubernetes_objects() -> Vec<String> {
    let stored: Vec<Value> =
        serde_json::from_str(include_str!("../../../../../fixtures/format-2/kubernetes.json")).unwrap();
    let complete = |mut object: Value| {
        let fields = json!({"f:metadata": {"f:annotations": {"f:leader": {}, "f:tamada-sync": {}}}});
        object["metadata"]["managedFields"] = json!([{"time": "2026-11-23T09:00:00Z", "fieldsV1": fields}]);
        object["metadata"]["resourceVersion"] = "7".into();
        object.to_string()
    };
    stored.into_iter().map(complete).collect()
}

fn catalog(text: &str) -> bool {
    let read = |text: &str| backups::parse_catalog(&serde_json::from_str(text).ok()?);
    read(text).inspect(use_catalog);
    reads_back(text, read, |catalog| backups::catalog_json(catalog).to_string())
}

pub fn use_catalog(catalog: &Catalog) {
    let at = catalog.backups.last().map_or(Wall::default(), |backup| backup.earliest_target());
    let lsn = catalog.wal.last().map_or(Lsn::ZERO, |run| run.start);
    for target in [RecoveryTarget::Time(at), RecoveryTarget::Lsn(lsn), RecoveryTarget::Name("before".to_owned())] {
        let request = RestoreRequest { target, set: None, timeline: None };
        let _ = catalog.cover(&request, None, at).map_err(|why| why.to_string());
    }
    let _ = catalog.cover_all_wal(catalog.newest_timeline());
    let _ = catalog.plan_clone(catalog.system_id, &tamada_model::Lineage::new([], catalog.newest_timeline()), lsn);
}

pub fn response<T: Serialize + DeserializeOwned + PartialEq + Debug>(text: &str) -> bool {
    reads_back(text, |text| serde_json::from_str::<T>(text).ok(), |value| json::spaced(&json!(value)))
}

/// For types that cannot be compared.
fn json_response<T: Serialize + DeserializeOwned>(text: &str) -> bool {
    reads_back(text, |text| serde_json::from_str::<T>(text).ok().map(|value| json!(value)), json::spaced)
}

fn member_status(text: &str) -> bool {
    let Some(status) = rest::MemberStatus::parse(text.as_bytes()) else { return false };
    assert_ne!(status.position(), Some(Lsn::ZERO), "an unknown position is taken for the first one");
    status.role().is_some()
}

/// The sample, and the sample with the parts that it lacks.
fn diagnostics_examples() -> Vec<String> {
    let mut full = json::object(sample!("diagnostics").as_bytes()).unwrap();
    tamada_model::document::patch(&mut full, &json::object(MORE_DIAGNOSTICS.as_bytes()).unwrap());
    vec![sample!("diagnostics").to_owned(), json!(full).to_string()]
}

const MORE_DIAGNOSTICS: &str = r#"{"login":{"obstacle":"lock","detail":"d"},"preconditions":{"etcd_used_percent":81},
"equivalence":{"is_pending":false,"differences":[{"code":"c","text":"t","affected":["app"],"affected_count":1}]},
"services":[{"name":"vip","failures":1,"has_stopped":false,"problems":["p"]}],
"server":{"wraparound":{"holders":[{"kind":"slot","name":"s","age":7}],
"transactions":{"used":3,"vacuum_at":2,"limit":9,"database":"app","allows_connections":true},
"multixacts":{"used":1,"vacuum_at":2,"limit":9,"database":"app","allows_connections":true}}}}"#;
const PARAMETERS: &str = r#"{"warnings":["w"],"progress":{"state":"applied","pending_restart":["p"],"problems":[]}}"#;

/// Compares the JSON, because times are written in whole seconds.
fn why(text: &str) -> bool {
    let read = |text: &str| rest::WhyDocument::parse(&serde_json::from_str(text).ok()?).map(|why| json!(why));
    reads_back(text, read, json::spaced)
}

fn topology(text: &str) -> bool {
    let Ok(body) = serde_json::from_str(text) else { return false };
    let document = rest::TopologyDocument::parse(&body).or(rest::TopologyDocument::parse_legacy(&body, &body));
    document.inspect(|document| assert!(rest::TopologyDocument::parse(&document.to_json()).is_some())).is_some()
}

/// The second has the fields of both responses of a member without the route.
fn topologies() -> Vec<String> {
    let cluster = fixture::three_members();
    let mut legacy = rest::status_document(&fixture::leader(), fixture::now());
    legacy["members"] = rest::cluster_document(&cluster, "main", rest::ClusterMode::default())["members"].take();
    vec![rest::TopologyDocument::of(&cluster, "main").to_json().to_string(), legacy.to_string()]
}

const EVENTS: &str = r#"{"scope":"main","member":"a","channels":["webhook"],"events":[
{"id":"1","at":"2026-11-23T09:00:00+00:00","kind":"no-leader","text":"no leader","recorded_by":"b","sent":["webhook"]},
{"id":"2","at":"2026-11-23T09:00:03.5+00:00","kind":"failover","subject":"b","text":"b leads","ends":["1"],
"recorded_by":"b","change":{"from":"a","to":"b","cause":"lock-expired","duration_seconds":3.5,"loss":"possible",
"lost_bytes":24,"timeline":6,"lsn":"0/404BE60"}}]}"#;
const HBA_STATUS: &str = r#"{"overridden_by":{"key":"postgresql.pg_hba"},"rules":["local all all peer"],
"running":true,"loaded":true,"verdict":{"result":"locks_out","reason":"the login of the superuser"}}"#;
const BESIDE: &str = r#"{"copy":{"target":"LSN 0/3000060","set":"20250924-110000F","timeline":2,"size":22992374,
"directory":"/c","port":5433,"state":"ready","expires_at":"2026-11-23T09:00:00+00:00","connect":"","copy_back":""}}"#;

/// Compares the bodies, because times are written in whole seconds.
fn citus_event(text: &str) -> bool {
    let read = |text: &str| {
        let event = tamada_citus::event::Event::parse(&json::object(text.as_bytes())?).ok()?;
        (event.timeout.min(event.cooldown) >= Duration::from_millis(1)).then(|| event.body())
    };
    reads_back(text, read, json::spaced)
}

fn timestamp(text: &str) -> bool {
    if let time::Parsed::Zoned(zoned) = time::parse(text) {
        assert_eq!(time::instant(&zoned.iso()), Some(zoned.at));
    }
    reads_back(text, time::instant, |at| time::utc_text(*at)) && reads_back(text, time::instant, |at| at.utc())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cycles_reach_a_decision() {
        let expected = [
            "no action. I am (a), the leader with the lock",
            "no action. I am (b), a secondary, and following a leader (a)",
        ];
        assert_eq!(use_cluster(&[]), expected.map(|status| Some(status.to_owned())));
    }

    #[test]
    fn a_recovery_can_follow_the_one_with_the_last_id() {
        let completed =
            clusters().into_iter().find(|line| line.starts_with("pitr") && line.contains(r#""phase":"completed""#));
        let mut pitr: Value = serde_json::from_str(&completed.unwrap()["pitr".len()..]).unwrap();
        pitr["id"] = u64::MAX.into();
        assert!(cluster(&format!("pitr {pitr}")));
    }
}
