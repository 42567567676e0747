//! `tamadactl backups setup`, `tamada init --backup-repo`, and cloning from the repository.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use serde_json::json;

use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::wait;
use crate::testbed::machine::Machine;

const FROM_BACKUP: &str = "replica has been created using backup ";
const FROM_PRIMARY: &str = "replica has been created using basebackup";

pub fn directory(hosts: &Hosts, name: &str) -> String {
    let path = hosts.cluster.base.join(name).display().to_string();
    hosts.succeeds(0, &format!("mkdir {path}"));
    path
}

pub fn leader(hosts: &Hosts) -> usize {
    usize::from(hosts.wait_for_replicas(0, 1) == "db2")
}

pub fn archive_wal(hosts: &Hosts, host: usize) -> String {
    let segment = hosts.sql(host, "select pg_walfile_name(pg_switch_wal())");
    let query = format!("select last_archived_wal >= '{segment}' from pg_stat_archiver");
    wait("the segment is archived", || (hosts.sql(host, &query) == "t").then_some(()));
    segment
}

/// Returns what the member has logged meanwhile.
fn reinit(hosts: &Hosts, host: usize) -> String {
    let before = hosts.cluster.log(host).len();
    hosts.succeeds(0, &format!("tamadactl reinit main db{} --force --wait", host + 1));
    hosts.wait_for_replicas(0, 1);
    hosts.cluster.log(host)[before..].to_owned()
}

#[test]
fn one_command_sets_up_backups_and_an_added_host_is_cloned_from_them() {
    Hosts::with_a_past(|mut hosts| {
        let (shared, private) = (directory(&hosts, "shared"), directory(&hosts, "private"));
        hosts.cluster.testbed.machine(1).mount(Path::new(&private), 1 << 20);
        refused(&hosts, &format!("tamadactl backups setup --repo {private}"), "is not shared: db2");
        refused(&hosts, &format!("tamadactl backups setup --repo {shared}/absent"), "is not a directory");
        refused(&hosts, "mkdir -m 500 closed; tamadactl backups setup --repo $PWD/closed", "cannot write to");
        refused(&hosts, "tamadactl backup setup", "did you mean: tamadactl backups setup");
        refused(&hosts, "tamadactl backups setup", "backups setup --repo");
        assert!(!hosts.succeeds(0, "tamadactl show-config").contains("backup"));
        assert_eq!(fs::read_dir(&private).unwrap().count(), 0);

        // Placeholders give way, and a restart that is pending already does not stand in for the set-up's own.
        hosts.succeeds(0, "tamadactl edit-config --force -p 'archive_command=cd .' -p max_files_per_process=900");
        hosts.sql(1, "alter system set archive_command = '/bin/true'");
        let setup = format!("tamadactl backups setup --repo {shared}");
        eprintln!("{}", hosts.succeeds(2, &format!("{setup} --force")));
        (0..2).for_each(|host| assert!(hosts.sql(host, "show archive_command").contains("archive-push")));
        let again = hosts.succeeds(0, &setup);
        let by_hand = again.lines().find_map(|line| line.strip_prefix("By hand on db1: sudo -u postgres ")).unwrap();
        assert_eq!(hosts.succeeds(0, by_hand).matches("full backup:").count(), 1);
        hosts.succeeds(0, "rm -r postgresql/main/pgbackrest-main-db1");
        wait("the file is written again", || hosts.run(0, by_hand).ok());

        let primary = leader(&hosts);
        hosts.sql(primary, "create table t as select 1 as n");
        hosts.sql(primary, "alter system set temp_buffers = '9MB'");
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        hosts.wait_for_replicas(3, 2);
        assert!(hosts.cluster.log(3).contains(FROM_BACKUP));
        wait("the later table", || hosts.run(3, "psql -Xc 'table t'").ok());
        assert_eq!(hosts.sql(3, "show temp_buffers"), "9MB");
        changes_the_repository_during_a_backup(&hosts, primary);
    });
}

