//! This build reads everything that the releases stored. The files are described in `fixtures/README.md`.

mod operations;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::Recovered;
use tamada_pgbouncer::record::Record;
use tamada_raft::Client;
use tamada_raft::transport::{Password, Security};
use tamada_wire::backup_tasks::BackupTasks;
use tamada_wire::keys;

use crate::cluster::{DEFAULT_TIMING, TestCluster, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;
use crate::testbed::Testbed;
use crate::testbed::namespaces::with_machines;
use crate::testbed::pgbouncer::PgBouncer;

const FORMATS: [&str; 6] = ["format-1", "format-2", "format-3", "format-4", "format-5", "format-6"];

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fixtures").join(name)
}

fn json_fixture(name: &str) -> Value {
    serde_json::from_slice(&fs::read(fixture(name)).unwrap()).unwrap()
}

/// Copies a fixture to `target`, owned by the user that runs the agents.
fn install(cluster: &TestCluster, name: &str, target: &Path) {
    let mut copy = cluster.command(Path::new("dd"));
    copy.arg(format!("of={}", target.display())).arg("status=none").stdin(fs::File::open(fixture(name)).unwrap());
    assert!(copy.status().unwrap().success());
}

fn etcdctl(cluster: &TestCluster, voter: usize, arguments: &[&str]) -> Option<Value> {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3").args(["--user", "any:fixture", "--write-out", "json", "--endpoints"]);
    command.arg(format!("127.0.0.1:237{voter}")).args(arguments);
    let output = cluster.testbed.machine(0).run_blocking(move || command.output()).unwrap();
    serde_json::from_slice(&output.stdout).ok()
}

fn unpack(cluster: &TestCluster, name: &str) {
    let archive = fs::File::open(fixture(name)).unwrap();
    assert!(cluster.command(Path::new("tar")).arg("-xz").stdin(archive).status().unwrap().success());
}

fn start_voter(cluster: &TestCluster, host: &str, voter: usize) -> Child {
    let partners: Vec<_> = (1..=3).filter(|n| *n != voter).map(|n| format!("{host}:222{n}")).collect();
    let raft = json!({
        "self_addr": format!("{host}:222{voter}"), "partner_addrs": partners, "password": "fixture",
        "etcd_addr": format!("127.0.0.1:237{voter}"), "data_dir": format!("store-{voter}"),
    });
    let file = cluster.base.join(format!("voter-{voter}.yml"));
    fs::write(&file, json!({"raft": raft}).to_string()).unwrap();
    let mut command = cluster.command(&cluster.base.join("tamada"));
    command.arg("voter").arg(file).stderr(cluster.log_file(&format!("voter-{voter}")));
    cluster.testbed.machine(0).spawn(command).unwrap()
}

/// Everything about a key. The lease ID is rounded, as it is in the recorded list.
fn comparable(key: &Value) -> Value {
    let fields = ["key", "value", "create_revision", "mod_revision", "version"].map(|field| &key[field]);
    json!([fields, key["lease"].as_f64()])
}

#[test]
fn the_embedded_store_of_format_1_opens_with_all_keys_revisions_and_leases() {
    open_store("format-1");
}

#[test]
#[ignore = "make test-all"]
fn the_embedded_store_of_format_2_opens_with_all_keys_revisions_and_leases() {
    open_store("format-2");
}

#[test]
#[ignore = "make test-all"]
fn the_embedded_store_of_format_3_opens_with_all_keys_revisions_and_leases() {
    open_store("format-3");
}

#[test]
fn the_embedded_store_of_format_4_opens_with_all_keys_revisions_and_leases() {
    open_store("format-4");
}

#[test]
fn the_embedded_store_of_format_5_opens_with_all_keys_revisions_and_leases() {
    open_store("format-5");
}

#[test]
fn the_embedded_store_of_format_6_opens_with_all_keys_revisions_and_leases() {
    open_store("format-6");
}

