//! `tamadactl doctor` and `show-config --effective` on running clusters.

mod minor_upgrade;
mod services;
mod trials;

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::LazyLock;

use rustix::process::Signal;
use serde_json::{Value, json};
use tamada_model::PgVersion;
use tamada_testing::Pki;

use crate::cluster::{TestCluster, Timing, pg_bin, signal, wait};
use crate::dcs::DcsKind;
use crate::testbed::pgbackrest;

const RAFT_PASSWORD: &str = "7f3a9c41d8e2b6057c1e";
const REST_PASSWORD: &str = "auth: 'admin:sesame', ";

/// The free space of the test's host is not under the test's control, and neither is its version of PostgreSQL.
/// Most clusters of the tests have no backups, and only `init::encryption` confirms a passphrase.
static DOCTOR: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let version = Command::new(pg_bin().join("postgres")).arg("--version").output().unwrap().stdout;
    let major = String::from_utf8(version).unwrap().split(' ').find_map(PgVersion::parse).unwrap().major();
    let mut codes = vec!["disk-space-low", "disk-inodes-low", "backups-not-configured", "passphrase-unconfirmed"];
    codes.extend(major.is_untested().then_some("postgres-untested"));
    ["doctor"].into_iter().chain(codes.into_iter().flat_map(|code| ["--ignore", code])).collect()
});

/// The same for a shell.
pub fn doctor_command(options: &str) -> String {
    format!("tamadactl {} {options}", DOCTOR.join(" "))
}

fn edit_file(cluster: &TestCluster, index: usize, from: &str, to: &str) {
    let text = fs::read_to_string(cluster.config(index)).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(cluster.config(index), text.replacen(from, to, 1)).unwrap();
}

fn reload(cluster: &TestCluster, index: usize) {
    signal(cluster.members[index].agent_pid().unwrap(), Signal::HUP);
}

fn succeed(cluster: &TestCluster, index: usize, line: &str) -> String {
    let (output, code) = cluster.ctl(index, &line.split(' ').collect::<Vec<_>>());
    assert_eq!(code, Some(0), "{output}");
    output
}

/// Waits until `doctor` exits with this code and reports all of these, each as `code` or `code member`. Returns its
/// JSON.
fn wait_for_findings(cluster: &TestCluster, index: usize, exit_code: i32, expected: &[impl AsRef<str>]) -> String {
    let expected: BTreeSet<String> = expected.iter().map(|finding| finding.as_ref().to_owned()).collect();
    wait(&format!("doctor reports {expected:?}"), || {
        let (output, code) = cluster.ctl(index, &[&DOCTOR[..], &["-f", "json"]].concat());
        let report: Value = serde_json::from_str(output.lines().next()?).unwrap_or_else(|_| panic!("{output}"));
        let mut found = BTreeSet::new();
        for result in report["results"].as_array()? {
            let Some(code) = result["code"].as_str() else { continue };
            found.insert(code.to_owned());
            found.extend(result["member"].as_str().map(|member| format!("{code} {member}")));
        }
        eprintln!("exit code {code:?}, {found:?}");
        // A cluster without a backup gets this critical finding after some seconds.
        let exit_code = if found.contains("not-restorable") { 2 } else { exit_code };
        (code == Some(exit_code) && found.is_superset(&expected)).then_some(output)
    })
}

fn well_set_up_cluster() -> TestCluster {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 3);
    // The key of a frozen member must outlive the checks.
    cluster.set_timing(Timing { ttl: 200, loop_wait: 1, retry_timeout: 5 });
    pgbackrest::configure(&mut cluster);
    let bin_dir = cluster.base.join("bin");
    fs::create_dir(&bin_dir).unwrap();
    for program in fs::read_dir(pg_bin()).unwrap().map(Result::unwrap) {
        std::os::unix::fs::symlink(program.path(), bin_dir.join(program.file_name())).unwrap();
    }
    for index in 0..3 {
        edit_file(&cluster, index, pg_bin().to_str().unwrap(), bin_dir.to_str().unwrap());
        edit_file(&cluster, index, "  dcs:\n", "  dcs:\n    private_api: false\n");
        edit_file(&cluster, index, "password: word", &format!("password: {RAFT_PASSWORD}"));
        edit_file(&cluster, index, "restapi: {", &format!("restapi: {{{REST_PASSWORD}"));
    }
    cluster.start_all();
    cluster
}

