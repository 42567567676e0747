//! Keeps Debian's package tools from removing what a member needs: the first steps of `tamada init migrate`.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tamada_model::DYNAMIC_FILE;
use tamada_os::privilege::{act_as, postgres};

use crate::adopt::debian::{ASIDE, Cluster, Debian, Member, was_last_started_by_an_agent};
use crate::error::Error;
use crate::files::{Batch, PUBLIC, PUBLIC_DIRECTORY};

/// The `.deb` has it too.
const APT_FILE: &str = "/etc/apt/apt.conf.d/02autoremove-tamada";
const APT_TEXT: &str = include_str!("../../../../packaging/deb/apt.conf");

/// Adds the file that keeps PostgreSQL from `apt autoremove`, where apt lacks it. Returns whether it does.
pub fn plan_apt_file(batch: &mut Batch) -> bool {
    let file = Path::new(APT_FILE);
    let can_write = rustix::fs::access(file.with_file_name("."), rustix::fs::Access::WRITE_OK).is_ok();
    let is_missing = can_write && file.symlink_metadata().is_err();
    if is_missing {
        batch.file(file.to_owned(), APT_TEXT.to_owned(), PUBLIC);
    }
    is_missing
}

/// Returns the steps, for the operator. `settings` are those of the member's file. `is_whole_host` also covers apt, and
/// agents whose files are elsewhere, as under Patroni's names.
pub fn protect(settings: &Value, is_whole_host: bool, is_dry_run: bool) -> Result<Vec<String>, Error> {
    let (debian, mut batch, mut steps) = (Debian::of_this_host(), Batch::default(), Vec::new());
    // Debian's own protection of the version ends with its cluster, so this comes first.
    if is_whole_host && plan_apt_file(&mut batch) {
        steps.push(format!("Write {APT_FILE}, so that `apt autoremove` keeps PostgreSQL."));
    }
    let found = as_postgres(|| Ok(endangered(&debian, settings, is_whole_host)))?;
    for (cluster, _, is_in_use) in &found {
        let (name, directory) = (cluster.name(), cluster.0.display());
        steps.push(match is_in_use {
            false => format!("Move the files of Debian's cluster {name} into {directory}/{ASIDE}."),
            true => format!(
                "Give Debian's cluster {name} a placeholder as its data directory. The server reads {directory}, so \
                 pg_dropcluster and the purge of that version will refuse."
            ),
        });
        if *is_in_use {
            batch.directory(&debian.placeholder, PUBLIC_DIRECTORY);
        }
    }
    if !is_dry_run {
        batch.create("repeat the command.")?;
        as_postgres(|| {
            found.iter().try_for_each(|(cluster, member, is_in_use)| match is_in_use {
                true => debian.give_placeholder(cluster, member),
                false => cluster.set_aside(),
            })
        })?;
    }
    Ok(steps)
}

/// Each cluster with the member that it endangers, and whether a member reads its files.
fn endangered(debian: &Debian, settings: &Value, is_whole_host: bool) -> Vec<(Cluster, Member, bool)> {
    let path = |key: &str| settings["postgresql"][key].as_str().map(PathBuf::from);
    // Before the takeover, and after the way back, the server is Debian's.
    let own = path("data_dir").filter(|data_dir| data_dir.join(DYNAMIC_FILE).exists());
    let own =
        own.map(|data_dir| Member { config_dir: path("config_dir").unwrap_or_else(|| data_dir.clone()), data_dir });
    let others = debian.clusters().into_iter().map(|cluster| cluster.data_dir());
    let others = others.filter(|data_dir| is_whole_host && was_last_started_by_an_agent(data_dir));
    let members: Vec<_> =
        own.into_iter().chain(others.map(|data_dir| Member { config_dir: data_dir.clone(), data_dir })).collect();
    let with_member = |cluster: Cluster| {
        let member = members.iter().find(|member| debian.endangering(member).contains(&cluster))?;
        let is_in_use = members.iter().any(|member| cluster.is_read_by(member));
        Some((cluster, member.clone(), is_in_use))
    };
    debian.clusters().into_iter().filter_map(with_member).collect()
}

fn as_postgres<T: Send>(work: impl FnOnce() -> Result<T, Error> + Send) -> Result<T, Error> {
    act_as(postgres(), work).map_err(Error::LowerPrivileges)?
}
