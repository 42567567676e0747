//! Reads the text of a YAML file: UTF-8, or UTF-16 with a byte order mark.

use std::io::{self, Read};

use super::limits::{Budget, Limit, MAX_SIZE};

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
    #[error(transparent)]
    Limit(#[from] Limit),
    #[error("is not UTF-8 text (line {line}); save it as UTF-8")]
    NotUtf8 { line: usize },
    #[error("starts like UTF-16 text, but is not; save it as UTF-8")]
    NotUtf16,
}

/// Reads no more than the size limit, however long the input is.
pub fn read_text(input: impl Read) -> Result<String, ReadError> {
    Budget::default().read_text(input)
}

impl Budget {
    /// Like [`read_text`], for one of several files to which the size limit applies together.
    pub fn read_text(&mut self, input: impl Read) -> Result<String, ReadError> {
        let mut bytes = Vec::new();
        input.take(MAX_SIZE as u64 + 1).read_to_end(&mut bytes)?;
        self.add_read(bytes.len())?;
        decode(bytes)
    }
}

fn decode(bytes: Vec<u8>) -> Result<String, ReadError> {
    match bytes.as_slice() {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => String::from_utf8(bytes).map_err(|error| {
            let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
            ReadError::NotUtf8 { line: valid.split(|byte| *byte == b'\n').count() }
        }),
    }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, ReadError> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return Err(ReadError::NotUtf16) };
    char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<_, _>>().map_err(|_| ReadError::NotUtf16)
}
