//! Parses YAML into a value, and records the line of each key.
//!
//! No error quotes the input, because any part of it may be a password.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use serde_json::{Map, Value};
use tamada_model::document::scalar_text;

use super::events::{CORE_TAG_PREFIX, Event, Position, Problem, YamlError};
use super::libyaml::Yaml11;
use super::limits::{Budget, Limit, MAX_DEPTH, Usage};
use super::scalar::{self, ScalarType};
use crate::path::join;

/// A document, and the line on which each dotted path was written.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Loaded {
    pub value: Value,
    pub lines: BTreeMap<String, usize>,
    /// Keys that a mapping has twice, with the line of the occurrence that is ignored.
    pub duplicates: BTreeMap<String, usize>,
}

/// The one document in the text; an empty text is `null`.
pub fn load(text: &str) -> Result<Loaded, YamlError> {
    load_within(text, &mut Budget::default())
}

/// The value alone.
pub fn parse(text: &str) -> Result<Value, YamlError> {
    load(text).map(|loaded| loaded.value)
}

/// Like [`load`], for one of several texts to which the limits apply together.
pub fn load_within(text: &str, budget: &mut Budget) -> Result<Loaded, YamlError> {
    budget.add_text(text).map_err(|limit| Position { line: 1, column: 1 }.error(limit))?;
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    refuse_control_characters(text)?;
    let mut loaded = Loaded::default();
    if let Some(root) = compose(text, &mut budget.parsed)? {
        loaded.value = root.expand("", &mut loaded, &mut budget.expanded)?;
    }
    Ok(loaded)
}

/// libyaml refuses them too, but gives no line.
fn refuse_control_characters(text: &str) -> Result<(), YamlError> {
    let is_refused = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r' | '\u{85}');
    let Some((before, rest)) = text.find(is_refused).map(|at| text.split_at(at)) else { return Ok(()) };
    let last_line = before.rsplit('\n').next().unwrap_or_default();
    let at = Position { line: before.split('\n').count(), column: last_line.chars().count() + 1 };
    Err(at.error(match rest.starts_with('\0') {
        true => "found a NUL byte: the file is damaged, or is UTF-16 without a byte order mark",
        false => "found a control character; remove it, or write it as an escape in double quotes",
    }))
}

/// PyYAML reads `{a:[1]}` as `{a: [1]}`, and libyaml refuses it, so the space is added and the text parsed again. Each
/// attempt counts towards the limits.
fn compose(text: &str, usage: &mut Usage) -> Result<Option<Rc<Node>>, YamlError> {
    let mut text = text.to_owned();
    loop {
        let mut composer = Composer::new(Yaml11::new(&text), usage);
        let result = composer.document();
        let Err(error @ YamlError { problem: Problem::Syntax(_), .. }) = &result else { return result };
        let Some(offset) = composer.events.missing_space() else { return result };
        composer.count(text.len(), Position { line: error.line, column: error.column })?;
        drop(composer);
        text.insert(offset, ' ');
    }
}

/// A part of the document, shared by its aliases.
struct Node {
    at: Position,
    /// Levels of nesting below this node, through aliases too.
    height: usize,
    content: Content,
}

enum Content {
    Scalar(Value),
    List(Vec<Rc<Node>>),
    Mapping(Vec<Entry>),
}

#[derive(Clone)]
struct Entry {
    key: Rc<str>,
    line: usize,
    /// The line of an earlier entry with the same key.
    replaces: Option<usize>,
    node: Rc<Node>,
}

impl Content {
    fn height(&self) -> usize {
        match self {
            Content::Scalar(_) => 0,
            Content::List(items) => 1 + items.iter().map(|item| item.height).max().unwrap_or(0),
            Content::Mapping(entries) => 1 + entries.iter().map(|entry| entry.node.height).max().unwrap_or(0),
        }
    }

    fn text_length(&self) -> usize {
        match self {
            Content::Scalar(value) => value.as_str().map_or(0, str::len),
            Content::List(_) | Content::Mapping(_) => 0,
        }
    }
}

impl Node {
    fn expand(&self, path: &str, loaded: &mut Loaded, usage: &mut Usage) -> Result<Value, YamlError> {
        usage.add_value(path.len() + self.content.text_length()).map_err(|limit| self.at.error(limit))?;
        match &self.content {
            Content::Scalar(value) => Ok(value.clone()),
            Content::List(items) => {
                let mut list = Vec::with_capacity(items.len());
                for (index, item) in items.iter().enumerate() {
                    let path = join(path, &index.to_string());
                    list.push(item.expand(&path, loaded, usage)?);
                    loaded.lines.insert(path, item.at.line);
                }
                Ok(Value::Array(list))
            }
            Content::Mapping(entries) => {
                let mut map = Map::with_capacity(entries.len());
                for Entry { key, line, replaces, node } in entries {
                    let path = join(path, key);
                    map.insert(key.to_string(), node.expand(&path, loaded, usage)?);
                    loaded.duplicates.extend(replaces.map(|earlier| (path.clone(), earlier)));
                    loaded.lines.insert(path, *line);
                }
                Ok(Value::Object(map))
            }
        }
    }
}

struct Composer<'a> {
    events: Yaml11<'a>,
    anchors: HashMap<String, Rc<Node>>,
    usage: &'a mut Usage,
}

impl<'a> Composer<'a> {
    fn new(events: Yaml11<'a>, usage: &'a mut Usage) -> Self {
        Self { events, anchors: HashMap::new(), usage }
    }

    fn count(&mut self, bytes: usize, at: Position) -> Result<(), YamlError> {
        self.usage.add_value(bytes).map_err(|limit| at.error(limit))
    }

