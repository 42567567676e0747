//! Reads a configuration file: YAML, JSON, TOML or `NAME=value` lines.
//!
//! No error quotes the file, because any part of it may be a password.

use std::io::{self, Read};
use std::path::Path;

use serde_json::{Map, Value};
use tamada_config::yaml::{self, Loaded};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::keys::{Key, Kind, VIPS};
use super::report::Report;
use super::source::{Origin, Setting};

/// Each entry gets its own copy of the other settings.
const MAX_VIPS: usize = 256;

#[derive(Default)]
pub struct FileSettings {
    pub top_level: Vec<Setting>,
    /// The entries of `vips`, each with its line.
    pub vips: Vec<(usize, Vec<Setting>)>,
}

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] yaml::ReadError),
    #[error("is not valid YAML or JSON: {0}")]
    Yaml(#[from] yaml::YamlError),
    #[error("is not valid at line {line}: {problem}")]
    Line { line: usize, problem: String },
}

fn invalid(line: usize, problem: impl Into<String>) -> FileError {
    FileError::Line { line, problem: problem.into() }
}

pub fn read(path: &Path, file: io::Result<impl Read>, report: &mut Report) -> Result<FileSettings, FileError> {
    let text = yaml::read_text(file.map_err(yaml::ReadError::Io)?)?;
    let text = text.trim_start_matches('\u{feff}');
    let suffix = path.extension().and_then(|suffix| suffix.to_str()).map(str::to_lowercase);
    let loaded = match suffix.as_deref() {
        Some("toml" | "hcl" | "tfvars") => from_toml(text)?,
        Some("env" | "dotenv" | "ini") => from_lines(text)?,
        // `/etc/default/vip-manager` and `vip.conf` do not announce their format, and may be copied to `vip.yml`.
        Some(_) | None if starts_with_assignment(text) => from_lines(text)?,
        Some(_) | None => from_yaml(text)?,
    };
    for (name, line) in &loaded.duplicates {
        let name = tamada_config::printable_key(name);
        report.warn(format!("{name} ({}, line {line}) is ignored, because it is set again below", path.display()));
    }
    Document { path, loaded: &loaded }.settings()
}

struct Document<'a> {
    path: &'a Path,
    loaded: &'a Loaded,
}

impl Document<'_> {
    fn settings(&self) -> Result<FileSettings, FileError> {
        let mut settings = FileSettings::default();
        let entries = match &self.loaded.value {
            Value::Null => return Ok(settings),
            Value::Object(entries) => entries,
            _ => return Err(invalid(1, "expected settings such as \"ip: 10.0.0.10\"")),
        };
        for (name, value) in entries {
            match value {
                _ if !name.eq_ignore_ascii_case(VIPS) => settings.top_level.push(self.setting(name, name, value)?),
                Value::Null => {}
                Value::Array(list) if list.len() > MAX_VIPS => {
                    return Err(invalid(
                        self.line(name),
                        format!("vips has {} entries; the limit is {MAX_VIPS}", list.len()),
                    ));
                }
                Value::Array(list) => {
                    for (index, entry) in list.iter().enumerate() {
                        settings.vips.push(self.entry(&format!("{name}.{index}"), entry)?);
                    }
                }
                _ => return Err(invalid(self.line(name), "vips must be a list")),
            }
        }
        Ok(settings)
    }

    fn entry(&self, at: &str, entry: &Value) -> Result<(usize, Vec<Setting>), FileError> {
        let line = self.line(at);
        let entries = entry.as_object().ok_or_else(|| invalid(line, "an entry of vips must have keys such as ip"))?;
        let settings = entries.iter().map(|(name, value)| self.setting(&format!("{at}.{name}"), name, value));
        Ok((line, settings.collect::<Result<_, _>>()?))
    }

    fn setting(&self, at: &str, name: &str, value: &Value) -> Result<Setting, FileError> {
        let line = self.line(at);
        let origin = Origin::File { path: self.path.to_owned(), line };
        let mut setting = Setting { name: name.to_owned(), value: String::new(), origin };
        let Some(key) = Key::named(setting.bare_name()) else { return Ok(setting) };
        let text = match value {
            Value::Array(items) if key.kind == Kind::List => {
                items.iter().map(scalar).collect::<Option<Vec<_>>>().map(|items| items.join(","))
            }
            _ => scalar(value),
        };
        let expected = if key.kind == Kind::List { "a list of addresses" } else { "a single value" };
        setting.value = text.ok_or_else(|| invalid(line, format!("{} must be {expected}", key.name)))?;
        Ok(setting)
    }

    fn line(&self, at: &str) -> usize {
        self.loaded.lines.get(at).copied().unwrap_or(1)
    }
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::Null => Some(String::new()),
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Array(_) | Value::Object(_) => None,
    }
}

