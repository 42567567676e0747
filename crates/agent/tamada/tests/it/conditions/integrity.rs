//! Wraparound, damaged pages and failing checkpoints.

use std::fs;
use std::os::unix::fs::FileExt as _;

use serde_json::json;

use super::Conditions as _;
use crate::cluster::{TestCluster, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::init::hosts::Hosts;

/// Beyond the point where any version refuses new IDs.
const NEXT_ID: u32 = (1 << 31) - 500_000;
const NEXT_MULTIXACT: u32 = 1 << 30;

#[test]
#[ignore = "make test-all"]
fn a_cluster_without_transaction_ids_switches_over_and_is_cured_as_advised() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 2);
    cluster.shorten_periods();
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"synchronous_mode": true, "postgresql": {"parameters": {"autovacuum_naptime": 2}}}));
    let file = cluster.sql(0, "CREATE TABLE old AS SELECT 1; SELECT pg_relation_filepath('old')").unwrap();
    cluster.stop(0);
    // A table without its file keeps autovacuum from curing the age.
    let (data, aside) = (cluster.data_dir(0), cluster.base.join("table"));
    fs::rename(data.join(&file), &aside).unwrap();
    // pg_resetwal records `wal_level = minimal`, which a standby refuses; one start corrects it.
    let script = format!(
        "cd {} && PATH={}:$PATH && pg_resetwal -x {NEXT_ID} -m {NEXT_MULTIXACT},1 . && truncate -s 256K pg_xact/{:04X} \
         pg_multixact/offsets/{:04X} && postgres --single -D . postgres",
        data.display(),
        pg_bin().display(),
        NEXT_ID >> 20,
        NEXT_MULTIXACT >> 16
    );
    assert!(cluster.command("/bin/sh".as_ref()).args(["-c", &script]).status().unwrap().success());
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.start(1);
    wait("the replica is synchronous", || cluster.listed("/sync").next());
    cluster.switch_over(0, 1);

    cluster.begins("xid-wraparound");
    cluster.begins("multixact-wraparound");
    let found = cluster.finding("xid-wraparound").to_string();
    assert!(found.contains("refuses new transaction IDs") && found.contains("VACUUM (TRUNCATE false)"), "{found}");
    cluster.sql(1, "SELECT txid_current()").unwrap_err();
    fs::rename(aside, cluster.data_dir(1).join(file)).unwrap();
    cluster.sql(1, "VACUUM (TRUNCATE false)").unwrap();
    cluster.ends("xid-wraparound");
    cluster.ends("multixact-wraparound");
    cluster.sql(1, "CREATE TABLE new AS TABLE old").unwrap();
}

#[test]
#[ignore = "make test-all"]
fn a_damaged_page_on_the_leader_is_cured_without_a_loss() {
    Hosts::with_short_periods(|hosts| {
        let name = hosts.wait_for_replicas(0, 1);
        let leader = usize::from(name == "db2");
        // The rewrite bypasses the shared buffers, so the next query reads the file.
        for statement in ["CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT 7", "VACUUM FULL t"] {
            hosts.wait_for_sql(leader, statement);
        }
        let file =
            hosts.wait_for_sql(leader, "SELECT current_setting('data_directory') || '/' || pg_relation_filepath('t')");
        fs::File::options().write(true).open(file).unwrap().write_all_at(b"damage", 4000).unwrap();
        assert_eq!(hosts.try_sql(leader, "TABLE t").ok(), None);

        hosts.begins("checksum-failures");
        let (found, reinit) = (hosts.finding("checksum-failures").to_string(), format!("tamadactl reinit main {name}"));
        assert!(found.contains("tamadactl switchover main") && found.contains(&reinit), "{found}");
        hosts.switch_over(0);
        hosts.wait_for_replicas(0, 1);
        assert_eq!(hosts.finding("checksum-failures")["status"], "warning");
        hosts.succeeds(0, &format!("{reinit} --force"));
        hosts.ends("checksum-failures");
        assert_eq!(hosts.wait_for_sql(leader, "TABLE t"), "7");
    });
}

/// Sets the times in `pg_control` back by a day. The layout differs by version, so they and the CRC are found by value.
fn backdate_checkpoint(control: &std::path::Path) {
    let crc = |bytes: &[u8]| {
        let bit = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82F6_3B78);
        (!bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), bit))).to_ne_bytes()
    };
    let (mut bytes, now) = (fs::read(control).unwrap(), std::time::UNIX_EPOCH.elapsed().unwrap().as_secs());
    let end = (4..512).step_by(4).find(|end| bytes[*end..].starts_with(&crc(&bytes[..*end]))).expect("it has a CRC");
    for field in bytes[..end].as_chunks_mut().0.iter_mut().filter(|it| u64::from_ne_bytes(**it).abs_diff(now) < 3600) {
        *field = (now - 86_400).to_ne_bytes();
    }
    bytes.truncate(end);
    bytes.extend(crc(&bytes));
    fs::File::options().write(true).open(control).unwrap().write_all_at(&bytes, 0).unwrap();
}

/// This test keeps the real periods, so that the checkups are also tested as they are shipped.
#[test]
#[ignore = "make test-all"]
fn checkpoints_that_fail_are_reported() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    cluster.start(0);
    cluster.wait_for_cluster(0);
    cluster.configure(0, &json!({"postgresql": {"parameters": {"max_wal_size": 32}}}));
    let (needed, aside) = (cluster.data_dir(0).join("pg_logical/mappings"), cluster.base.join("mappings"));
    fs::rename(&needed, &aside).unwrap();
    cluster.sql(0, "SELECT pg_logical_emit_message(true, '', repeat('x', 70 << 20))").unwrap();
    cluster.sql(0, "CHECKPOINT").unwrap_err();
    backdate_checkpoint(&cluster.data_dir(0).join("global/pg_control"));
    cluster.begins("checkpoint-overdue");
    fs::rename(aside, needed).unwrap();
    cluster.sql(0, "CHECKPOINT").unwrap();
    cluster.ends("checkpoint-overdue");
}
