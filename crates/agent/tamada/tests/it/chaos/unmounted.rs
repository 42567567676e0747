//! A member whose data volume is in `/etc/fstab`, but is not mounted.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;

use crate::cluster::{TestCluster, wait};
use crate::dcs::DcsKind;

/// With these arguments, unshare(1) runs a program that alone sees the test's `fstab`.
const WITH_FSTAB: [&str; 7] = [
    "--map-current-user",
    "--keep-caps",
    "--mount",
    "sh",
    "-c",
    "mount -n --bind fstab /etc/fstab && exec \"$@\"",
    "sh",
];

#[test]
fn a_member_neither_bootstraps_nor_clones_onto_an_empty_mount_point() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 3);
    let (unshare, tamada) = (Path::new("unshare"), cluster.base.join("tamada"));
    let entries = [0, 2].map(|member| {
        let directory = cluster.data_dir(member);
        assert!(cluster.command(Path::new("mkdir")).arg("-p").arg(&directory).status().unwrap().success());
        format!("none {} tmpfs nofail\n", fs::canonicalize(directory).unwrap().display())
    });
    fs::write(cluster.base.join("fstab"), entries.concat()).unwrap();
    if !cluster.command(unshare).args(WITH_FSTAB).arg("true").status().expect("unshare is installed").success() {
        return tamada_testing::skip("this system allows no private /etc/fstab");
    }
    let arguments: Vec<&OsStr> = WITH_FSTAB.iter().map(OsStr::new).chain([tamada.as_os_str()]).collect();
    let assert_refuses = |cluster: &mut TestCluster, member: usize| {
        cluster.start_program(member, unshare, &arguments);
        wait("it refuses", || cluster.log(member).contains("is in /etc/fstab, but is not mounted").then_some(()));
        assert!(!cluster.data_dir(member).join("PG_VERSION").exists());
    };
    assert_refuses(&mut cluster, 0);
    cluster.wait_for_exit(0);
    cluster.start(1);
    wait("another member has bootstrapped", || cluster.leader());
    assert_refuses(&mut cluster, 2);
}
