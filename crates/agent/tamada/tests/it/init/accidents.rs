//! What an operator or the distribution does to a host beside Tamada.

use std::time::Duration;

use super::backups_setup::directory;
use super::hosts::Hosts;
use super::restore::install;
use crate::cluster::wait;
use crate::doctor::doctor_command;
use crate::sql::Session;

const WITNESS: usize = 2;
const NAMES: [&str; 2] = ["db1", "db2"];

/// The leader and the replica.
fn roles(hosts: &Hosts) -> (usize, usize) {
    let leader = usize::from(hosts.wait_for_replicas(WITNESS, 1) == "db2");
    (leader, 1 - leader)
}

/// Waits until the witness's host shows all the texts, whatever the exit code.
fn shows(hosts: &Hosts, command: &str, texts: &[&str]) -> String {
    wait(&format!("{command} shows {texts:?}"), || {
        let output = hosts.run(WITNESS, command).unwrap_or_else(|output| output);
        texts.iter().all(|text| output.contains(text)).then_some(output)
    })
}

fn commit(hosts: &Hosts, host: usize, sql: &str) {
    let session = Session { timeout: Some(Duration::from_secs(60)), ..Session::DEFAULT };
    wait(&format!("{sql} commits"), || hosts.try_sql_in(host, session, &[sql]).ok());
}

#[test]
fn a_new_password_for_postgres_and_another_clusters_data_stop_no_commit() {
    Hosts::with_a_past(|mut hosts| {
        let (leader, replica) = roles(&hosts);
        commit(&hosts, leader, "alter role postgres password 'chosen'");
        hosts.succeeds(
            leader,
            "psql -Xc 'select pg_terminate_backend(pid) from pg_stat_activity \
            where client_port is not null and not backend_type ~ $$wal$$ and pid <> pg_backend_pid()'",
        );
        hosts.cluster.kill_host(replica);
        commit(&hosts, leader, "create table t as select 1");

        let data = hosts.cluster.data_dir(replica).display().to_string();
        hosts.succeeds(replica, &format!("rm -r {data} && initdb -N {data} && cp {data}/global/pg_control ."));
        hosts.start(replica);
        let reinit = format!("tamadactl reinit main {}", NAMES[replica]);
        shows(&hosts, "tamadactl why", &["system-id-mismatch", &reinit]);
        let findings =
            shows(&hosts, &doctor_command(""), &["has the data of another cluster", "depends on a peer rule"]);
        assert!(!findings.contains("dcs-node-down"), "{findings}");
        hosts.succeeds(replica, &format!("touch {data}/standby.signal"));
        shows(
            &hosts,
            &format!("tamadactl restart main {} --force", NAMES[replica]),
            &["its data is another cluster's"],
        );
        hosts.succeeds(replica, &format!("cmp {data}/global/pg_control pg_control"));
        hosts.succeeds(WITNESS, &format!("{reinit} --force"));
        roles(&hosts);
        assert_eq!(hosts.succeeds(replica, "psql -XAtc 'table t'"), "1\n");
    });
}

#[test]
fn a_new_password_for_postgres_stops_no_backup_and_its_note_ends_with_the_cure() {
    super::on_hosts(1, |mut hosts| {
        let repo = directory(&hosts, "repo");
        hosts.succeeds(0, &format!("tamada init --name main db1=10.0.0.1 --backup-repo {repo}"));
        install(&mut hosts, 0, "main/db1");
        wait("the first backup", || hosts.cluster.log(0).contains("finished the full backup").then_some(()));
        let has_note = || {
            let findings = hosts.run(0, &doctor_command("")).unwrap_or_else(|output| output);
            findings.contains("depends on a peer rule")
        };
        commit(&hosts, 0, "alter role postgres password 'chosen'");
        hosts.succeeds(0, "tamadactl backup --type diff");
        assert!(hosts.succeeds(0, "tamadactl backups").contains(" diff "));
        wait("doctor notes it", || has_note().then_some(()));

        let password = hosts.succeeds(0, "tamadactl password show superuser");
        commit(&hosts, 0, &format!("alter role postgres password '{}'", password.trim()));
        assert!(!has_note());
    });
}