/// The backup waits for its checkpoint, and starts its workers only once the configuration has the new repository.
fn changes_the_repository_during_a_backup(hosts: &Hosts, primary: usize) {
    let next = directory(hosts, "next");
    // The checkpointer stays stopped while three members try the repository, which can outlast a stalled leader's time.
    hosts.succeeds(0, "tamadactl edit-config --force -s primary_stall_timeout=300");
    let checkpointer = hosts.sql(primary, "select pid from pg_stat_activity where backend_type = 'checkpointer'");
    hosts.succeeds(primary, &format!("kill -STOP {checkpointer}"));
    let _backup = hosts.spawn(primary, "exec tamadactl backup --type full", "backup");
    let waits = "select count(*) from pg_stat_activity where wait_event = 'CheckpointStart' and query ~ 'backup'";
    wait("the backup has begun", || (hosts.sql(primary, waits) == "1").then_some(()));
    let written =
        format!("until grep -q {next} postgresql/main/pgbackrest-main-db?/pgbackrest.conf; do sleep 0.02; done");
    let setup = format!("tamadactl backups setup --force --repo {next}");
    hosts.succeeds(primary, &format!("{setup} & timeout 100 sh -c '{written}'; kill -CONT {checkpointer}; wait $!"));
    assert!(Path::new(&next).join("backup/main/latest").exists());
}

#[test]
#[ignore = "make test-all"]
fn a_killed_setup_is_repeated_and_a_clone_survives_a_bad_repository() {
    Hosts::with_a_past(|mut hosts| {
        let (first, shared) = (directory(&hosts, "first"), directory(&hosts, "shared"));
        let setup = format!("tamadactl backups setup --force --repo {first}");
        for (change, place) in
            [("set archive_command = 'cp %p /absent'", "postgresql.auto.conf"), ("reset archive_command", "Aborted")]
        {
            hosts.sql(1, &format!("alter system {change}"));
            hosts.sql(1, "select pg_reload_conf()");
            wait(place, || hosts.run(0, &setup.replace("--force", "")).err().filter(|text| text.contains(place)));
        }
        // The agent's runs need no rule for the socket, and follow a new password.
        hosts.succeeds(0, "tamadactl hba remove 'local all all peer'");
        for line in ["Trying the repository on db2", "The settings", "Step 1", "Step . of .: [Ss]witch"] {
            let wait = format!("until grep -q '{line}' out; do kill -0 $! || {{ cat out; exit 1; }}; sleep 0.05; done");
            hosts.succeeds(0, &format!(": >out; {setup} >out 2>&1 & {wait}; kill -9 $!"));
        }
        hosts.succeeds(0, &setup);
        hosts.succeeds(0, "tamadactl password rotate superuser");
        hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {shared}"));
        hosts.succeeds(0, "tamadactl hba add 'local all all peer'");
        hosts.succeeds(0, "tamadactl edit-config --force -s postgresql.progress_timeout=8");

        leader(&hosts);
        hosts.switch_over(0);
        let primary = leader(&hosts);
        let replica = 1 - primary;
        assert!(reinit(&hosts, replica).contains(FROM_BACKUP));
        hosts.sql(primary, "create table t as select 1 as n");
        let segment = archive_wal(&hosts, primary);
        assert!(reinit(&hosts, replica).contains(FROM_BACKUP));

        // The listing hangs, the restore hangs, and the replay fails.
        let stanza = format!("{shared}/backup/main");
        let (version, wal) =
            (format!("{stanza}/latest/pg_data/global/pg_control*"), format!("{shared}/archive/main/*/*/{segment}*"));
        for (file, damage) in
            [(format!("{stanza}/backup.info"), "mkfifo"), (version.clone(), "mkfifo"), (wal, "echo x >")]
        {
            hosts.succeeds(0, &format!("f=$(echo {file}); mv $f saved && {damage} $f"));
            let log = reinit(&hosts, replica);
            assert!(log.contains(FROM_PRIMARY) && !log.contains("the last restore"), "{file}: {log}");
            hosts.succeeds(0, &format!("mv saved {file}"));
        }
        hosts.succeeds(0, &format!("f=$(echo {version}); rm $f && mkfifo $f"));
        let before = hosts.cluster.log(replica).len();
        hosts.succeeds(0, &format!("tamadactl reinit main db{} --force", replica + 1));
        wait("the restore", || hosts.cluster.log(replica)[before..].contains("remove invalid files").then_some(()));
        hosts.cluster.kill_agent(replica);
        hosts.start(replica);
        wait("the table", || hosts.run(replica, "psql -Xc 'table t'").ok());
        hosts.succeeds(0, "tamadactl edit-config --force -s 'postgresql.create_replica_methods=[basebackup]'");
        leader(&hosts);
        assert!(!reinit(&hosts, replica).contains("pgbackrest"));
    });
}

