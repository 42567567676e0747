//! Tunes glibc's allocator for a small resident set.
//!
//! By default glibc creates an arena per thread, and raises its thresholds whenever a large buffer is freed. Both help
//! programs that allocate heavily. The agent has a few mostly idle threads, on a host whose memory PostgreSQL needs.

/// Must be called before any thread is started, because existing arenas are never freed.
#[cfg(target_env = "gnu")]
pub fn tune_allocator() {
    const KIB: i32 = 1024;
    /// Setting the thresholds also stops glibc from raising them.
    const TUNING: [(i32, i32); 4] = [
        (libc::M_ARENA_MAX, 1),
        (libc::M_MMAP_THRESHOLD, 128 * KIB),
        (libc::M_TRIM_THRESHOLD, 128 * KIB),
        (libc::M_TOP_PAD, 32 * KIB),
    ];
    for (what, value) in TUNING {
        // SAFETY: takes two integers, and only this thread exists. If the call fails, the default applies.
        unsafe { libc::mallopt(what, value) };
    }
}

/// Other C libraries need no tuning.
#[cfg(not(target_env = "gnu"))]
pub fn tune_allocator() {}
