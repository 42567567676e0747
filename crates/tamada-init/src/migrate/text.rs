//! Edits the text of a YAML file, so that its comments and layout stay. Each edit is parsed again, and counts only if it
//! changed exactly the intended key.

use std::ops::Range;

use serde_json::{Value, json};
use tamada_config::yaml;

const NOTE: &str = "# `tamada init migrate` moved these settings to the dynamic configuration:";

/// Turns the key at `path` and its value into a comment.
pub fn comment_out(text: &str, path: &[&str]) -> Option<String> {
    let (mut lines, (key, parent)) = (lines(text), path.split_last()?);
    let block = block(&lines, path)?;
    let margin = " ".repeat(indent(&lines[block.start]));
    for line in &mut lines[block.clone()] {
        *line = format!("{margin}# {}", line.strip_prefix(&margin).unwrap_or(line));
    }
    lines.insert(block.start, margin + NOTE);
    verified(text, &lines, parent, |section| drop(section.shift_remove(*key)))
}

/// Adds a key at the end of its section.
pub fn insert(text: &str, path: &[&str], value: &Value) -> Option<String> {
    let (mut lines, (key, parent)) = (lines(text), path.split_last()?);
    let section = children(&lines, parent)?;
    let margin = " ".repeat(indent(lines[section.clone()].iter().find(|line| is_content(line))?));
    let added = yaml::dump(&json!({*key: value}));
    lines.splice(section.end..section.end, added.lines().map(|line| format!("{margin}{line}")));
    verified(text, &lines, parent, |section| drop(section.insert((*key).to_owned(), value.clone())))
}

/// Replaces the value of a key, or adds the key.
pub fn set(text: &str, path: &[&str], value: &Value) -> Option<String> {
    let (mut lines, (key, parent)) = (lines(text), path.split_last()?);
    let Some(block) = block(&lines, path) else { return insert(text, path, value) };
    let old = &lines[block.start];
    let (margin, comment) = (" ".repeat(indent(old)), old.find(" #").map_or("", |at| &old[at..]));
    let new = format!("{margin}{}{comment}", yaml::dump(&json!({*key: value})).trim_end());
    lines.splice(block, [new]);
    verified(text, &lines, parent, |section| drop(section.insert((*key).to_owned(), value.clone())))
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

fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}

fn indent(line: &str) -> usize {
    line.len() - line.trim_start().len()
}

fn is_content(line: &str) -> bool {
    line.trim_start().starts_with(|first| first != '#')
}

fn children(lines: &[String], path: &[&str]) -> Option<Range<usize>> {
    if path.is_empty() { Some(0..lines.len()) } else { block(lines, path).map(|block| block.start + 1..block.end) }
}

/// The lines of a key and its value. The items of a list, and a closing bracket, may be at the key's own indentation.
fn block(lines: &[String], path: &[&str]) -> Option<Range<usize>> {
    let (key, parent) = path.split_last()?;
    let mut content = children(lines, parent)?.filter(|at| is_content(&lines[*at])).peekable();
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
        let edited = insert(&comment_out(text, &["a", "b"]).unwrap(), &["a", "f"], &json!(6)).unwrap();
        let rest = "  # b:\n  # - 1 # one\n  # # two\n  # - 2\n  # of c\n  c: {d: 3, e: 4}\n  f: 6\nb: 5\n";
        assert_eq!(edited, format!("a:\n  {NOTE}\n{rest}"));
        assert_eq!(comment_out(text, &["a", "c", "d"]), None);
        assert_eq!(comment_out("a: &x 1\nb: *x\n", &["a"]), None);
    }
}
