//! An agent that compares its data with that of a group whose keys the DCS does not return.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;
use std::{fs, thread};

use crate::cluster::{LIMIT, TestCluster, Timing, clock};
use crate::dcs::DcsKind;
use crate::testbed::Testbed;

const COORDINATOR_KEYS: &str = "/service/test/0/";

/// Passes requests on to etcd, except those for the coordinator's keys, which it reports.
fn relay(mut client: TcpStream, etcd: &str, dropped: &Sender<()>) -> io::Result<()> {
    let mut server = TcpStream::connect(etcd)?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to));
    let mut buffer = [0; 8192];
    while let length @ 1.. = client.read(&mut buffer)? {
        match String::from_utf8_lossy(&buffer[..length]).contains(COORDINATOR_KEYS) {
            true => dropped.send(()).map_err(io::Error::other)?,
            false => server.write_all(&buffer[..length])?,
        }
    }
    Ok(())
}

#[test]
fn a_signal_ends_the_comparison_with_other_groups() {
    let timing = Timing { ttl: 600, loop_wait: 1, retry_timeout: 200 };
    let mut cluster = TestCluster::on(Testbed::loopback(), DcsKind::Etcd, 1, timing);
    cluster.start(0);
    super::wait_for_primary(&cluster, 0);
    cluster.stop(0);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.write_configuration(0, "citus: {group: 2, database: shop}");
    let (text, section) = (fs::read_to_string(cluster.config(0)).unwrap(), cluster.dcs.section(&cluster.base, Some(0)));
    let relayed = format!("etcd3: {{hosts: '{}', use_proxies: true}}", listener.local_addr().unwrap());
    fs::write(cluster.config(0), text.replace(&section, &relayed)).unwrap();
    let etcd = section.split(['\'', ',']).nth(1).unwrap().to_owned();
    let (sender, dropped) = mpsc::channel();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (etcd, sender) = (etcd.clone(), sender.clone());
            thread::spawn(move || relay(client, &etcd, &sender));
        }
    });

    cluster.start(0);
    dropped.recv_timeout(LIMIT).expect("the agent reads the coordinator's keys");
    let signalled = clock();
    assert_eq!(cluster.stop(0), Some(0));
    assert!(clock() - signalled < Duration::from_secs(10));
    assert!(cluster.log(0).contains("shutting down while waiting for the DCS"));
}