#[test]
fn a_well_set_up_cluster_passes_and_each_neglect_is_found() {
    let cluster = well_set_up_cluster();
    let leader = cluster.wait_for_cluster(2);
    let (careless, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let name = |index: usize| cluster.members[index].name.as_str();
    wait_for_findings(&cluster, leader, 1, &["backup-repository-unusable a"]);
    pgbackrest::create_stanza(&cluster, leader);
    wait_for_findings(&cluster, leader, 1, &["backup-too-old"]);
    pgbackrest::backup(&cluster, leader, "full");
    let healthy = wait("doctor finds nothing", || Some(cluster.ctl(leader, &DOCTOR)).filter(|run| run.1 == Some(0))).0;
    assert!(healthy.starts_with("OK: cluster test: no problem found\n"), "{healthy}");
    assert!(healthy.contains(&format!("failover: if {} failed now, ", name(leader))), "{healthy}");
    // These agents lack the limits of the packaged unit, which is only a note.
    wait_for_findings(&cluster, leader, 0, &["agent-unprotected a"]);
    a_caller_without_the_password_learns_no_weakness(&cluster, leader);

    let pki = Pki::default();
    pki.openssl("req -x509 -key ca.key -subj /CN=short -days 10 -out short.crt");
    let neglect = format!(
        "guard: {{mode: 'off'}}\nwatchdog: {{mode: required, device: {}}}\nctl: {{cacert: {}}}\nloop_wait: 3\nscope:",
        cluster.base.join("no-watchdog").display(),
        pki.path("short.crt").display()
    );
    edit_file(&cluster, careless, "scope:", &neglect);
    edit_file(&cluster, careless, REST_PASSWORD, "");
    edit_file(&cluster, other, "  basebackup:", "  create_replica_methods: [no-such-tool]\n  basebackup:");
    fs::remove_file(cluster.base.join("bin/pg_waldump")).unwrap();
    edit_file(&cluster, other, "scope:", "tags: {nofailover: true}\nscope:");
    edit_file(&cluster, leader, "archive_command: '", "archive_command: 'false && ");
    (0..3).for_each(|index| reload(&cluster, index));
    let changes = "-s retry_timeout=100 -s slots.forgotten.type=physical -p max_connections=60 -p max_wal_size=32MB";
    succeed(&cluster, leader, &format!("edit-config --force {changes} -p work_mem=plenty --accept unsafe-settings"));
    wait("the slot exists and the archive command is in force", || {
        let query = "select current_setting('archive_command') from pg_replication_slots where slot_name = 'forgotten'";
        cluster.sql(leader, query).ok()?.starts_with("false").then_some(())
    });
    for _ in 0..4 {
        cluster.sql(leader, "select pg_switch_wal() from pg_logical_emit_message(false, 'test', '')").unwrap();
    }
    let on_careless = ["no-fencing", "watchdog-unusable", "certificate-expiring", "setting-ignored", "rest-api-open"];
    let on_leader = ["restart-pending", "setting-not-applied", "archiving-fails", "slot-retains-wal"];
    let mut expected = vec!["timing-adjusted".to_owned(), "failover-impossible".to_owned()];
    expected.extend(["replica-method-missing", "pg-waldump-missing"].map(|code| format!("{code} {}", name(other))));
    expected.extend(on_careless.map(|code| format!("{code} {}", name(careless))));
    expected.extend(on_leader.map(|code| format!("{code} {}", name(leader))));
    let output = wait_for_findings(&cluster, leader, 1, &expected);
    assert!(output.contains(&format!("{} is tagged nofailover", name(other))), "{output}");
    assert!(output.contains("-s slots.forgotten=null"), "{output}");

    succeed(&cluster, leader, "pause");
    cluster.freeze_agent(other);
    // The frozen member's own file lists its voter first.
    let silent = [format!("agent-unreachable {}", name(other)), format!("not-checked {}", name(other))];
    let others = ["paused", "dcs-node-down", "peer-unreachable"].map(str::to_owned);
    wait_for_findings(&cluster, other, 1, &[&silent[..], &others].concat());
    cluster.thaw_agent(other);
}

fn a_caller_without_the_password_learns_no_weakness(cluster: &TestCluster, index: usize) {
    let public: Value = serde_json::from_str(&cluster.get(index, "/tamada/diagnostics").unwrap().1).unwrap();
    assert!(public["restricted"].is_null() && public["host"]["volumes"][0]["space"]["free_bytes"].is_u64(), "{public}");
    assert!(!public.to_string().contains(cluster.base.to_str().unwrap()), "{public}");
    let anonymous = cluster.base.join("anonymous.yml");
    fs::write(&anonymous, fs::read_to_string(cluster.config(index)).unwrap().replace(REST_PASSWORD, "")).unwrap();
    let (output, code) = wait("the other checks pass", || {
        Some(cluster.ctl_with(&anonymous, &DOCTOR, "")).filter(|(output, _)| output.contains("ok        slots"))
    });
    assert!(
        code == Some(1) && output.contains("unknown   logins, clients, archiving, access: not checked on a"),
        "{output}"
    );
    let (output, code) = cluster.ctl_with(&anonymous, &["show-config", "--effective"], "");
    assert!(code == Some(1) && output.contains("refused the request (no auth header received)"), "{output}");
}

#[test]
fn a_lone_member_with_a_weak_password_and_without_postgresql_is_critical() {
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 1);
    cluster.start_all();
    cluster.wait_for_cluster(0);
    let expected = [
        "raft-password-weak a",
        "dcs-not-redundant",
        "failover-impossible",
        "archiving-off a",
        "backups-not-configured",
    ];
    wait_for_findings(&cluster, 0, 1, &expected);
    let (output, code) = cluster.ctl(0, &["doctor", "misspelt"]);
    assert!(code == Some(2) && output.contains("no member of a cluster named misspelt"), "{output}");
    for (option, value) in [("--ignore", "no_such_code"), ("--max-backup-age", "48")] {
        let (output, code) = cluster.ctl(0, &["doctor", option, value]);
        assert!(code == Some(2) && output.starts_with(&format!("error: invalid value '{value}'")), "{output}");
    }
    let accepted = ["raft-password-weak", "dcs-not-redundant", "failover-impossible", "rest-api-open"];
    let arguments = [&DOCTOR[..], accepted.map(|code| ["--ignore", code]).as_flattened()].concat();
    wait("accepted findings do not count", || (cluster.ctl(0, &arguments).1 == Some(0)).then_some(()));
    a_rejected_reload_is_reported_until_the_file_is_valid(&cluster);
    succeed(&cluster, 0, "pause --wait");
    cluster.kill_postgres(0);
    wait_for_findings(&cluster, 0, 2, &["postgres-not-running a", "not-checked a"]);
}

