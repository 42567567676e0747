//! Finds the known name that a misspelt one was meant to be.

use strsim::osa_distance;

/// Longer than any known name; bounds the cost of a comparison.
const MAX_LENGTH: usize = 100;

fn normalized(name: &str) -> String {
    name.chars().take(MAX_LENGTH).filter(|c| !['_', '-'].contains(c)).flat_map(char::to_lowercase).collect()
}

fn closest<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Option<(&'k str, usize)> {
    let distances = known.into_iter().map(|known| (known, osa_distance(name, &normalized(known))));
    distances.min_by_key(|(_, distance)| *distance)
}

/// The closest known name, unless more than about a third of the letters differ.
pub fn nearest<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let name = normalized(name);
    let (known, distance) = closest(&name, known)?;
    (distance <= name.len().max(known.len()).div_ceil(3)).then_some(known)
}

/// Stricter than [`nearest`], because custom tags are allowed: `async` is not a misspelt `nosync`.
pub fn misspelt_tag<'k>(tag: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let tag = normalized(tag);
    let (known, distance) = closest(&tag, known.into_iter().filter(|known| known.len().abs_diff(tag.len()) <= 3))?;
    (distance <= if known.len() < 10 { 1 } else { 2 }).then_some(known)
}
