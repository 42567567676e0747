//! Breaks text into lines for a terminal.

use unicode_width::UnicodeWidthStr as _;

/// A command begins with one of these words.
const PROGRAMS: [&str; 3] = ["sudo", "tamadactl", "tamada"];

/// Lines of at most `width` columns. A longer word gets a line of its own.
pub fn lines(text: &str, width: usize) -> Vec<String> {
    text.lines().flat_map(|line| fill(line.split(' '), width)).collect()
}

/// The label, and beside it the text. A command stays on one line, because half of one must not be pasted.
pub fn labelled(label: &str, text: &str, width: usize) -> String {
    let lines = text.lines().flat_map(|line| fill(pieces(line), width.saturating_sub(label.width())));
    format!("{label}{}", Vec::from_iter(lines).join(&format!("\n{}", " ".repeat(label.width()))))
}

/// The words, where a command up to the end of its clause counts as one.
fn pieces(line: &str) -> Vec<String> {
    let (mut pieces, mut is_command) = (Vec::<String>::new(), false);
    for word in line.split(' ') {
        match pieces.last_mut().filter(|_| is_command) {
            Some(command) => command.extend([" ", word]),
            None => pieces.push(word.to_owned()),
        }
        is_command |= PROGRAMS.contains(&word.trim_start_matches('`'));
        is_command &= !word.ends_with(['.', ',', ';', '`', ')']);
    }
    pieces
}

fn fill(words: impl IntoIterator<Item = impl AsRef<str>>, width: usize) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in words {
        let word = word.as_ref();
        match lines.last_mut().filter(|line| line.width() + 1 + word.width() <= width) {
            Some(line) => line.extend([" ", word]),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_not_broken() {
        let text = "start db1, or run: tamadactl failover main --candidate db2; then wait";
        let expected = "Hint: start db1, or run:\n      tamadactl failover main --candidate db2;\n      then wait";
        assert_eq!(labelled("Hint: ", text, 40), expected);
    }
}
