//! The guard finds its postmaster, and a new agent finds the previous guard, whatever happens to paths and files.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;

use crate::cluster::{TestCluster, pg_bin, signal, wait};
use crate::dcs::DcsKind;
use crate::guard::{shm_file_of, wait_for_guard, wait_for_guard_state};
use crate::processes::is_gone;
use crate::startup::{edit_configuration, start_primary};

fn create_directory(cluster: &TestCluster, name: &str) {
    let status = cluster.command(Path::new("mkdir")).args(["-m", "700", name]).status();
    assert!(status.unwrap().success());
}

#[test]
#[ignore = "make test-all"]
fn a_relative_data_dir_with_missing_parents_below_a_symlink_is_fenced() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 1);
    create_directory(&cluster, "disk");
    symlink("disk", cluster.base.join("link")).unwrap();
    // The test's helpers find the data directory through this link; the agent does not know it.
    symlink("disk/15/main", cluster.data_dir(0)).unwrap();
    edit_configuration(&cluster, &cluster.data_dir(0).display().to_string(), "./disk/../link/15/main/");
    let postmaster = start_primary(&mut cluster);
    wait_for_guard_state(&cluster, 0, "armed");
    wait_for_guard(&cluster, 0, None);
    cluster.kill_agent(0);
    wait("the guard stops PostgreSQL", || is_gone(postmaster).then_some(()));
}

#[test]
fn the_guard_follows_a_retargeted_symlink_and_a_renamed_directory() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 1);
    create_directory(&cluster, "old");
    symlink("old", cluster.data_dir(0)).unwrap();
    start_primary(&mut cluster);
    let first_guard = wait_for_guard(&cluster, 0, None);

    assert_eq!(cluster.ctl(0, &["pause", "--wait"]).1, Some(0));
    assert!(cluster.command(&pg_bin().join("pg_ctl")).args(["stop", "-s", "-D", "old"]).status().unwrap().success());
    fs::rename(cluster.base.join("old"), cluster.base.join("new")).unwrap();
    fs::remove_file(cluster.data_dir(0)).unwrap();
    symlink("new", cluster.data_dir(0)).unwrap();
    assert_eq!(cluster.ctl(0, &["resume", "--wait"]).1, Some(0));
    wait_for_guard(&cluster, 0, Some(first_guard));
    cluster.wait_for_cluster(0);
    wait_for_guard_state(&cluster, 0, "armed");

    let postmaster = cluster.postmaster(0).unwrap();
    cluster.kill_agent(0);
    fs::rename(cluster.base.join("new"), cluster.base.join("renamed")).unwrap();
    wait("the guard stops PostgreSQL", || is_gone(postmaster).then_some(()));
}

#[test]
fn a_previous_guard_is_terminated_even_if_its_shared_file_is_gone() {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    let postmaster = start_primary(&mut cluster);
    let remove: fn(&Path) = |file| fs::remove_file(file).unwrap();
    let rename: fn(&Path) = |file| fs::rename(file, file.with_extension("v0")).unwrap();
    for (lose, mode) in [(remove, "automatic"), (rename, "automatic"), (remove, "off")] {
        wait_for_guard_state(&cluster, 0, "armed");
        let previous = wait_for_guard(&cluster, 0, None);
        lose(&shm_file_of(previous));
        let file = shm_file_of(previous);
        cluster.kill_agent(0);
        cluster.write_configuration(0, &format!("guard: {{mode: {mode}}}"));
        cluster.start(0);
        wait("the previous guard exits", || (is_gone(previous) && !file.exists()).then_some(()));
        cluster.wait_for_cluster(0);
        assert_eq!(cluster.postmaster(0), Some(postmaster), "guard.mode {mode}");
    }
}

/// Makes every system call that is newer than Linux 4.18 fail with ENOSYS, in this process and its descendants.
fn emulate_linux_4_18() -> std::io::Result<()> {
    let instruction = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut filter = [
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        // From this call on (Linux 5.1), all architectures number new calls consecutively.
        instruction(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, libc::SYS_pidfd_send_signal as u32),
        instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32),
        instruction(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: the kernel copies the program, which is valid during the call.
    match unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::c_ulong::from(libc::SECCOMP_MODE_FILTER), &program) } {
        0 => Ok(()),
        _ => Err(std::io::Error::last_os_error()),
    }
}

#[test]
#[ignore = "make test-all"]
fn the_guard_works_without_system_calls_newer_than_linux_4_18() {
    let cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 1);
    let mut command = cluster.command(&cluster.base.join("tamada"));
    command.arg("run").arg(cluster.config(0)).stdout(Stdio::null()).stderr(cluster.log_file("a"));
    // SAFETY: makes two system calls and allocates nothing, which is allowed between fork and exec.
    let mut agent = unsafe { command.pre_exec(emulate_linux_4_18) }.spawn().unwrap();
    cluster.wait_for_cluster(0);
    wait_for_guard_state(&cluster, 0, "armed");

    let first = wait_for_guard(&cluster, 0, None);
    let open_files = fs::read_dir(format!("/proc/{first}/fd")).unwrap().flatten();
    let mut targets = open_files.filter_map(|entry| fs::read_link(entry.path()).ok());
    assert!(!targets.any(|target| target.to_string_lossy().contains("pidfd")), "the filter is in effect");
    signal(first, Signal::KILL);
    let second = wait_for_guard(&cluster, 0, Some(first));
    wait("the new guard is ready", || cluster.log(0).contains(&format!("guard started (pid {second})")).then_some(()));
    wait_for_guard_state(&cluster, 0, "armed");

    let postmaster = cluster.postmaster(0).unwrap();
    agent.kill().unwrap();
    wait("the guard stops PostgreSQL and exits", || (is_gone(postmaster) && is_gone(second)).then_some(()));
    agent.wait().unwrap();
}
