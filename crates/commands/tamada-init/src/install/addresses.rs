//! Carries the addresses of a generated configuration over into the installed one. It edits lines, so that the
//! operator's other settings and comments stay.

use std::net::IpAddr;

use tamada_model::Document;
use tamada_net::address::authority;

use super::{UpdateError, address, network};
use crate::generate::load;
use crate::render::quoted;
use crate::yaml_text::{self, indent};

const OWN_ADDRESSES: [&str; 3] = ["restapi.connect_address", "raft.self_addr", "postgresql.connect_address"];
const COPIED: [&str; 3] = ["raft.bootstrap", "raft.join", "raft.partner_addrs"];
const NO_BOOTSTRAP: &str =
    "# Turned off by `tamada init install`, so that a replaced host never creates an empty database:";

pub fn own_host(document: &Document) -> Option<String> {
    OWN_ADDRESSES.into_iter().find_map(|path| Some(address(document, path)?.0))
}

/// `old` is what `text` says.
pub fn with_addresses(text: &str, old: &Document, new: &Document) -> Result<String, UpdateError> {
    let (Some(from), Some(to)) = (own_host(old), own_host(new)) else {
        return Err(UpdateError::Layout(OWN_ADDRESSES[0]));
    };
    let mut text: String = text.lines().map(|line| with_host(line, &from, &to) + "\n").collect();
    for path in COPIED {
        let key = path.trim_start_matches("raft.");
        let Some(value) = new.get("raft").and_then(|raft| raft.get(key)) else { continue };
        text = yaml_text::set(&text, &["raft", key], value).ok_or(UpdateError::Layout(path))?;
    }
    // Up to release 0.2.0, a witness had no name.
    if let Some(name) = new.get("name").filter(|_| !old.contains_key("name")) {
        text = yaml_text::set(&text, &["name"], name).ok_or(UpdateError::Layout("name"))?;
    }
    let with_bootstrap = match (old.get("bootstrap"), new.get("bootstrap")) {
        (Some(_), None) => yaml_text::comment_out(&text, &["bootstrap"], NO_BOOTSTRAP),
        (None, Some(section)) => yaml_text::insert(&text, &["bootstrap"], section),
        (Some(_), Some(_)) | (None, None) => Some(text),
    };
    let text = with_bootstrap.ok_or(UpdateError::Layout("bootstrap"))?;
    let edited = load(&text).map_err(|_| UpdateError::Layout("raft"))?;
    let is_left = |path: &&str| from != to && address(edited.document(), path).is_some_and(|(host, _)| host == from);
    match OWN_ADDRESSES.into_iter().find(is_left) {
        Some(path) => Err(UpdateError::Layout(path)),
        None => Ok(text),
    }
}

/// Replaces the host where it has a port, and in a list of addresses to listen on.
fn with_host(line: &str, from: &str, to: &str) -> String {
    let [from, to] = [from, to].map(|host| authority(host, 0).trim_end_matches(":0").to_owned());
    let (mut edited, mut copied) = (String::new(), 0);
    for (start, _) in line.match_indices(&from).filter(|_| !line.trim_start().starts_with('#')) {
        let (before, after) = (&line[..start], &line[start + from.len()..]);
        let has_port = after.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        if before.ends_with([' ', '\'', '"', ',']) && (has_port || before.contains("listen:") && after.starts_with(','))
        {
            edited.extend([&line[copied..start], &to]);
            copied = start + from.len();
        }
    }
    edited + &line[copied..]
}

pub fn vips(document: &Document) -> Vec<(IpAddr, &str)> {
    let entries = document.get("vip").and_then(|vip| vip["addresses"].as_array());
    let texts = entries.into_iter().flatten().filter_map(|entry| entry["address"].as_str());
    texts.filter_map(|text| Some((text.split('/').next()?.parse().ok()?, text))).collect()
}

/// Replaces the virtual IPs that `tamada init` had recorded and no longer has, in their order. Those that the operator has
/// put in stay. Also returns the generated ones that the result lacks.
pub fn with_vips(
    text: &str,
    old: &Document,
    new: &Document,
    was_recorded: impl Fn(IpAddr) -> bool,
    interface: Option<&str>,
) -> (String, Vec<String>) {
    let (old, new) = (vips(old), vips(new));
    let is_in = |list: &[(IpAddr, &str)], ip: &IpAddr| list.iter().any(|(other, _)| other == ip);
    let gone = old.iter().filter(|(ip, _)| was_recorded(*ip) && !is_in(&new, ip));
    let fresh = new.iter().filter(|(ip, _)| !was_recorded(*ip) && !is_in(&old, ip));
    let mut lines = yaml_text::lines(text);
    let numbers = yaml_text::content(&lines, &["vip"]);
    let has = |line: &str, vip: &str| line.split([' ', '\'', '"', ',', '}']).any(|word| word == vip);
    for ((_, from), (ip, to)) in gone.zip(fresh) {
        let Some(index) = numbers.iter().position(|number| has(&lines[*number], from)) else { continue };
        lines[numbers[index]] = lines[numbers[index]].replacen(from, to, 1);
        let mut entry = numbers[index + 1..].iter().take_while(|number| !lines[**number].trim_start().starts_with('-'));
        let line = entry.find(|number| lines[**number].trim_start().starts_with("interface:"));
        if let Some((&number, name)) =
            line.zip(interface.map(str::to_owned).or_else(|| network::interface_for(*ip).ok()))
        {
            lines[number] = format!("{}interface: {}", " ".repeat(indent(&lines[number])), quoted(&name));
        }
    }
    let missing = new.iter().filter(|(_, vip)| !numbers.iter().any(|number| has(&lines[*number], vip)));
    (lines.join("\n") + "\n", missing.map(|(_, vip)| (*vip).to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edit(text: &str) -> Result<String, UpdateError> {
        let new = load("{name: w, raft: {self_addr: '[fd00::1]:2222', join: '12', partner_addrs: ['10.0.0.1:2222']}}")
            .unwrap();
        with_addresses(text, load(text).unwrap().document(), new.document())
    }

    #[test]
    fn only_the_addresses_change() {
        let old = "raft:\n    # was 10.0.0.1:2222\n    self_addr: '10.0.0.1:2222'\n    partner_addrs:\n    - a:1\n    - b:1\n    \
                   password: 110.0.0.1:1 10.0.0.11:1 10.0.0.1\n";
        let new = "raft:\n    # was 10.0.0.1:2222\n    self_addr: '[fd00::1]:2222'\n    \
                   partner_addrs: ['10.0.0.1:2222']\n    password: 110.0.0.1:1 10.0.0.11:1 10.0.0.1\n    join: '12'\nname: 'w'\n";
        assert_eq!([edit(old).unwrap(), edit(new).unwrap()], [new, new]);
        assert!(matches!(edit("raft: {self_addr: '10.0.0.1:2222'}\n"), Err(UpdateError::Layout(_))));
    }
}
