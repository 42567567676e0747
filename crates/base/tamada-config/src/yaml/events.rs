//! Parser events and errors in one form for both parser libraries, and the adapter for the YAML 1.2 parser.

use saphyr_parser::{Event as Saphyr, Marker, Parser, ScalarStyle, StrInput, Tag};

use super::limits::Limit;

/// What `!!` stands for.
pub const CORE_TAG_PREFIX: &str = "tag:yaml.org,2002:";

/// Line and column count from 1.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub line: usize,
    pub column: usize,
}

impl Position {
    pub fn error(self, problem: impl Into<Problem>) -> YamlError {
        YamlError { line: self.line, column: self.column, problem: problem.into() }
    }
}

/// Text that is not one YAML document within the limits. Line and column count from 1.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line}, column {column}: {problem}")]
pub struct YamlError {
    pub line: usize,
    pub column: usize,
    pub problem: Problem,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Problem {
    /// Reported by the parser.
    #[error("{0}")]
    Syntax(String),
    #[error("{0}")]
    Invalid(&'static str),
    #[error(transparent)]
    Limit(#[from] Limit),
}

impl From<&'static str> for Problem {
    fn from(message: &'static str) -> Self {
        Problem::Invalid(message)
    }
}

pub enum Event {
    DocumentStart,
    Alias(String),
    Scalar {
        text: String,
        plain: bool,
        anchor: Option<String>,
        tag: Option<String>,
    },
    SequenceStart(Option<String>),
    MappingStart(Option<String>),
    /// The end of a sequence or mapping.
    End,
    StreamEnd,
}

pub trait Events {
    fn next_event(&mut self) -> Result<(Event, Position), YamlError>;
}

/// The YAML 1.2 parser.
pub struct Yaml12<'t>(Parser<'t, StrInput<'t>>);

impl<'t> Yaml12<'t> {
    pub fn new(text: &'t str) -> Self {
        Self(Parser::new_from_str(text))
    }
}

impl Events for Yaml12<'_> {
    fn next_event(&mut self) -> Result<(Event, Position), YamlError> {
        let position = |marker: &Marker| Position { line: marker.line(), column: marker.col() + 1 };
        let anchor = |id: usize| (id > 0).then(|| id.to_string());
        loop {
            let (event, span) = match self.0.next_event() {
                Some(Ok(event)) => event,
                // This parser's messages quote the input, which may be a password.
                Some(Err(error)) => return Err(position(error.marker()).error("syntax error")),
                None => (Saphyr::StreamEnd, Default::default()),
            };
            let event = match event {
                Saphyr::StreamStart | Saphyr::DocumentEnd | Saphyr::Nothing => continue,
                Saphyr::StreamEnd => Event::StreamEnd,
                Saphyr::DocumentStart(_) => Event::DocumentStart,
                Saphyr::Alias(id) => Event::Alias(id.to_string()),
                Saphyr::Scalar(text, style, id, tag) => Event::Scalar {
                    text: text.into_owned(),
                    plain: style == ScalarStyle::Plain,
                    anchor: anchor(id),
                    tag: tag.as_deref().map(|Tag { handle, suffix }| format!("{handle}{suffix}")),
                },
                Saphyr::SequenceStart(id, _) => Event::SequenceStart(anchor(id)),
                Saphyr::MappingStart(id, _) => Event::MappingStart(anchor(id)),
                Saphyr::SequenceEnd | Saphyr::MappingEnd => Event::End,
            };
            return Ok((event, position(&span.start)));
        }
    }
}
