//! Changes an example in the ways that break readers: of binary formats by lengths, and of text by numbers and nesting.

use std::ops::Range;

use fastrand::Rng;
use tamada_fuzz::MAX_INPUT;

const NUMERALS: &[&str] = &[
    "0",
    "-1",
    "0.5",
    "1e19",
    "1e308",
    "1e999",
    "nan",
    "inf",
    "65536",
    "2147483648",
    "4294967295",
    "4294967296",
    "FFFFFFFF",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615",
    "18446744073709551616",
];
const CHARACTERS: &str = "\0\t\n\r \"#%&',-./:=?@[\\]{}é€😀";

pub fn one_of(examples: &[Vec<u8>], rng: &mut Rng) -> Vec<u8> {
    let mut input = examples[rng.usize(..examples.len())].clone();
    // Most inputs get one change, because a reader stops at the first error.
    for _ in 0..[1, 1, 1, 2, 2, 3, 6][rng.usize(..7)] {
        let other = &examples[rng.usize(..examples.len())];
        let (range, replacement) = change(&input, other, rng);
        input.splice(range, replacement);
        input.truncate(MAX_INPUT);
    }
    input
}

fn change(input: &[u8], other: &[u8], rng: &mut Rng) -> (Range<usize>, Vec<u8>) {
    let part = short_range(input, rng);
    let at = part.start;
    let overwrite = |bytes: Vec<u8>| (at..input.len().min(at + bytes.len()), bytes);
    match rng.u8(..12) {
        0 | 1 => overwrite(vec![input.get(at).unwrap_or(&0) ^ (1 << rng.u8(..8))]),
        2 => (at..at, vec![rng.u8(..)]),
        3 => (at..at, rng.choice(CHARACTERS.chars().collect::<Vec<_>>()).unwrap().to_string().into_bytes()),
        4 => (part, Vec::new()),
        5 => (at..input.len(), Vec::new()),
        6 => (part, other[short_range(other, rng)].to_vec()),
        7 => (at..input.len(), other[rng.usize(..=other.len())..].to_vec()),
        8 => (at..at, input[part].repeat(1 << rng.u8(..10))),
        9 => overwrite(integer(input.len() - at, rng)),
        10 => (at..input.len().min(at + 1), varint(boundary(64, input.len() - at, rng))),
        _ => (next_digits(input, at), NUMERALS[rng.usize(..NUMERALS.len())].into()),
    }
}

fn short_range(bytes: &[u8], rng: &mut Rng) -> Range<usize> {
    let start = rng.usize(..=bytes.len());
    let longest = 1 << rng.u8(..7);
    start..bytes.len().min(start + rng.usize(1..=longest))
}

/// A number near 0, near a limit of an integer with so many bits, or near the length of the rest of the input.
fn boundary(bits: usize, rest: usize, rng: &mut Rng) -> u64 {
    let near = [0, 1 << (bits - 1), 1 << rng.usize(..bits), rest as u64][rng.usize(..4)];
    u64::wrapping_add_signed(near, rng.i64(-1..=1))
}

fn integer(rest: usize, rng: &mut Rng) -> Vec<u8> {
    let width = 1 << rng.u8(..4);
    let mut bytes = boundary(8 * width, rest, rng).to_le_bytes()[..width].to_vec();
    if rng.bool() {
        bytes.reverse();
    }
    bytes
}

fn varint(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number, &mut bytes);
    bytes
}

fn next_digits(input: &[u8], from: usize) -> Range<usize> {
    let start = from + input[from..].iter().position(u8::is_ascii_digit).unwrap_or(0);
    start..start + input[start..].iter().take_while(|byte| byte.is_ascii_digit()).count()
}
