//! A code of `why` or `doctor` in a REST body.

use serde::{Deserialize, Serialize, Serializer};
use tamada_model::Code;

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(from = "String")]
pub enum ReportedCode {
    Known(Code),
    /// From a later release.
    Other(String),
}

impl ReportedCode {
    pub fn known(&self) -> Option<Code> {
        if let Self::Known(code) = self { Some(*code) } else { None }
    }

    pub fn text(&self) -> &str {
        match self {
            Self::Known(code) => code.text(),
            Self::Other(text) => text,
        }
    }
}

impl Default for ReportedCode {
    fn default() -> Self {
        Self::Other(String::new())
    }
}

impl From<String> for ReportedCode {
    fn from(text: String) -> Self {
        Code::parse(&text).map_or(Self::Other(text), Self::Known)
    }
}

impl PartialEq<Code> for ReportedCode {
    fn eq(&self, code: &Code) -> bool {
        self.known() == Some(*code)
    }
}

impl Serialize for ReportedCode {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(self.text())
    }
}
