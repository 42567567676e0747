//! The trace of a run: what each member saw, decided and did. The same seed gives the same bytes.

use crate::{Host, Moment};

/// Lines are formatted only when the trace is on.
#[derive(Debug)]
pub enum Trace {
    Off,
    On(Vec<String>),
}

impl Trace {
    pub fn on() -> Self {
        Trace::On(Vec::new())
    }

    pub fn record(&mut self, at: Moment, host: Option<Host>, message: impl FnOnce() -> String) {
        if let Trace::On(lines) = self {
            let host_name = host.map_or("-", Host::name);
            lines.push(format!("{at} {host_name:<2} {}", message()));
        }
    }

    pub fn lines(&self) -> &[String] {
        match self {
            Trace::Off => &[],
            Trace::On(lines) => lines,
        }
    }
}