fn open_store(format: &str) {
    // The voters' addresses are part of the store, so they need a network of their own.
    with_machines(|| {
        let cluster =
            TestCluster::on(Testbed::separate_machines(2), DcsKind::Embedded { witnesses: 0 }, 0, DEFAULT_TIMING);
        unpack(&cluster, &format!("{format}/store.tar.gz"));
        let voters = [1, 2, 3].map(|voter| start_voter(&cluster, "127.0.0.1", voter));

        let recorded = json_fixture(&format!("{format}/keys.json"));
        for voter in 1..=3 {
            let listed = wait("the voter lists the keys", || etcdctl(&cluster, voter, &["get", "--prefix", "/"]));
            let listed: Vec<Value> = listed["kvs"].as_array().unwrap().iter().map(comparable).collect();
            for key in recorded.as_array().unwrap() {
                assert!(listed.contains(&comparable(key)), "voter {voter} lacks {key}");
            }
        }
        let deleted = wait("the store answers", || etcdctl(&cluster, 1, &["get", "/deleted"]));
        assert_eq!(deleted["kvs"], Value::Null);
        let written = wait("the store accepts a write", || etcdctl(&cluster, 2, &["put", "/new", "key"]));
        assert!(written["header"]["revision"].as_u64() > deleted["header"]["revision"].as_u64());

        for mut voter in voters {
            voter.kill().unwrap();
            voter.wait().unwrap();
        }
    });
}

#[test]
fn a_recovered_store_knows_its_former_voters_its_witness_and_what_that_has_set_aside() {
    with_machines(|| {
        let cluster =
            TestCluster::on(Testbed::separate_machines(2), DcsKind::Embedded { witnesses: 0 }, 0, DEFAULT_TIMING);
        unpack(&cluster, "format-6/repairs/store.tar.gz");
        let mut witness = start_voter(&cluster, "10.0.0.1", 3);

        // The directory that was set aside has another path here, so the node describes itself again. It would add a
        // key if one had another name in this build.
        let recorded = json_fixture("format-6/repairs/keys.json");
        let recorded = recorded.as_array().unwrap();
        let revisions = |keys: &[Value]| keys.iter().map(|key| key["mod_revision"].as_u64()).max();
        let listed = wait("the node has described itself", || {
            let listed = etcdctl(&cluster, 3, &["get", "--prefix", ""])?["kvs"].as_array()?.clone();
            let listed: Vec<_> = listed.into_iter().filter(|key| key["lease"].is_null()).collect();
            (revisions(&listed) > revisions(recorded)).then_some(listed)
        });
        let names = |keys: &[Value]| Vec::from_iter(keys.iter().map(|key| key["key"].clone()));
        assert_eq!(names(&listed), names(recorded));
        let changed = listed.iter().zip(recorded).filter(|(now, then)| now["value"] != then["value"]);
        assert_eq!(changed.count(), 1, "{listed:?}");

        let status = cluster.testbed.machine(0).block_on(async {
            let security = Security { password: Some(Password::new("fixture")), tls: None };
            Client::remote(vec!["10.0.0.1:2223".into()], security).status(Duration::from_secs(60)).await.unwrap()
        });
        let mut former = Vec::from_iter(status.former.iter().map(|node| (node.name.as_deref(), &*node.address)));
        former.sort_unstable();
        assert_eq!(former, [(Some("n1"), "10.0.0.1:2221"), (Some("n2"), "10.0.0.1:2222")]);

        witness.kill().unwrap();
        witness.wait().unwrap();
    });
}

#[test]
fn the_cached_dynamic_configuration_fills_an_empty_dcs() {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    for format in FORMATS {
        cluster.stop(0);
        cluster.lose_store_of(0);
        let cached = format!("{format}/agent/patroni.dynamic.json");
        install(&cluster, &cached, &cluster.data_dir(0).join("patroni.dynamic.json"));

        cluster.start(0);
        cluster.wait_for_cluster(0);
        let config: Value = wait("the DCS has a configuration", || {
            let (_, body) = cluster.get(0, "/config").filter(|(status, _)| *status == 200)?;
            serde_json::from_str(&body).ok()
        });
        assert_eq!(config, json_fixture(&cached));
        assert_eq!(cluster.sql(0, "show work_mem").as_deref(), Ok("7MB"));
    }
}

