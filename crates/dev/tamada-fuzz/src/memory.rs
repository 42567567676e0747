//! Measures how much memory the current thread holds. libFuzzer's own limit sees only pages that were touched, so it
//! misses a buffer that is reserved for a length that a peer announced.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

thread_local! {
    /// Negative if the thread has freed what another one allocated.
    static HELD: Cell<isize> = const { Cell::new(0) };
    static PEAK: Cell<isize> = const { Cell::new(0) };
}

/// Measurements may be nested.
pub fn peak_during(work: impl FnOnce()) -> usize {
    let before = HELD.get();
    let outer_peak = PEAK.replace(before);
    work();
    let peak = PEAK.get();
    PEAK.set(peak.max(outer_peak));
    peak.abs_diff(before)
}

fn count(change: isize) {
    HELD.set(HELD.get().saturating_add(change));
    PEAK.set(PEAK.get().max(HELD.get()));
}

struct Counting;

#[global_allocator]
static ALLOCATOR: Counting = Counting;

// SAFETY: every call goes to the system's allocator unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size().cast_signed());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size.cast_signed() - layout.size().cast_signed());
        unsafe { System.realloc(pointer, layout, new_size) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        count(-layout.size().cast_signed());
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    #[test]
    fn an_inner_measurement_keeps_the_outer_peak() {
        let reserve = |bytes| drop(black_box(Vec::<u8>::with_capacity(bytes)));
        let outer = peak_during(|| {
            reserve(100);
            assert_eq!(peak_during(|| reserve(10)), 10);
        });
        assert_eq!(outer, 100);
    }

    #[test]
    fn reserved_memory_counts_and_freed_memory_does_not() {
        let peak = peak_during(|| (0..3).for_each(|_| drop(black_box(Vec::<u8>::with_capacity(1 << 30)))));
        assert_eq!(peak, 1 << 30);
    }
}
