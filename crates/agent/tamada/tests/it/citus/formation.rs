//! A Citus formation for tests, with the distributed table `t`, and a client that writes to it.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

use super::stand_in;
use crate::cluster::{TestCluster, pg_bin, wait};

/// As the manual advises. Otherwise Citus sends no metadata while it waits for a host that has gone silent.
const NODE_CONNINFO: &str = "sslmode=require tcp_user_timeout=10000 keepalives_idle=5 keepalives_interval=2";

pub struct Formation {
    pub cluster: TestCluster,
    groups: Vec<u32>,
}

impl Formation {
    /// `groups` has each member's group. The first member of a group becomes its leader.
    pub fn start(mut cluster: TestCluster, groups: &[u32]) -> Self {
        let bin_dir = stand_in::bin_dir(&cluster.base.join("postgresql"));
        for (index, group) in groups.iter().enumerate() {
            cluster.members[index].parameters += &format!(", citus.node_conninfo: {NODE_CONNINFO}");
            cluster.write_configuration(index, &format!("citus: {{group: {group}, database: shop}}"));
            let text = fs::read_to_string(cluster.config(index)).unwrap();
            let text = text.replace(pg_bin().to_str().unwrap(), bin_dir.to_str().unwrap());
            fs::write(
                cluster.config(index),
                text.replace("restapi: {", "restapi: {allowlist_include_members: true, allowlist: [CLIENT], ")
                    .replace("CLIENT", &cluster.testbed.address(cluster.client_host())),
            )
            .unwrap();
        }
        let (leaders, replicas): (Vec<usize>, Vec<usize>) =
            (0..groups.len()).partition(|index| !groups[..*index].contains(&groups[*index]));
        let is_embedded = cluster.dcs.name() == "embedded";
        replicas.iter().filter(|_| is_embedded).for_each(|index| cluster.start_as_voter(*index));
        leaders.iter().for_each(|index| cluster.start(*index));
        wait("each group has a primary", || (cluster.listed("/primary").count() == leaders.len()).then_some(()));
        for index in &replicas {
            cluster.stop(*index);
            cluster.start(*index);
        }
        let formation = Self { cluster, groups: groups.to_vec() };
        formation.wait_for_nodes(&leaders, &replicas);
        formation.sql(0, "create table t (n bigint); select create_distributed_table('t', 'n')").unwrap();
        formation
    }

    pub fn conninfo(&self, member: usize) -> String {
        let (host, port) = (self.cluster.testbed.address(member), self.cluster.members[member].postgres);
        format!("host={host} port={port} user=postgres dbname=shop")
    }

    pub fn sql(&self, member: usize, sql: &str) -> Result<String, String> {
        crate::sql::run(self.cluster.client_machine(), &self.conninfo(member), sql)
    }

    /// Waits until the first primary has exactly these rows, and the secondaries could take over.
    pub fn wait_for_nodes(&self, primaries: &[usize], secondaries: &[usize]) {
        let row = |index: &usize| {
            let role = if primaries.contains(index) { "primary" } else { "secondary" };
            let (host, port) = (self.cluster.testbed.address(*index), self.cluster.members[*index].postgres);
            format!("{}|{host}|{port}|{role}", self.groups[*index])
        };
        let wanted: Vec<_> = primaries.iter().chain(secondaries).map(row).collect();
        let query = "select groupid, nodename, nodeport, noderole from pg_dist_node order by noderole, groupid";
        wait(&format!("pg_dist_node has {wanted:?}"), || {
            self.sql(primaries[0], query).ok().filter(|rows| rows.lines().eq(&wanted))
        });
        for index in secondaries {
            wait("the secondary is a quorum standby", || {
                self.cluster.get(*index, "/quorum").filter(|(code, _)| *code == 200)
            });
        }
    }

    /// Repeats the command until its output has this text. A busy machine can make a member refuse it.
    pub fn ctl(&self, command: &str, expected: &str) -> String {
        wait(&format!("`{command}` prints `{expected}`"), || {
            let (output, _) = self.cluster.ctl(0, &command.split(' ').collect::<Vec<_>>());
            Some(output).filter(|output| output.contains(expected))
        })
    }

    pub fn cause(&self, member: usize) -> String {
        let why =
            self.cluster.get(member, "/tamada/why").and_then(|(_, body)| serde_json::from_str::<Value>(&body).ok());
        why.map(|why| why["cause"].to_string()).unwrap_or_default()
    }

    /// Sends the coordinator `a` what this worker sends before it stops.
    pub fn pause(&self, worker: usize, seconds: u32) {
        let (group, leader) = (self.groups[worker], &self.cluster.members[worker].name);
        let event =
            json!({"type": "before_demote", "group": group, "leader": leader, "timeout": seconds, "cooldown": 5});
        assert_eq!(self.cluster.post(0, "/mpp", &event.to_string()), Some((200, "OK".to_owned())));
    }

    /// Runs `action` while one session inserts rows through `a`. No insert may fail.
    pub fn without_client_errors(&self, action: impl FnOnce()) {
        let (inserted, must_end) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
        let before: u64 = self.sql(0, "select count(*) from t").unwrap().parse().unwrap();
        let (conninfo, count, ends) = (self.conninfo(0), inserted.clone(), must_end.clone());
        let task = self.cluster.client_machine().start(async move {
            let (client, connection) = tokio_postgres::connect(&conninfo, tokio_postgres::NoTls).await.unwrap();
            tokio::spawn(connection);
            while !ends.load(Ordering::Relaxed) {
                client.batch_execute(&format!("insert into t values ({count:?})")).await.expect("no insert fails");
                count.fetch_add(1, Ordering::Relaxed);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        });
        let wait_for_inserts = || {
            let wanted = inserted.load(Ordering::Relaxed) + 3;
            wait("rows are inserted", || {
                assert!(!task.is_finished(), "the client got an error");
                (inserted.load(Ordering::Relaxed) >= wanted).then_some(())
            });
        };
        wait_for_inserts();
        action();
        wait_for_inserts();
        must_end.store(true, Ordering::Relaxed);
        wait("the client ends", || task.is_finished().then_some(()));
        assert_eq!(self.sql(0, "select count(*) from t"), Ok((before + inserted.load(Ordering::Relaxed)).to_string()));
    }
}