#[test]
#[ignore = "make test-all"]
fn a_clone_from_the_repository_has_the_tablespaces_from_before_and_after_the_backup() {
    Hosts::with_a_past(|mut hosts| {
        let (shared, spaces) = (directory(&hosts, "shared"), directory(&hosts, "spaces"));
        for host in [0, 1, 3] {
            hosts.cluster.testbed.machine(host).mount(Path::new(&spaces), 64 << 20);
        }
        let create = |hosts: &Hosts, name: &str| {
            (0..2).for_each(|host| drop(hosts.succeeds(host, &format!("mkdir {spaces}/{name}"))));
            hosts.sql(leader(hosts), &format!("create tablespace {name} location '{spaces}/{name}'"));
            hosts.sql(leader(hosts), &format!("create table {name} tablespace {name} as select 1 as n"));
        };
        create(&hosts, "early");
        hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {shared}"));
        create(&hosts, "late");
        let primary = leader(&hosts);
        // First the stream creates the later tablespace, and then the archive.
        for _ in 0..2 {
            assert!(reinit(&hosts, 1 - primary).contains(FROM_BACKUP));
            wait("both tables", || hosts.run(1 - primary, "psql -Xc 'select from early, late'").ok());
            archive_wal(&hosts, primary);
            hosts.sql(primary, "update late set n = n + 1");
            archive_wal(&hosts, primary);
        }
        create(&hosts, "unarchived");
        hosts.succeeds(0, "tamada init add main db3=10.0.0.4");
        hosts.set_up(3, "db3");
        let query = "psql -AtXc 'select * from early, late, unarchived'";
        assert_eq!(wait("all tables on the new host", || hosts.run(3, query).ok()), "1|3|1\n");
        assert!(hosts.cluster.log(3).contains(FROM_BACKUP));
    });
}

