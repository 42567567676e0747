//! Which connections a rule matches, as far as its text says. Role membership, regular expressions, host names and
//! `samenet` are known only to the server, so the answer can be [`Match::Maybe`].

use std::net::IpAddr;

use ipnet::IpNet;

use super::line::{Field, Token, fields, normalized};
use super::members::{self, Hosts};

/// `min` is "and", and `max` is "or".
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Match {
    No,
    Maybe,
    Yes,
}

impl From<bool> for Match {
    fn from(matches: bool) -> Self {
        if matches { Self::Yes } else { Self::No }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transport {
    Socket,
    Plain,
    Tls,
    Gss,
}

/// One item of a rule's type, databases, users or address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Item {
    Transport(Transport),
    All,
    /// Physical replication, which `all` does not include.
    Replication,
    Name(String),
    Network(IpNet),
    /// `samehost`, which `samenet` includes.
    SameHost,
    SameNet,
    /// Only the server knows what it stands for.
    Opaque(String),
    /// An `@file`, which may hold keywords too.
    File(String),
}

impl Item {
    fn covers(&self, other: &Self) -> Match {
        match (self, other) {
            _ if self == other => Match::Yes,
            (Self::File(_), _) | (_, Self::File(_)) => Match::Maybe,
            (Self::Replication, _) | (_, Self::Replication | Self::All) => Match::No,
            (Self::All, _) | (Self::SameNet, Self::SameHost) => Match::Yes,
            (Self::Network(outer), Self::Network(inner)) => outer.contains(inner).into(),
            (_, Self::Network(net)) if net.prefix_len() == 0 => Match::No,
            (Self::SameHost | Self::SameNet, Self::Network(net)) if net.addr().is_loopback() => Match::Yes,
            (Self::Name(_) | Self::Transport(_), _) => Match::No,
            (Self::Network(_) | Self::SameHost | Self::SameNet | Self::Opaque(_), _) => Match::Maybe,
        }
    }

    fn user(token: &Token) -> Self {
        let text = token.text.clone();
        match token.is_quoted {
            false if text == "all" => Self::All,
            false if text.starts_with('@') => Self::File(text),
            is_quoted if text.starts_with('/') || (!is_quoted && text.starts_with('+')) => Self::Opaque(text),
            true | false => Self::Name(text),
        }
    }

    fn database(token: &Token) -> Self {
        match (token.is_quoted, token.text.as_str()) {
            (false, "replication") => Self::Replication,
            (false, "sameuser" | "samerole" | "samegroup") => Self::Opaque(token.text.clone()),
            _ => Self::user(token),
        }
    }

    /// Also returns the fields after the address, which takes two if it has a mask.
    fn address(fields: &[Field]) -> Option<(Self, &[Field])> {
        let (first, rest) = fields.split_first()?;
        let Token { text, is_quoted } = first.tokens.first()?;
        if let Ok(ip) = text.parse::<IpAddr>() {
            let (mask, rest) = rest.split_first()?;
            return Some((Self::Network(IpNet::with_netmask(ip, mask.text().parse().ok()?).ok()?), rest));
        }
        // For the C library, a leading zero means octal.
        let is_octal = text.split('.').any(|part| matches!(part.as_bytes(), [b'0', b'0'..=b'9', ..]));
        let item = match (is_quoted, text.as_str()) {
            (false, "all") => Self::All,
            (false, "samehost") => Self::SameHost,
            (false, "samenet") => Self::SameNet,
            _ => text.parse().ok().filter(|_| !is_octal).map_or_else(|| Self::Opaque(text.clone()), Self::Network),
        };
        Some((item, rest))
    }
}

/// A set of connections: their transports, databases, users and addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Connections(pub [Vec<Item>; 4]);

impl Connections {
    pub fn covers(&self, other: &Self) -> Match {
        let items = self.0.iter().zip(&other.0).flat_map(|(ours, theirs)| theirs.iter().map(move |item| (ours, item)));
        let covered = items.map(|(ours, item)| ours.iter().map(|our| our.covers(item)).max().unwrap_or(Match::No));
        covered.min().unwrap_or(Match::No)
    }

    pub fn overlaps(&self, other: &Self) -> Match {
        let overlap = |(ours, theirs): (&Vec<Item>, &Vec<Item>)| {
            let pairs = ours.iter().flat_map(|a| theirs.iter().map(move |b| a.covers(b).max(b.covers(a))));
            pairs.max().unwrap_or(Match::No)
        };
        self.0.iter().zip(&other.0).map(overlap).min().unwrap_or(Match::No)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    pub text: String,
    pub connections: Connections,
    /// The method and its options; empty if the line is not understood.
    pub authentication: Vec<String>,
}

impl Rule {
    /// A comment matches nothing. An include directive, or a line that is not understood, may match anything.
    pub fn new(line: &str, hosts: &Hosts) -> Self {
        let text = normalized(line);
        let copies = members::expand(line, hosts).into_iter().filter_map(|copy| parse(&copy));
        let merged = copies.reduce(|mut all, (Connections([.., addresses]), _)| {
            all.0.0[3].extend(addresses);
            all
        });
        let unknown = || Vec::from_iter((!text.is_empty()).then(|| Item::File(text.clone())));
        let (connections, authentication) =
            merged.unwrap_or_else(|| (Connections(std::array::from_fn(|_| unknown())), Vec::new()));
        Self { text, connections, authentication }
    }

    pub fn all(lines: &[String], hosts: &Hosts) -> Vec<Self> {
        lines.iter().map(|line| Self::new(line, hosts)).collect()
    }

    pub fn method(&self) -> &str {
        self.authentication.first().map_or("", String::as_str)
    }

    pub fn rejects(&self) -> bool {
        self.method() == "reject"
    }

    /// Whether its databases, users and address are `all`.
    pub fn is_for_all(&self) -> bool {
        self.connections.0[1..].iter().all(|items| items.contains(&Item::All))
    }

    /// Whether the order of the two rules matters.
    pub fn conflicts_with(&self, other: &Self) -> Match {
        self.connections.overlaps(&other.connections).min((self.authentication != other.authentication).into())
    }
}

fn parse(line: &str) -> Option<(Connections, Vec<String>)> {
    use Transport::{Gss, Plain, Socket, Tls};
    let fields = fields(line);
    let [kind, databases, users, rest @ ..] = &fields[..] else { return None };
    let transports: &[Transport] = match kind.text().as_str() {
        "local" => &[Socket],
        "host" => &[Plain, Tls, Gss],
        "hostssl" => &[Tls],
        "hostnossl" => &[Plain, Gss],
        "hostgssenc" => &[Gss],
        "hostnogssenc" => &[Plain, Tls],
        _ => return None,
    };
    let (address, rest) = if transports == [Socket] { (Item::All, rest) } else { Item::address(rest)? };
    let connections = Connections([
        transports.iter().copied().map(Item::Transport).collect(),
        databases.tokens.iter().map(Item::database).collect(),
        users.tokens.iter().map(Item::user).collect(),
        vec![address],
    ]);
    Some((connections, rest.iter().map(Field::text).collect()))
}