#[test]
#[ignore = "make test-all"]
fn a_former_primary_that_the_system_starts_and_synchronous_mode_turned_off_are_events() {
    Hosts::with_a_past(|mut hosts| {
        let (former, leader) = roles(&hosts);
        hosts.cluster.kill_host(former);
        shows(&hosts, "tamadactl events", &[&format!("failover from {} to {}", NAMES[former], NAMES[leader])]);
        let data = hosts.cluster.data_dir(former).display().to_string();
        wait("the system starts it", || hosts.run(former, &format!("pg_ctl start -D {data} -l unit.log")).ok());
        hosts.succeeds(former, "psql -Xc 'set synchronous_commit = local' -c 'create table t ()' -c checkpoint");
        hosts.start(former);
        let second = format!("{} ran as a second primary", NAMES[former]);
        let events = shows(&hosts, "tamadactl events", &[&format!("{second} while")]);
        assert!(!events.contains("no synchronous standby had confirmed"), "{events}");
        assert_eq!(events.matches(&format!("{second} while")).count(), 1, "{events}");

        roles(&hosts);
        assert!(hosts.cluster.data_dir(former).with_added_extension("set-aside.1").join("global").is_dir());
        hosts.succeeds(WITNESS, "tamadactl edit-config --force -s synchronous_mode=false");
        shows(&hosts, "tamadactl events", &["synchronous-off"]);
    });
}

#[test]
#[ignore = "make test-all"]
fn files_with_which_a_server_would_not_start_or_connect_are_found() {
    Hosts::with_a_past(|hosts| {
        let (leader, replica) = roles(&hosts);
        hosts.wait_until_healthy(WITNESS);
        let finds = |texts: &[&str]| shows(&hosts, &doctor_command(""), texts);
        hosts.succeeds(replica, "chmod 644 etc/host.key");
        let on_replica = format!("PostgreSQL on {} would not start again: private key file", NAMES[replica]);
        finds(&[&on_replica, "the replication login fails", "libpq needs mode 0600"]);
        hosts.succeeds(replica, "chmod 600 etc/host.key");
        hosts.succeeds(leader, "psql -Xc \"alter system set ssl_dh_params_file = 'PG_VERSION'\"");
        finds(&[&format!("PostgreSQL on {} would not start again", NAMES[leader]), "DH parameters"]);
        hosts.succeeds(leader, "psql -Xc 'alter system reset all'");
        hosts.wait_until_healthy(WITNESS);

        // Without a `peer` rule, a new password does lock the agent out.
        hosts.succeeds(leader, "psql -Xc \"alter role postgres password 'chosen'\"");
        finds(&["depends on a peer rule"]);
        hosts.succeeds(leader, "psql -Xc 'create user boss superuser'");
        let rules = "postgresql.pg_hba=[local all boss trust, 'hostssl all,replication all all scram-sha-256']";
        hosts.succeeds(WITNESS, &format!("tamadactl edit-config --force -s \"{rules}\" --accept unsafe-settings"));
        finds(&["the agent cannot log in", "cannot choose another synchronous standby"]);
        let password = hosts.succeeds(leader, "tamadactl password show superuser");
        hosts.succeeds(
            leader,
            &format!("psql -XU boss postgres -c \"alter role postgres password '{}'\"", password.trim()),
        );
        hosts.wait_until_healthy(WITNESS);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_takeover_from_an_outdated_store_does_not_claim_to_have_lost_nothing() {
    Hosts::with_a_past(|mut hosts| {
        let (leader, replica) = roles(&hosts);
        commit(&hosts, leader, "create table kept ()");
        // Its voter's last `/sync` lists it.
        hosts.wait_for_replicas(replica, 1);
        hosts.cluster.kill_host(replica);
        commit(&hosts, leader, "create table if not exists missed ()");
        hosts.cluster.kill_host(leader);
        hosts.cluster.kill_host(WITNESS);
        hosts.succeeds(replica, "printf 'main\\nYes I am aware\\n' | tamadactl store recover");
        // Before the takeover, the invitations are withdrawn and the agent restarts.
        hosts.succeeds(replica, "echo 'tags: {nofailover: true}' >> etc/tamada.yml");
        hosts.start(replica);
        wait("the store answers", || hosts.run(replica, "tamadactl store status").ok());
        for lost in [leader, WITNESS] {
            hosts.succeeds(replica, &format!("tamadactl store remove --force 10.0.0.{}:2222", lost + 1));
        }
        hosts.cluster.stop(replica);
        hosts.succeeds(replica, "sed -i '$d' etc/tamada.yml");
        let logged = hosts.cluster.log(replica).len();
        hosts.start(replica);
        let event = wait("the failover is recorded", || {
            hosts.cluster.log(replica)[logged..]
                .lines()
                .find(|line| line.contains("event: failover "))
                .map(str::to_owned)
        });
        assert!(event.contains("may have lost"), "{event}");
        commit(&hosts, replica, "insert into kept default values");
        assert!(hosts.run(replica, "psql -Xc 'table missed'").unwrap_err().contains("does not exist"));
    });
}
