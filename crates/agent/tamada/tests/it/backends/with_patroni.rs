//! A Patroni member and a Tamada member in one cluster, managed with both command-line tools.

use std::ffi::OsStr;
use std::path::Path;

use super::{configured, fail_over, tamadactl, wait_until_listed, wait_until_tamadactl_lists};
use crate::cluster::{TestCluster, wait};
use crate::dcs::StartServer;
use crate::mixed::{TIMING, start_patroni};

const TAMADA: usize = 0;
const PATRONI: usize = 1;

/// The output of a `patronictl` command, with its error messages if it has failed.
fn patronictl(cluster: &TestCluster, packages: &OsStr, arguments: &[&str]) -> Result<String, String> {
    let mut command = cluster.command(Path::new("python3"));
    command.env("PYTHONPATH", packages).args(["-c", "from patroni.ctl import ctl; ctl()"]);
    let out = command.arg("-c").arg(cluster.config(PATRONI)).args(arguments).output().expect("Python is installed");
    let text = String::from_utf8_lossy(&out.stdout).into_owned();
    if out.status.success() { Ok(text) } else { Err(format!("{text}{}", String::from_utf8_lossy(&out.stderr))) }
}

pub fn patroni_and_tamada_take_over_from_each_other(server: StartServer) {
    let packages = std::env::var_os("TAMADA_TEST_PATRONI").expect("make test-all sets TAMADA_TEST_PATRONI");
    let wait_for_leader = |cluster: &TestCluster, leader: usize| {
        wait("the expected member leads", || (cluster.wait_for_cluster(1) == leader).then_some(()));
        wait_until_tamadactl_lists(cluster, leader);
        wait_until_listed(cluster, leader, || {
            let list = patronictl(cluster, &packages, &["list", "-f", "json"]);
            list.inspect_err(|error| eprintln!("patronictl list failed, retrying: {error}")).unwrap_or_default()
        });
    };
    let mut cluster = configured(server, 2, TIMING);
    start_patroni(&mut cluster, PATRONI, &packages);
    cluster.wait_for_cluster(0);
    cluster.start(TAMADA);
    wait_for_leader(&cluster, PATRONI);

    tamadactl(&cluster, &["switchover", "--candidate", "a", "--force"]);
    wait_for_leader(&cluster, TAMADA);
    patronictl(&cluster, &packages, &["switchover", "--candidate", "b", "--force"]).expect("patronictl switches over");
    wait_for_leader(&cluster, PATRONI);

    patronictl(&cluster, &packages, &["edit-config", "--force", "-p", "work_mem=5MB"]).expect("patronictl edits");
    tamadactl(&cluster, &["edit-config", "--force", "-p", "temp_buffers=9MB"]);
    for member in [TAMADA, PATRONI] {
        let query = "select current_setting('work_mem'), current_setting('temp_buffers')";
        wait("both changes are applied", || (cluster.sql(member, query).ok()? == "5MB|9MB").then_some(()));
    }

    fail_over(&mut cluster, PATRONI, TAMADA);
    start_patroni(&mut cluster, PATRONI, &packages);
    wait_for_leader(&cluster, TAMADA);
    fail_over(&mut cluster, TAMADA, PATRONI);
    cluster.start(TAMADA);
    wait_for_leader(&cluster, PATRONI);
}
