//! An application host from `tamada init client --pooler-port`, with the PgBouncers of Debian 12 and 13.

use std::fs;
use std::net::TcpListener;

use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::{pg_bin, wait};
use crate::sql::Session;
use crate::testbed::pgbouncer::Client;

pub const WITNESS: usize = 2;
pub const APP: usize = 3;
const UNIT: &str = include_str!("../../../../../../packaging/systemd/tamada-pgbouncer.service");
pub const ADD: &str = "tamadactl pooler add main app1=10.0.0.4:6432";
const TLS: &str = "sslmode=verify-full sslrootcert=/etc/tamada/ca.crt";
const FUNCTION: &str = "information_schema.tamada_pooler_lookup";
/// What psql has been told at its login.
const TOLD_VERSION: &str = "\\echo :SERVER_VERSION_NAME";
/// The shell's settings for the system's PgBouncer.
const SYSTEM: &str = "PATH=$PATH:/usr/sbin";

/// The shell's settings for a PgBouncer with prepared statements.
pub fn recent() -> Option<String> {
    let directory = std::env::var("TAMADA_TEST_NEW_PGBOUNCER_BIN").ok();
    if directory.is_none() {
        tamada_testing::skip("TAMADA_TEST_NEW_PGBOUNCER_BIN is not set; make test sets it");
    }
    directory.map(|directory| format!("PATH={directory}:$PATH"))
}

/// Starts db1, db2, a witness and the router of app1, and creates the user `app` and its table. Returns what `install`
/// has printed on app1.
pub fn set_up(hosts: &mut Hosts, postgres: &str, pgbouncer: &str) -> String {
    hosts.succeeds(0, "tamada init --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3");
    let steps = hosts.succeeds(0, "tamada init client main app1=10.0.0.4 --pooler-port 6432");
    assert!(steps.contains(ADD), "{steps}");
    let mut report = String::new();
    for (host, name) in ["db1", "db2", "witness", "app1"].into_iter().enumerate() {
        hosts.succeeds(host, &format!("cp -r ../home-0/main/{name} ."));
        let install = hosts.install_command(host, name).replace(pg_bin().to_str().unwrap(), postgres);
        report = hosts.succeeds(host, &format!("{pgbouncer} {install}"));
        hosts.start(host);
    }
    sql(
        hosts,
        "postgres",
        "create user app password 'secret'; create table writes (kind int); grant all on writes to app",
    );
    report
}

/// Runs the command of the packaged unit.
pub fn start_pgbouncer(hosts: &Hosts, which: &str) -> Client {
    let command = UNIT.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    let process = hosts.spawn(APP, &format!("{which}; exec {command}"), "pgbouncer");
    let listens = "ss -Hltn sport = $(sed -n 's/^listen_port = //p' etc/pgbouncer.ini) | grep .";
    wait("PgBouncer listens", || hosts.run(APP, listens).ok());
    process
}

pub fn leader(hosts: &Hosts) -> usize {
    usize::from(hosts.wait_for_replicas(WITNESS, 1) == "db2")
}

/// Runs on the leader.
pub fn sql(hosts: &Hosts, database: &str, sql: &str) -> String {
    hosts.sql_in(leader(hosts), Session { database, ..Session::DEFAULT }, &[sql])
}

pub fn login(user: &str, database: &str, query: &str) -> String {
    format!(
        "PGPASSWORD=secret psql -AtXq 'host=localhost port=6432 user={user} dbname={database} {TLS}' -c \"{query}\""
    )
}

#[track_caller]
fn fails(hosts: &Hosts, host: usize, command: &str, expected: &str) {
    let message = hosts.run(host, command).expect_err(command);
    assert!(message.contains(expected), "{command}: {message}");
}

