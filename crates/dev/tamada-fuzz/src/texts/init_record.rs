//! The record `ca/cluster.json` of `tamada init`, and the hosts' files that are made from it.

use serde_json::{Value, json};
use tamada_config::yaml;
use tamada_init::readers::{self, Cluster};

use super::Reader::{self, Text};
use crate::MIB;

/// Two bytes of JSON can be a list of 288 bytes, and a part of it is copied.
pub const MEMORY_LIMIT: usize = 24 * MIB;

pub(super) const READERS: &[Reader] = &[Text(|text| rewritten(text).is_some(), records)];

/// Each host is compared with every other.
const MAX_HOSTS: usize = 32;

/// As `tamada init add` reads the record and writes it again.
fn rewritten(text: &str) -> Option<String> {
    let (options, secrets) = readers::parse(text)?;
    assert!(!options.name.is_empty() && !options.members.is_empty());
    let (hosts, applications) = (readers::parse_hosts(text)?, readers::parse_applications(text)?);
    if options.members.len() + options.witnesses.len() + hosts.as_ref().map_or(0, Vec::len) > MAX_HOSTS {
        return None;
    }
    let cluster = match hosts {
        Some(hosts) => Cluster::with_hosts(options.clone(), hosts).ok()?,
        None => Cluster::new(options.clone(), &[]).ok()?,
    };
    let mut record = readers::describe(&options, &secrets);
    record["hosts"] = readers::describe_hosts(&cluster);
    record["applications"] = json!(applications);
    let written = record.to_string();
    assert_eq!(readers::parse(&written), Some((options, secrets.clone())), "written as {written}");
    assert_eq!(readers::parse_hosts(&written).flatten().as_ref(), Some(&cluster.hosts));
    assert_eq!(readers::parse_applications(&written), Some(applications));

    // A generated secret has no quote, so the writer escapes none.
    if written.contains('\'') {
        return None;
    }
    let host = cluster.hosts.get(text.len().checked_rem(cluster.hosts.len())?)?;
    // `tamada init` refuses to write a file that does not load.
    let file = yaml::parse(&readers::configuration(&cluster, host, &secrets)).ok()?;
    assert_eq!([&file["scope"], &file["name"]], [&json!(cluster.options.name), &json!(host.name)]);
    Some(written)
}

/// Each with and without a list of hosts and the keys of the secrets.
fn records() -> Vec<String> {
    let adopted = json!({"member": "a", "data_dir": "/d", "major": 15, "bin_dir": "/b", "replaces_certificate": true});
    let clusters = [
        (
            "a=fd00::1 b --witness=w=10.0.0.3 --vip=10.0.0.9/24 --interface=e --clients=10.1.0.0/16 --port=6000",
            json!({"applications": [{"name": "app", "address": "10.1.0.5", "pooler": true}]}),
        ),
        ("a b c d --citus-group=0=a,b --citus-group=1=c,d --citus-database=shop --sync-strict", json!({})),
        ("a b c --site=x=a --site=y=b --site=z=c --fast-failover --data-dir=/d", json!({"adopted": adopted})),
        (
            "a --restore-from=s3://b?region=r --stanza=s --target-time=2020-01-31T12:00+01 --target-timeline=2",
            json!({"s3_keys": ["id", "key"], "passphrase": "p"}),
        ),
        ("a --backup-repo=/b --restore --bin-dir=/bin", json!({})),
    ];
    let record = |(line, mut record): (&str, Value)| {
        record["arguments"] = line.split(' ').chain(["--name=main"]).collect();
        record["synchronous"] = true.into();
        record["secrets"] = json!({"raft": "a", "rest": "b", "superuser": "c", "replication": "d", "rewind": "e"});
        [record.to_string(), rewritten(&record.to_string()).expect(line)]
    };
    clusters.into_iter().flat_map(record).collect()
}
