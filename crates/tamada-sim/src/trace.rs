//! Who knew, decided and did what, and when: readable, and the same bytes for the same run.

use crate::{Host, Moment};

/// Written only when somebody is going to read it.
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
