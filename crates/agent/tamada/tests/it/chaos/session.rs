//! A client's connection to one member, or to whichever is writable.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_postgres::config::TargetSessionAttrs;
use tokio_postgres::{AsyncMessage, Config, NoTls};

/// Per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Member(usize),
    AnyPrimary,
}

/// A connection, and the task that serves it.
pub struct Session {
    pub client: tokio_postgres::Client,
    was_warned: Arc<AtomicBool>,
    task: JoinHandle<()>,
}

impl Session {
    /// `members` says where each member's PostgreSQL listens, and `options` are the session's command-line options.
    pub async fn open(members: &[(String, u16)], target: Target, options: &str) -> Option<Self> {
        let mut config = Config::new();
        config.user("postgres").dbname("postgres").options(options).connect_timeout(CONNECT_TIMEOUT);
        let wanted = match target {
            Target::Member(index) => &members[index..=index],
            Target::AnyPrimary => {
                config.target_session_attrs(TargetSessionAttrs::ReadWrite);
                members
            }
        };
        for (host, port) in wanted {
            config.host(host).port(*port);
        }
        Self::connect(&config).await
    }

    pub async fn connect(config: &Config) -> Option<Self> {
        // `connect_timeout` covers only TCP. A frozen server accepts the connection and never responds.
        let (client, mut connection) = timeout(CONNECT_TIMEOUT * 4, config.connect(NoTls)).await.ok()?.ok()?;
        let was_warned = Arc::new(AtomicBool::new(false));
        let flag = was_warned.clone();
        let task = tokio::spawn(async move {
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                flag.fetch_or(matches!(message, AsyncMessage::Notice(_)), Ordering::SeqCst);
            }
        });
        Some(Self { client, was_warned, task })
    }

    /// Whether the server has sent a warning since the last call.
    pub fn take_warning(&self) -> bool {
        self.was_warned.swap(false, Ordering::SeqCst)
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
    }
}