/// Two pgbench with prepared statements. One keeps its connections, and one logs in for each transaction.
struct Load(#[expect(dead_code, reason = "they are killed when dropped")] [Client; 2]);

impl Load {
    fn start(hosts: &Hosts) -> Self {
        let pgbench = |kind: u8, options: &str| {
            let script = format!("begin;\ninsert into writes values ({kind});\n\\sleep 50 ms\ncommit;\n");
            fs::write(hosts.home(APP).join(format!("{kind}.sql")), script).unwrap();
            let server = format!("host=localhost port=6432 user=app password=secret dbname=postgres {TLS}");
            hosts.spawn(
                APP,
                &format!("exec pgbench -n -M prepared -T 3600 {options} -f {kind}.sql '{server}'"),
                "pgbench",
            )
        };
        let load = Self([pgbench(1, "-c 3 -j 3"), pgbench(2, "-C")]);
        load.goes_on(hosts);
        load
    }

    /// Panics if a transaction or a login has failed so far: pgbench reports a client's first error, and ends it.
    fn goes_on(&self, hosts: &Hosts) {
        let (leader, log) = (leader(hosts), hosts.cluster.base.join("pgbench.log"));
        hosts.sql(leader, "delete from writes");
        wait("both kinds of client write", || {
            let kinds = hosts.try_sql(leader, "select count(distinct kind) from writes");
            assert_eq!(fs::read_to_string(&log).unwrap(), "");
            (kinds.ok()? == "2").then_some(())
        });
    }
}

/// `make test` covers the switchover with real drivers.
#[test]
#[ignore = "make test-all"]
fn prepared_statements_and_logins_see_no_switchover_restart_or_major_upgrade() {
    let Some(recent) = recent() else { return };
    let Some(majors) = tamada_testing::majors() else { return };
    on_hosts(4, |mut hosts| {
        let report = set_up(&mut hosts, &format!("{majors}/15/bin"), &recent);
        assert!(report.contains("pooler:    host=localhost port=6432") && !report.contains("Warning"), "{report}");
        let _pgbouncer = start_pgbouncer(&hosts, &recent);
        let added = hosts.succeeds(WITNESS, &format!("{ADD} 2>&1"));
        assert!(added.contains("db1, db2 can pause it") && !added.contains("Warning"), "{added}");
        let load = Load::start(&hosts);

        hosts.switch_over(WITNESS);
        load.goes_on(&hosts);
        hosts.succeeds(0, "tamadactl restart main --rolling --all --force");
        load.goes_on(&hosts);
        hosts.succeeds(0, "tamadactl upgrade --to 17 --no-reserve --without-backup --force");
        load.goes_on(&hosts);
        assert!(hosts.succeeds(APP, &login("app", "postgres", TOLD_VERSION)).starts_with("17."));
        assert_eq!(hosts.succeeds(APP, "grep -c 'PAUSE command issued' ../pgbouncer.log"), "3\n");
        drop(load);
        an_upgrade_that_outlasts_the_pause_fails_no_lookup(&hosts);
    });
}

/// PgBouncer is resumed early, so its lookups wait at the router and are the new primary's first clients.
fn an_upgrade_that_outlasts_the_pause_fails_no_lookup(hosts: &Hosts) {
    for host in [0, 1] {
        hosts.succeeds(host, "echo 'pgbouncer: {pause_timeout: 0.5, max_pause: 1}' >> etc/tamada.yml");
        hosts.reload(host);
    }
    hosts.succeeds(0, "tamadactl upgrade --finalize --force");
    // A leader that created the function only after its start would be late, as it is with many databases.
    let delay = "create function delay() returns event_trigger language plpgsql as 'begin perform pg_sleep(1.5); end'; \
        create event trigger delay on ddl_command_start when tag in ('CREATE FUNCTION') execute function delay(); \
        alter event trigger delay enable always";
    sql(hosts, "postgres", delay);
    let version = login("app", "postgres", TOLD_VERSION);
    let _logins = hosts.spawn(APP, &format!("while :; do {version}; sleep 0.05; done"), "logins");
    let report = hosts.succeeds(0, "tamadactl upgrade --to 18 --no-reserve --without-backup --force 2>&1");
    assert!(report.contains("pgbouncer.max_pause"), "{report}");
    assert!(wait("the application logs in", || hosts.run(APP, &version).ok()).starts_with("18."));
    let log = fs::read_to_string(hosts.cluster.base.join("pgbouncer.log")).unwrap();
    assert_eq!(log.lines().find(|line| line.contains(FUNCTION)), None);
}

/// As after a promotion, for which no pooler is paused.
#[test]
#[ignore = "make test-all"]
fn a_pooler_that_was_not_paused_gets_the_new_primarys_parameters() {
    let Some(majors) = tamada_testing::majors() else { return };
    on_hosts(4, |mut hosts| {
        set_up(&mut hosts, &format!("{majors}/15/bin"), SYSTEM);
        let _pgbouncer = start_pgbouncer(&hosts, SYSTEM);
        hosts.succeeds(0, ADD);
        let told = || hosts.run(APP, &login("app", "postgres", TOLD_VERSION)).unwrap_or_default();
        assert!(told().starts_with("15."));
        hosts.succeeds(0, "tamadactl pooler add main app1=10.0.0.4:1; test $? = 1");
        hosts.succeeds(0, "tamadactl upgrade --to 17 --no-reserve --without-backup --force");
        hosts.succeeds(APP, &login("app", "postgres", "select"));
        assert!(told().starts_with("15."));
        hosts.succeeds(0, ADD);
        assert!(told().starts_with("17."));
    });
}

fn only_ordinary_users_on_this_host_log_in(hosts: &Hosts) {
    let roles = [
        ("boss", "superuser"),
        ("deputy", "in role boss"),
        ("copier", "replication"),
        ("helper", "in role rewinder"),
        ("reader", "in role pg_read_server_files"),
        ("auditor", "in role pg_read_all_data"),
        ("former", "valid until '2001-01-01'"),
        ("locked", "nologin"),
    ];
    let create = roles.map(|(name, options)| format!("create user {name} password 'secret' {options};")).concat();
    sql(hosts, "postgres", &format!("{create} set password_encryption = md5; create user hashed password 'secret'"));
    let others = ["hashed", "postgres", "replicator", "rewinder"];
    for user in roles.map(|(name, _)| name).into_iter().chain(others) {
        fails(hosts, APP, &login(user, "postgres", "select"), "no such user");
    }
    if sql(hosts, "postgres", "show server_version_num").as_str() < "160000" {
        sql(hosts, "postgres", "create user creator password 'secret' createrole");
        fails(hosts, APP, &login("creator", "postgres", "select"), "no such user");
    }
    fails(hosts, APP, &login("app", "postgres", "select").replace("=secret", "=wrong"), "authentication failed");
    fails(hosts, APP, &login("app", "postgres", &format!("select {FUNCTION}('app')")), "permission denied");
    fails(hosts, 0, &login("app", "postgres", "select").replace("localhost", "10.0.0.4"), "FATAL");
    let is_encrypted = login("app", "postgres", "select ssl from pg_stat_ssl where pid = pg_backend_pid()");
    assert_eq!(hosts.succeeds(APP, &is_encrypted.replace(TLS, "sslmode=disable")), "t\n");

    // With a member's password, the pooler's certificate still opens neither PostgreSQL nor the REST API.
    let password = |name: &str| hosts.succeeds(0, &format!("tamadactl password show {name}")).trim().to_owned();
    let (certificate, key) = ("/etc/tamada/pgbouncer.crt", "/etc/tamada/pgbouncer.key");
    let superuser = format!("host=10.0.0.1 user=postgres password={} {TLS}", password("superuser"));
    fails(hosts, APP, &format!("psql '{superuser} sslcert={certificate} sslkey={key}' -c select"), "certificate");
    let curl = format!("curl -fsS -m 30 --noproxy '*' --cacert /etc/tamada/ca.crt -u admin:{}", password("restapi"));
    let reload = |identity: &str| format!("{curl} {identity} -X POST https://10.0.0.1:8008/reload");
    hosts.succeeds(0, &reload("--cert /etc/tamada/host.crt --key /etc/tamada/host.key"));
    fails(hosts, APP, &reload(&format!("--cert {certificate} --key {key}")), "curl: ");
}

fn later_databases_are_served_and_their_dumps_stay_clean(hosts: &Hosts) {
    fails(hosts, APP, &login("app", "template1", "select"), "FATAL");
    sql(hosts, "postgres", "create database copied");
    hosts.succeeds(APP, &login("app", "copied", "select"));
    sql(hosts, "postgres", "create database closed template template0");
    sql(hosts, "postgres", "revoke all on database closed from public; grant connect on database closed to app");
    wait("the lookup works in the database", || {
        let query =
            format!("select has_database_privilege('tamada_pooler', 'closed', 'connect'), '{FUNCTION}'::regproc");
        let closed = Session { database: "closed", ..Session::DEFAULT };
        hosts.try_sql_in(leader(hosts), closed, &[&query]).ok().filter(|row| row.starts_with('t'))
    });
    hosts.succeeds(APP, &login("app", "closed", "select"));
    let dump = hosts.succeeds(leader(hosts), "pg_dump closed");
    assert!(dump.contains("dump complete") && !dump.contains("tamada"), "{dump}");
}

#[test]
#[ignore = "make test-all"]
fn a_pooler_gets_only_ordinary_users_and_only_while_it_is_registered() {
    let Some(recent) = recent() else { return };
    on_hosts(4, |mut hosts| {
        let report = set_up(&mut hosts, pg_bin().to_str().unwrap(), SYSTEM);
        let is_old = hosts.succeeds(APP, &format!("{SYSTEM}; pgbouncer -V")).starts_with("PgBouncer 1.1");
        assert_eq!(report.contains("is too old") && report.contains("prepareThreshold=0"), is_old, "{report}");
        let secrets = hosts.succeeds(0, "jq -r '.secrets[]' main/ca/cluster.json");
        let files = hosts.succeeds(APP, "cat etc/*");
        assert!(secrets.lines().count() > 5 && !secrets.lines().any(|secret| files.contains(secret)));
        assert_eq!(hosts.succeeds(APP, "stat -c %a etc/pgbouncer.key etc/pgbouncer.users"), "600\n600\n");
        refused(&hosts, "tamadactl pooler add main app1", "needs a name and an address");
        assert!(hosts.succeeds(0, "tamadactl pooler remove main app1").contains("There is no pooler app1"));

        let pgbouncer = start_pgbouncer(&hosts, SYSTEM);
        hosts.succeeds(0, "tamadactl hba add 'host all tamada_pooler_app1 all reject'");
        let cure = "tamadactl hba add 'hostssl all tamada_pooler_app1 10.0.0.4/32 scram-sha-256'";
        refused(&hosts, ADD, cure);
        hosts.succeeds(0, cure);
        let added = hosts.succeeds(0, &format!("{ADD} 2>&1"));
        assert_eq!(added.contains("Warning: PgBouncer app1 is too old"), is_old, "{added}");
        let settings = hosts.succeeds(0, "tamadactl connect --driver jdbc");
        assert_eq!(settings.contains("fail in the PgBouncer of app1"), is_old, "{settings}");
        assert!(!settings.contains("no member knows"), "{settings}");
        if is_old {
            wait("doctor warns", || hosts.run(0, "tamadactl doctor | grep pgbouncer-prepared-statements").ok());
        }
        refused(&hosts, "tamadactl pooler add main app2=10.0.0.4:6432", "already registered as app1");
        super::quiet::the_logs_fall_silent_also_in_a_pause(&hosts);
        only_ordinary_users_on_this_host_log_in(&hosts);
        later_databases_are_served_and_their_dumps_stay_clean(&hosts);

        let state_is = |state: &str| {
            let row = format!("tamadactl pooler list -f tsv | grep -P '^app1\\t10.0.0.4:6432\\t.*\\t{state}$'");
            wait(&format!("the pooler's state is {state}"), || hosts.run(0, &row).ok())
        };
        drop(pgbouncer);
        state_is("pgbouncer-unusable");
        // An upgrade of the package needs no change of the files.
        let pgbouncer = start_pgbouncer(&hosts, &recent);
        state_is("ok");
        // The data lacks the role after a point-in-time recovery, or after a failover that has lost its creation.
        sql(&hosts, "postgres", "drop role tamada_pooler_app1");
        drop(pgbouncer);
        hosts.succeeds(APP, "echo 'max_prepared_statements = 0' >> etc/pgbouncer.ini");
        let _pgbouncer = start_pgbouncer(&hosts, &recent);
        state_is("pgbouncer-prepared-statements");
        hosts.succeeds(APP, &login("app", "postgres", "select"));

        // The role's own uncommitted change must not delay its removal.
        let password = "$(grep tamada_pooler_app1 etc/pgbouncer.users | cut -d'\"' -f4)";
        let blocker = "begin; alter role current_user password 'x'; select pg_sleep(3600)";
        let as_role = login("tamada_pooler_app1", "postgres", blocker).replace("6432", "5432");
        let _blocker = hosts.spawn(APP, &as_role.replace("=secret ", &format!("={password} exec ")), "blocker");
        let sleeps = "select count(*) from pg_stat_activity where wait_event = 'PgSleep'";
        wait("the role holds its row", || (sql(&hosts, "postgres", sleeps) == "1").then_some(()));
        hosts.succeeds(0, "tamadactl pooler remove main app1");
        fails(&hosts, APP, &login("app", "postgres", "select"), "FATAL");
        // The group can be dropped only after every privilege has been revoked.
        let left = "select count(*) from pg_roles where rolname like 'tamada%'";
        wait("nothing is left", || (sql(&hosts, "postgres", left) == "0").then_some(()));
        assert_eq!(sql(&hosts, "copied", &format!("select to_regproc('{FUNCTION}')")), "");
        hosts.succeeds(APP, "tamada init uninstall --config-dir $PWD/etc && test ! -e etc");
    });
}

#[test]
fn a_recorded_host_keeps_its_pooler_and_its_edits() {
    on_hosts(1, |hosts| {
        let listen = |address| hosts.cluster.testbed.machine(0).run(move || TcpListener::bind(address).unwrap());
        hosts.succeeds(0, "tamada init --name main db1=10.0.0.7 && tamada init client main app1=10.0.0.1");
        refused(&hosts, &format!("tamada init client main {}=10.0.0.9 --pooler", "a".repeat(50)), "1 to 49 letters");
        refused(&hosts, "tamada init client main app1 --pooler-port 5433", "the router has that port");
        refused(&hosts, "tamada init client main app1 --pooler 6432", "give --pooler-port 6432");
        let install = || format!("{SYSTEM} {}", hosts.install_command(0, "main/app1"));
        hosts.succeeds(0, &install());
        hosts.succeeds(0, "tamada init client main app1 --pooler");
        let taken = listen("127.0.0.1:5000");
        refused(&hosts, &install(), "port 5000 (router.read_write) is in use");
        drop(taken);
        refused(&hosts, &install(), "first run `sudo tamada init uninstall`");

        // A pooler with a port of its own is added beside the running router, whatever port that has.
        hosts.succeeds(0, "sed -i s/localhost:5432/localhost:5440/ etc/router.yml && cp etc/router.yml edited");
        hosts.succeeds(0, "tamada init client main app1 --pooler-port 6432");
        let (router, taken) = (listen("127.0.0.1:5440"), listen("10.0.0.1:6432"));
        refused(&hosts, &install(), "port 6432 (listen_port) is in use");
        drop(taken);
        let report = hosts.succeeds(0, &install());
        assert!(report.contains("pooler add app1=10.0.0.1:6432") && !report.contains("has port 5432"), "{report}");
        hosts.succeeds(0, "cmp edited etc/router.yml && test $(grep -c 127.0.0.1.port=5440 etc/pgbouncer.ini) = 3");
        drop(router);
        hosts.succeeds(0, "tamada init client main app1 --pooler");
        refused(&hosts, &install(), "first run `sudo tamada init uninstall`");
        hosts.succeeds(0, "tamada init uninstall --config-dir $PWD/etc");

        let report = hosts.succeeds(0, &install());
        assert!(report.contains("this pooler has port 5432") && !report.contains("pooler:  "), "{report}");
        hosts.succeeds(0, "sed -i '/reset_query\\|auth_dbname/d' etc/pgbouncer.ini && cp etc/pgbouncer.ini edited");
        hosts.succeeds(0, "tamada init client main app1=10.0.0.1 && tamada init renew main");
        hosts.succeeds(0, &format!("{SYSTEM} {}", hosts.install_command(0, "main-renewed/app1")));
        hosts.succeeds(0, "cmp main-renewed/app1/pgbouncer.crt etc/pgbouncer.crt && cmp edited etc/pgbouncer.ini");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_pooler_works_after_a_recovery_to_a_time_before_its_registration() {
    on_hosts(4, |mut hosts| {
        set_up(&mut hosts, pg_bin().to_str().unwrap(), SYSTEM);
        hosts.succeeds(0, "mkdir repository && tamadactl backups setup --repo $PWD/repository --force");
        sql(&hosts, "postgres", "select pg_create_restore_point('before')");
        let _pgbouncer = start_pgbouncer(&hosts, SYSTEM);
        hosts.succeeds(0, ADD);
        hosts.succeeds(APP, &login("app", "postgres", "insert into writes values (1)"));
        hosts.succeeds(0, "tamadactl pitr --target-name before --force");
        let count = login("app", "postgres", "select count(*) from writes");
        assert_eq!(wait("the application logs in", || hosts.run(APP, &count).ok()), "0\n");
    });
}