#[test]
fn the_markers_of_an_interrupted_clone_and_rewind_are_understood() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1 + FORMATS.len());
    cluster.start(0);
    cluster.wait_for_cluster(0);
    for (format, member) in FORMATS.into_iter().zip(1..) {
        let data_dir = cluster.data_dir(member);
        let install_marker = |cluster: &TestCluster, marker: &str| {
            install(cluster, &format!("{format}/agent/data.{marker}"), &data_dir.with_extension(marker));
        };

        // Without its marker, half a copy would be left for the operator.
        let mut half_a_copy = cluster.command(Path::new("sh"));
        half_a_copy.args(["-c", r#"mkdir -m 700 "$0" "$0/base" && cp pg-a/PG_VERSION "$0""#]).arg(&data_dir);
        assert!(half_a_copy.status().unwrap().success());
        install_marker(&cluster, "copy-underway");
        cluster.start(member);
        cluster.wait_for_cluster(1);
        assert!(!data_dir.with_extension("copy-underway").exists());

        // The recorded rewind had another source, so it can be neither completed nor started.
        cluster.stop(member);
        install_marker(&cluster, "rewind-underway");
        install_marker(&cluster, "rewind-source");
        cluster.start(member);
        let is_logged = || cluster.log(member).contains("an interrupted pg_rewind").then_some(());
        wait("the log names the interrupted rewind", is_logged);
        assert_eq!(cluster.postmaster(member), None);
        cluster.stop(member);
    }
}

/// The values that a key has had, those of the oldest format first.
fn recorded_values(key: &str) -> Vec<String> {
    let parts = ["", "operations/", "faults/", "repairs/", "gap/"];
    let paths = FORMATS.into_iter().flat_map(|format| parts.map(|part| format!("{format}/{part}values.json")));
    let files: Vec<_> = paths.filter(|path| fixture(path).exists()).map(|path| json_fixture(&path)).collect();
    let entries = files.iter().flat_map(|entries| entries.as_array().unwrap());
    let entries = entries.filter(|entry| entry["key"].as_str().unwrap().starts_with(key));
    let values: Vec<_> = entries.map(|entry| entry["value"].as_str().unwrap().to_owned()).collect();
    assert!(!values.is_empty(), "{key} was not recorded");
    values
}

/// Whether `written` has all that `recorded` has. A later format may add fields.
fn includes(written: &Value, recorded: &Value) -> bool {
    match (written, recorded) {
        (_, Value::Object(fields)) => fields.iter().all(|(name, value)| includes(&written[name], value)),
        (Value::Array(written), Value::Array(recorded)) => {
            written.len() == recorded.len() && written.iter().zip(recorded).all(|(left, right)| includes(left, right))
        }
        _ => written == recorded,
    }
}

#[test]
fn no_field_of_a_recorded_dcs_value_is_lost() {
    type Rewrite = fn(&[u8]) -> String;
    let rewrites: [(&str, Rewrite); 13] = [
        (keys::CLAIM, |value| keys::claims_json(keys::parse_claims(value))),
        ("pgbouncer", |value| Record::parse(str::from_utf8(value).unwrap()).unwrap().to_json()),
        (keys::MEMBERS, |value| keys::member_json(&keys::parse_member(value))),
        (keys::STATUS, |value| keys::status_json(&keys::parse_status(value))),
        (keys::SYNC, |value| keys::sync_json(&keys::parse_sync(value))),
        (keys::HISTORY, |value| keys::history_json(&keys::parse_history(value).unwrap())),
        (keys::FAILOVER, |value| keys::parse_failover(value).map_or("{}".into(), |key| keys::failover_json(&key))),
        (keys::PITR, |value| keys::pitr_json(&keys::parse_pitr(value).unwrap())),
        (keys::UPGRADE, |value| keys::upgrade_object(&keys::parse_upgrade(value).unwrap()).to_string()),
        (keys::ROSTER, |value| keys::roster_json(&keys::parse_roster(value))),
        (keys::RENEWAL, |value| keys::renewal_json(&keys::parse_renewal(value).unwrap())),
        (keys::DUPLICATES, |value| keys::duplicates_json(&keys::parse_duplicates(value))),
        (keys::BACKUPS, |value| json!(BackupTasks::parse(str::from_utf8(value).unwrap())).to_string()),
    ];
    for (key, rewrite) in rewrites {
        for recorded in recorded_values(key) {
            let written = rewrite(recorded.as_bytes());
            let [left, right] = [&written, &recorded].map(|text| serde_json::from_str(text).unwrap());
            assert!(includes(&left, &right), "{key}: {recorded} became {written}");
        }
    }
}

/// The test above proves nothing about a field that no recording has.
#[test]
fn the_recordings_have_the_fields_that_come_and_go() {
    for (key, fields) in [
        (keys::MEMBERS, "data stopped_at differences preloads plugins held_slots logins_fail watchdog_failed"),
        (keys::MEMBERS, "agent_stop wal_stopped damaged_database intact_database fatal lost_by_restart unlogged slots"),
        (keys::STATUS, "lost_slots recovered"),
        (keys::CLAIM, "held leaving pitr upgrade"),
        (
            keys::BACKUPS,
            "ownership is_successor check abandoned_timelines lost_backup proven_mixed directories warnings",
        ),
        (keys::UPGRADE, "follow_ups rebuilds"),
        (keys::ROSTER, "port"),
        (keys::CONFIG, "max_slot_wal_keep_percent poolers vip_withheld"),
    ] {
        let values = recorded_values(key).concat();
        fields.split(' ').for_each(|field| assert!(values.contains(&format!("\"{field}\":")), "{key} lacks {field}"));
    }
}

#[test]
fn the_recorded_history_names_a_gap_in_the_archive() {
    let history = recorded_values(keys::HISTORY).pop().unwrap();
    let history: Value = serde_json::from_str(&history).unwrap();
    let reason = history.as_array().unwrap().last().unwrap()[2].as_str().unwrap();
    let recovered = Recovered::split(reason).1.unwrap();
    assert!(recovered.is_short && recovered.last_commit.is_some(), "{reason}");
}

#[test]
fn every_recorded_dynamic_configuration_is_valid() {
    for recorded in recorded_values(keys::CONFIG) {
        let config = serde_json::from_str(&recorded).unwrap();
        assert_eq!(tamada_config::dynamic::new_mistakes(&Default::default(), &config, "raft"), [""; 0], "{recorded}");
    }
}

#[test]
fn a_recorded_pause_of_pgbouncer_is_ended_and_an_unfinished_recovery_is_not_started() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let pgbouncer = PgBouncer::start(&cluster, cluster.members[0].postgres, "");
    cluster.write_configuration(0, &format!("pgbouncer: {{consoles: [{}]}}", pgbouncer.console()));
    pgbouncer.admin("PAUSE");
    assert!(pgbouncer.is_paused());
    let is_over = |record: &String| record.contains(":6432") && record.contains(r#""resume":true"#);
    let record = recorded_values("pgbouncer").into_iter().rfind(is_over).unwrap();
    let record = record.replace(":6432", &format!(":{}", pgbouncer.port));
    let record = ["n1", "n2", "n3"].into_iter().fold(record, |record, member| record.replace(member, "a"));
    cluster.etcdctl(&["put", "/service/test/pgbouncer", &record]);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    pgbouncer.wait_until_resumed();

    cluster.stop(0);
    install(&cluster, "format-2/agent/data.pitr-underway", &cluster.data_dir(0).with_extension("pitr-underway"));
    cluster.start(0);
    wait("why names the restore", || cluster.ctl(0, &["why"]).0.find("unfinished restore"));
    assert_eq!(cluster.postmaster(0), None);
}

/// Under another name, two releases would each give the address to a replica of their own.
#[test]
fn the_lock_of_a_replicas_address_has_the_recorded_name_and_value() {
    with_machines(|| {
        const KEY: &str = "vip/fd00::11/leader";
        let mut cluster = TestCluster::on(Testbed::separate_machines(4), DcsKind::Etcd, 2, DEFAULT_TIMING);
        assert_eq!(recorded_values(KEY), ["n2"; 6]);
        cluster.start(0);
        cluster.wait_for_cluster(0);
        cluster.testbed.machine(1).ip("address add fd00::2/64 dev net nodad");
        cluster.write_configuration(1, "vip: {addresses: [{address: 'fd00::11/64', interface: net, role: replica}]}");
        cluster.start_with_capabilities(1, "+net_admin,+net_raw");
        let owner = || cluster.etcdctl(&["get", "--print-value-only", &format!("/service/test/{KEY}")]);
        wait("the replica has the lock", || (owner() == "b").then_some(()));
    });
}

#[test]
fn the_directory_of_init_of_format_2_is_extended_and_installed() {
    extend_and_install_init("format-2");
}

#[test]
#[ignore = "make test-all"]
fn the_directory_of_init_of_format_3_is_extended_and_installed() {
    extend_and_install_init("format-3");
}

#[test]
fn the_directory_of_init_of_format_4_is_extended_and_installed() {
    extend_and_install_init("format-4");
}

#[test]
fn the_directory_of_init_of_format_5_is_extended_and_installed() {
    extend_and_install_init("format-5");
}

#[test]
fn the_directory_of_init_of_format_6_is_extended_and_installed() {
    extend_and_install_init("format-6");
}

#[test]
fn a_recorded_pooler_keeps_its_port() {
    with_machines(|| {
        let hosts = Hosts::new(1);
        install(&hosts.cluster, "format-5/init.tar.gz", &hosts.home(0).join("init.tar.gz"));
        hosts.succeeds(0, "tar -xzf init.tar.gz && tamada init renew main");
        for (host, port) in [("pooled", 5432), ("ported", 6432)] {
            let has_port = |directory| format!("grep -x 'listen_port = {port}' {directory}/{host}/pgbouncer.ini");
            hosts.succeeds(0, &format!("{} && {}", has_port("main"), has_port("main-renewed")));
        }
    });
}

#[test]
fn a_rebuilt_directory_keeps_the_former_ca_unless_that_was_stolen() {
    with_machines(|| {
        let hosts = Hosts::new(1);
        install(&hosts.cluster, "format-5/operations/rebuilt.tar.gz", &hosts.home(0).join("rebuilt.tar.gz"));
        hosts.succeeds(0, "tar -xzf rebuilt.tar.gz && tamada init renew lost --output lost-renewed");
        hosts.succeeds(0, "tamada init renew stolen --output stolen-renewed");
        let former = fs::read_to_string(hosts.home(0).join("lost/ca/former.crt")).unwrap();
        let trusts_former =
            |directory| hosts.succeeds(0, &format!("cat {directory}/db1/ca.crt")).contains(former.trim());
        assert_eq!(["lost-renewed", "stolen-renewed"].map(trusts_former), [true, false]);
    });
}

#[test]
fn the_recorded_application_hosts_are_renewed_installed_and_taken_out() {
    with_machines(|| {
        let hosts = Hosts::new(1);
        install(&hosts.cluster, "format-4/init.tar.gz", &hosts.home(0).join("init.tar.gz"));
        let shown = hosts.succeeds(0, "tar -xzf init.tar.gz && tamada init show main");
        assert!(shown.contains("plain=10.1.0.6") && shown.contains("pooled=10.1.0.7"), "{shown}");
        // The members derive a pooler's passwords, so those of an installed pooler must not change.
        hosts.succeeds(
            0,
            "tamada init renew main && cmp main/pooled/pgbouncer.users main-renewed/pooled/pgbouncer.users",
        );
        for (directory, file) in [("main/plain", "router.yml"), ("main/pooled", "pgbouncer.users")] {
            let command = hosts.install_command(0, directory);
            hosts.succeeds(0, &format!("PATH=$PATH:/usr/sbin {command} --skip-network-checks && test -s etc/{file}"));
            hosts.succeeds(0, "tamada init uninstall --config-dir $PWD/etc && test ! -e etc");
        }
    });
}

/// No agent is started, and no certificate's time is checked, because the recorded ones expire.
fn extend_and_install_init(format: &str) {
    with_machines(|| {
        let hosts = Hosts::new(1);
        install(&hosts.cluster, &format!("{format}/init.tar.gz"), &hosts.home(0).join("init.tar.gz"));
        hosts.succeeds(0, "tar -xzf init.tar.gz && mv main/db3 old-db3");
        hosts
            .succeeds(0, "tamada init add main db4=10.0.0.5 && tamada init replace main db3 && tamada init renew main");
        for (directory, address) in
            [("main/db3", 4), ("main/db4", 5), ("main-renewed/db1", 10), ("main-renewed/witness", 3)]
        {
            let verify = "openssl verify -x509_strict -no_check_time -CAfile main/db1/ca.crt";
            hosts.succeeds(0, &format!("{verify} -verify_ip 10.0.0.{address} {directory}/host.crt"));
        }
        let secrets = |directory| {
            hosts.succeeds(0, &format!("grep -oE 'password: .[0-9a-f]{{40}}' {directory}/tamada.yml | sort -u"))
        };
        assert_eq!(secrets("old-db3").lines().count(), 5);
        assert_eq!([secrets("main/db3"), secrets("main/db4")], [secrets("old-db3"), secrets("old-db3")]);
        hosts.succeeds(0, "grep 10.0.0.10/24 main/db4/tamada.yml && ! grep ^bootstrap: main/db4/tamada.yml");
        hosts.succeeds(0, "tamada init replace main db4 --first-start && grep 10.1.0.0/16 main/db4/tamada.yml");
        hosts.succeeds(0, "grep -F {members} main/db4/tamada.yml");
        hosts.succeeds(0, "tamada init client main app1=10.1.0.5 && cmp main/app1/ca.crt main/db1/ca.crt");
        hosts.succeeds(0, "grep '10.0.0.1:8008.*10.0.0.4:8008.*10.0.0.5:8008' main/app1/router.yml");

        hosts.succeeds(0, &format!("cp main/db1/host.key . && {}", hosts.install_command(0, "main/db1")));
        hosts.succeeds(0, "cmp host.key etc/host.key && grep \"interface: 'net'\" etc/tamada.yml");
    });
}
