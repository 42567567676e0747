//! Writes the metrics that optional parts, such as the router, add to `GET /metrics`, in Prometheus text format.

use std::fmt::{Display, Write};
use std::sync::Arc;

use tamada_wire::rest::escape_label;

/// Adds one part's metrics to a page. It runs on the REST thread, so it must not block.
pub type Source = Arc<dyn Fn(&mut Page) + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Gauge,
    Counter,
}

/// The text so far, and the labels of every sample.
pub struct Page {
    text: String,
    labels: Vec<String>,
}

/// One metric, to which samples are added.
pub struct Family<'a> {
    page: &'a mut Page,
    name: &'a str,
}

impl Page {
    /// Continues `text`.
    pub fn new(text: String, labels: &[(&str, &str)]) -> Self {
        Self { text, labels: labels.iter().map(label).collect() }
    }

    /// Starts a metric. All its samples must follow before the next one starts.
    pub fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &str) -> Family<'a> {
        let kind = match kind {
            Kind::Gauge => "gauge",
            Kind::Counter => "counter",
        };
        // Writing into a String cannot fail.
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        Family { page: self, name }
    }

    pub fn into_text(self) -> String {
        self.text
    }
}

impl Family<'_> {
    /// Adds a sample with these labels after those of the page.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = self.page.labels.iter().cloned().chain(labels.iter().map(label)).collect();
        let _ = writeln!(self.page.text, "{}{{{}}} {value}", self.name, labels.join(","));
    }
}

fn label((name, value): &(&str, &str)) -> String {
    format!("{name}=\"{}\"", escape_label(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_have_the_labels_of_the_page_and_their_own() {
        let mut page = Page::new("before 1\n".to_owned(), &[("scope", "demo")]);
        page.family("bytes_total", Kind::Counter, "Bytes.").sample(&[("member", "a\"b\\\n")], 7);
        let expected = "before 1\n# HELP bytes_total Bytes.\n# TYPE bytes_total counter\n\
                        bytes_total{scope=\"demo\",member=\"a\\\"b\\\\\\n\"} 7\n";
        assert_eq!(page.into_text(), expected);
    }
}
