//! `tamada init renew`: writes the directories that give the hosts new certificates, or move them to a new CA.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::authority::HOST_YEARS;
use crate::cluster::{Host, Role};
use crate::error::Error;
use crate::files::{Batch, PRIVATE};
use crate::generate::write_identity;
use crate::record::{Record, Secrets};
use crate::script::{Script, up_to_date};

/// The secrets that replace a host's own when it retires a CA.
pub const SECRETS_FILE: &str = "secrets.json";

/// A change of the CA takes all three, in this order. An ordinary renewal is the second alone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Trust,
    Certificates,
    Retire,
}

pub fn run(directory: &Path, step: Step, output: Option<PathBuf>, script: &mut Script) -> Result<String, Error> {
    let (mut record, _lock) = Record::lock(directory)?;
    let cluster = record.cluster()?;
    if step != Step::Certificates && !record.has_changed_authority() {
        let expected = "from `tamada init recover`, so the cluster has no other CA to move from";
        return Err(Error::Unexpected { path: directory.to_owned(), expected });
    }
    let (suffix, content) = match step {
        Step::Trust => ("trusted", "the new CA beside the former one".to_owned()),
        Step::Certificates => ("renewed", format!("new keys and certificates, valid for {HOST_YEARS} years,")),
        Step::Retire => ("retired", "the new CA in place of the former one".to_owned()),
    };
    let output = output.unwrap_or_else(|| PathBuf::from(format!("{}-{suffix}", cluster.options.name)));
    if step == Step::Retire {
        record.retire_former()?;
    }
    let mut batch = Batch::default();
    batch.private_directory(&output);
    for host in &cluster.hosts {
        let own = output.join(&host.name);
        if step == Step::Certificates {
            write_identity(&cluster, host, &record, &own, &mut batch)?;
        }
        if step == Step::Certificates && !record.retired.is_empty() {
            batch.file(own.join(SECRETS_FILE), secrets_for(host, &record.secrets), PRIVATE);
        }
        if record.has_changed_authority() {
            record.write_trust(&own, &mut batch);
        }
    }
    for application in &record.applications {
        if step == Step::Certificates && application.has_pooler() {
            application.write(&cluster, &record, &output, &mut batch)?;
        } else if record.has_changed_authority() {
            record.write_trust(&output.join(&application.name), &mut batch);
        }
    }
    if script.finds_written(&batch, &record.authority.certificate) {
        return Ok(up_to_date(&output));
    }
    batch.create("choose another directory with --output.")?;
    script.has_changed = true;
    Ok(format!(
        "Wrote {content} to {}.\n\
         Copy each host's directory to that host, and there:\n\n  \
         sudo tamada init install --start DIR",
        output.display()
    ))
}

/// By their keys in a host's file. A witness must learn no database password.
fn secrets_for(host: &Host, Secrets { raft, key, restapi_key, .. }: &Secrets) -> String {
    let mut secrets = json!({"raft.password": raft, "secrets.restapi_key": restapi_key});
    if host.role != Role::Witness {
        secrets["secrets.key"] = json!(key);
    }
    format!("{secrets:#}\n")
}
