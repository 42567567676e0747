//! `tamada init show`: what a cluster's directory records, without its secrets.

use std::path::Path;

use serde_json::{Value, json};

use crate::cluster::Role;
use crate::error::Error;
use crate::record::Record;
use crate::script::Script;

pub fn run(directory: &Path, script: &mut Script) -> Result<String, Error> {
    let record = Record::read(directory)?;
    let cluster = record.cluster()?;
    let kind = |role| if role == Role::Witness { "witness" } else { "database" };
    let hosts = cluster.hosts.iter().map(|host| (&host.name, &host.address, kind(host.role)));
    let kind = |has_pooler| if has_pooler { "pooler" } else { "application" };
    let applications = record.applications.iter().map(|host| (&host.name, &host.address, kind(host.has_pooler())));
    let (mut report, mut listed) = (format!("Cluster {}", cluster.options.name), Vec::new());
    for (name, address, kind) in hosts.chain(applications) {
        report += &format!("\n  {kind:12} {name}={address}");
        listed.push(json!({"name": name, "address": address.to_string(), "kind": kind}));
    }
    let vips: Vec<_> = cluster.options.vips.iter().map(ToString::to_string).collect();
    report.extend(vips.iter().map(|vip| format!("\n  virtual IP   {vip}")));
    let ports: Value = record.applications.iter().filter_map(|host| Some((&host.name, host.pooler_port?))).collect();
    let fields = [
        ("cluster", json!(cluster.options.name)),
        ("hosts", json!(listed)),
        ("vips", json!(vips)),
        ("pooler_ports", ports),
    ];
    script.fields.extend(fields.map(|(key, value)| (key.to_owned(), value)));
    Ok(report)
}
