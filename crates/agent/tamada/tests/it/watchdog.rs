//! The watchdog, tested with a named pipe in place of the device, and with a real kernel's softdog.

use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use rustix::fs::{CWD, FileType, Mode};
use rustix::process::Signal;
use tamada_testing::write_script;

use crate::cluster::{SHORT_TTL, TestCluster, Timing, clock, pg_bin, poll_for, signal, wait};
use crate::dcs::DcsKind;

/// Receives what the agent writes to the device.
struct Pipe(File);

impl Pipe {
    fn new(cluster: &TestCluster) -> Self {
        let path = cluster.base.join("watchdog");
        rustix::fs::mknodat(CWD, &path, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).expect("a free name");
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).expect("the file is writable");
        // Opened for writing too, so that there is no EOF when the agent exits.
        let nonblocking = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
        Self(File::options().read(true).write(true).custom_flags(nonblocking).open(path).expect("it was made"))
    }

    /// The bytes written since the last call.
    fn received(&mut self) -> String {
        let mut bytes = [0; 4096];
        match self.0.read(&mut bytes) {
            Ok(count) => String::from_utf8(bytes[..count].to_vec()).expect("the protocol is text"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                String::new()
            }
        }
    }

    fn wait_for(&mut self, what: &str, ending: &str) -> String {
        let mut all = String::new();
        wait(what, || {
            all.push_str(&self.received());
            all.ends_with(ending).then_some(())
        });
        all
    }
}

fn watchdog(mode: &str, cluster: &TestCluster, device: &str) -> String {
    let device = cluster.base.join(device).display().to_string();
    format!("watchdog: {{mode: {mode}, driver: testing, device: '{device}', safety_margin: -1}}")
}

/// One member, which is about to become the leader.
fn with_a_pipe(mode: &str) -> (TestCluster, Pipe) {
    let mut cluster = TestCluster::new(DcsKind::Etcd, 1);
    // With this `ttl`, the device's timeout ends before the lease does, which calls for an extra keepalive.
    cluster.set_timing(Timing { ttl: 5, ..SHORT_TTL });
    let pipe = Pipe::new(&cluster);
    cluster.write_configuration(0, &watchdog(mode, &cluster, "watchdog"));
    cluster.start_all();
    (cluster, pipe)
}

/// Timeout changes are allowed too, because a late keepalive shortens the timeout.
fn only_keepalives(received: &str) -> bool {
    let mut rests = received.lines().map(|line| line.trim_start_matches('1'));
    rests.all(|rest| rest.is_empty() || rest.starts_with("Ctimeout="))
}

#[test]
fn a_leader_keeps_it_alive_until_nothing_can_be_written() {
    let (mut cluster, mut pipe) = with_a_pipe("required");
    // The leader demotes itself after 3 s of its 4 s lease, and may be writable until 3.8 s.
    let started = pipe.wait_for("it is started when the lock is asked for", "1");
    assert!(started.strip_prefix("Ctimeout=3\n").is_some_and(only_keepalives), "{started}");
    cluster.wait_for_cluster(0);
    pipe.wait_for("each renewal sends a keepalive", "11");
    // A 3 s timeout would expire before that, so an extra keepalive comes when the next renewal is late.
    wait("an extra keepalive comes within the same lease", || {
        pipe.received();
        pipe.wait_for("the lease is renewed", "1");
        cluster.freeze_dcs_for(0);
        let frozen = clock();
        let mut is_extra = || !pipe.received().is_empty() && frozen.elapsed() > Duration::from_millis(300);
        let extra = poll_for(Duration::from_millis(1200), || is_extra().then_some(()));
        cluster.thaw_dcs_for(0);
        extra
    });

    let (output, code) = cluster.ctl(0, &["pause", "--wait"]);
    assert_eq!(code, Some(0), "{output}");
    let ended = pipe.wait_for("a pause stops it", "V");
    assert!(ended.strip_suffix('V').is_some_and(only_keepalives), "{ended}");
    cluster.ctl(0, &["resume", "--wait"]);
    // The timeout fits what is left of the current lease.
    assert!(pipe.wait_for("the end of the pause starts it", "1").starts_with("Ctimeout=3\n"));

    cluster.freeze_agent(0);
    pipe.received();
    wait("the guard stops PostgreSQL", || cluster.postmaster(0).is_none().then_some(()));
    assert_eq!(pipe.received(), "", "a frozen agent sends no keepalives");
    cluster.thaw_agent(0);
    cluster.wait_for_cluster(0);
    pipe.wait_for("a leader again", "11");

    assert_eq!(cluster.stop(0), Some(0));
    let last = pipe.received();
    assert!(last.ends_with('V'), "an agent that has stopped PostgreSQL stops the watchdog: {last}");
    assert!(cluster.log(0).contains("activated with 3 second timeout, timing slack 2 seconds"), "{}", cluster.log(0));
}

#[test]
#[ignore = "make test-all"]
fn automatic_mode_uses_an_available_device_until_switched_off() {
    let (cluster, mut pipe) = with_a_pipe("automatic");
    cluster.wait_for_cluster(0);
    pipe.wait_for("each renewal sends a keepalive", "11");
    cluster.write_configuration(0, &watchdog("off", &cluster, "watchdog"));
    signal(cluster.members[0].agent_pid().expect("it runs"), Signal::HUP);
    pipe.wait_for("a reload that switches it off stops it", "V");
}

