//! Locks the guard's resident pages in memory, for users whose `RLIMIT_MEMLOCK` is too small for `mlockall`.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use rustix::io::Errno;
use tamada_os::protection::lockable_range;

/// Locks every page of this process that is resident now.
pub fn lock_resident() -> Result<(), Errno> {
    let maps = std::fs::read_to_string("/proc/self/maps").map_err(raw)?;
    let pages = File::open("/proc/self/pagemap").map_err(raw)?;
    maps.lines().filter_map(lockable_range).try_for_each(|range| lock_present(&pages, range))
}

fn raw(error: io::Error) -> Errno {
    error.raw_os_error().map_or(Errno::IO, Errno::from_raw_os_error)
}

fn lock_present(pages: &File, range: Range<usize>) -> Result<(), Errno> {
    let size = rustix::param::page_size();
    let mut entries = vec![[0u8; 8]; range.len() / size];
    pages.read_exact_at(entries.as_flattened_mut(), (range.start / size * 8) as u64).map_err(raw)?;
    for (page, entry) in range.step_by(size).zip(entries) {
        let is_present = u64::from_ne_bytes(entry) >> 63 == 1;
        if is_present {
            // SAFETY: the page was mapped a moment ago by this process's only thread; locking changes no content.
            unsafe { rustix::mm::mlock(page as *mut _, size)? };
        }
    }
    Ok(())
}
