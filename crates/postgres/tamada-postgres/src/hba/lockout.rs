//! Whether new rules would stop a login that the agents make to this member's server.
//!
//! The new rules are compared with those in force, so that a login that fails already does not forbid every change.

use std::time::Duration;

use futures_util::future::join_all;
use tamada_model::{Credentials, PostgresConfig};
use tamada_pg_client::hba::line::masked;
use tamada_pg_client::hba::members::{Host, Hosts};
use tamada_pg_client::hba::rule::{Connections, Item, Match, Rule, Transport};
use tamada_pg_client::os_user_name;

use super::Hba;
use crate::address::Protocol;
use crate::connect::{StatementTimeout, rewind_credentials};

const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// A login that new rules could stop.
#[derive(Debug, thiserror::Error)]
#[error("{login} {}", .rule.as_ref().map_or("may match no rule".to_owned(), |rule| format!("can match '{rule}'")))]
pub struct Lockout {
    login: String,
    rule: Option<String>,
}

struct Login<'c> {
    description: String,
    connection: Connections,
    credentials: &'c Credentials,
}

impl Login<'_> {
    /// The rules that can decide this login. `None` stands for the refusal if no rule matches.
    fn outcomes<'r>(&self, rules: &'r [Rule]) -> Vec<Option<&'r Rule>> {
        let matches = |rule: &Rule| rule.connections.covers(&self.connection);
        let certain = rules.iter().position(|rule| matches(rule) == Match::Yes).unwrap_or(rules.len());
        let possible = rules[..certain].iter().filter(|rule| matches(rule) == Match::Maybe);
        possible.map(Some).chain([rules.get(certain)]).collect()
    }

    /// Whether the rule asks for no more than the rules that admit this login now, or than its credentials have.
    fn passes(&self, rule: &Rule, admitting: &[&Rule]) -> bool {
        let option = |name: &str| self.credentials.options.get(name).map(String::as_str);
        let has_password = self.credentials.password.is_some();
        let knows_method = match rule.method() {
            "" | "reject" => return false,
            // The password may be stored as MD5.
            "scram-sha-256" => has_password && admitting.iter().all(|old| !["md5", "password"].contains(&old.method())),
            _ if option("channel_binding") == Some("require") => false,
            "md5" | "password" => has_password,
            method => method == "trust",
        };
        let is_met = |wanted: &String| admitting.iter().all(|old| old.authentication.contains(wanted));
        admitting.iter().all(|old| old.authentication == rule.authentication)
            || (knows_method && rule.authentication[1..].iter().all(is_met))
    }

    fn lockout(&self, before: &[Rule], after: &[Rule]) -> Option<Lockout> {
        let (before, after) = (self.outcomes(before), self.outcomes(after));
        let admitting: Vec<&Rule> = before.iter().flatten().copied().filter(|rule| !rule.rejects()).collect();
        let passes = |outcome: &Option<&Rule>| outcome.is_some_and(|rule| self.passes(rule, &admitting));
        // An outcome is no new risk if it was possible before, and what admitted the login ahead of it still does.
        let is_old_risk = |at: usize| {
            let was_at = before.iter().position(|old| *old == after[at]);
            let ahead = before[..was_at.unwrap_or(before.len())].iter();
            let was_refusal = before.last().is_some_and(|last| last.is_none_or(Rule::rejects));
            (was_at.is_some() || was_refusal)
                && ahead.filter(|old| old.is_some_and(|old| !old.rejects())).all(|old| after[..at].contains(old))
        };
        let at = (0..after.len()).find(|at| !passes(&after[*at]) && !is_old_risk(*at))?;
        Some(Lockout { login: self.description.clone(), rule: after[at].map(|rule| masked(&rule.text)) })
    }
}

impl Hba {
    /// The other members are taken to have this member's users, and to connect from their published addresses.
    pub(super) async fn lockout(&self, before: &[String], after: &[String]) -> Option<Lockout> {
        let config = self.config.get();
        let hosts = self.member_hosts(&config);
        let logins = self.logins(&config, &hosts).await;
        let [before, after] = [before, after].map(|lines| Rule::all(lines, &hosts));
        logins.iter().find_map(|login| login.lockout(&before, &after))
    }

