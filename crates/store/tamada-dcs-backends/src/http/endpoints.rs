//! The list of a DCS's endpoints, and which one is in use.
//!
//! The client stays with an endpoint until it fails, then moves it to the end of the list. The list holds the members
//! that the DCS advertises, followed by the configured endpoints, which still work if the members' addresses are
//! unreachable. An endpoint whose name has several addresses counts once for each.

use std::fmt;
use std::time::Duration;

use tamada_net::address::{authority, unbracket};
use tamada_net::resolver::{Dial, Resolver};
use tamada_os::clock::Deadline;

/// Longer than the election in which the other nodes fail requests too.
const AVOID_FOR: Duration = Duration::from_secs(5);

/// One node's client address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    pub https: bool,
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// Parses `http://10.0.0.1:2379`. The port defaults to the scheme's, and a path is ignored.
    pub fn parse(url: &str) -> Option<Self> {
        let (scheme, rest) = url.split_once("://")?;
        let https = match scheme {
            "http" => false,
            "https" => true,
            _ => return None,
        };
        let uri: http::Uri = format!("{scheme}://{rest}").parse().ok()?;
        let host = unbracket(uri.host()?).to_owned();
        Some(Self { https, host, port: uri.port_u16().unwrap_or(if https { 443 } else { 80 }) })
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.https { "https" } else { "http" };
        write!(f, "{scheme}://{}", authority(&self.host, self.port))
    }
}

/// The endpoints in the order in which they are tried; the first is in use.
#[derive(Debug)]
pub struct Endpoints {
    configured: Vec<Endpoint>,
    rotation: Vec<Endpoint>,
    /// The number of voting members in the member list, once that was read.
    voters: Option<usize>,
    resolver: Resolver,
    /// The names of a silent host, and until when the rotation skips it.
    avoided: Option<(Vec<String>, Deadline)>,
}

impl Endpoints {
    pub fn new(configured: Vec<Endpoint>) -> Self {
        Self { rotation: configured.clone(), configured, voters: None, resolver: Resolver::default(), avoided: None }
    }

    pub fn current(&self) -> Option<&Endpoint> {
        self.rotation.first()
    }

    /// The number of servers to try.
    pub fn count(&self) -> usize {
        self.servers_of(&self.rotation)
    }

    /// Prepares an attempt on the endpoint.
    pub fn dial(&self, endpoint: &Endpoint) -> Dial {
        self.resolver.dial(&endpoint.host, endpoint.port)
    }

    fn servers_of(&self, endpoints: &[Endpoint]) -> usize {
        self.resolver.count(endpoints.iter().map(|endpoint| (endpoint.host.as_str(), endpoint.port)))
    }

    /// The size of the DCS cluster. Without a member list, each configured server counts as a member.
    pub fn voters(&self) -> usize {
        self.voters.unwrap_or_else(|| self.servers_of(&self.configured))
    }

    pub fn set_voters(&mut self, voters: usize) {
        self.voters = Some(voters).filter(|voters| *voters > 0);
    }

    pub fn is_configured(&self, endpoint: &Endpoint) -> bool {
        self.configured.contains(endpoint)
    }

    /// Moves to the next endpoint, unless a concurrent call already has.
    pub fn failed(&mut self, endpoint: &Endpoint) {
        if self.current() == Some(endpoint) {
            self.rotation.rotate_left(1);
            self.skip_avoided();
        }
    }

    /// Skips the host with these names for a while, unless all endpoints are on it.
    pub fn avoid(&mut self, names: &[String]) {
        self.avoided = Some((names.to_vec(), Deadline::after(AVOID_FOR)));
        self.skip_avoided();
    }

    fn skip_avoided(&mut self) {
        if let Some((names, _)) = self.avoided.as_ref().filter(|(_, until)| !until.has_passed()) {
            let next = self.rotation.iter().position(|endpoint| !names.contains(&endpoint.host));
            self.rotation.rotate_left(next.unwrap_or(0));
        }
    }

    /// Replaces the endpoints that come from the configuration or from SRV records.
    pub fn configure(&mut self, configured: Vec<Endpoint>) {
        self.configured = configured;
        let members = std::mem::take(&mut self.rotation);
        self.set_members(members);
    }

    /// Applies the member list. An empty list is ignored.
    pub fn set_members(&mut self, mut members: Vec<Endpoint>) {
        if members.is_empty() && !self.rotation.is_empty() {
            return;
        }
        let current = self.current().cloned();
        for endpoint in &self.configured {
            if !members.contains(endpoint) {
                members.push(endpoint.clone());
            }
        }
        if let Some(index) = current.and_then(|current| members.iter().position(|member| *member == current)) {
            members.rotate_left(index);
        }
        self.rotation = members;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoints_of(hosts: &str) -> Vec<Endpoint> {
        hosts.chars().map(|host| Endpoint { https: false, host: host.to_string(), port: 2379 }).collect()
    }

    fn hosts(endpoints: &Endpoints) -> String {
        endpoints.rotation.iter().map(|endpoint| endpoint.host.as_str()).collect()
    }

    #[test]
    fn a_failed_node_goes_to_the_end_once() {
        let mut endpoints = Endpoints::new(endpoints_of("abc"));
        endpoints.failed(&endpoints_of("a")[0]);
        endpoints.failed(&endpoints_of("a")[0]);
        assert_eq!(hosts(&endpoints), "bca");
    }

    #[test]
    fn the_member_list_comes_first_and_the_current_node_stays() {
        let mut endpoints = Endpoints::new(endpoints_of("ab"));
        endpoints.failed(&endpoints_of("a")[0]);
        endpoints.set_members(endpoints_of("xbyz"));
        assert_eq!(hosts(&endpoints), "byzax");
        endpoints.set_members(Vec::new());
        assert_eq!(hosts(&endpoints), "byzax");
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_host_is_skipped_for_a_while() {
        let mut endpoints = Endpoints::new(endpoints_of("ab"));
        endpoints.avoid(&["a".to_owned()]);
        endpoints.failed(&endpoints_of("b")[0]);
        assert_eq!(hosts(&endpoints), "ba");
        tokio::time::advance(AVOID_FOR).await;
        endpoints.failed(&endpoints_of("b")[0]);
        assert_eq!(hosts(&endpoints), "ab");
    }

    #[test]
    fn endpoints_parse_and_print() {
        for url in ["http://10.0.0.1:2379", "https://[fe80::1]:23790", "http://node-1:1"] {
            assert_eq!(Endpoint::parse(url).unwrap().to_string(), url);
        }
        assert_eq!(Endpoint::parse("https://h/path").unwrap().port, 443);
        assert!(Endpoint::parse("unix://x").is_none());
        assert!(Endpoint::parse("h:2379").is_none());
    }
}
