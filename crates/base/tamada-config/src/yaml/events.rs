//! The parser's events and errors.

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
