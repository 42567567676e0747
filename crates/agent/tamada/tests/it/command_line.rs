//! The agent's options, `--generate-config` and `tamadactl query`, on the real binary and real servers.

mod help;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Output, Stdio};

use crate::cluster::{TestCluster, in_own_session, pg_bin, signal, wait};
use crate::dcs::DcsKind;

const PASSWORD: &str = "it's: #secret";

fn tamada(cluster: &TestCluster, arguments: &[&str]) -> Command {
    let mut command = cluster.command(&cluster.base.join("tamada"));
    command.args(arguments);
    command
}

fn succeeds(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    assert!(status.success(), "{command:?}: {}", String::from_utf8_lossy(&stderr));
    String::from_utf8(stdout).unwrap()
}

fn fails(command: &mut Command, code: i32, message: &str) {
    let output = command.output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(message), "{command:?}: {}, {stderr}", output.status);
}

/// Starts a server without an agent: Debian's file layout, and a password for every TCP connection.
fn start_standalone(cluster: &TestCluster) {
    let (base, port) = (cluster.base.display(), cluster.members[0].postgres);
    fs::write(cluster.base.join("password"), PASSWORD).unwrap();
    let mut initdb = cluster.command(&pg_bin().join("initdb"));
    succeeds(initdb.args(["-N", "-U", "postgres", "--pwfile=password", "-A", "scram-sha-256", "-D", "pg-a"]));
    let settings = format!(
        "data_directory = '{base}/pg-a'\nport = {port}\nlisten_addresses = '127.0.0.1'\nunix_socket_directories = ''\n\
         cluster_name = 'legacy'\nmax_connections = 42\nwork_mem = 7MB\nfsync = off\narchive_mode = on\n\
         archive_command = 'true %p'\n"
    );
    let script = "mkdir etc && mv pg-a/*.conf etc && mv etc/postgresql.auto.conf pg-a && printf %s \"$0\" >> etc/postgresql.conf";
    succeeds(cluster.command("sh".as_ref()).args(["-c", script, &settings]));
    succeeds(cluster.command(&pg_bin().join("pg_ctl")).args(["start", "-w", "-D", "etc", "-l", "standalone.log"]));
}

#[test]
fn a_generated_configuration_adopts_the_server() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    start_standalone(&cluster);
    let postmaster = cluster.postmaster(0).unwrap();
    let (port, rest) = (cluster.members[0].postgres, cluster.members[0].rest);
    let dsn = format!("--dsn=postgresql://postgres@127.0.0.1:{port}/postgres");

    fails(tamada(&cluster, &["--generate-config", &dsn, "no.yml"]).env("PGPASSWORD", "x"), 1, "authentication failed");
    assert!(!cluster.base.join("no.yml").exists());

    // The file exists and is world-readable, and the password is typed at the prompt.
    fs::remove_file(cluster.config(0)).unwrap();
    succeeds(cluster.command("sh".as_ref()).args(["-c", "seq 9999 > a.yml && chmod 644 a.yml"]));
    let mut generate = tamada(&cluster, &["run", "a.yml", &dsn, "--generate-config"]);
    generate.stdin(fs::File::open(cluster.base.join("password")).unwrap()).env_remove("PGPASSWORD").envs([
        ("PATRONI_NAME", "a".to_owned()),
        ("PATRONI_RESTAPI_LISTEN", format!("127.0.0.1:{rest}")),
        ("PATRONI_RESTAPI_CONNECT_ADDRESS", format!("127.0.0.2:{rest}")),
        ("PATRONI_POSTGRESQL_CONNECT_ADDRESS", format!("127.0.0.2:{port}")),
    ]);
    succeeds(&mut generate);
    assert_eq!(fs::metadata(cluster.config(0)).unwrap().permissions().mode() & 0o777, 0o600);
    let text = fs::read_to_string(cluster.config(0)).unwrap() + &cluster.dcs.section(&cluster.base, Some(0));
    fs::write(cluster.config(0), &text).unwrap();
    let printed = succeeds(&mut tamada(&cluster, &["a.yml", "--validate-config", "-ip"]));
    assert!(printed.contains("scope: legacy"), "{printed}");

    // The validator refuses 127.0.0.1 as a connect_address, but the server listens only there.
    fs::write(cluster.config(0), text.replace("127.0.0.2", "127.0.0.1")).unwrap();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    assert_eq!(cluster.postmaster(0), Some(postmaster));
    let dynamic =
        wait("the dynamic configuration", || cluster.get(0, "/config").filter(|(_, body)| body.contains("work_mem"))).1;
    assert!(!dynamic.contains("archive_command"), "{dynamic}");
    assert_eq!(cluster.status(0).unwrap()["pending_restart"], serde_json::Value::Null);

    assert_eq!(cluster.ctl(0, &["restart", "legacy", "--force"]).1, Some(0));
    let query =
        |sql| cluster.ctl_with(&cluster.config(0), &["query", "-U", "postgres", "--password", "-c", sql], PASSWORD);
    let (output, _) = query(
        "select string_agg(current_setting(name), '|') from unnest('{max_connections,work_mem,archive_command}'::text[]) name",
    );
    assert!(output.contains("\n42|7MB|true %p\n"), "{output}");

    assert_eq!(query("create role app login password 'app'").1, Some(0));
    let dsn = format!("host=127.0.0.1 port={port} user=app password=app dbname=postgres");
    fails(&mut tamada(&cluster, &["--generate-config", "--dsn", &dsn]), 1, "does not have superuser privilege");
}