/// YAML 1.1 reads the password `0123` as 83, the name `no` as false, and some IPv6 addresses as numbers in base 60.
/// Such values are taken as they were written.
fn from_yaml(text: &str) -> Result<Loaded, FileError> {
    let mut loaded = yaml::load(text)?;
    let lines: Vec<&str> = text.lines().collect();
    for (path, line) in &loaded.lines {
        let Some(value) = loaded.value.pointer_mut(&format!("/{}", path.replace('.', "/"))) else { continue };
        if !value.is_boolean() && !value.is_number() {
            continue;
        }
        let key = format!("{}:", path.rsplit('.').next().unwrap_or_default());
        let after_key = lines.get(line - 1).and_then(|line| line.split_once(&key));
        let written = after_key.and_then(|(_, rest)| rest.trim_start().split([' ', '\t', ',', '}']).next());
        let is_literal = |written: &&str| !written.contains('&') && yaml::parse(written).as_ref() == Ok(&*value);
        if let Some(written) = written.filter(is_literal) {
            *value = written.into();
        }
    }
    Ok(loaded)
}

fn from_toml(text: &str) -> Result<Loaded, FileError> {
    let line_ends: Vec<usize> = text.match_indices('\n').map(|(offset, _)| offset).collect();
    let line_at = |offset: usize| 1 + line_ends.partition_point(|end| *end < offset);
    let table = DeTable::parse(text)
        .map_err(|error| invalid(line_at(error.span().map_or(0, |span| span.start)), error.message()))?
        .into_inner();
    // Only settings get a line: a path for every item of a list would repeat a long key without bounds.
    let mut loaded = Loaded::default();
    let mut note_line =
        |path: String, value: &Spanned<DeValue<'_>>| loaded.lines.insert(path, line_at(value.span().start));
    for (name, value) in &table {
        note_line(name.get_ref().to_string(), value);
        let vips = value.get_ref().as_array().filter(|_| name.get_ref().eq_ignore_ascii_case(VIPS));
        for (index, entry) in vips.into_iter().flatten().enumerate() {
            note_line(format!("{}.{index}", name.get_ref()), entry);
            for (key, value) in entry.get_ref().as_table().into_iter().flatten() {
                note_line(format!("{}.{index}.{}", name.get_ref(), key.get_ref()), value);
            }
        }
    }
    Ok(Loaded { value: toml_value(&DeValue::Table(table)), ..loaded })
}

/// The parser limits the depth of nesting, and so that of this recursion.
fn toml_value(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => text.to_string().into(),
        DeValue::Integer(number) => number.to_string().into(),
        DeValue::Float(number) => number.to_string().into(),
        DeValue::Boolean(truth) => truth.to_string().into(),
        DeValue::Datetime(time) => time.to_string().into(),
        DeValue::Array(items) => items.iter().map(|item| toml_value(item.get_ref())).collect(),
        DeValue::Table(entries) => {
            entries.iter().map(|(name, value)| (name.get_ref().to_string(), toml_value(value.get_ref()))).collect()
        }
    }
}

/// The lines that are neither empty, comments nor section headers, with their numbers.
fn statements(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with(['#', ';', '[']))
}

fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    let is_name = name.trim().chars().all(|c| c.is_ascii_alphanumeric() || ['_', '-', '.'].contains(&c));
    is_name.then_some((name.trim(), value.trim()))
}

fn starts_with_assignment(text: &str) -> bool {
    statements(text).next().is_some_and(|(_, line)| assignment(line).is_some())
}

fn from_lines(text: &str) -> Result<Loaded, FileError> {
    let (mut loaded, mut entries) = (Loaded::default(), Map::new());
    for (number, line) in statements(text) {
        let (name, value) = assignment(line).ok_or_else(|| invalid(number, "expected NAME=value"))?;
        let value = unquote(value).ok_or_else(|| invalid(number, "the value must end with its closing quote"))?;
        entries.insert(name.to_owned(), value.into());
        let earlier = loaded.lines.insert(name.to_owned(), number);
        loaded.duplicates.extend(earlier.map(|earlier| (name.to_owned(), earlier)));
    }
    Ok(Loaded { value: entries.into(), ..loaded })
}

/// One word of a shell, without the comment after it. Variables are not expanded.
fn unquote(value: &str) -> Option<String> {
    let Some(quote) = value.chars().next().filter(|first| ['"', '\''].contains(first)) else {
        let end = [" #", "\t#"].iter().filter_map(|comment| value.find(comment)).min().unwrap_or(value.len());
        return Some(value[..end].trim_end().to_owned());
    };
    let (mut text, mut rest) = (String::new(), value[1..].chars());
    loop {
        match rest.next()? {
            c if c == quote => break,
            '\\' if quote == '"' && rest.as_str().starts_with(['"', '\\', '$', '`']) => text.extend(rest.next()),
            c => text.push(c),
        }
    }
    let after = rest.as_str().trim_start();
    (after.is_empty() || after.starts_with('#')).then_some(text)
}
