//! This host's name and memory, as the kernel reports them.

use std::fs;

pub fn name() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}

/// The machine's memory in bytes. A control group may allow less.
pub fn memory() -> Option<u64> {
    Some(kilobytes(&fs::read_to_string("/proc/meminfo").ok()?, "MemTotal:").next()? << 10)
}

/// The numbers in lines such as `Size:   2048 kB`, which `/proc/meminfo` and `/proc/<pid>/smaps` have.
pub fn kilobytes<'t>(text: &'t str, label: &'t str) -> impl Iterator<Item = u64> + 't {
    text.lines().filter_map(move |line| line.strip_prefix(label)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_has_no_line_end() {
        assert!(name().is_some_and(|name| !name.is_empty() && !name.ends_with('\n')));
    }

    #[test]
    fn memory_is_counted_in_bytes() {
        assert!(kilobytes("MemTotal:       8 kB\nMemFree: 1 kB\n", "MemTotal:").eq([8]));
        assert!(memory().is_some_and(|bytes| bytes > 256 << 20 && bytes % 1024 == 0));
    }
}