#[test]
fn query_and_restart_report_what_happened() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    cluster.wait_for_cluster(1);
    wait("doctor misses the backups", || cluster.ctl(0, &["doctor"]).0.find("warning   backups-not-configured"));
    let query = |options: &[&str]| cluster.ctl(0, &[&["query", "-U", "postgres"], options].concat());
    let check = |options: &[&str], expected: &str| assert_eq!(query(options), (expected.to_owned(), Some(0)));

    // The expected texts are the output of patronictl.
    let sql = "select pg_is_in_recovery() r, 1.5::float8 f, null n, array['a b'] a";
    check(&["-c", sql], "r\tf\tn\ta\nFalse\t1.5\tNone\t['a b']\n");
    check(&["-c", sql, "-r", "replica", "--delimiter", ";"], "r;f;n;a\nTrue;1.5;None;['a b']\n");
    check(&["-c", sql, "-m", "b", "--format", "json"], "[{\"r\": true, \"f\": 1.5, \"n\": null, \"a\": [\"a b\"]}]\n");
    check(&["-c", sql, "--format", "yaml"], "- a:\n  - a b\n  f: 1.5\n  n: null\n  r: false\n\n");
    check(&["-c", "select 1 a where false", "--format", "pretty"], "+---+\n| a |\n+---+\n+---+\n");
    fs::write(cluster.base.join("q.sql"), "select 1; select current_database() d").unwrap();
    check(&["-f", "q.sql", "-d", "template1"], "d\ntemplate1\n");
    check(&["-c", "create table t (i int)"], "");

    for (options, code, message) in [
        (["-c", "select 1/0", "-m", "a"], 1, "Error: division by zero"),
        (["-c", "copy t from stdin", "-m", "a"], 1, "use psql"),
        (["-c", "copy t to stdout", "-m", "a"], 1, "use psql"),
        (["-c", "select 1", "-m", "x"], 1, "No connection to member x is available"),
        (["-c", "select 1", "-d", "x"], 1, "database \"x\" does not exist"),
        (["-c", "begin; insert into t values (1)", "-m", "a"], 1, "rolled back"),
        (["-c", "insert into t values (1)", "--format", "csv"], 2, "'csv' is not one of"),
        (["-f", "missing.sql", "-m", "a"], 2, "'missing.sql': No such file or directory\n"),
    ] {
        let (output, status) = query(&options);
        assert!(status == Some(code) && output.contains(message), "{options:?}: {status:?}, {output}");
    }
    check(&["-c", "select count(*) from t"], "count\n0\n");

    let (output, status) = cluster.ctl(0, &["reinit", "test", "b", "--force"]);
    assert!(status == Some(0) && output.contains("Reinitialize is completed on: b"), "{output}");
    check(&["-c", "select count(*) from t", "-m", "b"], "count\n0\n");

    // PostgreSQL accepts this value now, and refuses to start with it.
    assert_eq!(cluster.ctl(0, &["pause", "--wait"]).1, Some(0));
    check(&["-c", "alter system set shared_preload_libraries = 'missing'"], "");
    let replica = cluster.postmaster(1).unwrap();
    let (output, status) = cluster.ctl(0, &["restart", "test", "--force"]);
    assert!(status == Some(1) && output.contains("Members not restarted: b"), "{output}");
    assert_eq!(cluster.postmaster(1), Some(replica));
}

