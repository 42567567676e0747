//! Records which members have which addresses, from the kernel's notifications.
//!
//! No removal is missed, however short. An overlap is seen only if it lasts until its notification has been read.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use crate::cluster::{TestCluster, wait};
use crate::testbed::machine::Machine;

/// Shows that a monitor has subscribed.
const MARKER: &str = "192.0.2.1";

pub struct Owners {
    record: Arc<Mutex<Record>>,
    monitors: Vec<Child>,
}

#[derive(Default)]
struct Record {
    holders: BTreeMap<String, BTreeSet<usize>>,
    removals: BTreeMap<String, usize>,
    shared: Vec<String>,
}

pub fn ip_output(machine: &Machine, arguments: &str) -> String {
    let mut ip = Command::new("ip");
    ip.args(arguments.split(' '));
    String::from_utf8(machine.run_blocking(move || ip.output()).expect("ip is installed").stdout).unwrap()
}

/// Whether the machine of this thread has the address now.
fn has(thread: i32, ip: &str) -> bool {
    let read = |file| std::fs::read_to_string(format!("/proc/self/task/{thread}/net/{file}")).unwrap_or_default();
    match ip.parse::<std::net::Ipv6Addr>() {
        Ok(ip) => read("if_inet6").contains(&format!("{:032x}", ip.to_bits())),
        Err(_) => read("fib_trie").contains(&format!("-- {ip}\n")),
    }
}

impl Owners {
    pub fn watch(cluster: &TestCluster) -> Self {
        let machines = || (0..cluster.members.len()).map(|member| cluster.testbed.machine(member));
        let threads: Vec<i32> = machines().map(Machine::thread_id).collect();
        let mut owners = Self { record: Arc::default(), monitors: Vec::new() };
        for (member, machine) in machines().enumerate() {
            let mut command = Command::new("ip");
            command.args(["-oneline", "monitor", "address"]).stdout(Stdio::piped());
            let mut monitor = machine.spawn(command).expect("ip is installed");
            let lines = BufReader::new(monitor.stdout.take().unwrap()).lines().map_while(Result::ok);
            let (record, threads) = (owners.record.clone(), threads.clone());
            std::thread::spawn(move || lines.for_each(|line| record.lock().unwrap().add(member, &line, &threads)));
            owners.monitors.push(monitor);
            wait("the monitor has subscribed", || {
                machine.ip(format!("address replace {MARKER}/32 dev lo"));
                owners.holders(MARKER).contains(&member).then_some(())
            });
            machine.ip(format!("address del {MARKER}/32 dev lo"));
        }
        owners
    }

    fn holders(&self, ip: &str) -> BTreeSet<usize> {
        self.record.lock().unwrap().holders.get(ip).cloned().unwrap_or_default()
    }

    /// Waits until only this member has the address, or none.
    pub fn wait_for(&self, ip: &str, owner: Option<usize>) {
        wait(&format!("{ip} is on {owner:?}"), || (self.holders(ip) == owner.into_iter().collect()).then_some(()));
    }

    pub fn wait_for_other(&self, ip: &str, former: usize) -> usize {
        wait(&format!("{ip} has left {former}"), || self.holders(ip).into_iter().find(|member| *member != former))
    }

    pub fn removals(&self, ip: &str) -> usize {
        self.record.lock().unwrap().removals.get(ip).copied().unwrap_or(0)
    }

    pub fn assert_never_shared(&self) {
        assert_eq!(self.record.lock().unwrap().shared, [""; 0]);
    }
}

impl Record {
    fn add(&mut self, member: usize, line: &str, threads: &[i32]) {
        let mut words = line.split_whitespace().skip_while(|word| !word.starts_with("inet")).skip(1);
        let Some((ip, _)) = words.next().and_then(|word| word.split_once('/')) else { return };
        if line.starts_with("Deleted") {
            self.holders.entry(ip.to_owned()).or_default().remove(&member);
            *self.removals.entry(ip.to_owned()).or_default() += 1;
            return;
        }
        self.holders.entry(ip.to_owned()).or_default().insert(member);
        // The monitors' lines arrive in no common order, so the kernels are asked whether the address is shared.
        let is_shared =
            |other: usize| other != member && [member, other, member].iter().all(|at| has(threads[*at], ip));
        if (0..threads.len()).any(is_shared) {
            self.shared.push(format!("member {member}: {line}"));
        }
    }
}

impl Drop for Owners {
    fn drop(&mut self) {
        for monitor in &mut self.monitors {
            // It ends with its machine at the latest.
            let _ = monitor.kill().and_then(|()| monitor.wait());
        }
    }
}
