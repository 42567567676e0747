//! The writer thread: takes records from the queue, formats them and writes them.

use std::sync::Arc;

use tamada_model::{LogConfig, LogLevel};
use tamada_os::clock;

use super::LogError;
use super::destination::{Destination, Target};
use super::heartbeats::{HeartbeatFilter, Rule};
use super::layout::{Layout, ProcessInfo};
use super::queue::{Queue, Work};
use super::record::Record;

/// The capacity that the line buffer shrinks to after a long line.
const LINE_CAPACITY: usize = 4096;

/// The writer's part of the configuration, validated.
pub struct Setup {
    layout: Layout,
    rule: Rule,
    target: Target,
}

impl Setup {
    pub fn new(config: &LogConfig, process: &ProcessInfo) -> Result<Self, LogError> {
        Ok(Self { layout: Layout::new(config, process)?, rule: Rule::of(config), target: Target::of(config) })
    }

    pub fn console(is_verbose: bool, process: &ProcessInfo) -> Self {
        let layout = Layout::console(is_verbose, process);
        Self { layout, rule: Rule::of(&LogConfig::default()), target: Target::StandardOutput }
    }
}

pub struct Writer {
    layout: Layout,
    heartbeats: HeartbeatFilter,
    destination: Destination,
    queue: Arc<Queue>,
    line: String,
}

impl Writer {
    pub fn open(setup: Setup, queue: Arc<Queue>) -> Result<Self, LogError> {
        let destination = Destination::open(setup.target)?;
        let heartbeats = HeartbeatFilter::new(setup.rule);
        Ok(Self { layout: setup.layout, heartbeats, destination, queue, line: String::new() })
    }

    pub fn run(mut self) {
        loop {
            match self.queue.next() {
                Work::Write(record) => {
                    self.heartbeats.filter(record).into_iter().flatten().for_each(|record| self.write(&record));
                }
                Work::Reconfigure(setup) => self.reconfigure(setup),
                Work::Flush => {
                    if let Some(held) = self.heartbeats.flush() {
                        self.write(&held);
                    }
                }
            }
        }
    }

    /// Always reopens the file, because logrotate may have moved it.
    fn reconfigure(&mut self, setup: Setup) {
        self.layout = setup.layout;
        self.heartbeats.set_rule(setup.rule);
        match Destination::open(setup.target) {
            Ok(destination) => self.destination = destination,
            Err(error) => {
                let text = format!("{error}; keeping the previous log destination");
                self.write(&Record::internal(LogLevel::Error, text, clock::now().wall));
            }
        }
    }

    fn write(&mut self, record: &Record) {
        self.line.clear();
        self.line.shrink_to(LINE_CAPACITY);
        self.layout.write(record, &mut self.line);
        self.destination.write(&self.line);
    }
}
