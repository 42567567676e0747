//! A PgBouncer in a test cluster's directory, and clients that go through it.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::process::Signal;
use tamada_testing::free_port;

use crate::cluster::{TestCluster, in_own_session, pg_bin, server_program, signal, wait};

pub const PASSWORD: &str = "console-s3cret";

pub struct PgBouncer {
    host: String,
    pub port: u16,
    process: Child,
    log: PathBuf,
}

/// A client that is killed when this is dropped.
pub struct Client(pub Child);

impl Drop for Client {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Sixteen clients of pgbench that write in transactions of 50 ms.
pub struct Load(Client);

impl Load {
    /// After one failed connection to a server, PgBouncer makes its clients wait for longer than a test does.
    pub const SETTINGS: &str = "default_pool_size = 16\nserver_login_retry = 600";

    pub fn start(cluster: &TestCluster, pgbouncer: &PgBouncer, primary: usize) -> Self {
        cluster.sql(primary, "create table writes (client int)").expect("the primary takes writes");
        let script = cluster.base.join("script.sql");
        let transaction = "begin;\ninsert into writes values (:client_id);\n\\sleep 50 ms\ncommit;\n";
        fs::write(&script, transaction).expect("the test directory is writable");
        let mut pgbench = pgbouncer.client("pgbench");
        pgbench.args(["-n", "-c", "16", "-T", "3600", "-f"]).arg(script).arg("app");
        pgbench.stdout(Stdio::null()).stderr(cluster.log_file("pgbench"));
        let mut load = Self(Client(pgbench.spawn().expect("pgbench is installed")));
        load.wait_until_all_write(cluster, primary);
        load
    }

    /// Panics if any transaction has failed so far: pgbench ends a client at its first error.
    pub fn wait_until_all_write(&mut self, cluster: &TestCluster, primary: usize) {
        cluster.sql(primary, "delete from writes").expect("the primary takes writes");
        wait("all 16 clients write", || {
            assert_eq!(fs::read_to_string(cluster.base.join("pgbench.log")).unwrap_or_default(), "");
            assert!(self.0.0.try_wait().expect("it is a child of the test").is_none());
            (cluster.sql(primary, "select count(distinct client) from writes").ok()? == "16").then_some(())
        });
    }
}

impl PgBouncer {
    /// Serves the databases `app` and `other` from the server on this port. `settings` are lines of `pgbouncer.ini`.
    pub fn start(cluster: &TestCluster, server: u16, settings: &str) -> Self {
        Self::start_for(cluster, "127.0.0.1", server, settings)
    }

    /// The same for a server at any address. The calling thread must be in the network of the clients' machine.
    pub fn start_for(cluster: &TestCluster, address: &str, server: u16, settings: &str) -> Self {
        Self::start_at(
            (cluster.testbed.address(cluster.client_host()), free_port()),
            cluster,
            address,
            server,
            settings,
        )
    }

    /// One of several processes that share `port` on 127.0.0.1. Each also has the loopback address `own` to itself.
    pub fn start_sharing(cluster: &TestCluster, own: &str, port: u16, server: u16) -> Self {
        let settings = format!("so_reuseport = 1\nlisten_addr = 127.0.0.1, {own}\nunix_socket_dir =");
        Self::start_at((own.to_owned(), port), cluster, "127.0.0.1", server, &settings)
    }

    fn start_at(
        (host, port): (String, u16),
        cluster: &TestCluster,
        address: &str,
        server: u16,
        settings: &str,
    ) -> Self {
        let base = cluster.base.display();
        let (name, server) = (
            format!("pgbouncer-{}-{port}", host.replace('.', "-")),
            format!("host={address} port={server} dbname=postgres"),
        );
        let file = cluster.base.join(format!("{name}.ini"));
        let text = format!(
            "[databases]\napp = {server}\nother = {server}\n\
             [pgbouncer]\nlisten_addr = {host}\nlisten_port = {port}\nunix_socket_dir = {base}\n\
             auth_type = scram-sha-256\nauth_file = {base}/{name}.users\nadmin_users = postgres\nstats_users = viewer\n\
             pool_mode = transaction\nlog_connections = 0\nlog_disconnections = 0\n{settings}\n"
        );
        let users = format!("\"postgres\" \"{PASSWORD}\"\n\"viewer\" \"{PASSWORD}\"\n");
        fs::write(&file, text).and_then(|()| fs::write(file.with_extension("users"), users)).expect("it is writable");
        let mut command = cluster.command(&server_program("pgbouncer"));
        in_own_session(command.arg(&file).stderr(cluster.log_file(&name)));
        let process = command.spawn().expect("PgBouncer is installed; see make test");
        let pgbouncer = Self { host, port, process, log: file.with_extension("log") };
        wait("PgBouncer listens", || pgbouncer.admin("SHOW VERSION").contains("PgBouncer").then_some(()));
        pgbouncer
    }

    /// An entry for `pgbouncer.consoles`.
    pub fn console(&self) -> String {
        format!("'host={} port={} user=postgres password={PASSWORD}'", self.host, self.port)
    }

    /// One of PostgreSQL's client programs, with the arguments that connect it.
    pub fn client(&self, program: &str) -> Command {
        let mut command = Command::new(pg_bin().join(program));
        command.args(["-h", &self.host, "-p", &self.port.to_string(), "-U", "postgres"]).env("PGPASSWORD", PASSWORD);
        command
    }

    /// The output and the error message.
    pub fn admin(&self, command: &str) -> String {
        let out = self.client("psql").args(["-AtXc", command, "pgbouncer"]).output().expect("psql is installed");
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned()
    }

    pub fn is_paused(&self) -> bool {
        let reply = self.admin("PAUSE pgbouncer");
        let is_paused = reply.contains("already suspended/paused");
        assert!(is_paused || reply.contains("cannot pause admin db"), "{reply}");
        is_paused
    }

    pub fn wait_until_resumed(&self) {
        wait("PgBouncer is resumed", || (!self.is_paused()).then_some(()));
    }

    /// How often PgBouncer has executed this command.
    pub fn count(&self, command: &str) -> usize {
        fs::read_to_string(&self.log).unwrap_or_default().matches(&format!("LOG {command} command issued")).count()
    }

    /// Opens a transaction that stays open.
    pub fn begin(&self, database: &str) -> Client {
        wait("a transaction is open", || {
            let mut psql = self.client("psql");
            psql.args(["-AtXq", "-v", "ON_ERROR_STOP=1", database]).stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut client = Client(psql.spawn().expect("psql is installed"));
            client.0.stdin.as_mut()?.write_all(b"begin; select 'open';\n").ok()?;
            let line = BufReader::new(client.0.stdout.as_mut()?).lines().next()?.ok()?;
            (line == "open").then_some(client)
        })
    }

    pub fn signal(&self, which: Signal) {
        signal(self.process.id(), which);
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        // The cluster may have ended it already.
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
