//! Level filtering: `log.level`, and the levels of single modules (`log.loggers`).
//!
//! Whether a call site is enabled depends only on its target and level. `tracing` caches the result until the
//! configuration changes, so a disabled `debug!` costs one load.
//!
//! Unless `log.loggers` names them, libraries log only from WARNING up, because at DEBUG they log every frame with its
//! content. openraft logs nothing unless it is named: it reports a briefly unreachable peer as an error several times a
//! second, and the embedded store logs what an operator needs to know about that.

use tamada_model::{LogConfig, LogLevel};
use tracing::level_filters::LevelFilter;
use tracing::{Level, Metadata};

use super::loggers;

/// Logs only if `log.loggers` names it.
const RAFT_LIBRARY: &str = "openraft";

/// The field that makes an error critical.
pub const CRITICAL: &str = "critical";

pub struct Levels {
    root: LogLevel,
    rules: Vec<Rule>,
}

struct Rule {
    /// A module path as a logger name: `tamada_postgres.job`.
    part: String,
    level: LogLevel,
}

impl Levels {
    pub fn new(config: &LogConfig) -> Self {
        let mut rules = Vec::new();
        // In reverse, so that one of Patroni's loggers precedes its parent if both name a module.
        for (name, level) in config.loggers.iter().rev() {
            let parts = match loggers::modules_for(name) {
                Some(parts) => parts.iter().map(|part| (*part).to_owned()).collect(),
                None => vec![name.clone()],
            };
            rules.extend(parts.into_iter().map(|part| Rule { part, level: *level }));
        }
        // The longest matching name decides.
        rules.sort_by_key(|rule| std::cmp::Reverse(rule.part.len()));
        Self { root: config.level, rules }
    }

    pub fn is_enabled(&self, metadata: &Metadata<'_>) -> bool {
        severity(metadata).is_some_and(|level| level >= self.level_for(metadata.target()))
    }

    /// The most verbose level of any logger.
    pub fn most_verbose(&self) -> LevelFilter {
        let least = self.rules.iter().map(|rule| rule.level).chain([self.root]).min().unwrap_or(self.root);
        match least {
            LogLevel::Debug => LevelFilter::DEBUG,
            LogLevel::Info => LevelFilter::INFO,
            LogLevel::Warning => LevelFilter::WARN,
            LogLevel::Error | LogLevel::Critical => LevelFilter::ERROR,
        }
    }

    fn level_for(&self, target: &str) -> LogLevel {
        let name = logger_name(target);
        let name = loggers::modules_for(&name).and_then(|parts| parts.first().copied()).unwrap_or(&name);
        let rule = self.rules.iter().find(|rule| covers(&rule.part, name));
        match rule {
            Some(rule) => rule.level,
            None if is_ours(name) => self.root,
            None if covers(RAFT_LIBRARY, name) => LogLevel::Critical,
            None => self.root.max(LogLevel::Warning),
        }
    }
}

/// Converts a target to a logger name: `tamada_postgres::job` becomes `tamada_postgres.job`.
pub fn logger_name(target: &str) -> String {
    target.replace("::", ".")
}

/// The level of an event. `None` for spans and for TRACE.
pub fn severity(metadata: &Metadata<'_>) -> Option<LogLevel> {
    if !metadata.is_event() {
        return None;
    }
    match *metadata.level() {
        Level::ERROR if metadata.fields().field(CRITICAL).is_some() => Some(LogLevel::Critical),
        Level::ERROR => Some(LogLevel::Error),
        Level::WARN => Some(LogLevel::Warning),
        Level::INFO => Some(LogLevel::Info),
        Level::DEBUG => Some(LogLevel::Debug),
        Level::TRACE => None,
    }
}

/// Whether `name` is `part` or a module inside it. `tamada` covers all of Tamada's crates, such as `tamada_postgres`,
/// and `tamada_dcs` covers those of the DCS, such as `tamada_dcs_backends`.
fn covers(part: &str, name: &str) -> bool {
    let is_crate_prefix = [loggers::PROGRAM, loggers::DCS].contains(&part);
    match name.strip_prefix(part) {
        Some(rest) => rest.is_empty() || rest.starts_with('.') || (is_crate_prefix && rest.starts_with('_')),
        None => false,
    }
}

