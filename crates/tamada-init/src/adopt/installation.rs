//! What `tamada init install` does besides for a database host from `tamada init --adopt`.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::json;
use tamada_model::Document;

use super::changes::{Changes, Plan};
use super::postmaster::Postmaster;
use super::server::Server;
use super::takeover::{PENDING, read_json};
use super::{AdoptError, old_service, program};
use crate::error::Error;
use crate::files::{Access, Batch, PRIVATE, read};
use crate::generate::load;
use crate::install::{HostError, InstallOptions, bin_dirs, setting};
use crate::render::MEMBER_FILE;
use crate::system::Account;

/// In the host's directory.
pub const FILE: &str = "adoption.json";

#[derive(Serialize, Deserialize)]
pub struct Installation {
    pub(super) major: u32,
    /// On the server's host.
    pub(super) bin_dir: PathBuf,
    /// Only the server's host has one.
    pub(super) plan: Option<Plan>,
}

impl Installation {
    pub fn read(options: &InstallOptions) -> Result<Option<Self>, Error> {
        let Some(installation) = read_json::<Self>(&options.source.join(FILE))? else { return Ok(None) };
        // `tamada init replace` writes over a host's directory, for a host that joins the running cluster.
        let local = load(&read(&options.source.join(MEMBER_FILE))?);
        let joins = local.is_ok_and(|local| setting(local.document(), "raft.join").is_some());
        Ok((!joins).then_some(installation))
    }

    /// The options with the programs of the server's major version, which need not be the newest.
    pub fn with_programs(&self, options: &InstallOptions) -> Result<InstallOptions, Error> {
        let (_, account) = user(options)?;
        let candidates = match &options.bin_dir {
            Some(given) => vec![PathBuf::from(given)],
            None => [vec![self.bin_dir.clone()], bin_dirs()].concat(),
        };
        let found = candidates.iter().find(|directory| major(directory, account) == Some(self.major));
        let bin_dir = found.ok_or(AdoptError::NoPrograms(self.major))?.display().to_string();
        Ok(InstallOptions { bin_dir: Some(bin_dir), ..options.clone() })
    }

    pub fn has_server(&self) -> bool {
        self.plan.is_some()
    }

    /// Must precede the configuration file in the batch: once that exists, the takeover may be over, and the old
    /// service must not get its file back.
    pub fn plan(&self, options: &InstallOptions, document: &Document, batch: &mut Batch) -> Result<(), Error> {
        if Path::new(&options.config_dir).join(MEMBER_FILE).exists() {
            return Ok(());
        }
        let path = |key: &str| Path::new(setting(document, key).unwrap_or_default());
        let (data_dir, pending) = (path("postgresql.data_dir"), path("postgresql.pgpass").with_file_name(PENDING));
        let Some(plan) = &self.plan else {
            let has_data = data_dir.join("PG_VERSION").exists();
            return if has_data { Err(AdoptError::HasData(data_dir.to_owned()).into()) } else { Ok(()) };
        };
        let (server, (name, account)) = (Server::read(Postmaster::in_directory(data_dir)?)?, user(options)?);
        if server.postmaster.owner.uid != account.uid {
            return Err(AdoptError::OtherUser(name.to_owned()).into());
        }
        Changes::new(&server, plan)?;
        let access = Access { uid: Some(account.uid), gid: Some(account.gid), ..PRIVATE };
        batch.file(pending.clone(), format!("{:#}\n", json!(plan)), access);
        if let Some(unit) = old_service::unit(&server) {
            old_service::plan_drop_ins(&unit, &pending, batch);
        }
        Ok(())
    }

    /// Returns the last line of the report.
    pub fn finish(&self) -> Result<&'static str, Error> {
        if !self.has_server() {
            return Ok("This member clones the adopted server when all voters run.");
        }
        old_service::load_drop_ins()?;
        Ok("The server stays under its old service until all voters run; the agent then restarts it once.")
    }
}

fn user(options: &InstallOptions) -> Result<(&str, Account), HostError> {
    let name = options.user.as_deref().unwrap_or("postgres");
    Ok((name, Account::find(name).ok_or_else(|| HostError::NoUser(name.to_owned()))?))
}

/// From `postgres (PostgreSQL) 15.18`.
fn major(bin_dir: &Path, user: Account) -> Option<u32> {
    let line = program::output(program::as_user(&bin_dir.join("postgres"), user).arg("--version"), "").ok()?;
    line.split(' ').nth(2)?.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}