    async fn logins<'c>(&self, config: &'c PostgresConfig, hosts: &Hosts) -> Vec<Login<'c>> {
        let members = join_all(hosts.iter().map(sources)).await.concat();
        let serves_tls = self.serves_tls().await;
        let database = Item::Name(config.database.clone());
        let mut logins = Vec::new();
        for (purpose, credentials, database, local) in [
            ("superuser", &config.superuser, &database, Some(Protocol::Sql)),
            ("replication user", &config.replication, &Item::Replication, Some(Protocol::Replication)),
            ("rewind user", rewind_credentials(config), &database, None),
        ] {
            let user = credentials.username.clone().unwrap_or_else(os_user_name);
            let transports: &[Transport] = match (credentials.options.get("sslmode").map(String::as_str), serves_tls) {
                (Some("disable"), _) | (_, Some(false)) => &[Transport::Plain],
                (Some("require" | "verify-ca" | "verify-full"), _) => &[Transport::Tls],
                (Some("allow"), _) | (_, None) => &[Transport::Plain, Transport::Tls],
                (_, Some(true)) => &[Transport::Tls],
            };
            let mut add = |transport, from: &str, address: Item| {
                let items = [Item::Transport(transport), database.clone(), Item::Name(user.clone()), address];
                let description = format!("the login of the {purpose} {user} from {from}");
                logins.push(Login { description, connection: Connections(items.map(|item| vec![item])), credentials });
            };
            let mut from = members.clone();
            match local.map(|protocol| self.connector.local_address(protocol).0) {
                Some(tamada_pg_client::Host::Socket(_)) => add(Transport::Socket, "the Unix socket", Item::All),
                Some(tamada_pg_client::Host::Tcp(host)) if let Some(host) = Host::parse(&host) => {
                    from.extend(sources(&host).await)
                }
                Some(tamada_pg_client::Host::Tcp(_)) | None => {}
            }
            for (name, address) in &from {
                transports.iter().for_each(|transport| add(*transport, name, address.clone()));
            }
        }
        logins
    }

    async fn serves_tls(&self) -> Option<bool> {
        let mut client = self.connector.connect_locally("diagnostics", StatementTimeout::Short).await.ok()?;
        Some(client.query("SHOW ssl").await.ok()?.first()?.first()?.text(0) == "on")
    }
}

/// The addresses of a host, each with its text.
async fn sources(host: &Host) -> Vec<(String, Item)> {
    let ips = match host {
        Host::Ip(ip) => vec![*ip],
        Host::Name(name) => {
            match tokio::time::timeout(DNS_TIMEOUT, tokio::net::lookup_host((name.as_str(), 0))).await {
                Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
                Ok(Err(_)) | Err(_) => return vec![(name.clone(), Item::Opaque(name.clone()))],
            }
        }
    };
    ips.into_iter().map(|ip| (ip.to_string(), Item::Network(ip.into()))).collect()
}

#[cfg(test)]
mod tests {
    use tamada_model::Secret;

    use super::*;

    #[test]
    fn a_change_is_refused_if_it_can_stop_a_login_that_works() {
        let credentials = Credentials { password: Some(Secret::new("p".to_owned())), ..Credentials::default() };
        let address = Item::Network("10.0.0.2/32".parse().unwrap());
        let items = [Item::Transport(Transport::Tls), Item::Replication, Item::Name("r".into()), address];
        let connection = Connections(items.map(|item| vec![item]));
        let login = Login { description: String::new(), connection, credentials: &credentials };
        let rules = |list: &str| -> Vec<Rule> {
            list.split(';').map(|end| Rule::new(&format!("hostssl replication {end}"), &Hosts::new())).collect()
        };
        for (before, after, is_refused) in [
            ("r all md5", "x all reject; r 10.0.1.0/24 reject; r all md5", false),
            ("r all md5", "+group all reject; r all md5", true),
            ("r all md5", "r 012.0.0.2/32 reject; r all md5", true),
            ("r all md5", "r all scram-sha-256", true),
            ("r all md5", "r all md5 clientcert=verify-full", true),
            ("r all trust", "r all scram-sha-256", false),
            ("r all md5", "r samenet md5", true),
            ("r samenet md5", "x all md5", true),
            ("r samenet md5", "r samenet md5; all all reject", false),
            ("r samenet md5; +g all reject", "+g all reject; r samenet md5", true),
            ("+g all ldap; r all md5", "x all md5; +g all ldap; r all md5", false),
            ("x all md5", "r all reject", false),
        ] {
            assert_eq!(login.lockout(&rules(before), &rules(after)).is_some(), is_refused, "{before} → {after}");
        }
    }
}
