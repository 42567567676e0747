//! Opens the agent's connections to the local server and to other members' servers.

pub(crate) mod heartbeat;

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Credentials, PgMajor, PostgresConfig};
use tamada_pg_client::{Client, Host, Replication, Target};
use tokio::sync::{Semaphore, watch};

use crate::address::{Addresses, Protocol};
use crate::connect::heartbeat::Heartbeat;
use crate::disk::FileOps;
use crate::guarded::Guarded;
use crate::passwords::FormerLogins;
use crate::process::pid_file;
use crate::process::postmaster::Postmaster;
use crate::roles::access::RestoredAccess;
use crate::stall::{Logins, login_waits_for_lock};
use crate::state::{DataState, ServerState};
use crate::supervisor::{SharedConfig, sockets};
use crate::tools::Tools;
use crate::{PgError, session_settings};

/// The client-side limit. It backs up `statement_timeout`, which a hung server does not enforce.
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

const STATEMENT_TIMEOUT_MS: u32 = 2000;

/// The name of the sessions that the HA cycle and its jobs need. All others can wait.
pub(crate) const HEARTBEAT: &str = "heartbeat";

/// The name of the sessions that find out whether logins work.
pub(crate) const LOGIN_CHECK: &str = "login check";

/// The other short sessions at a time. PostgreSQL reserves three slots by default, and one is left for the operator or
/// a rewind.
const SHORT_SESSIONS: usize = 2;
/// How long such a session waits for its turn. A slow one, or one that opens a second, must not make the next fail.
const TURN_TIMEOUT: Duration = Duration::from_millis(750);

const TOO_MANY_CONNECTIONS: &str = "53300";

const WITHOUT_LIBRARIES: &str = " -c session_preload_libraries= -c local_preload_libraries=";

/// `log` ranks above `error` in `log_min_messages`.
const QUIET: &str = " -c lock_timeout=100 -c log_min_messages=log -c log_statement=none \
    -c log_min_duration_statement=-1 -c log_duration=off -c max_parallel_workers_per_gather=0 \
    -c session_preload_libraries= -c local_preload_libraries= -c lc_messages=C";

/// The `statement_timeout` of a session.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StatementTimeout {
    /// Two seconds.
    Short,
    /// The server limits only the waits for locks; the caller enforces its own timeout.
    Unlimited,
}

/// Knows where the local server listens, and how the agent can log in there. Clones share that knowledge.
#[derive(Clone)]
pub(crate) struct Connector {
    config: SharedConfig,
    tools: Tools,
    pub files: FileOps,
    server: Guarded<ServerState>,
    data: Guarded<DataState>,
    heartbeat: Arc<Heartbeat>,
    short_sessions: Arc<Semaphore>,
    postmaster: watch::Receiver<Option<Arc<Postmaster>>>,
    /// Set before a start, and at adoption.
    pub addresses: Guarded<Addresses>,
    /// Read from the marker before each start and at adoption; cleared when the roles have been set. A stale value
    /// costs failed logins.
    pub restored_access: Guarded<Option<RestoredAccess>>,
    pub former_logins: Guarded<FormerLogins>,
}

impl Connector {
    pub fn new(
        config: &SharedConfig,
        tools: &Tools,
        files: &FileOps,
        server: &Guarded<ServerState>,
        data: &Guarded<DataState>,
        postmaster: watch::Receiver<Option<Arc<Postmaster>>>,
    ) -> Self {
        let first = config.get();
        Self {
            config: config.clone(),
            tools: tools.clone(),
            files: files.clone(),
            server: server.clone(),
            data: data.clone(),
            heartbeat: Arc::default(),
            short_sessions: Arc::new(Semaphore::new(SHORT_SESSIONS)),
            postmaster,
            addresses: Guarded::new(Addresses::new(&first, sockets(&first))),
            restored_access: Guarded::default(),
            former_logins: Guarded::default(),
        }
    }

    /// The major version of the data directory, or else that of the programs.
    pub fn major(&self) -> PgMajor {
        self.data.with(|data| data.major).unwrap_or_else(|| self.tools.major())
    }

    /// The known postmaster, if it is still running.
    pub fn postmaster(&self) -> Option<Arc<Postmaster>> {
        self.postmaster.borrow().clone().filter(|postmaster| postmaster.is_alive())
    }

    /// A superuser session on the local server. A library that fails does not keep the agent from managing the server.
    pub async fn connect_locally(&self, name: &str, statement_timeout: StatementTimeout) -> Result<Client, PgError> {
        let mut target = self.local_target(name, statement_timeout, None);
        if self.data.with(|data| data.has_broken_preload) {
            target.options += WITHOUT_LIBRARIES;
        }
        self.open(name, target).await
    }

    pub async fn connect_without_libraries(&self, name: &str, timeout: StatementTimeout) -> Result<Client, PgError> {
        let mut target = self.local_target(name, timeout, None);
        target.options += WITHOUT_LIBRARIES;
        self.open(name, target).await
    }

