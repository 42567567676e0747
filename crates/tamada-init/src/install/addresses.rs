//! Carries the addresses of a generated configuration over into the installed one. It edits lines, so that the
//! operator's other settings and comments stay.

use std::net::IpAddr;

use serde_json::Value;
use tamada_model::Document;
use tamada_net::address::authority;

use super::{UpdateError, address, network};
use crate::generate::load;
use crate::render::quoted;

const OWN_ADDRESSES: [&str; 3] = ["restapi.connect_address", "raft.self_addr", "postgresql.connect_address"];
const COPIED: [&str; 3] = ["raft.bootstrap", "raft.join", "raft.partner_addrs"];

pub fn own_host(document: &Document) -> Option<String> {
    OWN_ADDRESSES.into_iter().find_map(|path| Some(address(document, path)?.0))
}

/// `old` is what `text` says.
pub fn with_addresses(text: &str, old: &Document, new: &Document) -> Result<String, UpdateError> {
    let (Some(from), Some(to)) = (own_host(old), own_host(new)) else {
        return Err(UpdateError::Layout(OWN_ADDRESSES[0]));
    };
    let mut lines: Vec<String> = text.lines().map(|line| with_host(line, &from, &to)).collect();
    let value = |document: &Document, path: &str| document.get("raft")?.get(path.trim_start_matches("raft.")).cloned();
    for path in COPIED {
        let Some(value) = value(new, path) else { continue };
        set_raft_key(&mut lines, path.trim_start_matches("raft."), &value).ok_or(UpdateError::Layout(path))?;
    }
    // Up to release 0.2.0, a witness had no name.
    if let Some(name) = new.get("name").filter(|_| !old.contains_key("name")) {
        lines.push(format!("name: {}", flow(name)));
    }
    let text = lines.join("\n") + "\n";
    let edited = load(&text).map_err(|_| UpdateError::Layout("raft"))?;
    let is_left = |path: &&str| from != to && address(edited.document(), path).is_some_and(|(host, _)| host == from);
    let differs = |path: &&str| value(new, path).is_some_and(|wanted| value(edited.document(), path) != Some(wanted));
    match OWN_ADDRESSES.into_iter().find(is_left).or(COPIED.into_iter().find(differs)) {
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

/// `None` for an empty line or a comment.
fn indent(line: &str) -> Option<usize> {
    line.find(|c: char| !c.is_whitespace()).filter(|start| !line[*start..].starts_with('#'))
}

/// The numbers of the lines under a top-level key, without empty lines and comments.
fn section(lines: &[String], name: &str) -> Vec<usize> {
    let is_head = |number: &usize| lines[*number].strip_prefix(name).is_some_and(|rest| rest.starts_with(':'));
    let numbers = (0..lines.len()).filter(|number| indent(&lines[*number]).is_some());
    numbers
        .skip_while(|number| !is_head(number))
        .skip(1)
        .take_while(|number| indent(&lines[*number]) > Some(0))
        .collect()
}

fn set_raft_key(lines: &mut Vec<String>, key: &str, value: &Value) -> Option<()> {
    let numbers = section(lines, "raft");
    let depth = indent(&lines[*numbers.first()?])?;
    let head = format!("{:depth$}{key}:", "");
    let continues = |line: &str| indent(line) > Some(depth) || line.trim_start().starts_with(['-', ']']);
    let replaced = match numbers.iter().position(|number| lines[*number].starts_with(&head)) {
        Some(index) => {
            let further = numbers[index + 1..].iter().take_while(|number| continues(&lines[**number])).count();
            numbers[index]..numbers[index + further] + 1
        }
        None => numbers[0]..numbers[0],
    };
    lines.splice(replaced, [format!("{head} {}", flow(value))]);
    Some(())
}

fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => quoted(text),
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        other => other.to_string(),
    }
}

fn vips(document: &Document) -> Vec<(IpAddr, &str)> {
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
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    let numbers = section(&lines, "vip");
    let has = |line: &str, vip: &str| line.split([' ', '\'', '"', ',', '}']).any(|word| word == vip);
    for ((_, from), (ip, to)) in gone.zip(fresh) {
        let Some(index) = numbers.iter().position(|number| has(&lines[*number], from)) else { continue };
        lines[numbers[index]] = lines[numbers[index]].replacen(from, to, 1);
        let mut entry = numbers[index + 1..].iter().take_while(|number| !lines[**number].trim_start().starts_with('-'));
        let line = entry.find(|number| lines[**number].trim_start().starts_with("interface:"));
        if let Some((&number, name)) =
            line.zip(interface.map(str::to_owned).or_else(|| network::interface_for(*ip).ok()))
        {
            lines[number] = format!("{}interface: {}", " ".repeat(indent(&lines[number]).unwrap_or(0)), quoted(&name));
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
        let new = "raft:\n    # was 10.0.0.1:2222\n    join: '12'\n    self_addr: '[fd00::1]:2222'\n    \
                   partner_addrs: ['10.0.0.1:2222']\n    password: 110.0.0.1:1 10.0.0.11:1 10.0.0.1\nname: 'w'\n";
        assert_eq!([edit(old).unwrap(), edit(new).unwrap()], [new, new]);
        assert!(matches!(edit("raft: {self_addr: '10.0.0.1:2222'}\n"), Err(UpdateError::Layout(_))));
    }
}
