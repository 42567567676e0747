//! `tamada init renew`: writes the directories that give the hosts new certificates, or move them to a new CA.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::authority::HOST_YEARS;
use crate::cluster::{Host, Role};
use crate::error::Error;
use crate::files::{Batch, PRIVATE, PUBLIC};
use crate::generate::write_identity;
use crate::record::{Former, Record, Secrets};
use crate::render::CA_CERTIFICATE;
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
    let (record, _lock) = Record::lock(directory)?;
    let (cluster, state) = (record.cluster()?, record.former.as_ref().map(|(state, _)| *state));
    let unexpected = |expected| Err(Error::Unexpected { path: directory.to_owned(), expected });
    match (step, state) {
        (Step::Certificates, _) | (_, Some(Former::Trusted | Former::Retired)) => {}
        (_, None) => return unexpected("from `tamada init recover`, so the cluster has no other CA to move from"),
        (_, Some(Former::Stolen)) => {
            return unexpected("for steps: after a theft, one plain renewal replaces everything");
        }
    }
    let (suffix, content) = match step {
        Step::Trust => ("trusted", "the files that add the new CA".to_owned()),
        Step::Certificates => ("renewed", format!("new keys and certificates, valid for {HOST_YEARS} years,")),
        Step::Retire => ("retired", "the files that retire the former CA".to_owned()),
    };
    let output = output.unwrap_or_else(|| PathBuf::from(format!("{}-{suffix}", cluster.options.name)));
    let mut batch = Batch::default();
    batch.private_directory(&output);
    for host in &cluster.hosts {
        let own = output.join(&host.name);
        write_authorities(&record, step, &own, &mut batch);
        if step == Step::Certificates {
            write_identity(&cluster, host, &record, &own, &mut batch)?;
        }
        if state == Some(Former::Stolen) {
            batch.file(own.join(SECRETS_FILE), secrets_for(host, &record.secrets), PRIVATE);
        }
    }
    for application in &record.applications {
        if step == Step::Certificates && application.has_pooler() {
            application.write(&cluster, &record, &output, &mut batch)?;
        } else {
            write_authorities(&record, step, &output.join(&application.name), &mut batch);
        }
    }
    if script.finds_written(&batch, &record.authority.certificate) {
        return Ok(up_to_date(&output));
    }
    batch.create("choose another directory with --output.")?;
    script.has_changed = true;
    if step == Step::Retire {
        record.retire_former()?;
    }
    Ok(format!(
        "Wrote {content} to {}.\n\
         Copy each host's directory to that host, and there:\n\n  \
         sudo tamada init install --start DIR",
        output.display()
    ))
}

/// The former CA shows a host that the directory is of its cluster, also if the host takes a step late.
fn write_authorities(record: &Record, step: Step, directory: &Path, batch: &mut Batch) {
    let Some((state, former)) = &record.former else { return };
    let mut listed = record.authority.certificate.clone();
    batch.private_directory(directory);
    if step == Step::Retire || *state == Former::Stolen {
        batch.file(directory.join(Former::Retired.file()), former.clone(), PUBLIC);
    } else {
        listed += former;
    }
    batch.file(directory.join(CA_CERTIFICATE), listed, PUBLIC);
}

/// By their keys in a host's file. A witness must learn no database password.
fn secrets_for(host: &Host, Secrets { raft, key, restapi_key, .. }: &Secrets) -> String {
    let mut secrets = json!({"raft.password": raft, "secrets.restapi_key": restapi_key});
    if host.role != Role::Witness {
        secrets["secrets.key"] = json!(key);
    }
    format!("{secrets:#}\n")
}
