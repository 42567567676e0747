//! The huge pages that a server can get on this host once the running one has stopped.

use std::fs;

use tamada_os::host::kilobytes;

pub(crate) struct Pool {
    pub page_kb: u64,
    /// The size that `vm.nr_hugepages` counts. It is 512 MB on arm64 with 64 kB pages.
    default_kb: u64,
    /// Those that no process has reserved, and those that the kernel may add.
    spare: u64,
    /// Those of the running server.
    pub held: u64,
}

impl Pool {
    /// Without a size, the kernel's default applies. A kernel without huge pages has an empty pool.
    pub fn read(page_kb: Option<u64>, postmaster: Option<i32>) -> Self {
        Self::of(page_kb, postmaster, |path| fs::read_to_string(path).unwrap_or_default())
    }

    fn of(page_kb: Option<u64>, postmaster: Option<i32>, read: impl Fn(&str) -> String) -> Self {
        let default_kb = kilobytes(&read("/proc/meminfo"), "Hugepagesize:").next().unwrap_or(2048);
        let page_kb = page_kb.unwrap_or(default_kb);
        let count = |name: &str| {
            let text = read(&counter_file(page_kb, name));
            text.trim().parse::<u64>().unwrap_or_default()
        };
        let mappings = postmaster.map(|pid| read(&format!("/proc/{pid}/smaps"))).unwrap_or_default();
        let mappings = kilobytes(&mappings, "Size:").zip(kilobytes(&mappings, "KernelPageSize:"));
        Self {
            page_kb,
            default_kb,
            spare: count("free").saturating_sub(count("resv"))
                + count("nr_overcommit").saturating_sub(count("surplus")),
            held: mappings.filter(|(_, page)| *page == page_kb).map(|(size, _)| size / page_kb).sum(),
        }
    }

    /// The end of a sentence about a server that needs more pages than it can get.
    pub fn shortage(&self, needed: u64) -> Option<String> {
        let available = self.spare + self.held;
        let lacking = needed.checked_sub(available).filter(|lacking| *lacking > 0)?;
        let setting = if self.page_kb == self.default_kb {
            "vm.nr_hugepages".to_owned()
        } else {
            counter_file(self.page_kb, "nr")
        };
        Some(format!(
            "needs {needed} huge pages of {} kB, and this host has {available} for it; raise {setting} by {lacking}",
            self.page_kb
        ))
    }
}

fn counter_file(page_kb: u64, name: &str) -> String {
    format!("/sys/kernel/mm/hugepages/hugepages-{page_kb}kB/{name}_hugepages")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_running_servers_pages_count_once_whether_or_not_it_has_touched_them() {
        let pool = Pool::of(None, Some(7), |path| {
            let text = match path.trim_start_matches("/sys/kernel/mm/hugepages/hugepages-2048kB/") {
                "/proc/meminfo" => "HugePages_Total:    4210\nHugepagesize:       2048 kB\n",
                "/proc/7/smaps" => "Size: 8192 kB\nKernelPageSize: 4 kB\nSize: 8611840 kB\nKernelPageSize: 2048 kB\n",
                "free_hugepages" => "1005\n",
                "resv_hugepages" => "1000\n",
                _ => "0\n",
            };
            text.to_owned()
        });
        assert_eq!(pool.shortage(4210), None);
        let shortage = "needs 4223 huge pages of 2048 kB, and this host has 4210 for it; raise vm.nr_hugepages by 13";
        assert_eq!(pool.shortage(4223).as_deref(), Some(shortage));
    }

    #[test]
    fn the_sysctl_is_advised_only_for_the_kernels_default_size() {
        let shortage = |page_kb| Pool::of(page_kb, None, |_| "Hugepagesize: 524288 kB\n".into()).shortage(3).unwrap();
        assert!(shortage(None).ends_with("of 524288 kB, and this host has 0 for it; raise vm.nr_hugepages by 3"));
        assert!(shortage(Some(2048)).ends_with("raise /sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages by 3"));
    }
}
