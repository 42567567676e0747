//! `tamada free-space`: makes room on a member's full disk. It needs neither the agent, nor PostgreSQL, nor the DCS.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use tamada_config::command_line::{FILE, GIVE_UP_SLOT, free_space};
use tamada_model::{WalBytes, printable};
use tamada_postgres::{FreedSpace, Postgres};

use crate::configuration::Configuration;
use crate::runtime;

const INSTALLED_FILE: &str = "/etc/tamada/tamada.yml";

pub fn run(arguments: Vec<OsString>) -> ExitCode {
    let matches = free_space().bin_name("tamada free-space").no_binary_name(true).get_matches_from(arguments);
    let give_up: Vec<String> = matches.get_many::<String>(GIVE_UP_SLOT).into_iter().flatten().cloned().collect();
    let installed = Some(Path::new(INSTALLED_FILE)).filter(|file| file.try_exists().unwrap_or(true));
    match free(matches.get_one::<PathBuf>(FILE).map(PathBuf::as_path).or(installed), &give_up) {
        Ok(freed) => report(&freed, &give_up),
        Err(error) => runtime::fail(format!("Error: {}", printable(&error))),
    }
}

fn free(file: Option<&Path>, give_up: &[String]) -> Result<FreedSpace, String> {
    if rustix::process::geteuid().is_root() {
        return Err("run this as the agent's user, as in: sudo -u postgres tamada free-space".to_owned());
    }
    let loaded = Configuration::load(file).map_err(|error| match file {
        Some(_) => error.to_string(),
        None => format!(
            "{INSTALLED_FILE} not found; name the member's file: tamada free-space CONFIG. From the environment \
             alone: {error}"
        ),
    });
    let config = loaded?.checked().postgres.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| error.to_string())?.block_on(async {
        let postgres = Postgres::open(config).await.map_err(|error| error.to_string())?;
        postgres.archiver().free_space(give_up).await.map_err(|error| error.with_causes())
    })
}

fn report(freed: &FreedSpace, give_up: &[String]) -> ExitCode {
    let size = |bytes| WalBytes::new(bytes).pretty();
    println!("Removed {} of WAL; the disk of pg_wal has {} free.", size(freed.removed_bytes), size(freed.free_bytes));
    for slot in &freed.given_up {
        println!(
            "The slot {slot} has lost its WAL on this member. Unless it is a member's slot, or a copy of one that \
             still works on the leader, drop it, or it fills the disk again."
        );
    }
    if freed.missing_bytes > 0 {
        eprintln!("Error: {} more should be free, but the other WAL is needed.", size(freed.missing_bytes));
    }
    if freed.is_data_disk_full {
        eprintln!("Error: the disk of the data directory is full, and pg_wal is on another one.");
    }
    if freed.unarchived_bytes > 0 {
        let cause = freed.archive_error.iter().map(|error| format!(" ({})", error.with_causes())).collect::<String>();
        let unarchived = size(freed.unarchived_bytes);
        eprintln!(
            "Hint: {unarchived} of WAL is not archived{cause}. Repair the archive first, and run this again: a \
             former primary may recycle that WAL once it has room to start."
        );
    }
    if freed.missing_bytes == 0 && !freed.is_data_disk_full {
        for slot in give_up.iter().filter(|slot| !freed.given_up.contains(slot)) {
            println!("The slot {slot} was kept, because there is enough room without removing its WAL.");
        }
        println!("A running agent starts PostgreSQL, unless the cluster is paused. Then see: tamadactl doctor");
        return ExitCode::SUCCESS;
    }
    eprintln!("Hint: enlarge the file system, or remove other files from it, such as logs; never those in pg_wal.");
    if !freed.retaining_slots.is_empty() {
        let options: String = freed.retaining_slots.iter().map(|slot| format!(" --{GIVE_UP_SLOT} {slot}")).collect();
        eprintln!("Hint: if the consumer of a slot may lose the changes that it has not read, use:{options}");
    }
    ExitCode::FAILURE
}