#[test]
#[ignore = "make test-all"]
fn an_operators_own_configuration_gets_the_schedule_and_stays_as_it_is() {
    Hosts::with_a_past(|hosts| {
        let shared = directory(&hosts, "shared");
        let text = |host| {
            let (home, data_dir) = (hosts.home(host).display().to_string(), hosts.cluster.data_dir(host));
            format!(
                "[global]\nrepo1-path={shared}\nrepo1-retention-full=1\ncompress-type=lz4\nlock-path={home}\n\
                 log-path={home}\nspool-path={home}\n[main]\npg1-path={}\n",
                data_dir.display()
            )
        };
        for host in 0..2 {
            fs::write(hosts.home(host).join("own.conf"), text(host)).unwrap();
            hosts.succeeds(host, r#"echo "backup: {pgbackrest: {config: $PWD/own.conf}}" >>/etc/tamada/tamada.yml"#);
            hosts.reload(host);
        }
        let tool = "pgbackrest --config=$HOME/own.conf --stanza=main";
        hosts.succeeds(leader(&hosts), &format!("{tool} stanza-create"));
        let archiving = format!("-p archive_mode=on -p archive_command='{tool} archive-push %p'");
        hosts.succeeds(0, &format!("tamadactl edit-config --force -s backup.pgbackrest.stanza=main {archiving}"));
        wait("both wait for a restart", || {
            (hosts.succeeds(0, "tamadactl list").matches("archive_mode").count() == 2).then_some(())
        });
        refused(&hosts, "tamadactl backups setup", "archive_mode is off");
        refused(&hosts, &format!("tamadactl backups setup --repo {shared}"), "a file of your own");
        hosts.succeeds(0, "tamadactl restart --rolling --force");

        // The first host reaches the repository as if it were remote, through a stand-in for ssh.
        let ssh = hosts.home(0).join("ssh");
        fs::write(&ssh, "#!/bin/sh\nfor command; do :; done\nexec sh -c \"$command\"\n").unwrap();
        fs::set_permissions(&ssh, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let (own, of_repository) = (hosts.home(0).join("own.conf"), hosts.home(0).join("repository.conf"));
        fs::write(&of_repository, text(0)).unwrap();
        let remote =
            format!("repo1-host=vault\nrepo1-host-config={}\ncmd-ssh={}\n", of_repository.display(), ssh.display());
        fs::write(&own, text(0).replace("[main]", &format!("{remote}[main]"))).unwrap();
        let output = hosts.succeeds(0, "tamadactl backups setup");
        assert!(output.contains("repository host vault") && output.contains("verify:") && !output.contains("full:"));
        fs::write(&own, text(0)).unwrap();
        hosts.succeeds(0, "tamadactl edit-config --force -s backup.schedule=null --accept unsafe-settings");

        hosts.succeeds(0, "tamadactl backups setup && tamadactl backups verify");
        for _ in 0..2 {
            leader(&hosts);
            hosts.switch_over(0);
            hosts.succeeds(0, "tamadactl backup");
        }
        let listing = hosts.succeeds(0, "tamadactl backups");
        assert!(listing.matches("| full |").count() == 1 && listing.contains("Next full backup"), "{listing}");
        (0..2).for_each(|host| assert_eq!(hosts.succeeds(host, "cat own.conf"), text(host)));
    });
}

/// Installs a cluster of this one host, and returns when it accepts writes.
pub(super) fn start_alone(hosts: &mut Hosts, host: usize, environment: &str, options: &str) {
    hosts.succeeds(host, &format!("{environment} tamada init --name main db1=10.0.0.{} {options}", host + 1));
    hosts.succeeds(host, &hosts.install_command(host, "main/db1"));
    hosts.start(host);
    hosts.wait_for_replicas(host, 0);
}

pub(super) fn wait_for_backup(hosts: &Hosts, host: usize) {
    wait("a backup", || hosts.run(host, "tamadactl backups -f tsv").ok().filter(|table| table.contains("\tfull\t")));
}

#[test]
#[ignore = "make test-all"]
fn the_first_try_succeeds_whatever_came_before() {
    on_hosts(1, |mut hosts| {
        let (first, second) = (directory(&hosts, "first"), directory(&hosts, "second"));
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1");
        hosts.set_up(0, "db1");
        wait("the DCS responds", || hosts.run(0, "tamadactl list").ok());
        let set_up = |repository: &str, backups: usize| {
            eprintln!("{}", hosts.succeeds(0, &format!("tamadactl backups setup --force --repo {repository}")));
            let found = hosts.succeeds(0, &format!("ls {repository}/backup/main"));
            assert_eq!(found.lines().filter(|name| name.ends_with('F')).count(), backups, "{found}");
        };
        set_up(&first, 1);
        let started = hosts.sql(0, "select pg_postmaster_start_time()");
        set_up(&second, 1);
        hosts.succeeds(0, &format!("rm -r {second}/*"));
        (0..3).for_each(|_| set_up(&second, 1));

        hosts.succeeds(0, "tamadactl edit-config --force -p archive_command=true");
        wait("the placeholder", || (hosts.sql(0, "show archive_command").len() == 4).then_some(()));
        hosts.sql(0, "create table unarchived ()");
        archive_wal(&hosts, 0);
        set_up(&second, 2);

        hosts.succeeds(0, "tamadactl edit-config --force -s backup=null -p archive_mode=on --accept unsafe-settings");
        wait("no command", || hosts.sql(0, "show archive_command").is_empty().then_some(()));
        hosts.sql(0, "alter system set archive_command = 'cd .'");
        hosts.sql(0, "select pg_reload_conf()");
        set_up(&first, 2);
        assert_eq!(hosts.sql(0, "select pg_postmaster_start_time()"), started);
    });
}

#[test]
fn a_repository_that_is_used_again_gets_a_backup_only_if_it_has_missed_wal() {
    on_hosts(1, |mut hosts| {
        let (first, second) = (directory(&hosts, "first"), directory(&hosts, "second"));
        start_alone(&mut hosts, 0, "", &format!("--backup-repo {first}"));
        let logged = |text| hosts.cluster.log(0).matches(text).count();
        let finished = |count| wait("the backup", || (logged("finished the full backup") == count).then_some(()));
        finished(1);
        hosts.succeeds(0, &format!("ln -s {first} {first}-again"));
        wait("the stanza's owner is on record", || {
            hosts.run(0, &format!("ls {first}/archive/main/*/tamada-*.json")).ok()
        });
        for (count, (repository, found)) in (2..).zip([(second, 0), (first.clone(), 0), (first + "-again", 1)]) {
            hosts.succeeds(0, &format!("tamadactl edit-config --force -s backup.repository={repository}"));
            finished(count);
            assert_eq!(logged("the repository already has the backup"), found, "{repository}");
        }
        hosts.succeeds(0, "tamadactl backups verify");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_lost_cluster_is_restored_and_a_new_one_leaves_its_backups_alone() {
    on_hosts(3, |mut hosts| {
        let option = format!("--backup-repo {}", directory(&hosts, "shared"));
        start_alone(&mut hosts, 0, "", &option);
        wait_for_backup(&hosts, 0);
        hosts.sql(0, "create table t as select 1 as n");
        archive_wal(&hosts, 0);
        hosts.cluster.kill_host(0);

        start_alone(&mut hosts, 1, "", &option);
        eprintln!("{}", hosts.run(1, "tamadactl backup --type full").unwrap_err());
        assert!(hosts.run(1, "tamadactl backups setup").unwrap_err().contains("the backups of another cluster"));
        hosts.cluster.kill_host(1);

        start_alone(&mut hosts, 2, "", &format!("{option} --restore"));
        assert_eq!(hosts.sql(2, "table t"), "1");
        hosts.succeeds(2, "tamadactl backup --type full");
    });
}

pub(super) const SECRET: &str = "not/to+be-shown";

/// Starts MinIO with one bucket, and returns the quoted URL of a path in that.
pub(super) fn start_s3(hosts: &mut Hosts, host: usize, programs: &str) -> impl Fn(&str) -> String + use<> {
    let (home, address) = (hosts.home(host).display().to_string(), format!("10.0.0.{}", host + 1));
    // The S3 server borrows the certificate of a cluster that never runs.
    hosts.succeeds(host, &format!("tamada init --name s3 s3={address} && mkdir -p certs data/bucket"));
    hosts.succeeds(host, "cp s3/s3/host.crt certs/public.crt && cp s3/s3/host.key certs/private.key");
    let server = format!(
        "cd {home}; HOME=$PWD MINIO_UPDATE=off MINIO_BROWSER=off MINIO_ROOT_USER=tester MINIO_ROOT_PASSWORD={SECRET} \
         exec {programs}/minio server --address {address}:9000 --certs-dir certs data"
    );
    hosts.cluster.start_program(host, Path::new("/bin/sh"), &["-c".as_ref(), server.as_ref()]);
    wait("the S3 server", || hosts.cluster.log(host).contains("API:").then_some(()));
    move |path: &str| format!("'s3://bucket/{path}?endpoint={address}:9000&ca-file={home}/s3/ca/ca.crt'")
}

#[test]
#[ignore = "make test-all"]
fn backups_go_to_s3_and_the_keys_stay_secret() {
    let Ok(programs) = std::env::var("TAMADA_TEST_S3_BIN") else {
        return tamada_testing::skip("TAMADA_TEST_S3_BIN is not set");
    };
    on_hosts(5, |mut hosts| {
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
        let url = start_s3(&mut hosts, 3, &programs);
        for (host, name) in ["db1", "db2", "witness"].into_iter().enumerate() {
            hosts.set_up(host, name);
        }
        leader(&hosts);
        let setup = format!("tamadactl backups setup --force --repo {}", url("one"));
        refused(&hosts, &format!("echo wrong | {setup} --s3-key tester"), "403");
        hosts.succeeds(0, &format!("echo {SECRET} | {setup} --s3-key tester"));
        assert!(reinit(&hosts, 1 - leader(&hosts)).contains(FROM_BACKUP));
        assert!(hosts.succeeds(0, "tamadactl backups verify").contains("found no corruption"));
        hosts.wait_until_healthy(0);
        wait("the trials leave nothing", || {
            (hosts.succeeds(3, "ls data/bucket/one") == "archive\nbackup\n").then_some(())
        });
        let shown = hosts.succeeds(0, "tamadactl show-config; tamadactl show-config --effective");
        let logs = [0, 1].map(|host| hosts.cluster.log(host) + &hosts.cluster.postgres_log(host));
        assert!(!(shown + &logs.concat()).contains(SECRET));
        hosts.succeeds(3, "chmod a-w data/bucket/one");
        wait("doctor fails to write", || {
            hosts.run(0, "tamadactl doctor").err().filter(|text| text.contains("not writable"))
        });
        hosts.succeeds(3, "chmod u+w data/bucket/one");

        let keys = format!("AWS_ACCESS_KEY_ID=tester AWS_SECRET_ACCESS_KEY={SECRET}");
        start_alone(&mut hosts, 4, &keys, &format!("--backup-repo {}", url("two")));
        wait_for_backup(&hosts, 4);
    });
}

/// A key, its secret and its session token from the STS of MinIO on the second host.
pub(super) fn temporary_keys(hosts: &Hosts) -> [String; 3] {
    let request = format!(
        "curl -sS --noproxy '*' --cacert s3/ca/ca.crt --aws-sigv4 aws:amz:us-east-1:sts -u tester:{SECRET} \
         -d 'Action=AssumeRole&Version=2011-06-15' https://10.0.0.2:9000/"
    );
    let response = hosts.succeeds(1, &request);
    ["AccessKeyId", "SecretAccessKey", "SessionToken"].map(|name| {
        let (_, rest) = response.split_once(&format!("<{name}>")).unwrap_or_else(|| panic!("{response}"));
        rest.split_once('<').unwrap().0.to_owned()
    })
}

/// Stands in for EC2's metadata service, on the loopback device of the host's own network namespace. The host has a
/// role once the returned cell has its keys.
pub(super) fn serve_instance_metadata(machine: &Machine) -> Arc<OnceLock<[String; 3]>> {
    machine.ip("address add 169.254.169.254/32 dev lo");
    let listener = machine.run(|| TcpListener::bind("169.254.169.254:80").unwrap());
    let role = Arc::new(OnceLock::<[String; 3]>::new());
    let keys = role.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let head: Vec<_> =
                BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            let (status, body) = match (head.first().and_then(|line| line.split(' ').nth(1)), keys.get()) {
                (Some("/latest/api/token"), _) => (200, "session".to_owned()),
                (Some("/latest/meta-data/iam/security-credentials"), Some(_)) => (200, "backups".to_owned()),
                (Some("/latest/meta-data/iam/security-credentials/backups"), Some([key, secret, token])) => {
                    let keys = json!({
                        "Code": "Success", "AccessKeyId": key, "SecretAccessKey": secret, "Token": token,
                        "Expiration": "2100-01-01T00:00:00Z",
                    });
                    (200, keys.to_string())
                }
                _ => (404, String::new()),
            };
            let response =
                format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
            let _ = stream.write_all(response.as_bytes());
        }
    });
    role
}

#[test]
#[ignore = "make test-all"]
fn s3_works_with_temporary_keys_and_with_an_instance_role() {
    let Ok(programs) = std::env::var("TAMADA_TEST_S3_BIN") else {
        return tamada_testing::skip("TAMADA_TEST_S3_BIN is not set");
    };
    on_hosts(2, |mut hosts| {
        let role = serve_instance_metadata(hosts.cluster.testbed.machine(0));
        let url = start_s3(&mut hosts, 1, &programs);
        start_alone(&mut hosts, 0, "", "");
        let setup = format!("tamadactl backups setup --force --repo {}", url("one"));
        let with = |[key, secret, token]: &[String; 3]| {
            format!("printf '%s\\n' '{secret}' '{token}' | tamadactl backups setup --s3-key {key} --s3-token")
        };
        let set_up_with = |keys: &[String; 3]| format!("{} --force --repo {}", with(keys), url("one"));
        let file = || hosts.succeeds(0, "cat postgresql/main/pgbackrest-main-db1/pgbackrest.conf");
        let [first, second, third] = [(); 3].map(|()| temporary_keys(&hosts));
        refused(&hosts, &setup, "has no S3 keys, and gets none from an instance role");
        refused(&hosts, &format!("echo '{}' | {setup} --s3-key {}", first[1], first[0]), "has no session token");
        let mixed = [first[0].clone(), first[1].clone(), second[2].clone()];
        refused(&hosts, &set_up_with(&mixed), "expired or are wrong");
        hosts.succeeds(0, &set_up_with(&first));
        refused(&hosts, &with(&mixed), "S3 refuses the temporary keys");
        let started = hosts.sql(0, "select pg_postmaster_start_time()");

        hosts.succeeds(0, &with(&second));
        wait("the renewed token", || file().contains(&second[2]).then_some(()));
        hosts.succeeds(0, &format!("tamadactl pause --wait && {} && tamadactl resume --wait", with(&third)));
        wait("the token from the pause", || file().contains(&third[2]).then_some(()));
        hosts.sql(0, "create table t ()");
        archive_wal(&hosts, 0);
        assert_eq!(hosts.succeeds(0, "tamadactl backups -f tsv").matches("\tfull\t").count(), 1);

        role.set(temporary_keys(&hosts)).unwrap();
        hosts.succeeds(0, "tamadactl backups setup --s3-key ''");
        wait("the role", || file().contains("key-type=auto").then_some(()));
        hosts.succeeds(0, "tamadactl backup && tamadactl backups verify");
        assert_eq!(hosts.sql(0, "select pg_postmaster_start_time()"), started);
        let shown = hosts.succeeds(0, "tamadactl show-config --effective")
            + &hosts.cluster.log(0)
            + &hosts.cluster.postgres_log(0);
        assert!([first, second, third].iter().flat_map(|keys| &keys[1..]).all(|secret| !shown.contains(secret)));
    });
}
