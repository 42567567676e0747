//! Writes the metrics that optional parts, such as the router, add to `GET /metrics`, in Prometheus text format.

use std::fmt::{Display, Write};
use std::sync::Arc;
use std::time::Duration;

use tamada_wire::rest::escape_label;

/// Adds one part's metrics to a page. It runs on the REST thread, so it must not block.
pub type Source = Arc<dyn Fn(&mut Page) + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Gauge,
    Counter,
    Histogram,
}

/// The upper bounds of a histogram's buckets, in seconds: from a DCS on the same host to the default `ttl`.
const BUCKETS: [f64; 13] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 30.0];

/// A distribution of durations.
#[derive(Clone, Default, Debug)]
pub struct Histogram {
    /// For each bucket, the number of durations up to its bound.
    up_to: [u64; BUCKETS.len()],
    count: u64,
    sum: Duration,
}

impl Histogram {
    pub fn record(&mut self, duration: Duration) {
        for (bound, count) in BUCKETS.iter().zip(&mut self.up_to) {
            *count += u64::from(duration.as_secs_f64() <= *bound);
        }
        self.count += 1;
        self.sum += duration;
    }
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
            Kind::Histogram => "histogram",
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
        self.line("", labels, value);
    }

    /// Adds the buckets, the sum and the count of a [`Kind::Histogram`].
    pub fn histogram(&mut self, labels: &[(&str, &str)], histogram: &Histogram) {
        let buckets = BUCKETS.iter().map(f64::to_string).zip(histogram.up_to);
        for (bound, count) in buckets.chain([("+Inf".to_owned(), histogram.count)]) {
            self.line("_bucket", &[labels, &[("le", bound.as_str())]].concat(), count);
        }
        self.line("_sum", labels, histogram.sum.as_secs_f64());
        self.line("_count", labels, histogram.count);
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let labels: Vec<String> = self.page.labels.iter().cloned().chain(labels.iter().map(label)).collect();
        let _ = writeln!(self.page.text, "{}{suffix}{{{}}} {value}", self.name, labels.join(","));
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

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let mut histogram = Histogram::default();
        [250, 500, 60_000].into_iter().for_each(|millis| histogram.record(Duration::from_millis(millis)));
        let mut page = Page::new(String::new(), &[]);
        page.family("t", Kind::Histogram, "Time.").histogram(&[], &histogram);
        let text = page.into_text();
        for (bound, count) in [("0.1", 0), ("0.25", 1), ("0.5", 2), ("30", 2), ("+Inf", 3)] {
            assert!(text.contains(&format!("t_bucket{{le=\"{bound}\"}} {count}\n")), "{text}");
        }
        assert!(text.ends_with("t_sum{} 60.75\nt_count{} 3\n"), "{text}");
    }
}
