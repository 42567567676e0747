//! A minimal DNS client for SRV records.
//!
//! `getaddrinfo` cannot query SRV records, and a full resolver library would add about sixty crates for one UDP query
//! that is repeated over TCP if the response is truncated.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, TYPE};
use tamada_os::clock::Deadline;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The limit in resolv.conf(5).
const MAX_SERVERS: usize = 3;
const ROUNDS: usize = 2;
const QUERY_TIMEOUT: Duration = Duration::from_millis(1000);
const MAX_DATAGRAM: usize = 4096;

/// The name servers to query.
#[derive(Clone, Debug)]
pub enum Dns {
    System,
    Servers(Vec<SocketAddr>),
}

/// The host and port of an SRV record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SrvTarget {
    pub host: String,
    pub port: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("{name} is not a valid DNS name: {reason}")]
    InvalidName { name: String, reason: String },
    #[error("could not read {RESOLV_CONF}: {0}")]
    ResolvConf(std::io::Error),
    #[error("no name server in {RESOLV_CONF}")]
    NoServer,
    /// The failure of the last server that was tried.
    #[error("name server {server}: {reason}")]
    Server { server: SocketAddr, reason: String },
}

impl Dns {
    /// The targets of the name's SRV records, by priority and weight. Empty if the name does not exist.
    pub async fn srv(&self, name: &str, limit: Deadline) -> Result<Vec<SrvTarget>, DnsError> {
        let question =
            build_query(name).map_err(|e| DnsError::InvalidName { name: name.to_owned(), reason: e.to_string() })?;
        let servers = self.servers().await?;
        let mut last_error = DnsError::NoServer;
        for server in servers.iter().cycle().take(servers.len() * ROUNDS) {
            let share = Deadline::after(limit.left().min(QUERY_TIMEOUT));
            match share.limit(resolve(*server, &question)).await {
                Some(Ok(targets)) => return Ok(targets),
                Some(Err(reason)) => last_error = DnsError::Server { server: *server, reason },
                None => last_error = DnsError::Server { server: *server, reason: "timed out".to_owned() },
            }
        }
        Err(last_error)
    }

    async fn servers(&self) -> Result<Vec<SocketAddr>, DnsError> {
        match self {
            Dns::Servers(servers) => Ok(servers.clone()),
            Dns::System => {
                let text = tokio::fs::read_to_string(RESOLV_CONF).await.map_err(DnsError::ResolvConf)?;
                Ok(nameservers(&text))
            }
        }
    }
}

fn nameservers(resolv_conf: &str) -> Vec<SocketAddr> {
    let address = |line: &str| line.strip_prefix("nameserver")?.trim().parse::<IpAddr>().ok();
    resolv_conf.lines().filter_map(address).take(MAX_SERVERS).map(|address| SocketAddr::new(address, 53)).collect()
}

fn build_query(name: &str) -> simple_dns::Result<Vec<u8>> {
    let mut packet = Packet::new_query(fastrand::u16(..));
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    let (kind, class) = (QTYPE::TYPE(TYPE::SRV), QCLASS::CLASS(CLASS::IN));
    packet.questions.push(Question::new(Name::new(name)?, kind, class, false));
    packet.build_bytes_vec()
}

async fn resolve(server: SocketAddr, question: &[u8]) -> Result<Vec<SrvTarget>, String> {
    let io = |e: std::io::Error| e.to_string();
    let answer = query_udp(server, question).await.map_err(io)?;
    match parse_response(&answer)? {
        Some(targets) => Ok(targets),
        None => parse_response(&query_tcp(server, question).await.map_err(io)?)?
            .ok_or_else(|| "the response over TCP is truncated".to_owned()),
    }
}