fn is_ours(name: &str) -> bool {
    covers(loggers::PROGRAM, name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(level: LogLevel, loggers: &[(&str, LogLevel)]) -> Levels {
        let loggers = loggers.iter().map(|(name, level)| ((*name).to_owned(), *level)).collect();
        Levels::new(&LogConfig { level, loggers, ..LogConfig::default() })
    }

    #[test]
    fn the_longest_matching_logger_decides() {
        use LogLevel::{Critical, Debug, Error, Info, Warning};
        let levels = levels(
            Info,
            &[
                ("patroni", Warning),
                ("tamada_postgres.job", Error),
                ("patroni.postgresql", Debug),
                ("patroni.dcs.etcd3", Critical),
                ("h2", Info),
                ("tamada_fence.guard", Debug),
                ("patroni.postgresql.postmaster", Error),
            ],
        );
        for (target, expected) in [
            ("tamada::drive", Warning),
            ("tamada_core::agent", Warning),
            ("tamada_postgres::look", Debug),
            ("tamada_postgres::job", Error),
            ("tamada_postgres::job::rewind", Error),
            ("tamada_postgres::jobless", Debug),
            ("patroni.postgresql.callback_executor", Debug),
            ("tamada_dcs_backends::etcd3::store", Critical),
            ("tamada_dcs_backends::dns", Warning),
            ("h2::codec", Info),
            ("tamada_fence::guard::supervisor", Debug),
            ("tamada_pg_client::client", Debug),
            ("tamada_process::group", Error),
            ("hyper::proto", Warning),
        ] {
            assert_eq!(levels.level_for(target), expected, "{target}");
        }
        assert_eq!(levels.most_verbose(), LevelFilter::DEBUG);
    }

    #[test]
    fn the_dcs_loggers_reach_the_shared_code_and_each_backend() {
        for (logger, target, is_reached) in [
            ("patroni.dcs", "tamada_dcs::outage", true),
            ("patroni.dcs", "tamada_dcs_backends::kubernetes::lock", true),
            ("tamada_dcs", "tamada_dcs_backends::http::client", true),
            ("patroni.dcs.etcd", "tamada_dcs_backends::etcd2::client", true),
            ("patroni.dcs.etcd", "tamada_dcs_backends::etcd3::client", true),
            ("patroni.dcs.consul", "tamada_dcs_backends::consul::service", true),
            ("patroni.dcs.consul", "tamada_dcs_backends::zookeeper::session", false),
            ("patroni.dcs.zookeeper", "tamada_dcs_backends::zookeeper::session", true),
            ("patroni.dcs.exhibitor", "tamada_dcs_backends::zookeeper::exhibitor", true),
            ("patroni.dcs.exhibitor", "tamada_dcs_backends::zookeeper::session", false),
            ("patroni.dcs.kubernetes", "tamada_dcs_backends::kubernetes::api", true),
        ] {
            let level = levels(LogLevel::Info, &[(logger, LogLevel::Debug)]).level_for(target);
            assert_eq!(level == LogLevel::Debug, is_reached, "{logger}, {target}");
        }
    }

    #[test]
    fn libraries_log_only_warnings_by_default() {
        let chatty = levels(LogLevel::Debug, &[]);
        assert_eq!(chatty.level_for("tamada_core"), LogLevel::Debug);
        assert_eq!(chatty.level_for("h2::proto"), LogLevel::Warning);
        let terse = levels(LogLevel::Error, &[]);
        assert_eq!(terse.level_for("h2::proto"), LogLevel::Error);
        assert_eq!(chatty.level_for("openraft::core"), LogLevel::Critical);
        assert_eq!(levels(LogLevel::Info, &[("openraft", LogLevel::Info)]).level_for("openraft::core"), LogLevel::Info);
    }

    #[test]
    fn a_patroni_logger_name_applies_to_its_modules() {
        let levels = levels(LogLevel::Info, &[("patroni.postgresql.callback_executor", LogLevel::Debug)]);
        assert_eq!(levels.level_for("patroni.postgresql.callback_executor"), LogLevel::Debug);
        assert_eq!(levels.level_for("tamada_postgres::callbacks"), LogLevel::Debug);
        assert_eq!(levels.level_for("tamada_postgres::slots"), LogLevel::Info);
    }
}
