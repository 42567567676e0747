//! Commands during an outage of the DCS. `pitr` and `upgrade` follow their operation, although a member key expires.

use std::net::Ipv4Addr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_ctl::{Console, Env};
use tamada_testing::free_port;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use crate::etcd::Etcd;

/// Longer than a command retries the DCS when it follows nothing.
const OUTAGE: Duration = Duration::from_secs(12);
const TIMEOUT: Duration = Duration::from_secs(120);
const MEMBER: &str = r#"{"role":"primary","state":"running","timeline":2}"#;

pub fn pitr_follows_on(etcd: &Etcd) {
    let plan = json!({"target_name": "before", "set": "20261123-090000F", "timeline": 1});
    let key = json!({"id": 1, "member": "a", "phase": "restoring", "plan": plan, "last_timeline": 1});
    follows_on(etcd, &["pitr", "--resume"], key, ["Restoring backup", "The recovery is complete"]);
}

pub fn upgrade_follows_on(etcd: &Etcd) {
    let key = json!({
        "id": 1, "from": "15", "to": "17", "phase": "upgrading", "leader": "a", "members": {},
        "old_system_id": "7277694203142172922",
    });
    follows_on(etcd, &["upgrade"], key, ["a runs pg_upgrade", "version 17 runs"]);
}

/// The word could be a cluster's name, so it stays one when the DCS returns.
pub fn no_name_is_guessed(etcd: &Etcd) {
    let port = free_port();
    etcd.put("/service/outage-guess/members/a", MEMBER);
    let (running, output) = spawn("guess", port, &["restart", "a", "--force"]);
    let mut text = output.recv_timeout(TIMEOUT).expect("it warns of the outage");
    let _relay = Relay::start(port, etcd.port);
    assert_eq!(running.join().expect("the command does not panic"), 1);
    text.extend(output);
    assert!(text.contains("Error: a cluster doesn't have any members"), "{text}");
}

fn spawn(name: &str, port: u16, command: &[&str]) -> (JoinHandle<u8>, Receiver<String>) {
    // The command must not discover etcd's own address.
    let config = format!("{{scope: outage-{name}, etcd3: {{host: '127.0.0.1:{port}', use_proxies: true}}}}");
    let env = Env::new([("PATRONI_CONFIGURATION".to_owned(), config)]);
    let words: Vec<String> = command.iter().map(|word| (*word).to_owned()).collect();
    let (sender, output) = mpsc::channel();
    let running = std::thread::spawn(move || {
        let console = Console::scripted(Box::new(Output(sender.clone())), Box::new(Output(sender)), &[]);
        tamada_ctl::run(&words, "tamadactl", env, console)
    });
    (running, output)
}

/// The command's first word is also the name of its key. It prints `before` and `after` the outage.
fn follows_on(etcd: &Etcd, command: &[&str], mut key: Value, [before, after]: [&str; 2]) {
    let (name, port) = (command[0], free_port());
    let path = |key: &str| format!("/service/outage-{name}/{key}");
    etcd.put(&path("config"), &json!({"ttl": TIMEOUT.as_secs()}).to_string());
    etcd.put(&path("leader"), "a");
    etcd.put(&path("members/a"), MEMBER);
    etcd.put(&path(name), &key.to_string());
    let relay = Relay::start(port, etcd.port);

    let (running, output) = spawn(name, port, command);
    let mut unread = String::new();
    let mut expect = |text: &str| {
        while !unread.lines().any(|line| line.contains(text)) || !unread.ends_with('\n') {
            unread += &output.recv_timeout(TIMEOUT).unwrap_or_else(|error| panic!("no {text:?} ({error}): {unread}"));
        }
        unread = unread.split_once(text).expect("it was found").1.to_owned();
    };

    expect(before);
    relay.stop();
    expect("trying for 300 s");
    assert_eq!(output.recv_timeout(OUTAGE), Err(RecvTimeoutError::Timeout), "{name} has not kept waiting");
    etcd.delete(&path("members/a"));
    let _relay = Relay::start(port, etcd.port);
    expect("The DCS is reachable again");
    key["phase"] = json!("completed");
    etcd.put(&path(name), &key.to_string());
    etcd.put(&path("members/a"), MEMBER);
    expect(after);
    assert_eq!(running.join().expect("the command does not panic"), 0);
}

/// Forwards connections to etcd, which other tests go on using during the outage.
struct Relay(oneshot::Sender<()>, JoinHandle<()>);

impl Relay {
    fn start(port: u16, target: u16) -> Self {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, port))).expect("the port is free");
        runtime.spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut server = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        let (running, stopped) = oneshot::channel();
        Self(running, std::thread::spawn(move || drop(runtime.block_on(stopped))))
    }

    /// Also closes the open connections.
    fn stop(self) {
        drop(self.0);
        self.1.join().expect("the relay does not panic");
    }
}

struct Output(Sender<String>);

impl std::io::Write for Output {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.send(String::from_utf8_lossy(bytes).into_owned()).map_err(std::io::Error::other)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
