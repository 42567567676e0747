//! Edits the text of a YAML file, so that its comments and layout stay. Each edit is parsed again, and counts only if it
//! changed exactly the intended key.

use std::ops::Range;

use serde_json::{Value, json};
use tamada_config::yaml;

use crate::render::quoted;

/// Turns the key at `path` and its value into a comment, below the comment `note`.
pub fn comment_out(text: &str, path: &[&str], note: &str) -> Option<String> {
    let (mut lines, (key, parent)) = (lines(text), path.split_last()?);
    let block = block(&lines, path)?;
    let margin = " ".repeat(indent(&lines[block.start]));
    for line in &mut lines[block.clone()] {
        *line = format!("{margin}# {}", line.strip_prefix(&margin).unwrap_or(line));
    }
    lines.insert(block.start, margin + note);
    verified(text, &lines, parent, |section| drop(section.shift_remove(*key)))
}

/// Adds a key at the end of its section.
pub fn insert(text: &str, path: &[&str], value: &Value) -> Option<String> {
    put(text, path, value, &yaml::dump(&json!({*path.last()?: value})))
}

/// Adds or replaces a key, on one line.
pub fn set(text: &str, path: &[&str], value: &Value) -> Option<String> {
    let lines = lines(text);
    let old = block(&lines, path).map_or("", |block| lines[block.start].as_str());
    let comment = old.find(" #").map_or("", |at| &old[at..]);
    put(text, path, value, &format!("{}: {}{comment}", path.last()?, flow(value)))
}

fn put(text: &str, path: &[&str], value: &Value, written: &str) -> Option<String> {
    let (mut lines, (key, parent)) = (lines(text), path.split_last()?);
    let section = content(&lines, parent);
    let margin = " ".repeat(indent(&lines[*section.first()?]));
    let end = children(&lines, parent)?.end;
    let place = block(&lines, path).unwrap_or(end..end);
    lines.splice(place, written.lines().map(|line| format!("{margin}{line}")));
    verified(text, &lines, parent, |section| drop(section.insert((*key).to_owned(), value.clone())))
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

fn verified(
    before: &str,
    after: &[String],
    parent: &[&str],
    change: impl FnOnce(&mut tamada_model::Document),
) -> Option<String> {
    let (mut expected, after) = (yaml::parse(before).ok()?, after.join("\n") + "\n");
    change(parent.iter().try_fold(&mut expected, |value, key| value.get_mut(*key))?.as_object_mut()?);
    (yaml::parse(&after).ok()? == expected).then_some(after)
}

pub fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

pub fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn is_content(line: &str) -> bool {
    line.trim_start().starts_with(|first| first != '#')
}

/// The numbers of the lines under a key, without empty lines and comments.
pub fn content(lines: &[String], path: &[&str]) -> Vec<usize> {
    children(lines, path).unwrap_or_default().filter(|at| is_content(&lines[*at])).collect()
}

fn children(lines: &[String], path: &[&str]) -> Option<Range<usize>> {
    if path.is_empty() { Some(0..lines.len()) } else { block(lines, path).map(|block| block.start + 1..block.end) }
}

/// The lines of a key and its value. The items of a list, and a closing bracket, may be at the key's own indentation.
fn block(lines: &[String], path: &[&str]) -> Option<Range<usize>> {
    let (key, parent) = path.split_last()?;
    let mut content = content(lines, parent).into_iter().peekable();
    let depth = indent(&lines[*content.peek()?]);
    let is_key = |line: &str| line.split_once(':').is_some_and(|(name, _)| name.trim_matches([' ', '"', '\'']) == *key);
    let start = content.find(|at| indent(&lines[*at]) == depth && is_key(&lines[*at]))?;
    let is_inside = |line: &str| indent(line) > depth || line.trim_start().starts_with(['-', ']', '}']);
    Some(start..content.take_while(|at| is_inside(&lines[*at])).last().unwrap_or(start) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_stay_and_a_layout_that_is_not_understood_is_refused() {
        let text = "a:\n  b:\n  - 1 # one\n# two\n  - 2\n  # of c\n  c: {d: 3, e: 4}\nb: 5";
        let edited = insert(&comment_out(text, &["a", "b"], "# why").unwrap(), &["a", "f"], &json!(6)).unwrap();
        let rest = "  # b:\n  # - 1 # one\n  # # two\n  # - 2\n  # of c\n  c: {d: 3, e: 4}\n  f: 6\nb: 5\n";
        assert_eq!(edited, format!("a:\n  # why\n{rest}"));
        assert_eq!(comment_out(text, &["a", "c", "d"], ""), None);
        assert_eq!(comment_out("a: &x 1\nb: *x\n", &["a"], ""), None);
    }
}