fn a_rejected_reload_is_reported_until_the_file_is_valid(cluster: &TestCluster) {
    let (valid, invalid) = ("scope:", "router: {read_write: 5000}\nscope:");
    edit_file(cluster, 0, valid, invalid);
    reload(cluster, 0);
    let output = wait_for_findings(cluster, 0, 1, &["reload-rejected a"]);
    assert!(output.contains("router.read_write: is not host:port"), "{output}");
    edit_file(cluster, 0, invalid, valid);
    reload(cluster, 0);
    wait("the finding is gone", || (!cluster.ctl(0, &DOCTOR).0.contains("reload-rejected")).then_some(()));
}

#[test]
fn settings_name_their_layer_and_a_silent_etcd_is_critical() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    edit_file(&cluster, 0, "fsync: 'off'", "fsync: 'off', max_connections: 500");
    cluster.start_all();
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"ttl": 20, "loop_wait": 5, "retry_timeout": null}));
    let output = wait("the member has the new timeouts", || {
        Some(succeed(&cluster, 0, "show-config --effective")).filter(|output| output.contains("\nttl = 20 "))
    });
    let words = output.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "loop_wait = 1 # dynamic; adjusted from 5",
        "retry_timeout = 9 # default; adjusted from 10",
        "postgresql.parameters.max_connections = 50 # dynamic",
        &format!("postgresql.parameters.fsync = off # file {}:", cluster.config(0).display()),
        "postgresql.authentication.superuser.password = ******** # file",
        "postgresql.parameters.max_connections: is ignored here",
        "differs from the dynamic configuration in ttl, loop_wait, retry_timeout;",
    ] {
        assert!(words.contains(expected), "{expected} is missing from {output}");
    }
    let output = succeed(&cluster, 0, "edit-config --force -p fsync=on -p work_mem=16mb --accept unsafe-settings");
    assert!(output.contains("Warning: a overrides postgresql.parameters.fsync in its file"), "{output}");
    wait("the refused value is shown", || {
        succeed(&cluster, 0, "show-config --effective").contains("# Not in force: work_mem: ").then_some(())
    });
    assert_eq!(cluster.sql(0, "show max_connections").as_deref(), Ok("50"));
    assert!(cluster.log(0).contains("postgresql.parameters.max_connections: is ignored here"));
    let (output, code) = cluster.ctl(0, &["show-config", "--effective", "z"]);
    assert_eq!((output.as_str(), code), ("Error: Cluster test has no member z; its members are a\n", Some(1)));

    edit_file(&cluster, 0, "ttl: 15", "ttl: 16");
    reload(&cluster, 0);
    wait("the edit is named", || cluster.log(0).contains("bootstrap.dcs applies only to a new cluster").then_some(()));
    let output = wait_for_findings(&cluster, 0, 1, &["dcs-not-redundant", "rest-api-open a", "timing-adjusted"]);
    assert!(output.contains("the DCS has 1 voter"), "{output}");

    cluster.freeze_dcs_for(0);
    let (output, code) = cluster.ctl(0, &DOCTOR);
    assert!(code == Some(2) && output.starts_with("CRITICAL: cluster test: dcs-unreachable"), "{output}");
    assert!(output.contains("unknown   members, pause, failover, "), "{output}");
    wait_for_findings(&cluster, 0, 2, &["dcs-node-down", "dcs-unreachable", "rest-api-open a"]);
    cluster.thaw_dcs_for(0);
}
