//! The readers of configuration, DCS values, files and the output of other programs.
//!
//! Each target has several readers, of which the first byte of the input chooses one.

mod cluster_records;
mod configuration;
mod connection_string;
mod dcs_replies;
mod dcs_values;
mod declared_state;
mod ha_cycle;
mod init_record;
mod markers;
mod pg_hba;
mod timeline_history;
mod tool_output;
mod upgrade_manifest;

use std::fmt::Debug;

use crate::Target;

macro_rules! targets {
    ($($name:ident),*) => {
        &[$(&Target {
            name: stringify!($name),
            check: |input| choose($name::READERS, input),
            examples: || examples($name::READERS),
            memory_limit: $name::MEMORY_LIMIT,
        }),*]
    };
}

pub const TARGETS: &[&Target] = targets![
    dcs_values,
    configuration,
    connection_string,
    pg_hba,
    timeline_history,
    upgrade_manifest,
    tool_output,
    dcs_replies,
    markers,
    init_record,
    declared_state
];

/// A function that checks the properties and returns whether the input was accepted, and inputs that it accepts.
enum Reader {
    /// Invalid UTF-8 is replaced.
    Text(fn(&str) -> bool, fn() -> Vec<String>),
    Bytes(fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>),
}

impl Reader {
    fn accepts(&self, input: &[u8]) -> bool {
        match self {
            Reader::Text(read, _) => read(&String::from_utf8_lossy(input)),
            Reader::Bytes(read, _) => read(input),
        }
    }

    fn examples(&self) -> Vec<Vec<u8>> {
        match self {
            Reader::Text(_, examples) => examples().into_iter().map(String::into_bytes).collect(),
            Reader::Bytes(_, examples) => examples(),
        }
    }
}

fn choose(readers: &[Reader], input: &[u8]) {
    if let Some((choice, input)) = input.split_first() {
        readers[usize::from(*choice) % readers.len()].accepts(input);
    }
}

/// Panics unless each example is accepted, because mutations of a refused one would reach little.
fn examples(readers: &[Reader]) -> Vec<Vec<u8>> {
    let mut inputs = Vec::new();
    for (choice, reader) in (0..).zip(readers) {
        for example in reader.examples() {
            assert!(reader.accepts(&example), "reader {choice} refuses b\"{}\"", example.escape_ascii());
            inputs.push([&[choice], example.as_slice()].concat());
        }
    }
    inputs
}

fn owned(examples: &[&str]) -> Vec<String> {
    examples.iter().map(|example| (*example).to_owned()).collect()
}

/// If the input is accepted, its value must be read again from what is written for it.
#[track_caller]
fn reads_back<T: PartialEq + Debug>(
    input: &str,
    read: impl Fn(&str) -> Option<T>,
    write: impl Fn(&T) -> String,
) -> bool {
    let Some(value) = read(input) else { return false };
    let written = write(&value);
    assert_eq!(read(&written), Some(value), "written as {written}");
    true
}

/// What may be left of a text that was cut off: each of the last 16 lengths, and up to 16 others.
fn beginnings(text: &str) -> impl Iterator<Item = &str> {
    let tail = text.len().saturating_sub(16);
    (0..tail).step_by(tail / 16 + 1).chain(tail..text.len()).filter_map(|length| text.get(..length))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    #[test]
    fn one_part_of_a_configuration_does_not_multiply_another() {
        let voters: Vec<u32> = (0..6000).collect();
        let methods = json!({"create_replica_methods": "a ".repeat(2000), "a": {"b": voters}});
        for (name, choice, text) in [
            ("dcs_values", 0, format!("config {}", json!({"voter_sites": {"s".repeat(30_000): voters}}))),
            ("configuration", 3, json!({"postgresql": methods}).to_string()),
            ("configuration", 0, format!(r#"[&a "{}", {}]"#, r"\0".repeat(14_000), "*a,".repeat(1000))),
        ] {
            crate::target(name).run(&[&[choice], text.as_bytes()].concat());
        }
    }
}
