//! libpq's defaults for what a connection leaves open: the service file first, then the `PG*` variables.
//!
//! Host, port, database and session settings are always given, so they have no default here.

use std::fs;
use std::path::PathBuf;

use tamada_model::Secret;

use super::{SslOptions, Target};
use crate::ClientError;
use crate::keywords::{self, Kind};
use crate::os_user::os_user_name;

/// Where Debian's and Red Hat's packages keep `pg_service.conf`, unless `PGSYSCONFDIR` is set.
const SYSCONF_DIRECTORIES: [&str; 2] = ["/etc/postgresql-common", "/etc/sysconfig/pgsql"];

/// The target with every default filled in.
pub(super) async fn apply(target: &Target) -> Result<Target, ClientError> {
    let mut options = from_environment();
    if let Some(name) = target.ssl.get("service").cloned().or_else(service_name) {
        let service = super::blocking(move || read_service(&name)).await?;
        options.extend(service.map_err(|why| target.failed(why))?);
    }
    options.extend(target.ssl.clone());
    let (user, password) = (options.remove("user"), options.remove("password").map(Secret::new));
    Ok(Target {
        user: Some(target.user.clone()).filter(|user| !user.is_empty()).or(user).unwrap_or_else(os_user_name),
        password: target.password.clone().filter(|password| !password.is_empty()).or(password),
        ssl: options,
        ..target.clone()
    })
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub fn service_name() -> Option<String> {
    variable("PGSERVICE")
}

pub fn from_environment() -> SslOptions {
    let keywords = keywords::select(|kind| kind != Kind::Session);
    let set = keywords.filter_map(|(key, name)| Some((key.to_owned(), variable(name?)?)));
    let mut options: SslOptions = set.collect();
    if variable("PGREQUIRESSL").is_some_and(|value| value.starts_with('1')) {
        options.entry("sslmode".to_owned()).or_insert_with(|| "require".to_owned());
    }
    options
}

/// A file below the home directory: `$HOME`, else the one in the user database.
pub(super) fn in_home(path: &str) -> Option<PathBuf> {
    std::env::home_dir().map(|home| home.join(path))
}

/// The options of a service, from the first service file that defines it.
fn read_service(name: &str) -> Result<SslOptions, String> {
    let own = variable("PGSERVICEFILE").map(PathBuf::from).or_else(|| in_home(".pg_service.conf"));
    let directories = variable("PGSYSCONFDIR").map_or(SYSCONF_DIRECTORIES.map(String::from).to_vec(), |one| vec![one]);
    let system = directories.into_iter().map(|directory| PathBuf::from(directory).join("pg_service.conf"));
    let files: Vec<PathBuf> = own.into_iter().chain(system).collect();
    let found = files.iter().find_map(|file| service_in(&fs::read_to_string(file).ok()?, name));
    found.ok_or_else(|| format!("definition of service \"{name}\" not found in {files:?}"))
}

pub fn service_in(text: &str, name: &str) -> Option<SslOptions> {
    let header = format!("[{name}]");
    let mut lines = text.lines().map(str::trim).filter(|line| !line.starts_with('#'));
    lines.find(|line| line.starts_with(&header))?;
    let pairs = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
    let mut options = SslOptions::new();
    for (key, value) in pairs.filter(|(_, value)| !value.is_empty()) {
        options.entry(key.to_owned()).or_insert_with(|| value.to_owned());
    }
    Some(options)
}
