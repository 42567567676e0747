//! Keeps PostgreSQL's log file within its limit.

use std::time::Duration;

use tamada_postgres::Postgres;

use crate::service::{Input, Next, Round, Service};

/// The log can exceed its limit by what the server writes in this time.
const INTERVAL: Duration = Duration::from_secs(2);

pub struct LogRotation(pub Postgres);

impl Service for LogRotation {
    const NAME: &'static str = "log-rotation";

    fn has_news(&mut self, _: &Input) -> bool {
        false
    }

    async fn round(&mut self, _: &Input) -> Round {
        let problem = self.0.rotate_log_file().await.err().map(|error| error.with_causes());
        Round { problems: Vec::from_iter(problem), next: Next::Within(INTERVAL), ..Round::default() }
    }

    fn recover(&mut self) {}
}