#[test]
fn every_name_of_the_binary_accepts_options_after_the_file() {
    let cluster = TestCluster::new(DcsKind::Etcd, 1);
    for (name, expected) in [("patroni", "4.1.4"), ("patroni_raft_controller", env!("CARGO_PKG_VERSION"))] {
        let link = cluster.base.join(name);
        std::os::unix::fs::symlink("tamada", &link).unwrap();
        let version = succeeds(cluster.command(&link).args(["a.yml", "--version"]));
        assert_eq!(version, format!("{name} {expected}\n"));
        fails(cluster.command(&link).args(["a.yml", "--bogus"]), 2, "Error: unknown option --bogus");
    }
    succeeds(tamada(&cluster, &["new/s.yml", "--generate-sample-config"]).env("PATRONI_SUPERUSER_PASSWORD", "x"));
    assert_eq!(fs::metadata(cluster.base.join("new/s.yml")).unwrap().permissions().mode() & 0o777, 0o600);
}

#[test]
fn systemd_is_sent_the_status_line() {
    let cluster = TestCluster::new(DcsKind::Etcd, 1);
    let socket = cluster.base.join("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    fs::set_permissions(&socket, fs::Permissions::from_mode(0o666)).unwrap();
    systemd.set_nonblocking(true).unwrap();
    let mut command = tamada(&cluster, &["a.yml"]);
    in_own_session(command.env("NOTIFY_SOCKET", &socket).stdout(Stdio::null()).stderr(cluster.log_file("a")));
    let mut agent = command.spawn().unwrap();
    let mut buffer = [0; 1024];
    for expected in ["STATUS=waiting for the DCS", "READY=1", "STATUS=no action. I am (a), the leader with the lock"] {
        let mut is_next = || systemd.recv(&mut buffer).ok().map(|length| &buffer[..length] == expected.as_bytes());
        wait(expected, || std::iter::from_fn(&mut is_next).find(|found| *found));
    }
    signal(agent.id(), rustix::process::Signal::TERM);
    assert_eq!(wait("the agent exits", || agent.try_wait().unwrap()).code(), Some(0));
}

#[test]
fn tamada_without_a_file_points_to_the_help_and_to_tamadactl() {
    let cluster = TestCluster::new(DcsKind::Etcd, 1);
    let patroni = cluster.base.join("patroni");
    std::os::unix::fs::symlink("tamada", &patroni).unwrap();
    for (arguments, error) in [(&[][..], "Config is empty."), (&["status"][..], "file status not found")] {
        for expected in [error, "`tamada --help`", "`tamadactl list`"] {
            fails(&mut tamada(&cluster, arguments), 1, expected);
        }
        let stderr = String::from_utf8(cluster.command(&patroni).args(arguments).output().unwrap().stderr).unwrap();
        assert!(stderr.contains(error) && !stderr.contains("Hint"), "{stderr}");
    }
    let link = cluster.base.join("link.yml");
    std::os::unix::fs::symlink("gone.yml", &link).unwrap();
    fails(&mut tamada(&cluster, &[link.to_str().unwrap()]), 1, "a symbolic link to gone.yml, which does not exist");
}
