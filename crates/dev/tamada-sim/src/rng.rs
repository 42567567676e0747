//! The seeded random number generator: the simulator's only source of randomness.

use std::time::Duration;

/// SplitMix64. It is small and fast, and gives the same sequence on every platform and in every version.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Derives an independent generator for one component, so that draws in other components do not change its
    /// sequence.
    pub fn fork(&mut self, part: u64) -> Self {
        Self(self.next_u64() ^ part.wrapping_mul(0xd134_2543_de82_ef95))
    }

    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number in `0..max`, or 0 if `max` is 0.
    pub fn below(&mut self, max: u64) -> u64 {
        ((u128::from(self.next_u64()) * u128::from(max)) >> 64) as u64
    }

    /// True with probability `times / of`.
    pub fn ratio(&mut self, times: u64, of: u64) -> bool {
        self.below(of) < times
    }

    pub fn between(&mut self, min: Duration, max: Duration) -> Duration {
        let span = max.saturating_sub(min).as_nanos() as u64;
        min + Duration::from_nanos(self.below(span + 1))
    }

    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.below(from.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_gives_same_sequence() {
        let next_u64 = |seed| {
            let mut rng = Rng::new(seed);
            (0..8).map(|_| rng.below(1000)).collect::<Vec<_>>()
        };
        assert_eq!(next_u64(7), next_u64(7));
        assert_ne!(next_u64(7), next_u64(8));
    }

    #[test]
    fn values_cover_the_range_and_stay_inside_it() {
        let mut rng = Rng::new(1);
        let drawn: std::collections::BTreeSet<u64> = (0..200).map(|_| rng.below(5)).collect();
        assert_eq!(drawn, (0..5).collect());
        let (min, max) = (Duration::from_millis(3), Duration::from_millis(4));
        assert!((0..100).map(|_| rng.between(min, max)).all(|span| (min..=max).contains(&span)));
    }
}
