//! What container images and operators that were built for Patroni rely on; see `docs/setups/containers.md`.
//!
//! The duties of PID 1 are tested in `process::pid_1`, and in a PID namespace in [`crate::guard`].

use std::fs;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::{TestCluster, in_own_session, pg_bin, signal, wait};
use crate::dcs::DcsKind;
use crate::processes;

/// Each hook saves its environment. The replica method fails, so that `basebackup` follows.
const HOOKS: &str = "  callbacks: {on_start: \"sh -c 'env > callback.tmp && mv callback.tmp callback.env'\"}
  create_replica_methods: [probe, basebackup]
  probe: {command: \"sh -c 'env > replica.env; exit 1'\", no_params: true}";

/// Runs one of Patroni's names through `PATH`.
fn by_name(cluster: &TestCluster, name: &str) -> Command {
    let mut command = cluster.command(name.as_ref());
    command.env("PATH", format!("{}:/usr/bin:/bin", cluster.base.display()));
    command
}

fn patroni(cluster: &TestCluster) -> Command {
    let mut command = by_name(cluster, "patroni");
    command.stdout(Stdio::null()).stderr(cluster.log_file("patroni")).envs([
        ("PATRONI_SUPERUSER_PASSWORD", "x"),
        ("KUBERNETES_PORT", "tcp://127.0.0.1:1"),
        ("NOTIFY_SOCKET", "absent"),
        ("PG_MALLOC_ARENA_MAX", "3"),
        ("WALG_FILE_PREFIX", "/backups"),
    ]);
    in_own_session(&mut command);
    command
}

fn exit_code(mut process: Child) -> Option<i32> {
    wait("the process exits", || process.try_wait().unwrap()).code()
}

fn get_json(cluster: &TestCluster, path: &str) -> Value {
    serde_json::from_str(&cluster.get(0, path).unwrap().1).unwrap()
}

#[test]
fn the_binary_stands_in_for_patroni() {
    let cluster = TestCluster::new(DcsKind::Etcd, 2);
    for name in ["patroni", "patronictl"] {
        std::os::unix::fs::symlink("tamada", cluster.base.join(name)).unwrap();
    }
    for index in 0..2 {
        cluster.write_configuration(index, HOOKS);
        let initdb = format!("{}/initdb -N -U postgres -A trust pg-a", pg_bin().display());
        let method = format!("  probe: {{command: \"sh -c 'env > bootstrap.env; {initdb}'\", no_params: true}}");
        let text = fs::read_to_string(cluster.config(index)).unwrap();
        let text = text.replace("bootstrap:\n", &format!("bootstrap:\n  method: probe\n{method}\n"));
        fs::write(cluster.config(index), text.replace("etcd3: {", "etcd3: {unknown_key: 1, ")).unwrap();
    }
    let agent = patroni(&cluster).arg("a.yml").spawn().unwrap();
    cluster.wait_for_cluster(0);
    let replica = patroni(&cluster).arg("b.yml").spawn().unwrap();
    cluster.wait_for_cluster(1);

    check_environments(&cluster);
    check_what_controllers_read(&cluster);

    signal(replica.id(), Signal::INT);
    assert_eq!((exit_code(replica), cluster.postmaster(1)), (Some(0), None));
    check_each_source_of_configuration(&cluster, agent);

    assert_eq!(exit_code(patroni(&cluster).arg("--bogus").spawn().unwrap()), Some(2));
    fs::write(cluster.base.join("broken.yml"), "scope: [").unwrap();
    assert_eq!(exit_code(patroni(&cluster).arg("broken.yml").spawn().unwrap()), Some(1));

    // Spilo copies every KUBERNETES_* variable into this section.
    let kubernetes = "kubernetes: {labels: {a: b}, port: 'tcp://127.0.0.1:1', service_host: 127.0.0.1}";
    let text = fs::read_to_string(cluster.config(1)).unwrap();
    let lines = text.lines().map(|line| if line.starts_with("etcd3:") { kubernetes } else { line });
    fs::write(cluster.config(1), lines.collect::<Vec<_>>().join("\n")).unwrap();
    let mut validate = patroni(&cluster);
    validate.args(["--validate-config", "b.yml"]).env("KUBERNETES_SERVICE_HOST", "").env("KUBECONFIG", "absent");
    assert_eq!(exit_code(validate.spawn().unwrap()), Some(0));
}

fn check_environments(cluster: &TestCluster) {
    let sql =
        "create temp table env (line text); copy env from program 'env -0 | cut -zd= -f1 | xargs -0n1'; table env";
    let names = cluster.sql(0, sql).unwrap();
    let is_hidden = |name: &str| name.starts_with("PATRONI_") || name.starts_with("KUBERNETES_");
    assert!(names.contains("WALG_FILE_PREFIX") && !names.contains("NOTIFY_SOCKET"), "{names}");
    assert!(!names.lines().any(is_hidden), "{names}");
    let sql = "create temp table env (line text); copy env from program 'printenv MALLOC_ARENA_MAX'; table env";
    assert_eq!(cluster.sql(0, sql).unwrap(), "3");

    let saved = |hook| wait("the hook has run", || fs::read_to_string(cluster.base.join(format!("{hook}.env"))).ok());
    for hook in ["bootstrap", "replica", "callback"] {
        assert!(saved(hook).lines().any(|line| line == "WALG_FILE_PREFIX=/backups"), "{hook}");
    }
    assert!(saved("replica").lines().any(|line| line.starts_with("PGPASSFILE=")));
}

/// postgres-operator decodes these bodies into strict types, and confd templates split the URLs.
fn check_what_controllers_read(cluster: &TestCluster) {
    let status = get_json(cluster, "/patroni");
    assert!(status["server_version"].is_u64() && status["state"] == "running", "{status}");
    let version = status["patroni"]["version"].as_str().unwrap();
    let numbers: Vec<u32> = version.split('.').map(|number| number.parse().unwrap()).collect();
    assert!(numbers.len() == 3 && numbers >= vec![3, 0, 4], "{version}");
    let printed = by_name(cluster, "patroni").arg("--version").output().unwrap().stdout;
    assert_eq!(String::from_utf8(printed).unwrap(), format!("patroni {version}\n"));

    let replica = wait("the replica is listed", || {
        Some(get_json(cluster, "/cluster")["members"][1].take()).filter(|member| member["state"] == "streaming")
    });
    assert!(replica["role"] == "replica" && replica["timeline"].is_u64(), "{replica}");
    let config = get_json(cluster, "/config");
    assert!(["ttl", "loop_wait", "retry_timeout"].iter().all(|key| config[key].is_u64()), "{config}");
    let codes = ["/primary", "/replica", "/readiness"].map(|path| cluster.get(0, path).unwrap().0);
    assert_eq!(codes, [200, 503, 200]);

    let key = |name: &str| cluster.etcdctl(&["get", "--print-value-only", &format!("/service/test/{name}")]);
    assert_eq!(key("leader").trim(), "a");
    let (record, member): (Value, _) = (serde_json::from_str(&key("members/a")).unwrap(), &cluster.members[0]);
    assert_eq!(record["conn_url"], format!("postgres://127.0.0.1:{}/postgres", member.postgres));
    assert_eq!(record["api_url"], format!("http://127.0.0.1:{}/patroni", member.rest));

    let list = by_name(cluster, "patronictl").args(["-c", "a.yml", "list", "-f", "tsv"]).output().unwrap().stdout;
    let list = String::from_utf8(list).unwrap();
    assert!(list.starts_with("Cluster\tMember\tHost\tRole") && list.contains("\tLeader\t"), "{list}");
}

/// Kills the agent as Spilo's upgrade script does, by name in a paused cluster, and starts it from the next source.
fn check_each_source_of_configuration(cluster: &TestCluster, mut agent: Child) {
    cluster.configure(0, &json!({"pause": true}));
    let is_paused_leader = || cluster.status(0).filter(|status| status["pause"] == true && cluster.leader() == Some(0));
    wait("the member is paused", is_paused_leader);
    let postmaster = cluster.postmaster(0).unwrap();

    fs::create_dir(cluster.base.join("conf.d")).unwrap();
    let text = fs::read_to_string(cluster.config(0)).unwrap();
    let (scope, rest) = text.split_once('\n').unwrap();
    fs::write(cluster.base.join("conf.d/1.yml"), scope).unwrap();
    fs::write(cluster.base.join("conf.d/2.yaml"), rest).unwrap();
    let member = &cluster.members[0];
    let etcd = cluster.dcs.section(&cluster.base, None);
    let mut sources = [(); 3].map(|()| patroni(cluster));
    sources[0].arg("conf.d");
    sources[1].env("PATRONI_CONFIGURATION", &text);
    sources[2].envs([("PATRONI_SCOPE", "test"), ("PATRONI_NAME", "a"), ("PATRONI_REPLICATION_USERNAME", "replicator")]);
    sources[2].env("PATRONI_SUPERUSER_USERNAME", "postgres").envs([
        ("PATRONI_ETCD3_HOSTS", etcd.split('\'').nth(1).unwrap().to_owned()),
        ("PATRONI_RESTAPI_LISTEN", format!("127.0.0.1:{}", member.rest)),
        ("PATRONI_POSTGRESQL_LISTEN", format!("127.0.0.1:{}", member.postgres)),
        ("PATRONI_POSTGRESQL_DATA_DIR", cluster.data_dir(0).display().to_string()),
        ("PATRONI_POSTGRESQL_BIN_DIR", pg_bin().display().to_string()),
    ]);

    let binary = cluster.base.join("tamada").canonicalize().unwrap();
    let is_patroni = |pid: &u32| {
        fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe == binary)
            && crate::processes::has_name(*pid, "patroni")
    };
    for mut source in sources {
        // A child has the same name between fork and exec.
        wait("only the agent is named patroni", || processes::all().filter(is_patroni).eq([agent.id()]).then_some(()));
        agent.kill().unwrap();
        agent.wait().unwrap();
        agent = source.spawn().unwrap();
        wait("the new agent leads", is_paused_leader);
        assert_eq!(cluster.postmaster(0), Some(postmaster));
    }
    signal(agent.id(), Signal::TERM);
    assert_eq!(exit_code(agent), Some(0));
}
