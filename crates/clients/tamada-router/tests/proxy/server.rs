//! A real PostgreSQL server with SCRAM and TLS, and psql as its client.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tamada_router::proxy::Backend;
use tamada_testing::Pki;

use crate::harness::{free_address, wait_until};

pub fn bin_dir() -> PathBuf {
    std::env::var_os("TAMADA_TEST_PG_BIN").map_or("/usr/lib/postgresql/15/bin".into(), PathBuf::from)
}

/// PostgreSQL refuses to run as root.
fn owner() -> Option<(u32, u32)> {
    let id = |flag| finish(piped(Command::new("id").args([flag, "postgres"]))).unwrap().parse().unwrap();
    geteuid().is_root().then(|| (id("-u"), id("-g")))
}

fn as_owner(program: PathBuf) -> Command {
    let mut command = Command::new(program);
    if let Some((user, group)) = owner() {
        command.uid(user).gid(group);
    }
    command.current_dir("/").env("HOME", "/nonexistent");
    command
}

fn piped(command: &mut Command) -> Child {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// The program's output, or its error output if it failed.
pub fn finish(child: Child) -> Result<String, String> {
    let output = child.wait_with_output().unwrap();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

pub fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

pub fn conninfo(address: SocketAddr, options: &str) -> String {
    format!("host={} port={} user=postgres dbname=postgres password=secret {options}", address.ip(), address.port())
}

pub fn psql(bin: &Path, address: SocketAddr, options: &str, sql: &str) -> Child {
    let mut psql = Command::new(bin.join("psql"));
    psql.env("LC_ALL", "C").env("PGCONNECT_TIMEOUT", "60").env("PGOPTIONS", "-c statement_timeout=60s");
    piped(psql.args(["-XAtq", "-c", sql, &conninfo(address, options)]))
}

pub struct Server {
    pub backend: Backend,
    pub postmaster: Child,
    bin: PathBuf,
    /// Its directory also holds the data.
    pub pki: Pki,
}

impl Server {
    pub fn start(bin: &Path, name: &str) -> Self {
        let (pki, address) = (Pki::default(), free_address());
        pki.issue("server", name, "IP:127.0.0.1");
        fs::write(pki.path("password"), "secret").unwrap();
        fs::set_permissions(pki.path("server.key"), fs::Permissions::from_mode(0o600)).unwrap();
        if let Some((user, group)) = owner() {
            for file in ["", "server.key", "server.crt", "password"] {
                chown(pki.path(file), Some(user), Some(group)).unwrap();
            }
        }
        let mut initdb = as_owner(bin.join("initdb"));
        initdb.args(["-U", "postgres", "-A", "scram-sha-256", "--no-sync", "--no-locale", "--pwfile"]);
        finish(piped(initdb.arg(pki.path("password")).arg(pki.path("data")))).unwrap();

        let mut postgres = as_owner(bin.join("postgres"));
        postgres.arg("-D").arg(pki.path("data")).args(["-h", "127.0.0.1", "-k", "", "-F", "--shared_buffers=16MB"]);
        postgres.args(["--ssl=on", "--ssl_cert_file=../server.crt", "--ssl_key_file=../server.key"]);
        let postmaster = postgres.args([format!("--port={}", address.port()), format!("--cluster_name={name}")]);
        let postmaster = postmaster.spawn().unwrap();
        let server = Self { backend: Backend { name: name.into(), address }, postmaster, bin: bin.into(), pki };
        wait_until("PostgreSQL accepts connections", || server.query("select 1").is_ok());
        server
    }

    /// Without the router.
    pub fn query(&self, sql: &str) -> Result<String, String> {
        finish(psql(&self.bin, self.backend.address, "", sql))
    }

    pub fn wait_for_sleepers(&self, count: usize) {
        let sql = "select count(*) from pg_stat_activity
                   where wait_event = 'PgSleep' and query_start < now() - interval '0.5 s'";
        wait_until(&format!("{count} queries sleep"), || self.query(sql) == Ok(count.to_string()));
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        signal(&self.postmaster, Signal::QUIT);
        let _ = self.postmaster.wait();
    }
}
