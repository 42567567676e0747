//! Standard output, standard error and prompts.
//!
//! Prompts look like patronictl's: `text [default]: ` and `text [y/N]: `. Input is read on a separate thread, so that
//! Ctrl-C is handled during a prompt. Tests replace the terminal with buffers.
//!
//! Much of the text comes from the DCS and the members, so its control characters are escaped here.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};

use serde_json::Value;
use tamada_model::printable;
use tamada_os::hidden_input::HiddenInput;

use crate::failure::Failure;
use crate::report::Report;

/// For a terminal that does not report its size, such as a serial line.
const DEFAULT_WIDTH: usize = 80;

pub struct Console {
    out: Box<dyn Write>,
    err: Box<dyn Write>,
    input: Input,
    terminal: bool,
    /// A write to standard output failed (a pager was closed), so a watch loop should end.
    broken: bool,
    /// Standard output has the user's own data, which must stay as it is.
    pub prints_data: bool,
    pub(crate) report: Report,
}

/// Where the answers to prompts come from.
enum Input {
    StandardInput,
    Scripted(VecDeque<String>),
}

impl Console {
    pub fn of_this_process() -> Self {
        let scripted = Self::scripted(Box::new(io::BufWriter::new(io::stdout())), Box::new(io::stderr()), &[]);
        Self { input: Input::StandardInput, terminal: io::stdout().is_terminal(), ..scripted }
    }

    /// A console for tests. Prompts are answered from the given lines until they run out.
    pub fn scripted(out: Box<dyn Write>, err: Box<dyn Write>, input: &[&str]) -> Self {
        let input = input.iter().map(|answer| (*answer).to_owned()).collect();
        Self {
            out,
            err,
            input: Input::Scripted(input),
            terminal: false,
            broken: false,
            prints_data: false,
            report: Report::default(),
        }
    }

    pub fn is_terminal(&self) -> bool {
        self.terminal && !self.report.is_json
    }

    /// The columns of the terminal. `None` for a script, which gets the released layout.
    pub fn width(&self) -> Option<usize> {
        let columns = || rustix::termios::tcgetwinsize(io::stdout()).map_or(0, |size| size.ws_col);
        self.is_terminal().then(columns).map(|columns| if columns == 0 { DEFAULT_WIDTH } else { columns.into() })
    }

    pub fn is_broken(&self) -> bool {
        self.broken
    }

    pub fn print(&mut self, line: impl Display) {
        if self.report.is_json { self.print_error(&line.to_string()) } else { self.print_table(line) }
    }

    /// Prints a line that must be seen before the wait that follows it.
    pub(crate) fn print_now(&mut self, line: impl Display) {
        self.print(line);
        self.flush();
    }

    /// Prints a `Warning:` line for each to standard error.
    pub(crate) fn print_warnings(&mut self, warnings: impl IntoIterator<Item = impl Display>) {
        warnings.into_iter().for_each(|warning| self.print_error(&format!("Warning: {warning}")));
    }

    /// What a reading command has found: the text, or these fields of the JSON object.
    pub(crate) fn print_result<const N: usize>(&mut self, text: impl Display, fields: [(&str, Value); N]) {
        fields.into_iter().for_each(|(name, value)| self.report.set(name, value));
        if !self.report.is_json {
            self.print(text);
        }
    }

    /// Prints a failure after which the released exit code is 0.
    pub(crate) fn print_failure(&mut self, line: impl Display) {
        self.report.fail_if_strict(line.to_string());
        self.print(line);
    }

    pub(crate) fn print_report(&mut self, verdict: &Result<(), Failure>) {
        if self.report.is_json {
            let object = tamada_wire::json::spaced(&self.report.object(verdict));
            self.broken |= writeln!(self.out, "{}", printable(&object)).is_err();
        }
    }

    /// Like `print`, but the text is not among the messages of the JSON object.
    pub(crate) fn print_table(&mut self, line: impl Display) {
        let line = format!("{line}\n");
        if self.prints_data && !self.terminal { self.write(&line) } else { self.write(&printable(&line)) }
    }

    pub fn print_error(&mut self, line: &str) {
        self.flush();
        self.report.add_message(line);
        // If standard error is closed, there is nowhere to report that.
        let _ = writeln!(self.err, "{}", printable(line));
    }

    /// Like `print_error`, but within the width of a terminal.
    pub(crate) fn print_wrapped(&mut self, text: &str) {
        let width = self.width().filter(|_| io::stderr().is_terminal());
        self.print_error(&width.map_or_else(|| text.to_owned(), |width| crate::wrap::labelled("", text, width)));
    }

    /// A log line: `2026-11-23 09:00:00,123 - WARNING - message`.
    pub fn warn(&mut self, message: impl Display) {
        self.print_wrapped(&format!("{} - WARNING - {message}", crate::clock::log_timestamp()));
    }

