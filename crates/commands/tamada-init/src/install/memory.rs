//! Sizes PostgreSQL's memory for this host.
//!
//! The values go into the host's file, and not into the data directory, which a clone, a rewind or a restore brings
//! from another host.

use std::path::Path;

use tamada_os::host;
use tamada_process::control_group::ControlGroups;

use super::service::{Service, has_systemd, properties};
use crate::render::{CONFIG_DIR, MEMBER_FILE, MEMORY_BY_INSTALL};

const KEY: &str = "  default_parameters: {";

/// Replaces the line [`MEMORY_BY_INSTALL`]. An installed host keeps its values, also if its memory has changed. A member
/// in another directory than the packaged unit's may share the machine with others, and gets none.
pub fn complete(text: &str, config_dir: &str) -> String {
    let read = |path: &Path| crate::files::read_regular(path).ok();
    let sized = |process: &str, limits: &str| {
        let groups = ControlGroups::of(process).unwrap_or_default();
        Some(parameters(usable_bytes(host::memory()?, read, &groups, limits)))
    };
    let line = match read(&Path::new(config_dir).join(MEMBER_FILE)) {
        _ if text.contains("\n  default_parameters:") => None,
        Some(installed) => installed.lines().find(|line| line.starts_with(KEY)).map(str::to_owned),
        None if config_dir != CONFIG_DIR => None,
        // The limits of the operator's session are not those of the service.
        None if has_systemd() => sized("1", &unit_limits()),
        None => sized("self", ""),
    };
    text.replace(MEMORY_BY_INSTALL, line.as_deref().unwrap_or(MEMORY_BY_INSTALL))
}

/// `work_mem` is left out, because its total depends on the connections and their queries.
fn parameters(bytes: u64) -> String {
    let megabytes = bytes >> 20;
    format!(
        "{KEY}shared_buffers: {}MB, effective_cache_size: {}MB, maintenance_work_mem: {}MB}}",
        megabytes / 4,
        megabytes * 3 / 4,
        (megabytes / 16).clamp(1, 2048),
    )
}

/// One line for each limit. The unit has no control group before its first start.
fn unit_limits() -> String {
    let unit = Service::Agent.unit();
    [unit, properties(unit, "Slice").trim()].map(|unit| properties(unit, "MemoryMax,MemoryHigh")).concat()
}

/// The least of the machine's memory, `limits`, and those of the control groups and their ancestors.
fn usable_bytes(machine: u64, read: impl Fn(&Path) -> Option<String>, groups: &ControlGroups, limits: &str) -> u64 {
    let mut limits: Vec<String> = limits.lines().map(str::to_owned).collect();
    for (controllers, group) in groups.hierarchies() {
        let (root, files): (_, &[&str]) = match controllers {
            "" => ("/sys/fs/cgroup", &["memory.max", "memory.high"]),
            "memory" => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"]),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            limits.extend(files.iter().filter_map(|file| read(&Path::new(root).join(group).join(file))));
        }
    }
    limits.iter().filter_map(|limit| limit.trim().parse().ok()).fold(machine, u64::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        let usable = |groups: &str, limits: &str| {
            let files = [
                ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
                ("/sys/fs/cgroup/a/memory.max", "4000\n"),
                ("/sys/fs/cgroup/large/memory.max", "9000\n"),
                ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "3000\n"),
            ];
            let read = |path: &Path| Some(files.iter().find(|(name, _)| Path::new(name) == path)?.1.to_owned());
            usable_bytes(8192, read, &ControlGroups(groups.to_owned()), limits)
        };
        let groups = ["", "0::/large", "0::/a/b", "5:cpu:/a\n4:memory:/docker/outside\n0::/"];
        assert_eq!(groups.map(|groups| usable(groups, "")), [8192, 8192, 4000, 3000]);
        assert_eq!(usable("0::/a/b", "infinity\n2000\n"), 2000);
    }

    #[test]
    fn a_shared_machine_gets_no_values_and_an_installed_host_keeps_its_own() {
        let directory = std::env::temp_dir().join(format!("tamada-memory-{}", std::process::id()));
        let completed = || complete(MEMORY_BY_INSTALL, directory.to_str().unwrap());
        assert_eq!(completed(), MEMORY_BY_INSTALL);
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join(MEMBER_FILE), parameters(64 << 30)).unwrap();
        assert!(completed().ends_with("16384MB, effective_cache_size: 49152MB, maintenance_work_mem: 2048MB}"));
        std::fs::remove_dir_all(&directory).unwrap();
    }
}
