//! What must hold for any input of each reader that Tamada has: no panic, no hang, bounded memory, and what Tamada
//! writes reads back equal.
//!
//! `make fuzz` gives these targets to libFuzzer, and `make test` runs them on seeded mutations of their examples.

mod memory;
pub mod peers;
pub mod texts;

pub const KIB: usize = 1 << 10;
pub const MIB: usize = 1 << 20;

pub struct Target {
    /// The same as its file in `fuzz/fuzz_targets`.
    pub name: &'static str,
    /// Gives the input to the reader, and panics if a property does not hold.
    pub check: fn(&[u8]),
    /// Valid inputs, from Tamada's own writers and tests.
    pub examples: fn() -> Vec<Vec<u8>>,
    /// The most bytes that `check` may hold at once, for an input of at most [`MAX_INPUT`].
    pub memory_limit: usize,
}

/// The longest input that is tried.
pub const MAX_INPUT: usize = 64 * KIB;

impl Target {
    pub fn run(&self, input: &[u8]) {
        let peak = memory::peak_during(|| (self.check)(input));
        assert!(peak <= self.memory_limit, "{} took {peak} bytes for an input of {}", self.name, input.len());
    }
}

pub fn targets() -> impl Iterator<Item = &'static Target> {
    peers::TARGETS.iter().chain(texts::TARGETS).copied()
}

pub fn target(name: &str) -> &'static Target {
    targets().find(|target| target.name == name).unwrap_or_else(|| panic!("there is no target {name}"))
}
