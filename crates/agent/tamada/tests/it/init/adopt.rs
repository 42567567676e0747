//! `tamada init --adopt` on servers that are laid out as Debian's and RHEL's. `scripts/package-test/adopt.sh` has the
//! part of systemd, and the virtual IP.

use std::path::Path;

use rustix::process::Signal;

use super::hosts::Hosts;
use super::{on_hosts, refused};
use crate::cluster::{signal, wait};
use crate::sql::Session;

pub const ADOPT: &str = "tamada init --adopt --name main db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3";
/// An adopted server keeps its port.
const ADOPTED: Session<'_> = Session { port: 5433, ..Session::DEFAULT };
/// The state directory under a host's home.
const STATE: &str = "postgresql/main";

pub const DEBIAN: &str = r#"
mkdir -p conf/conf.d; mv data/*hba.conf data/*ident.conf data/postgresql.conf conf; echo auto >conf/start.conf
openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=old \
  -out ssl-cert-snakeoil.pem -keyout snakeoil.key
cat >>conf/postgresql.conf <<END
data_directory = '$DATA'
hba_file = '$PWD/conf/pg_hba.conf'
ident_file = '$PWD/conf/pg_ident.conf'
external_pid_file = '$PWD/15-main.pid'
cluster_name = '15/main'
ssl = on
ssl_cert_file = '$PWD/ssl-cert-snakeoil.pem'
ssl_key_file = '$PWD/snakeoil.key'
include_dir = 'conf.d'
END
cat >conf/conf.d/own.conf <<END
port = 5433
work_mem = 9MB
archive_cleanup_command = 'false'
app.token = 'it''s secret'
END
printf 'local  all  all  peer\nhost  all  all  10.0.0.0/24  scram-sha-256  # office\n' >conf/pg_hba.conf
pg_ctl start -D $DATA -l old.log -o "-c config_file=$PWD/conf/postgresql.conf"
"#;

const RHEL: &str = r#"
printf 'logging_collector = on\nwal_level = minimal\nmax_wal_senders = 0\n' >>data/postgresql.conf
printf '%s\n' 'local all all peer map=staff' 'host all all 127.0.0.1/32 ident' 'host all all ::1/128 ident' \
  'host replication all 127.0.0.1/32 ident' 'host all all 10.0.0.0/24 md5' >data/pg_hba.conf
printf 'staff %s %s\n' $(id -un) $(id -un) $(id -un) replicator >data/pg_ident.conf
pg_ctl start -D $DATA -l old.log -o '-p 5433'
"#;

pub(super) fn start_old_server(hosts: &Hosts, layout: &str) {
    let data = hosts.cluster.data_dir(0).display().to_string();
    hosts.succeeds(0, &format!("set -e; DATA={data}; initdb -N $DATA; ln -s $DATA data; {layout}"));
    sql(hosts, 0, "create table t as select 1 as n; create unlogged table u as select 1 as n");
}

fn psql(statement: &str) -> String {
    format!("psql -XAtq -p 5433 postgres -c \"{statement}\"")
}

pub(super) fn sql(hosts: &Hosts, host: usize, statement: &str) -> String {
    hosts.sql_in(host, ADOPTED, &[statement])
}

fn process(hosts: &Hosts, kind: &str) -> String {
    let query = format!("select pid from pg_stat_activity where backend_type = '{kind}'");
    wait(kind, || Some(sql(hosts, 0, &query)).filter(|pid| !pid.is_empty()))
}

/// `Hosts::set_up` expects a free port.
pub(super) fn set_up_first(hosts: &mut Hosts) {
    hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
    hosts.start(0);
}

fn wait_for_log(hosts: &Hosts, text: &str) {
    wait(text, || hosts.cluster.log(0).contains(text).then_some(()));
}

#[test]
fn a_debian_server_waits_for_the_voters_restarts_once_and_can_be_rewound() {
    on_hosts(3, |mut hosts| {
        start_old_server(&hosts, DEBIAN);
        // Each host has an empty one of its own.
        let is_debian = ["/etc/postgresql", "/usr/bin/pg_lsclusters"].iter().all(|path| Path::new(path).exists());
        if is_debian {
            hosts.succeeds(0, "mkdir /etc/postgresql/15 && ln -s $PWD/conf /etc/postgresql/15/main");
        }
        sql(&hosts, 0, "create user app password 'app'; select pg_create_physical_replication_slot('barman')");
        let old = hosts.cluster.postmaster(0);
        let plan = hosts.succeeds(0, &format!("{ADOPT} --dry-run && test ! -e main"));
        for line in [
            "+ wal_log_hints = 'on'",
            "+ tcp_keepalives_idle = '60'",
            "  work_mem = '9MB'",
            "conf/start.conf",
            "role tamada_rewinder",
        ] {
            assert!(plan.contains(line), "{line}: {plan}");
        }
        hosts.succeeds(0, &format!("{ADOPT} && cp main/ca/ca.key key && {ADOPT} && cmp key main/ca/ca.key"));

        set_up_first(&mut hosts);
        wait_for_log(&hosts, "PostgreSQL is left as it is");
        signal(hosts.cluster.members[0].agent_pid().unwrap(), Signal::TERM);
        wait_for_log(&hosts, "it has not been adopted yet");
        hosts.cluster.kill_agent(0);
        set_up_first(&mut hosts);
        hosts.set_up(1, "db2");
        sql(&hosts, 0, "alter system set max_connections = 77");
        assert_eq!(hosts.cluster.postmaster(0), old);
        hosts.set_up(2, "witness");
        assert_eq!(hosts.wait_for_replicas(0, 1), "db1");
        hosts.wait_until_healthy(0);

        assert_eq!(hosts.cluster.postgres_log(0).matches("starting PostgreSQL 1").count(), 1);
        assert_eq!(sql(&hosts, 0, "select n from u, pg_replication_slots where slot_name = 'barman'"), "1");
        for (name, value) in [("work_mem", "9MB"), ("max_connections", "77"), ("app.token", "it's secret")] {
            assert_eq!([0, 1].map(|host| sql(&hosts, host, &format!("show {name}"))), [value; 2]);
        }
        assert_eq!(sql(&hosts, 1, "show archive_cleanup_command"), "");
        assert!(!hosts.succeeds(0, "tamadactl show-config").contains("s secret"));
        refused(&hosts, ADOPT, "already managed");
        hosts.succeeds(0, "! grep -r default_parameters main etc");
        assert!(hosts.succeeds(0, &format!("{ADOPT} --strict")).contains("already as wanted"));
        hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
        hosts.succeeds(0, &format!("grep -x disabled conf/start.conf && test ! -e {STATE}/adoption.pending"));
        if is_debian {
            assert_eq!(hosts.succeeds(0, "pg_lsclusters --no-header"), "");
            // This is how release 0.3.0 left the files.
            hosts.succeeds(0, "mv conf/before-tamada/* conf && pg_lsclusters | grep '^15 *main'");
            let report = || hosts.run(0, "tamadactl doctor").err();
            wait("doctor finds Debian's cluster", || report().filter(|report| report.contains("debian-cluster")));
            hosts.succeeds(0, "tamada init migrate --config-dir $PWD/etc");
            assert_eq!(hosts.succeeds(0, "pg_lsclusters --no-header"), "");
        }
        let client =
            "psql -w -c '' 'postgres://app:app@10.0.0.1:5433/postgres?sslmode=verify-full&sslrootcert=etc/ca.crt'";
        hosts.succeeds(2, client);
        hosts.succeeds(0, "tamadactl export | tamadactl apply - --check --prune");

        hosts.cluster.kill_host(0);
        wait("db2 is promoted", || hosts.try_sql_in(1, ADOPTED, &["insert into t values (2)"]).ok());
        let diverge = "rm -f data/postmaster.pid; echo 'begin; insert into t values (9); abort' | postgres --single -D data/ \
                       -c synchronous_commit=local postgres";
        wait("the former primary has diverged", || hosts.run(0, diverge).ok());
        hosts.start(0);
        assert_eq!(hosts.wait_for_replicas(1, 1), "db2");
        wait_for_log(&hosts, "rewinding from last common checkpoint");
        wait("db1 has db2's rows", || {
            hosts.try_sql_in(0, ADOPTED, &["select sum(n) from t"]).ok().filter(|sum| sum == "3")
        });
    });
}

#[test]
#[ignore = "make test-all"]
fn a_rhel_server_keeps_its_logins_through_a_failed_and_an_interrupted_takeover() {
    on_hosts(3, |mut hosts| {
        start_old_server(&hosts, RHEL);
        sql(&hosts, 0, "alter role current_user password 'old'; create user replicator password 'old'");
        hosts.succeeds(0, ADOPT);
        hosts.set_up(2, "witness");
        hosts.set_up(1, "db2");

        hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
        // PostgreSQL does not start with a key that all can read.
        hosts.succeeds(0, "chmod 644 etc/host.key && cat data/*.conf >before");
        hosts.start(0);
        wait_for_log(&hosts, "PostgreSQL runs with its old configuration");
        assert_eq!(sql(&hosts, 0, "show wal_level"), "minimal");
        hosts.succeeds(0, "chmod 600 etc/host.key && cat data/*.conf | cmp before");
        assert!(!hosts.cluster.data_dir(1).join("PG_VERSION").exists());
        hosts.cluster.kill_agent(0);

        // A frozen process holds up the server's shutdown, until the pipe is in place.
        let launcher = process(&hosts, "logical replication launcher");
        hosts.succeeds(0, &format!("kill -STOP {launcher}"));
        hosts.start(0);
        wait("the old files are saved", || hosts.run(0, &format!("test -e {STATE}/adoption.underway")).ok());
        // The agent blocks on this pipe, after it has stopped the server and replaced half of the files.
        hosts.succeeds(0, &format!("mv data/pg_ident.conf . && mkfifo data/pg_ident.conf && kill -CONT {launcher}"));
        wait("pg_hba.conf is replaced", || hosts.run(0, "test ! -s data/pg_hba.conf").ok());
        hosts.cluster.kill_agent(0);
        hosts.succeeds(0, "mv pg_ident.conf data/");
        hosts.start(0);

        assert_eq!(hosts.wait_for_replicas(0, 1), "db1");
        hosts.succeeds(0, &format!("cat {STATE}/before-adoption/*.conf | cmp before"));
        hosts.succeeds(1, &format!("{} -U replicator", psql("select")));
        for target in ["-h 10.0.0.1", "-h 10.0.0.2", "-h 10.0.0.2 -U replicator"] {
            hosts.succeeds(2, &format!("PGSSLMODE=disable PGPASSWORD=old {} {target}", psql("select")));
        }
        let partial = "sed 's/^postgresql:/&\\n  pg_hba: [host app app all md5]/' etc/tamada.yml >partial.yml";
        refused(&hosts, &format!("{partial}; tamada --validate-config -i partial.yml"), "would lock the members out");
        let added = hosts.succeeds(0, "tamada init add main db3=10.0.0.4 && cat main/db3/tamada.yml");
        assert!(added.contains("username: tamada_superuser") && !added.contains("\nbootstrap:"), "{added}");
    });
}

#[test]
#[ignore = "make test-all"]
fn a_stop_during_the_checkpoint_leaves_the_server_and_its_tablespace_is_cloned_later() {
    on_hosts(3, |mut hosts| {
        // RHEL's unit runs the server itself, and its data directory ends with a slash.
        let start = "postgres -D $DATA/ -p 5433 >old.log 2>&1 &\n\
                     timeout 60 sh -c 'until pg_isready -p 5433; do sleep 0.1; done' #";
        start_old_server(&hosts, &RHEL.replace("pg_ctl start", start));
        let space = hosts.cluster.base.join("disk/space");
        hosts.succeeds(0, "mkdir ../disk");
        for host in 0..2 {
            hosts.cluster.testbed.machine(host).mount(space.parent().unwrap(), 16 << 20);
            hosts.succeeds(host, "mkdir ../disk/space");
        }
        sql(&hosts, 0, &format!("create tablespace space location '{}'", space.display()));
        sql(&hosts, 0, "alter table t set tablespace space");
        assert!(hosts.succeeds(0, ADOPT).contains("disk/space"));
        hosts.set_up(2, "witness");
        hosts.set_up(1, "db2");

        let (old, checkpointer) = (hosts.cluster.postmaster(0), process(&hosts, "checkpointer"));
        hosts.succeeds(0, &format!("cat data/*.conf >before && kill -STOP {checkpointer}"));
        set_up_first(&mut hosts);
        // The agent's session does not show its statements.
        let waiting = "select count(*) from pg_stat_activity where wait_event = 'CheckpointStart'";
        wait("the agent waits for the checkpoint", || (sql(&hosts, 0, waiting) == "1").then_some(()));
        signal(hosts.cluster.members[0].agent_pid().unwrap(), Signal::TERM);
        hosts.succeeds(0, &format!("kill -CONT {checkpointer}"));
        wait_for_log(&hosts, "it has not been adopted yet");
        hosts.cluster.kill_agent(0);
        assert_eq!(hosts.cluster.postmaster(0), old);
        hosts.succeeds(0, "cat data/*.conf | cmp before");

        sql(&hosts, 0, "alter system set work_mem = '11MB'");
        hosts.start(0);
        assert_eq!(hosts.wait_for_replicas(0, 1), "db1");
        assert!(!hosts.cluster.log(1).contains("tamadactl remove"));
        hosts.switch_over_with(0, "--accept lost-unlogged-rows");
        assert_eq!(hosts.wait_for_replicas(0, 1), "db2");
        assert_eq!(sql(&hosts, 1, "update t set n = n + 1 returning n, current_setting('work_mem')"), "2|11MB");
    });
}

#[test]
fn a_server_that_cannot_be_adopted_is_refused_before_any_change() {
    on_hosts(2, |hosts| {
        refused(&hosts, ADOPT, "no running PostgreSQL server");
        refused(&hosts, "tamada init --dry-run --name main 10.0.0.1", "--adopt");
        start_old_server(&hosts, DEBIAN);
        refused(&hosts, "tamada init --adopt --name main 10.0.0.2", "is not this host");
        for (file, line, expected) in [
            ("postgresql.conf", "ssl_cert_file = own", "--replace-certificate"),
            ("postgresql.conf", "wrok_mem = 1", "unrecognized configuration parameter"),
            ("postgresql.conf", "shared_preload_libraries = repmgr", "managed by repmgr"),
            ("pg_hba.conf", "local all @start.conf peer", "reads another file"),
            ("pg_hba.conf", "local all all ldap ldapserver=localhost ldapbindpasswd=x", "has a password"),
            ("pg_hba.conf", "host all all 10.0.1.0/24 trust", "line 3 of pg_hba.conf admits other hosts"),
            ("pg_hba.conf", "host all all 127.0.0.1/0 ident", "without a password"),
            ("pg_hba.conf", "local all all pear", "pg_hba.conf:3"),
        ] {
            refused(&hosts, &format!("echo '{line}' >>conf/{file}; {ADOPT}"), expected);
            hosts.succeeds(0, &format!("sed -i '$d' conf/{file}"));
        }
        let warns = |before: &str, options: &str| {
            hosts.succeeds(0, &format!("{before}; {ADOPT} --dry-run {options}")).contains("admits no other host")
        };
        assert!(warns("sed -i '$d' conf/pg_hba.conf", "") && !warns(":", "--clients 10.0.0.0/24"));
        sql(&hosts, 0, "alter system set listen_addresses = '*'");
        assert!(!warns("echo 'host all all 10.0.1.0/24 trust' >>conf/pg_hba.conf", ""));
        sql(&hosts, 0, "create role tamada_rewinder");
        refused(&hosts, ADOPT, "the role tamada_rewinder exists");
        sql(&hosts, 0, "drop role tamada_rewinder");

        let other = hosts.cluster.data_dir(1).display().to_string();
        hosts.succeeds(
            0,
            &format!("initdb -N {other} && touch {other}/standby.signal && pg_ctl start -D {other} -l log"),
        );
        refused(&hosts, ADOPT, "several PostgreSQL servers");
        refused(&hosts, &format!("{ADOPT} --port 5432"), "is a standby");
        hosts.succeeds(0, &format!("test ! -e main && {ADOPT} --port 5433 && pg_ctl stop -D {other}"));
        refused(&hosts, &format!("{ADOPT} --async"), "main already exists");

        let install = hosts.install_command(0, "main/db2") + " --skip-network-checks";
        refused(&hosts, &install, "already has a database");
        hosts.succeeds(0, "sed -i 's/\"major\": /&1/' main/db2/adoption.json && pg_ctl stop -D data/");
        refused(&hosts, &install, "that version's programs were not found");
        refused(&hosts, &hosts.install_command(0, "main/db1"), "does not run in");
        assert!(!hosts.home(0).join("etc").exists());
        hosts.succeeds(0, "sed -i 's/\"major\": /&1/' main/ca/cluster.json && tamada init replace main db1");
        let install = hosts.install_command(0, "main/db1");
        refused(&hosts, &install, "if that is the server to adopt");
        hosts.succeeds(0, "rm -r data/*");
        refused(&hosts, install.split(" --bin-dir").next().unwrap(), "that version's programs were not found");
        hosts.succeeds(0, &hosts.install_command(0, "main/db1"));
    });
}

/// Patroni, stopped in a pause, leaves a server whose command line is like that of an agent's own.
#[test]
fn a_server_that_patroni_started_is_restarted_with_the_new_files() {
    on_hosts(1, |mut hosts| {
        let start = "echo \"archive_command = 'true mine'\" >>conf/postgresql.conf
            postgres -D $DATA --config-file=$PWD/conf/postgresql.conf --cluster_name=old -carchive_mode=on >old.log 2>&1 &
            for _ in $(seq 600); do pg_isready -qp 5433 && break; sleep .1; done";
        start_old_server(&hosts, &format!("{}{start}", DEBIAN.split_once("pg_ctl").unwrap().0));
        let old = hosts.cluster.postmaster(0);
        hosts.succeeds(0, "tamada init --adopt --name main db1=10.0.0.1");
        set_up_first(&mut hosts);
        wait_for_log(&hosts, "the leader with the lock");
        assert_ne!(hosts.cluster.postmaster(0), old);
        hosts.succeeds(0, "tamadactl restart main db1 --force");
        assert_eq!(sql(&hosts, 0, "select n, current_setting('archive_command') from u"), "1|true mine");
    });
}
