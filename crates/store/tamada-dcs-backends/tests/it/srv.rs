//! SRV discovery, with a mock name server and a real etcd.

use std::net::SocketAddr;

use simple_dns::rdata::{RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, ResourceRecord};
use tamada_dcs::{Dcs, WriteResult};
use tamada_dcs_backends::etcd_shared::discovery::Search;
use tamada_dcs_backends::etcd2::Etcd2;
use tamada_dcs_backends::http::{Client, Options};
use tamada_model::{Etcd2Config, EtcdEndpoints};
use tamada_net::dns::Dns;
use tamada_os::clock::Deadline;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use crate::server::{Server, ServerSpec, from_debian, newest};
use crate::support::{LONG_TIMEOUT, done, scope};

/// Starts a name server with one SRV record. It stops when the returned set is dropped.
async fn name_server(name: &'static str, port: u16) -> (SocketAddr, JoinSet<()>) {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("loopback has ports");
    let address = socket.local_addr().expect("it is bound");
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut query_bytes = vec![0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query_bytes).await {
            let reply = response_to(&query_bytes[..length], name, port);
            socket.send_to(&reply, client).await.expect("loopback carries it");
        }
    });
    (address, tasks)
}

fn response_to(query_bytes: &[u8], name: &str, port: u16) -> Vec<u8> {
    let query = Packet::parse(query_bytes).expect("a question");
    let qname = query.questions[0].qname.clone();
    let mut reply = Packet::new_reply(query.id());
    reply.set_flags(PacketFlag::RESPONSE);
    if qname.to_string() == name {
        let srv = SRV { priority: 1, weight: 1, port, target: Name::new_unchecked("localhost") };
        reply.answers.push(ResourceRecord::new(qname, CLASS::IN, 60, RData::SRV(srv)));
    } else {
        *reply.rcode_mut() = simple_dns::RCODE::NameError;
    }
    reply.build_bytes_vec().expect("an answer")
}

async fn discovered(name: &'static str, port: u16, suffix: Option<&str>) -> Result<Vec<String>, String> {
    let (address, _tasks) = name_server(name, port).await;
    let (dns, client) = (Dns::Servers(vec![address]), Client::new(Options::default()));
    let limit = Deadline::after(LONG_TIMEOUT);
    let search = Search { dns: &dns, client: &client, limit };
    let nodes = search.nodes("example.com", suffix).await?;
    Ok(nodes.iter().map(ToString::to_string).collect())
}

#[tokio::test]
async fn clients_are_found_by_their_records() {
    let plain = discovered("_etcd-client._tcp.example.com", 2379, None).await;
    assert_eq!(plain, Ok(vec!["http://localhost:2379".to_owned()]));
    let secure = discovered("_etcd-client-ssl-blue._tcp.example.com", 2380, Some("blue")).await;
    assert_eq!(secure, Ok(vec!["https://localhost:2380".to_owned()]));
}

#[tokio::test]
async fn peers_are_asked_for_the_clients_addresses() {
    let server = Server::alone(newest()).await;
    let found = discovered("_etcd-server._tcp.example.com", server.spec.peer_port, None).await;
    assert_eq!(found, Ok(vec![format!("http://127.0.0.1:{}", server.spec.port)]));
}

#[tokio::test]
async fn a_domain_without_records_is_an_error() {
    let reason = discovered("nothing", 1, None).await.expect_err("nothing is there");
    assert!(reason.contains("no SRV records of etcd under _tcp.example.com"), "{reason}");
}

#[tokio::test]
async fn the_v2_backend_needs_only_srv_records() {
    let server = ServerSpec::new(from_debian()).with(&["--enable-v2"]).start();
    server.wait_until_ready().await;
    let (address, _tasks) = name_server("_etcd-server-blue._tcp.example.com", server.spec.peer_port).await;
    let acquire = async |suffix: &str| {
        let endpoints = EtcdEndpoints { srv: Some(("example.com".into(), Some(suffix.into()))), hosts: Vec::new() };
        let config = Etcd2Config { endpoints, ..Etcd2Config::default() };
        let dcs = Etcd2::open_with_dns(&config, scope("srv", "a", LONG_TIMEOUT), Dns::Servers(vec![address]));
        dcs.expect("no TLS files").acquire_leader(LONG_TIMEOUT).await
    };
    done(acquire("blue").await);
    let missing = acquire("green").await;
    assert!(
        matches!(&missing, WriteResult::Failed(error) if error.to_string().contains("no SRV records")),
        "{missing:?}"
    );
}