#[test]
#[ignore = "make test-all"]
fn while_postgres_stops_it_is_kept_alive_until_no_client_is_left() {
    let (mut cluster, mut pipe) = with_a_pipe("required");
    cluster.wait_for_cluster(0);
    let mut psql = cluster.command(&pg_bin().join("psql"));
    psql.args(["-h", "127.0.0.1", "-p", &cluster.members[0].postgres.to_string(), "-U", "postgres"]);
    let mut client = psql.args(["-c", "select pg_sleep(600)"]).spawn().expect("it is installed");
    let served = "select pid from pg_stat_activity where query = 'select pg_sleep(600)'";
    let backend = wait("the client is served", || cluster.sql(0, served).ok()?.parse().ok());
    signal(backend, Signal::STOP);

    signal(cluster.members[0].agent_pid().expect("it runs"), Signal::TERM);
    wait("PostgreSQL stops", || cluster.log(0).contains("received fast shutdown request").then_some(()));
    pipe.received();
    let meanwhile = pipe.wait_for("keepalives continue while a client is connected", "111");
    assert!(only_keepalives(&meanwhile), "{meanwhile}");
    signal(backend, Signal::CONT);
    pipe.wait_for("the watchdog is disarmed after the last client", "V");
    assert_eq!(cluster.wait_for_exit(0), Some(0));
    client.wait().expect("the process is a child of the test");
}

#[test]
fn a_member_without_its_required_watchdog_is_not_promoted() {
    let mut cluster = TestCluster::with_short_ttl(DcsKind::Etcd, 2);
    cluster.start(1);
    cluster.wait_for_cluster(0);
    cluster.write_configuration(0, &watchdog("required", &cluster, "nowhere"));
    cluster.start(0);
    assert_eq!(cluster.wait_for_cluster(1), 1);
    assert_eq!(cluster.status(0).expect("it answers")["watchdog_failed"], true);
    let (output, _) = cluster.ctl(0, &["switchover", "--leader", "b", "--candidate", "a", "--force"]);
    assert!(output.contains("no good candidates have been found"), "{output}");
    assert!(cluster.log(1).contains("Member a is not watchdog capable"), "{}", cluster.log(1));

    let mut pipe = Pipe::new(&cluster);
    std::fs::rename(cluster.base.join("watchdog"), cluster.base.join("nowhere")).expect("the file is writable");
    wait("the agent finds the new device", || cluster.status(0)?["watchdog_failed"].is_null().then_some(()));
    cluster.kill_host(1);
    wait("it is promoted", || cluster.leader().filter(|at| *at == 0));
    pipe.wait_for("the new leader sends keepalives", "11");
}

/// The init script of a User-mode Linux machine that shares this host's files. An agent becomes leader and exits; a
/// second one becomes leader, and then all processes are frozen. Each step leaves a file. Perl loads the module because
/// `insmod` is not always installed, and `nowayout=0` is needed because this kernel defaults to 1.
const MACHINE: &str = r#"#!/bin/sh
export PATH=/usr/sbin:/usr/bin:/sbin:/bin
cd "${0%/*}" && mount -t proc proc /proc && ip link set lo up
mkdir -p /dev/shm && mount -t tmpfs shm /dev/shm
if [ -e first.log ]; then touch was-reset; echo o >/proc/sysrq-trigger; sleep 60; fi
module=@UML@/root/usr/lib/uml/modules/$(uname -r)/kernel/drivers/watchdog/softdog.ko
perl -e 'open F, "<", shift; $with = "nowayout=0"; exit syscall @FINIT_MODULE@, fileno F, $with, 0' $module || exit
chmod 666 /dev/watchdog1
lead() {
    setpriv --reuid $(stat -c %u .) --regid $(stat -c %g .) --clear-groups ./tamada run a.yml 2>$1.log &
    until grep -q 'the leader with the lock' $1.log; do sleep 0.1; done
}
lead first
kill $! && wait $!
sleep 15
touch outlived
lead second
sleep 15
touch frozen
kill -STOP -1
sleep 60
"#;

#[test]
#[ignore = "make chaos"]
fn a_kernel_resets_a_machine_only_if_its_leader_froze() {
    let Ok(uml) = std::env::var("TAMADA_TEST_UML") else {
        return tamada_testing::skip("needs User-mode Linux, which `make chaos` installs");
    };
    let mut cluster = TestCluster::new(DcsKind::Embedded { witnesses: 0 }, 1);
    cluster.start_all();
    cluster.wait_for_cluster(0);
    cluster.stop(0);

    cluster.write_configuration(0, "watchdog: {mode: required, device: /dev/watchdog1}");
    let machine = cluster.base.join("machine.sh");
    write_script(
        &machine,
        &MACHINE.replace("@UML@", &uml).replace("@FINIT_MODULE@", &libc::SYS_finit_module.to_string()),
    );
    let init = format!("init={}", machine.display());
    let arguments =
        ["mem=512M", "root=/dev/root", "rootfstype=hostfs", "rw", "quiet", "con=null", "con0=null,fd:2", &init, "--"];
    cluster.start_program(0, &Path::new(&uml).join("linux"), &arguments.map(AsRef::as_ref));
    let is_there = |step: &str| cluster.base.join(step).exists();
    wait("the machine is reset", || is_there("was-reset").then_some(()));
    assert!(is_there("outlived"), "an agent that has ended needs no watchdog");
    assert!(is_there("frozen"), "a healthy leader is not reset");
}
