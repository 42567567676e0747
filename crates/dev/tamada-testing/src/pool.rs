//! A host name with three addresses, like a headless Service or a round-robin DNS record.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::{free_port, skip};

const ADDRESSES: [Ipv4Addr; 3] =
    [Ipv4Addr::new(127, 0, 0, 2), Ipv4Addr::new(127, 0, 0, 3), Ipv4Addr::new(127, 0, 0, 4)];
const HOSTS: &str = "TAMADA_TEST_HOSTS";

/// Each address of [`Pool::NAME`] forwards one port to a server, until this is dropped.
pub struct Pool {
    pub port: u16,
    state: Arc<Mutex<State>>,
}

struct State {
    servers: [SocketAddr; 3],
    frozen: Option<usize>,
    last_used: Option<usize>,
}

impl Pool {
    pub const NAME: &str = "pool.test";

    /// Whether this process resolves [`Self::NAME`]. If not, the test has been run in a process with an `/etc/hosts` of
    /// its own, and the caller returns.
    pub fn is_resolvable() -> bool {
        if std::env::var_os(HOSTS).is_some() {
            return true;
        }
        let is_allowed = |options: &&[&str]| {
            Command::new("unshare").args(*options).arg("true").output().is_ok_and(|output| output.status.success())
        };
        match [&["--mount"][..], &["--user", "--map-root-user", "--mount"]].into_iter().find(is_allowed) {
            Some(options) => rerun_test(options),
            None => skip("this system allows no mount namespaces"),
        }
        false
    }

    pub fn of(servers: [SocketAddr; 3]) -> Self {
        let state = Arc::new(Mutex::new(State { servers, frozen: None, last_used: None }));
        let port = free_port();
        for (index, address) in ADDRESSES.into_iter().enumerate() {
            let (listener, state) = (TcpListener::bind((address, port)).unwrap(), Arc::downgrade(&state));
            std::thread::spawn(move || accept(&listener, index, &state));
        }
        Self { port, state }
    }

    /// The index of the address that has last forwarded a request.
    pub fn last_used(&self) -> usize {
        locked(&self.state).last_used.expect("a client has sent a request")
    }

    /// This address still accepts connections, and forwards nothing. The one that was frozen before works again.
    pub fn freeze(&self, index: usize) {
        locked(&self.state).frozen = Some(index);
    }

    /// New connections to this address lead to another server.
    pub fn redirect(&self, index: usize, server: SocketAddr) {
        locked(&self.state).servers[index] = server;
    }
}

impl Drop for Pool {
    /// A listener's thread ends at the first connection after the state is gone.
    fn drop(&mut self) {
        let servers = locked(&self.state).servers;
        self.state = Arc::new(Mutex::new(State { servers, frozen: None, last_used: None }));
        ADDRESSES.into_iter().for_each(|address| drop(TcpStream::connect((address, self.port))));
    }
}

fn rerun_test(unshare_options: &[&str]) {
    const SCRIPT: &str = r#"hosts=$(mktemp) && printf %s "$TAMADA_TEST_HOSTS" >"$hosts" &&
        mount --bind "$hosts" /etc/hosts && rm "$hosts" && exec "$@""#;
    let thread = std::thread::current();
    let test = thread.name().expect("the test harness names each thread after its test");
    let hosts = ADDRESSES.map(|address| format!("{address} {}\n", Pool::NAME)).concat() + "127.0.0.1 localhost\n";
    let mut again = Command::new("unshare");
    again.args(unshare_options).args(["sh", "-c", SCRIPT, "sh"]).arg(std::env::current_exe().unwrap());
    // Without RESOLV_MULTI, glibc may read only the first line of a name.
    again.args(["--exact", test, "--include-ignored", "--nocapture"]).env(HOSTS, hosts).env("RESOLV_MULTI", "on");
    let out = again.output().expect("unshare ran before");
    let output = String::from_utf8_lossy(&out.stdout).into_owned() + &String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success() && output.contains("1 passed"), "with its own /etc/hosts:\n{output}");
}

fn accept(listener: &TcpListener, index: usize, state: &Weak<Mutex<State>>) {
    let mut unanswered = Vec::new();
    for client in listener.incoming().flatten() {
        let Some(shared) = state.upgrade() else { return };
        let State { servers, frozen, .. } = *locked(&shared);
        if frozen == Some(index) {
            unanswered.push(client);
            continue;
        }
        let Ok(server) = TcpStream::connect(servers[index]) else { continue };
        for (from, to, is_request) in [(&client, &server, true), (&server, &client, false)] {
            let (from, to, state) = (from.try_clone().unwrap(), to.try_clone().unwrap(), state.clone());
            std::thread::spawn(move || {
                forward(&from, &to, index, is_request, &state);
                drop(to.shutdown(Shutdown::Both));
            });
        }
    }
}

/// A connection that was frozen once stays so, so that no stale request arrives later.
fn forward(mut from: &TcpStream, mut to: &TcpStream, index: usize, is_request: bool, state: &Weak<Mutex<State>>) {
    let mut buffer = [0; 8192];
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        if state.upgrade().is_some_and(|state| locked(&state).frozen == Some(index)) {
            return drop(std::io::copy(&mut from, &mut std::io::sink()));
        }
        let Some(state) = state.upgrade().filter(|_| length > 0) else { return };
        if is_request {
            locked(&state).last_used = Some(index);
        }
        if to.write_all(&buffer[..length]).is_err() {
            return;
        }
    }
}

fn locked(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
