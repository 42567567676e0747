//! The event queue. Events are ordered by time, then by insertion, and nothing else orders events in a simulation.

use crate::Moment;

/// Entries are moved often, so they are small and the events themselves stay in `slots`.
#[derive(Debug)]
pub struct Queue<T> {
    /// Sorted with the next entry last. Most insertions are near the end, and with a few hundred entries this beats a
    /// heap.
    order: Vec<Entry>,
    slots: Vec<Option<T>>,
    free: Vec<u32>,
    sequence: u32,
}

/// Time, unique sequence number and slot, packed into one integer, because comparing entries is the hottest operation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Entry(u128);

impl Entry {
    fn new(at: Moment, number: u32, slot: u32) -> Self {
        Self(u128::from(at.nanos()) << 64 | u128::from(number) << 32 | u128::from(slot))
    }

    fn at(self) -> Moment {
        Moment::from_nanos((self.0 >> 64) as u64)
    }

    fn slot(self) -> u32 {
        self.0 as u32
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { order: Vec::new(), slots: Vec::new(), free: Vec::new(), sequence: 0 }
    }
}

impl<T> Queue<T> {
    pub fn put(&mut self, at: Moment, item: T) {
        self.sequence += 1;
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            self.slots.len() as u32 - 1
        });
        self.slots[slot as usize] = Some(item);
        let entry = Entry::new(at, self.sequence, slot);
        let later = self.order.partition_point(|other| *other > entry);
        self.order.insert(later, entry);
    }

    pub fn next(&mut self) -> Option<(Moment, T)> {
        let entry = self.order.pop()?;
        self.free.push(entry.slot());
        let item = self.slots[entry.slot() as usize].take().expect("each entry has its own slot");
        Some((entry.at(), item))
    }

    pub fn len(&self) -> usize {
        self.order.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn pops_by_time_then_insertion_order() {
        let mut queue = Queue::default();
        let at = |seconds| Moment::new(Duration::from_secs(seconds));
        for (when, item) in [(at(2), "c"), (at(1), "a"), (at(2), "d"), (at(1), "b")] {
            queue.put(when, item);
        }
        let order: Vec<_> = std::iter::from_fn(|| queue.next()).map(|(_, item)| item).collect();
        assert_eq!(order, ["a", "b", "c", "d"]);
    }
}