    fn document(&mut self) -> Result<Option<Rc<Node>>, YamlError> {
        let (Event::DocumentStart, _) = self.events.next_event()? else { return Ok(None) };
        let first = self.events.next_event()?;
        let root = self.node(first, 0)?;
        match self.events.next_event()? {
            (Event::StreamEnd, _) => Ok(Some(root)),
            (_, at) => Err(at.error("expected a single document, but found another one")),
        }
    }

    fn node(&mut self, (event, at): (Event, Position), depth: usize) -> Result<Rc<Node>, YamlError> {
        if depth > MAX_DEPTH {
            return Err(at.error(Limit::Depth));
        }
        let (anchor, content) = match event {
            Event::Alias(anchor) => {
                let undefined = "found an undefined alias; put a value that starts with * in quotes";
                return self.anchors.get(&anchor).cloned().ok_or_else(|| at.error(undefined));
            }
            Event::Scalar { text, plain, anchor, tag } => {
                let value = scalar_value(text, plain, tag.as_deref()).map_err(|problem| at.error(problem))?;
                (anchor, Content::Scalar(value))
            }
            Event::SequenceStart(anchor) => (anchor, Content::List(self.list(depth)?)),
            Event::MappingStart(anchor) => (anchor, Content::Mapping(self.mapping(depth)?)),
            Event::End | Event::DocumentStart | Event::StreamEnd => return Err(at.error("expected a value")),
        };
        let node = Rc::new(Node { at, height: content.height(), content });
        if node.height > MAX_DEPTH {
            return Err(at.error(Limit::Depth));
        }
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn list(&mut self, depth: usize) -> Result<Vec<Rc<Node>>, YamlError> {
        let mut items = Vec::new();
        loop {
            let (event, at) = self.events.next_event()?;
            if let Event::End = event {
                return Ok(items);
            }
            self.count(0, at)?;
            items.push(self.node((event, at), depth + 1)?);
        }
    }

    /// Merged mappings come first, so that the mapping's own keys replace theirs.
    fn mapping(&mut self, depth: usize) -> Result<Vec<Entry>, YamlError> {
        let (mut merged, mut own) = (Vec::new(), Vec::new());
        loop {
            let (event, at) = self.events.next_event()?;
            if let Event::End = event {
                merged.extend(unique(own, |earlier, later| Entry { replaces: Some(earlier.line), ..later }));
                return Ok(unique(merged, |_, later| later));
            }
            let is_merge = matches!(&event, Event::Scalar { text, plain: true, tag: None, .. }
                if scalar::scalar_type(text) == ScalarType::Merge);
            let key = self.node((event, at), depth + 1)?;
            self.count(key.content.text_length(), at)?;
            let value = self.events.next_event()?;
            let value = self.node(value, depth + 1)?;
            if is_merge {
                self.merge(&value, at, &mut merged)?;
            } else {
                own.push(Entry { key: key_text(&key)?.into(), line: at.line, replaces: None, node: value });
            }
        }
    }

    /// Merges a mapping, or a list of them of which the earlier ones win.
    fn merge(&mut self, value: &Rc<Node>, at: Position, merged: &mut Vec<Entry>) -> Result<(), YamlError> {
        let sources = match &value.content {
            Content::List(items) => items.as_slice(),
            Content::Mapping(_) | Content::Scalar(_) => std::slice::from_ref(value),
        };
        for source in sources.iter().rev() {
            let Content::Mapping(entries) = &source.content else {
                return Err(at.error("expected a mapping or a list of mappings for merging"));
            };
            self.count(0, at)?;
            for entry in entries {
                self.count(entry.key.len(), at)?;
                merged.push(Entry { line: at.line, replaces: None, ..entry.clone() });
            }
        }
        Ok(())
    }
}

/// One entry per key, at the position of the key's first occurrence.
fn unique(entries: Vec<Entry>, replace: impl Fn(&Entry, Entry) -> Entry) -> Vec<Entry> {
    let mut positions = HashMap::with_capacity(entries.len());
    let mut result: Vec<Entry> = Vec::with_capacity(entries.len());
    for entry in entries {
        let position = *positions.entry(entry.key.clone()).or_insert(result.len());
        match result.get_mut(position) {
            Some(earlier) => *earlier = replace(earlier, entry),
            None => result.push(entry),
        }
    }
    result
}

/// Keys are text in JSON: what is not text becomes what JSON would write (`true`, `null`, `10`).
fn key_text(key: &Node) -> Result<String, YamlError> {
    match &key.content {
        Content::Scalar(Value::Bool(value)) => Ok(value.to_string()),
        Content::Scalar(Value::Null) => Ok("null".to_owned()),
        Content::Scalar(value) => Ok(scalar_text(value)),
        Content::List(_) | Content::Mapping(_) => Err(key.at.error("a list or mapping cannot be a key")),
    }
}

fn scalar_value(text: String, plain: bool, tag: Option<&str>) -> Result<Value, &'static str> {
    const UNKNOWN_TAG: &str = "unknown tag; put a value that starts with ! in quotes";
    let kind = match tag {
        None if plain => "",
        None | Some("!") => "str",
        Some(tag) => tag.strip_prefix(CORE_TAG_PREFIX).ok_or(UNKNOWN_TAG)?,
    };
    let value = match kind {
        "" | "int" | "timestamp" => scalar::value_of(&text),
        "str" | "binary" => Some(Value::String(text)),
        "null" => Some(Value::Null),
        "bool" => scalar::boolean(&text.to_lowercase()).map(Value::Bool),
        "float" => scalar::value_of(&text).map(|value| value.as_f64().map_or(value, Value::from)),
        _ => return Err(UNKNOWN_TAG),
    };
    value.ok_or("not a valid number or boolean; put the value in quotes if it is text")
}