    pub fn clear_screen(&mut self) {
        if self.terminal {
            self.write("\x1b[2J\x1b[1;1H");
        }
    }

    /// Replaces the current line of a terminal; an empty text clears it. Wrapping is off meanwhile, because only one
    /// row is replaced.
    pub fn show_progress(&mut self, text: &str) {
        if self.is_terminal() {
            self.write(&format!("\r\x1b[K\x1b[?7l{}\x1b[?7h", printable(text)));
            self.flush();
        }
    }

    pub fn flush(&mut self) {
        self.broken |= self.out.flush().is_err();
    }

    fn write(&mut self, text: &str) {
        match self.report.is_json {
            true => drop(self.err.write_all(text.as_bytes())),
            false => self.broken |= self.out.write_all(text.as_bytes()).is_err(),
        }
    }

    /// Prompts until the answer is not empty.
    pub async fn prompt(&mut self, question: &str) -> Result<String, Failure> {
        loop {
            let answer = self.read_after(&format!("{question}: ")).await?;
            if !answer.is_empty() {
                return Ok(answer);
            }
        }
    }

    /// Prompts on standard error, so that the prompt does not mix with a redirected result.
    pub async fn prompt_password(&mut self, prompt: &str) -> Result<String, Failure> {
        let hidden = match self.input {
            Input::StandardInput => Some(HiddenInput::begin()),
            Input::Scripted(_) => None,
        };
        let _hidden =
            hidden.transpose().map_err(|error| Failure::Command(format!("Cannot hide the input: {error}")))?;
        self.flush();
        // The password can be read without the prompt.
        let _ = write!(self.err, "{}: ", printable(prompt));
        let password = self.input.next().await;
        self.print_error("");
        password.ok_or(Failure::Aborted)
    }

    /// An empty answer means `default`.
    pub async fn prompt_or(&mut self, question: &str, default: &str) -> Result<String, Failure> {
        let answer = self.read_after(&format!("{question} [{default}]: ")).await?;
        Ok(if answer.is_empty() { default.to_owned() } else { answer })
    }

    /// Prompts until the answer is an integer.
    pub async fn prompt_number(&mut self, question: &str) -> Result<i64, Failure> {
        loop {
            let answer = self.prompt(question).await?;
            match answer.trim().parse() {
                Ok(number) => return Ok(number),
                Err(_) => self.print(format_args!("Error: '{answer}' is not a valid integer.")),
            }
        }
    }

    /// An empty answer means no.
    pub async fn confirm(&mut self, question: &str) -> Result<bool, Failure> {
        loop {
            let answer = self.read_after(&format!("{question} [y/N]: ")).await?;
            match answer.trim().to_lowercase().as_str() {
                "y" | "yes" => return Ok(true),
                "n" | "no" | "" => return Ok(false),
                _ => self.print("Error: invalid input"),
            }
        }
    }

    async fn read_after(&mut self, prompt: &str) -> Result<String, Failure> {
        self.write(&printable(prompt));
        self.flush();
        self.input.next().await.ok_or(Failure::Aborted)
    }

    /// Everything that is left on standard input, within the size limit for YAML.
    pub async fn read_all(&mut self) -> io::Result<String> {
        self.read_with(|input| tamada_config::yaml::read_text(input).map_err(io::Error::other)).await
    }

    /// Everything that is left on standard input, as `read` decodes it.
    pub async fn read_with(&mut self, read: fn(io::Stdin) -> io::Result<String>) -> io::Result<String> {
        match &mut self.input {
            Input::StandardInput => blocking(move || read(io::stdin())).await,
            Input::Scripted(input) => Ok(input.drain(..).map(|answer| answer + "\n").collect()),
        }
    }
}

impl Input {
    /// One line without its newline; `None` at the end of the input.
    async fn next(&mut self) -> Option<String> {
        match self {
            Input::StandardInput => blocking(|| io::stdin().lines().next().transpose()).await.ok().flatten(),
            Input::Scripted(input) => input.pop_front(),
        }
    }
}

async fn blocking<T: Send + 'static>(read: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(read).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_stay_only_in_redirected_data() {
        let (reader, writer) = io::pipe().unwrap();
        let mut console = Console::scripted(Box::new(writer.try_clone().unwrap()), Box::new(writer), &[]);
        console.print("a\x07");
        console.prints_data = true;
        console.print_error("b\x07");
        console.print("c\x07");
        console.terminal = true;
        console.print("d\x07");
        drop(console);
        assert_eq!(io::read_to_string(reader).unwrap(), "a\\u0007\nb\\u0007\nc\x07\nd\\u0007\n");
    }
}
