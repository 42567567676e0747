//! Asks the PostgreSQL servers that have no agent whether they are primaries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use tamada_api::routes;
use tamada_config::secrets::{Name, role_login};
use tamada_diagnose::secrets::in_dcs;
use tamada_model::{Cluster, Credentials, Member, MemberName};
use tamada_pg_client::{Client, ClientError, Host, Replication, Target};

use crate::context::Context;

const TIMEOUT: Duration = Duration::from_secs(5);

type Address = (String, u16);

#[derive(PartialEq, Eq, Debug)]
pub enum Answer {
    Primary,
    Standby,
    /// The server runs, and admits none of this host's logins. A primary in crash recovery admits none yet.
    Refused(String),
    Silent,
}

/// The answers by member, for those that are lost, or whose agent does not respond.
pub async fn ask(ctx: &Context, cluster: &Cluster) -> Vec<(MemberName, Answer)> {
    let local = ctx.setup.local().with_secrets(in_dcs(ctx.setup.local(), cluster));
    let logins = [Name::Replication, Name::Superuser].map(|name| (name, role_login(&local, name)));
    let mut logins: Vec<_> = logins.into_iter().filter(|(_, login)| login.username.is_some()).collect();
    // Without the members' logins, libpq's defaults are tried, and only on members that are certainly lost.
    let silent = if logins.is_empty() { BTreeSet::new() } else { silent_agents(ctx, cluster).await };
    if logins.is_empty() {
        logins.push((Name::Superuser, Credentials::default()));
    }
    let logins = &logins;
    let servers = servers(cluster, &silent).into_iter();
    join_all(servers.map(|(address, name)| async move { (name.clone(), answer(&address, logins).await) })).await
}

/// The agents that neither this host nor another member reaches.
async fn silent_agents<'c>(ctx: &Context, cluster: &'c Cluster) -> BTreeSet<&'c MemberName> {
    let calls = cluster.members.iter().map(|(name, member)| ctx.call(name, member, routes::Status::request()));
    let responses = cluster.members.keys().zip(join_all(calls).await);
    let mut silent: BTreeSet<_> = responses.filter(|(_, response)| response.is_err()).map(|(name, _)| name).collect();
    if silent.is_empty() {
        return silent;
    }
    let others = cluster.members.iter().filter(|(name, _)| !silent.contains(name));
    let requests = others.map(|(name, member)| ctx.ask(name, member, routes::Diagnostics::request().within(TIMEOUT)));
    let reports = join_all(requests).await.into_iter().flatten();
    for peer in reports.flat_map(|report| report.peers).filter(|peer| peer.rest_error.is_none()) {
        silent.retain(|name| name.as_str() != peer.member);
    }
    silent
}

/// A server is known by its address, because a renamed member has two names for a while.
fn servers<'c>(cluster: &'c Cluster, silent: &BTreeSet<&'c MemberName>) -> BTreeMap<Address, &'c MemberName> {
    let known_ports: BTreeSet<_> =
        cluster.members.values().filter_map(|member| member.address()).map(|(_, port)| port).collect();
    let mut servers = BTreeMap::new();
    for (name, entry) in cluster.lost_members() {
        let ports = entry.port.map_or_else(|| known_ports.clone(), |port| BTreeSet::from([port]));
        servers.extend(ports.into_iter().filter_map(|port| Some(((entry.host.clone()?, port), name))));
    }
    let address = |name: &MemberName| cluster.member(name).and_then(Member::address);
    servers.extend(silent.iter().filter_map(|name| Some((address(name)?, *name))));
    for managed in cluster.members.keys().filter(|name| !silent.contains(name)).filter_map(address) {
        servers.remove(&managed);
    }
    servers
}

async fn answer(address: &Address, logins: &[(Name, Credentials)]) -> Answer {
    let mut answer = Answer::Silent;
    for (name, login) in logins {
        match is_read_only(address, login, *name == Name::Replication).await {
            Ok(true) => return Answer::Standby,
            Ok(false) => return Answer::Primary,
            Err(
                error @ (ClientError::ConnectionFailed { .. }
                | ClientError::Refused { .. }
                | ClientError::Rejecting { .. }),
            ) => {
                answer = Answer::Refused(error.to_string());
            }
            Err(_) => break,
        }
    }
    answer
}

/// Every member admits a replication connection from the others, and that runs `SHOW`, but no SQL.
async fn is_read_only((host, port): &Address, login: &Credentials, replication: bool) -> Result<bool, ClientError> {
    let target = Target {
        host: Host::new(host),
        port: *port,
        user: login.username.clone().unwrap_or_default(),
        password: login.password.clone(),
        database: "postgres".to_owned(),
        application_name: "Patroni ctl".to_owned(),
        options: "-c default_transaction_read_only=off".to_owned(),
        replication: if replication { Replication::Physical } else { Replication::Off },
        timeout: Some(TIMEOUT),
        ssl: login.options.clone(),
        local: false,
    };
    Ok(Client::connect(&target).await?.query_row("SHOW transaction_read_only").await?.text(0) == "on")
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;

    use serde_json::json;
    use tamada_wire::fixture;

    use super::*;

    #[tokio::test]
    async fn a_server_that_is_starting_is_not_taken_for_a_silent_host() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
        std::thread::spawn(move || {
            let fields = b"SFATAL\0C57P03\0Mthe database system is starting up\0\0";
            let error = [&b"E"[..], &u32::try_from(fields.len() + 4).unwrap().to_be_bytes(), fields].concat();
            for mut client in listener.incoming().flatten() {
                // A request for encryption has 8 bytes, and the startup message is longer.
                while let Ok(length @ 1..) = client.read(&mut [0; 1024]) {
                    let _ = client.write_all(if length == 8 { b"N".as_slice() } else { error.as_slice() });
                }
            }
        });
        let login = Credentials { username: Some("postgres".to_owned()), ..Credentials::default() };
        let answer = answer(&address, &[(Name::Superuser, login)]).await;
        assert!(matches!(&answer, Answer::Refused(why) if why.contains("starting up")), "{answer:?}");
    }

    #[test]
    fn only_servers_without_a_responding_agent_are_asked() {
        let key = |host: &str| json!({"conn_url": format!("postgres://{host}:5433/postgres")});
        let lost = json!({"lost": {"host": "h4", "port": 1}, "older": {"host": "h5"}, "former": {"host": "h1"}});
        let cluster = fixture::cluster(&[
            ("members/new", key("h1")),
            ("members/old", key("h1")),
            ("members/dead", key("h2")),
            ("roster", json!({"members": lost})),
        ]);
        let silent = ["old", "dead"].map(MemberName::new);
        let asked = servers(&cluster, &silent.iter().collect());
        let asked: Vec<_> = asked.iter().map(|((host, port), name)| format!("{name}={host}:{port}")).collect();
        assert_eq!(asked, ["dead=h2:5433", "lost=h4:1", "older=h5:5433"]);
    }
}
