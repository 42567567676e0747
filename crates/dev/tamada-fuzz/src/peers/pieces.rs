//! An input that holds several messages. They are separated by a marker, so that a mutation may change their lengths.

const MARKER: &[u8] = b"\xff|\xfe|";

pub fn split(input: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let input = rest?;
        let end = input.windows(MARKER.len()).position(|window| window == MARKER);
        rest = end.map(|end| &input[end + MARKER.len()..]);
        Some(&input[..end.unwrap_or(input.len())])
    })
}

pub fn join(pieces: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    pieces.into_iter().collect::<Vec<_>>().join(MARKER)
}

/// A piece whose first byte says what the rest is.
pub fn tagged(tag: u8, rest: impl AsRef<[u8]>) -> Vec<u8> {
    [&[tag], rest.as_ref()].concat()
}