    /// A superuser session with all of a client's libraries, optionally in another database than the configured one.
    pub async fn connect_to_database(
        &self,
        name: &str,
        statement_timeout: StatementTimeout,
        database: Option<&str>,
    ) -> Result<Client, PgError> {
        let target = self.local_target(name, statement_timeout, database);
        self.open(name, target).await
    }

    /// A superuser session that runs neither the database's libraries nor its login triggers.
    pub async fn connect_quietly(&self, name: &str, database: Option<&str>) -> Result<Client, PgError> {
        let mut target = self.local_target(name, StatementTimeout::Short, database);
        target.options.push_str(QUIET);
        if self.major() >= PgMajor::of(17) {
            target.options.push_str(" -c event_triggers=off");
        }
        self.open(name, target).await
    }

    /// Logs in as the superuser. If an application's superuser has taken even the reserved slots, a [`HEARTBEAT`]
    /// session takes that of a walsender.
    async fn open(&self, name: &str, target: Target) -> Result<Client, PgError> {
        let config = self.config.get();
        let log_in = |target| Box::pin(self.log_in(target, &config.superuser.former_passwords));
        let mut permit = None;
        if name != HEARTBEAT && target.timeout.is_some() {
            let turn = tokio::time::timeout(TURN_TIMEOUT, Arc::clone(&self.short_sessions).acquire_owned());
            permit = turn.await.ok().and_then(Result::ok);
            if name != LOGIN_CHECK {
                self.check_login_is_useful()?;
                if permit.is_none() && self.would_wait_for_lock(&target).await {
                    return Err(Logins::lock_error());
                }
            }
        }
        let mut client = match log_in(target.clone()).await {
            Err(full) if name == HEARTBEAT && full.has_sqlstate(&[TOO_MANY_CONNECTIONS]) => {
                log_in(Target { replication: Replication::Database, ..target }).await.or(Err(full))?
            }
            result => result?,
        };
        client.permit = permit;
        Ok(client)
    }

    pub fn local_target(&self, name: &str, statement_timeout: StatementTimeout, database: Option<&str>) -> Target {
        let config = self.config.get();
        let (host, port) = self.local_address(Protocol::Sql);
        Target {
            host,
            port,
            application_name: format!("Patroni {name}"),
            options: match statement_timeout {
                StatementTimeout::Short => session_settings::superuser_options(self.major(), STATEMENT_TIMEOUT_MS),
                StatementTimeout::Unlimited => session_settings::long_options(self.major()),
            },
            timeout: match statement_timeout {
                StatementTimeout::Short => Some(QUERY_TIMEOUT),
                StatementTimeout::Unlimited => None,
            },
            local: true,
            database: database.unwrap_or(&config.database).to_owned(),
            ..target_for(&config.superuser)
        }
    }

    /// A replication session on the local server.
    pub async fn connect_replication_locally(&self) -> Result<Client, PgError> {
        self.log_in(self.local_replication_target(), &self.config.get().replication.former_passwords).await
    }

    pub fn local_replication_target(&self) -> Target {
        let config = self.config.get();
        let (host, port) = self.local_address(Protocol::Replication);
        Target { host, port, local: true, ..replication_target(&config, &config.replication) }
    }

    /// Where the local server listens now.
    pub fn local_address(&self, protocol: Protocol) -> (Host, u16) {
        let addresses = self.addresses.get();
        let port = self.postmaster().and_then(|postmaster| postmaster.port).unwrap_or(addresses.port);
        (addresses.host(protocol, port), port)
    }

    /// The running server's first Unix socket.
    pub async fn socket(&self) -> Option<Host> {
        match self.local_address(Protocol::Sql).0 {
            socket @ Host::Socket(_) => Some(socket),
            Host::Tcp(_) => {
                let read = self.files.run_quick(|config| Ok(pid_file::read(&config.data_dir))).await;
                Some(Host::Socket(self.files.data_dir().join(read.ok()??.socket_dir?)))
            }
        }
    }

    /// A session on another server, as the rewind user. If only reserved slots are free there, as the superuser.
    pub async fn connect_to(&self, host: &str, port: u16) -> Result<Client, PgError> {
        let config = self.config.get();
        match self.connect_as(rewind_credentials(&config), host, port).await {
            Err(full) if config.rewind.is_some() && full.has_sqlstate(&[TOO_MANY_CONNECTIONS]) => {
                self.connect_as(&reserved_credentials(&config), host, port).await.or(Err(full))
            }
            result => result,
        }
    }