async fn query_udp(server: SocketAddr, question: &[u8]) -> std::io::Result<Vec<u8>> {
    let any: IpAddr = if server.is_ipv4() { [0; 4].into() } else { [0; 16].into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut answer = vec![0; MAX_DATAGRAM];
    loop {
        let length = socket.recv(&mut answer).await?;
        // The first two bytes are the query ID. Datagrams with another ID are ignored.
        if answer[..length].starts_with(&question[..2]) {
            answer.truncate(length);
            return Ok(answer);
        }
    }
}

async fn query_tcp(server: SocketAddr, question: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.len()).unwrap_or(u16::MAX);
    stream.write_all(&[&length.to_be_bytes(), question].concat()).await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// `None` if the response is truncated.
fn parse_response(answer: &[u8]) -> Result<Option<Vec<SrvTarget>>, String> {
    let packet = Packet::parse(answer).map_err(|e| format!("invalid DNS response: {e}"))?;
    if packet.has_flags(PacketFlag::TRUNCATION) {
        return Ok(None);
    }
    match packet.rcode() {
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Some(Vec::new())),
        other => return Err(format!("response code {other:?}")),
    }
    let mut found: Vec<_> = packet
        .answers
        .iter()
        .filter_map(|record| match &record.rdata {
            RData::SRV(srv) => Some((srv.priority, std::cmp::Reverse(srv.weight), srv_target(&srv.target, srv.port))),
            _ => None,
        })
        .collect();
    found.sort_by_key(|(priority, weight, _)| (*priority, *weight));
    Ok(Some(found.into_iter().map(|(_, _, offer)| offer).collect()))
}

fn srv_target(target: &Name<'_>, port: u16) -> SrvTarget {
    SrvTarget { host: target.to_string().trim_end_matches('.').to_owned(), port }
}

#[cfg(test)]
mod tests {
    use super::*;
    use simple_dns::ResourceRecord;
    use simple_dns::rdata::SRV;
    use tokio::net::TcpListener;

    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let text = "search x\nnameserver 10.0.0.2\n# nameserver 10.0.0.9\nnameserver ::1\nnameserver nonsense\n";
        assert_eq!(nameservers(text), ["10.0.0.2:53".parse().unwrap(), "[::1]:53".parse().unwrap()]);
    }

    fn answer(to: &[u8], targets: &[(u16, u16, &str)], flags: PacketFlag) -> Vec<u8> {
        let query = Packet::parse(to).unwrap();
        let name = query.questions[0].qname.clone();
        let mut reply = Packet::new_reply(query.id());
        reply.set_flags(flags);
        for (priority, weight, target) in targets {
            let srv = SRV { priority: *priority, weight: *weight, port: 2379, target: Name::new(target).unwrap() };
            reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, RData::SRV(srv)));
        }
        reply.build_bytes_vec().unwrap()
    }

    #[test]
    fn targets_are_sorted_by_priority_and_weight() {
        let question = build_query("_etcd-client._tcp.example.com").unwrap();
        let targets = [(20, 0, "c.example.com"), (10, 1, "b.example.com"), (10, 5, "a.example.com")];
        let read = parse_response(&answer(&question, &targets, PacketFlag::RESPONSE)).unwrap().unwrap();
        let hosts: Vec<_> = read.iter().map(|offer| offer.host.as_str()).collect();
        assert_eq!(hosts, ["a.example.com", "b.example.com", "c.example.com"]);
    }

    /// One port that is free for both protocols.
    async fn name_server() -> (UdpSocket, TcpListener) {
        loop {
            let udp = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            match TcpListener::bind(udp.local_addr().unwrap()).await {
                Ok(tcp) => return (udp, tcp),
                Err(taken) => assert_eq!(taken.kind(), std::io::ErrorKind::AddrInUse),
            }
        }
    }

    async fn cut_short(udp: UdpSocket) {
        let mut question = vec![0; 512];
        loop {
            let (length, client) = udp.recv_from(&mut question).await.unwrap();
            let cut = answer(&question[..length], &[], PacketFlag::RESPONSE | PacketFlag::TRUNCATION);
            udp.send_to(&cut, client).await.unwrap();
        }
    }

    async fn answer_whole(tcp: TcpListener) {
        loop {
            let (mut stream, _) = tcp.accept().await.unwrap();
            let length = stream.read_u16().await.unwrap();
            let mut question = vec![0; usize::from(length)];
            stream.read_exact(&mut question).await.unwrap();
            let whole = answer(&question, &[(1, 1, "a.example.com")], PacketFlag::RESPONSE);
            stream.write_u16(whole.len() as u16).await.unwrap();
            stream.write_all(&whole).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_truncated_response_is_retried_over_tcp() {
        let (udp, tcp) = name_server().await;
        let dns = Dns::Servers(vec![udp.local_addr().unwrap()]);
        tokio::spawn(cut_short(udp));
        tokio::spawn(answer_whole(tcp));
        let found = dns.srv("_etcd-client._tcp.example.com", Deadline::after(Duration::from_secs(60))).await;
        assert_eq!(found.unwrap(), [SrvTarget { host: "a.example.com".into(), port: 2379 }]);
    }
}
