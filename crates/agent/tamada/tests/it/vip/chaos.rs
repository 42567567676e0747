//! Tests of the virtual IP that need a quiet machine or much time. They run with `make chaos`.

use std::fs;

use rustix::process::Signal;
use serde_json::json;

use super::{
    CAPABILITIES, V4, V6, check_capabilities_of, clear_lifetime, configured_cluster, start, wait_for_removal_by_guard,
    wait_until_served,
};
use crate::cluster::{SHORT_TTL, TestCluster, Timing, signal, wait};
use crate::dcs::DcsKind;
use crate::processes::{children, has_name};
use crate::testbed::namespaces::with_machines;
use crate::testbed::pgbouncer::{Load, PgBouncer};

const EMBEDDED: DcsKind = DcsKind::Embedded { witnesses: 1 };

#[test]
#[ignore = "make chaos"]
fn scenario_36_clients_of_pgbouncer_on_a_virtual_ip_get_no_error() {
    with_machines(|| {
        let (mut cluster, owners) = configured_cluster(EMBEDDED, 2, Timing { ttl: 30, loop_wait: 1, retry_timeout: 5 });
        cluster.client_machine().enter_network();
        let pgbouncer = PgBouncer::start_for(&cluster, V4, 5432, Load::SETTINGS);
        for member in 0..2 {
            let text = fs::read_to_string(cluster.config(member)).unwrap();
            let section = format!("pgbouncer: {{consoles: [{}], pause_timeout: 20}}", pgbouncer.console());
            fs::write(cluster.config(member), text + &section).unwrap();
            start(&mut cluster, member);
        }
        let first = cluster.wait_for_cluster(1);
        let second = 1 - first;
        wait_until_served(&cluster, V4, first);
        let mut load = Load::start(&cluster, &pgbouncer, first);
        let mut expect_primary = |member| {
            wait("the member is the primary", || (cluster.wait_for_cluster(1) == member).then_some(()));
            load.wait_until_all_write(&cluster, member);
        };

        for (from, to) in [(first, second), (second, first)].repeat(3) {
            assert_eq!(cluster.start_switchover(from, to).recv().unwrap().unwrap().0, 200);
            expect_primary(to);
        }

        let at = cluster.sql(first, "select to_json(now() + interval '5 s') #>> '{}'").unwrap();
        let request = json!({"leader": cluster.members[first].name, "scheduled_at": at});
        let (code, body) = cluster.post(first, "/switchover", &request.to_string()).unwrap();
        assert_eq!(code, 202, "{body}");
        expect_primary(second);

        cluster.configure(second, &json!({"postgresql": {"parameters": {"max_connections": 51}}}));
        wait("both members have published a pending restart", || {
            (cluster.get(second, "/cluster")?.1.matches("\"pending_restart\"").count() == 2).then_some(())
        });
        let (output, code) = cluster.ctl(0, &["restart", "test", "--rolling", "--force"]);
        assert_eq!(code, Some(0), "{output}");
        expect_primary(first);

        assert_eq!(pgbouncer.count("PAUSE"), 8);
        owners.assert_never_shared();
    });
}

#[test]
#[ignore = "make chaos"]
fn at_the_shortest_ttl_the_address_is_never_on_two_hosts() {
    with_machines(|| {
        let (mut cluster, owners) = configured_cluster(EMBEDDED, 2, SHORT_TTL);
        for member in 0..2 {
            let text = fs::read_to_string(cluster.config(member)).unwrap();
            let (before, after) = text.split_once("ttl: 6\n    loop_wait: 1\n    retry_timeout: 2").unwrap();
            let timing = "ttl: 1.5\n    loop_wait: 0.5\n    retry_timeout: 0.5";
            fs::write(cluster.config(member), [before, timing, after].concat()).unwrap();
            start(&mut cluster, member);
        }
        for is_killed in [true, false].repeat(3) {
            let former = cluster.wait_for_cluster(1);
            for ip in [V4, V6] {
                owners.wait_for(ip, Some(former));
            }
            let logged = cluster.log(former).len();
            if is_killed {
                cluster.kill_agent(former);
            } else {
                super::freeze_between_renewals(&cluster, former);
            }
            for ip in [V4, V6] {
                wait_until_served(&cluster, ip, 1 - former);
                wait_for_removal_by_guard(&cluster, former, logged, ip);
            }
            if is_killed {
                start(&mut cluster, former);
            } else {
                cluster.thaw_agent(former);
            }
        }
        cluster.wait_for_cluster(1);
        owners.assert_never_shared();
    });
}

/// PID 1, the agent and the postmaster of the first member, as this process numbers them.
fn processes_in_container(cluster: &TestCluster) -> Option<[u32; 3]> {
    let named = |parent: u32, name: &str| children(parent).into_iter().find(|pid| has_name(*pid, name));
    let init = named(cluster.members[0].agent_pid()?, "tamada")?;
    let agent = named(init, "tamada")?;
    Some([init, agent, named(agent, "postgres").or_else(|| named(init, "postgres"))?])
}

#[test]
#[ignore = "make chaos"]
fn as_pid_1_the_agent_and_its_guard_keep_the_capabilities_and_postgresql_does_not() {
    with_machines(|| {
        let (mut cluster, owners) = configured_cluster(DcsKind::Etcd, 1, SHORT_TTL);
        let container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
        cluster.start_wrapped_with_capabilities(0, &container, CAPABILITIES);
        wait_until_served(&cluster, V4, 0);
        wait("the guard is armed", || (cluster.status(0)?["guard"] == "armed").then_some(()));
        let [init, agent, postmaster] = wait("the container's processes run", || processes_in_container(&cluster));
        let status = fs::read_to_string(format!("/proc/{init}/status")).unwrap();
        assert!(status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1")), "{status}");
        check_capabilities_of(&cluster, 0, agent, postmaster);

        signal(agent, Signal::STOP);
        clear_lifetime(&cluster, 0, "10.0.0.100/24");
        wait_for_removal_by_guard(&cluster, 0, 0, V4);
        owners.wait_for(V4, None);
        signal(agent, Signal::CONT);
        wait_until_served(&cluster, V4, 0);

        signal(init, Signal::TERM);
        assert_eq!(cluster.wait_for_exit(0), Some(0));
        owners.wait_for(V4, None);
    });
}