    /// Like [`Self::connect_to`], but takes a walsender's slot if no other is free. pg_rewind cannot do that, so this
    /// session is no proof that a rewind would work.
    pub async fn connect_to_compare(&self, host: &str, port: u16) -> Result<Client, PgError> {
        match self.connect_to(host, port).await {
            Err(full) if full.has_sqlstate(&[TOO_MANY_CONNECTIONS]) => {
                let target = self.remote_target(&reserved_credentials(&self.config.get()), host, port);
                connect(&Target { replication: Replication::Database, ..target }).await.or(Err(full))
            }
            result => result,
        }
    }

    /// Whether that server has no slot for the rewind user.
    pub async fn is_full(&self, host: &str, port: u16) -> bool {
        let login = self.connect_as(rewind_credentials(&self.config.get()), host, port).await;
        login.is_err_and(|error| error.has_sqlstate(&[TOO_MANY_CONNECTIONS]))
    }

    /// A session on another server, with only these credentials.
    async fn connect_as(&self, credentials: &Credentials, host: &str, port: u16) -> Result<Client, PgError> {
        connect(&self.remote_target(credentials, host, port)).await
    }

    pub fn remote_target(&self, credentials: &Credentials, host: &str, port: u16) -> Target {
        Target {
            host: Host::new(host),
            port,
            application_name: "Patroni".to_owned(),
            options: session_settings::options(self.major(), STATEMENT_TIMEOUT_MS),
            database: self.config.get().database.clone(),
            ..target_for(credentials)
        }
    }

    /// A replication session on another server.
    pub async fn connect_replication_to(&self, host: &str, port: u16) -> Result<Client, PgError> {
        connect(&self.remote_replication_target(host, port)).await
    }

    pub fn remote_replication_target(&self, host: &str, port: u16) -> Target {
        let config = self.config.get();
        Target { host: Host::new(host), port, ..replication_target(&config, &config.replication) }
    }

    pub(crate) fn running_postmaster(&self) -> Result<Arc<Postmaster>, PgError> {
        self.postmaster().ok_or_else(|| PgError::Misconfigured("PostgreSQL is not running".to_owned()))
    }

    /// Fails while another login would only add a line to the server's log, or a waiting backend, which keeps its slot
    /// after the agent has given up.
    fn check_login_is_useful(&self) -> Result<(), PgError> {
        self.logins().with(|logins| logins.check_is_useful())
    }

    /// Whether such a login already waits for a lock, which the login check notices only seconds later.
    async fn would_wait_for_lock(&self, target: &Target) -> bool {
        let Some(postmaster) = self.postmaster() else { return false };
        let (user, database) = (target.user.clone(), target.database.clone());
        let read = move || login_waits_for_lock(postmaster.pid, &user, &database);
        self.files.disk.samples.run(QUERY_TIMEOUT / 2, read).await.unwrap_or(false)
    }

    pub(crate) fn logins(&self) -> Guarded<Logins> {
        self.server.with(|server| server.logins.clone())
    }
}

/// The user for pg_rewind and for queries on the leader: `authentication.rewind`, or else the superuser.
pub(crate) fn rewind_credentials(config: &PostgresConfig) -> &Credentials {
    config.rewind.as_ref().unwrap_or(&config.superuser)
}

/// The superuser, for a server that has only reserved slots left. It verifies the server as the rewind user would.
pub(crate) fn reserved_credentials(config: &PostgresConfig) -> Credentials {
    let mut superuser = config.superuser.clone();
    let verifies = |key: &str| ["sslmode", "sslrootcert", "sslcrl", "sslcrldir", "channel_binding"].contains(&key);
    let options = rewind_credentials(config).options.iter().filter(|(key, _)| verifies(key));
    superuser.options.extend(options.map(|(key, value)| (key.clone(), value.clone())));
    superuser
}

fn target_for(credentials: &Credentials) -> Target {
    let mut ssl = credentials.options.clone();
    ssl.insert("client_encoding".to_owned(), session_settings::CLIENT_ENCODING.to_owned());
    Target {
        host: Host::Tcp(String::new()),
        port: 0,
        user: credentials.username.clone().unwrap_or_default(),
        password: credentials.password.clone(),
        database: String::new(),
        application_name: "Patroni".to_owned(),
        options: String::new(),
        replication: Replication::Off,
        timeout: Some(QUERY_TIMEOUT),
        ssl,
        local: false,
    }
}

/// The same session without the options that only TLS can meet.
pub(crate) fn over_socket(host: Host, target: &Target) -> Target {
    let options = [("channel_binding", "disable"), ("client_encoding", session_settings::CLIENT_ENCODING)];
    Target { host, ssl: options.map(|(name, value)| (name.to_owned(), value.to_owned())).into(), ..target.clone() }
}

fn replication_target(config: &PostgresConfig, credentials: &Credentials) -> Target {
    Target {
        replication: Replication::Physical,
        options: format!("-c statement_timeout={STATEMENT_TIMEOUT_MS}"),
        database: config.database.clone(),
        ..target_for(credentials)
    }
}

pub(crate) async fn connect(target: &Target) -> Result<Client, PgError> {
    Ok(Client::connect(target).await?)
}
