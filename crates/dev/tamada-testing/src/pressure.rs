//! How busy the machine is, which tells a starved test from a faulty product.

use std::fs;

/// One line with the load, and the percentage of the last 10 s, 60 s and 300 s in which some task waited for the
/// processors, for memory and for the disks.
pub fn pressure() -> String {
    let averages = |file: &str, skipped: usize| {
        let Ok(text) = fs::read_to_string(file) else { return "unknown".to_owned() };
        Vec::from_iter(text.split_whitespace().skip(skipped).take(3)).join(" ")
    };
    let [cpu, memory, io] = ["cpu", "memory", "io"].map(|name| averages(&format!("/proc/pressure/{name}"), 1));
    format!("the machine's load: {}; pressure on cpu: {cpu}; memory: {memory}; io: {io}", averages("/proc/loadavg", 0))
}

/// For the `drop` of a fixture, before it stops its processes.
pub fn print_pressure_if_failing() {
    if std::thread::panicking() {
        eprintln!("{}", pressure());
    }
}
