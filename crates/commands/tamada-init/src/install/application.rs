//! Installs an application host's directory, and takes it out again.

mod packaged_pgbouncer;
mod pooler;
mod primary_check;

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tamada_config::pooler::Version;
use tamada_config::{LocalConfig, check_for_router, format_errors};
use tamada_model::Document;

use self::packaged_pgbouncer::Unconfigured;
use super::service::{self, Service};
use super::trust::Trust;
use super::user::User;
use super::{HostError, InstallOptions, UpdateError, address, network, setting, spent};
use crate::application::pooler::{CERTIFICATE, KEY, PASSWORDS, RULES, SETTINGS, registration, through_router};
use crate::application::{APPLICATION_FILE, Application, READ_WRITE_PORT, ROUTER_DATA_DIR, ROUTER_FILE};
use crate::error::Error;
use crate::files::{Batch, PUBLIC, PUBLIC_DIRECTORY, read};
use crate::generate::load;
use crate::render::{CA_CERTIFICATE, CONFIG_DIR, MEMBER_FILE, WITNESS_FILE};
use crate::script::Script;
use crate::yaml_text;

const READ_WRITE: &str = "router.read_write";
const READ_ONLY: &str = "router.read_only";
const DATA_DIR: &str = "router.data_dir";
const EXISTS_HINT: &str = "it is not from this directory. Stop the service that uses it, and move it away.";
const COPY_HINT: &str =
    "copy this directory to the application host, which is a machine of its own, and install it there.";
const REMOVE_HINT: &str =
    "this command is for an application host. To take this host out of its cluster, run `tamadactl member remove`.";

#[derive(Debug, thiserror::Error)]
pub enum ApplicationError {
    #[error(
        "this is a database host or a witness, because it has {}; nothing was changed\n\
         Hint: {hint}",
        path.display()
    )]
    ClusterHost { path: PathBuf, hint: &'static str },
    #[error("this is an application host\nHint: to give it another purpose, first run `sudo tamada init uninstall`.")]
    ApplicationHost,
    #[error(
        "this is an application host of another cluster: {} has another CA\n\
         Hint: to change the cluster, first run `sudo tamada init uninstall`.",
        .0.display()
    )]
    OtherCluster(PathBuf),
    #[error(
        "the installed application host {0} differs from this one in its pooler, or in that pooler's name or port\n\
         Hint: first run `sudo tamada init uninstall`, which closes the applications' connections."
    )]
    OtherPooler(String),
    #[error("PgBouncer is not installed\nHint: install the package pgbouncer. Its own service is not needed.")]
    NoPgBouncer,
    #[error(
        "pgbouncer.service has port {0}, and is left as it is because it has been configured; nothing was changed\n\
         Hint: choose another port with `tamada init client --pooler-port`. If that PgBouncer is no longer needed, run \
         `sudo systemctl disable --now pgbouncer`."
    )]
    ConfiguredPgBouncer(u16),
    #[error("{conflict}\nOr choose another port in {}, and give it to the applications.", path.display())]
    Port { conflict: HostError, path: PathBuf },
    #[error(
        "{} is not from `tamada init client`, and is left as it is\n\
         Hint: to stop that router, run `sudo systemctl disable --now tamada-router`.",
        .0.display()
    )]
    OwnRouter(PathBuf),
    #[error("{unit}.service was not stopped, and no file was changed: {reason}")]
    NotStopped { unit: &'static str, reason: String },
}

/// The host's files in the order of their installation. The first marks the others as Tamada's, so that an interrupted
/// command can be repeated.
fn files(application: &Application) -> Vec<&'static str> {
    let of_pooler = [KEY, CERTIFICATE, PASSWORDS, RULES, SETTINGS].into_iter().filter(|_| application.has_pooler());
    [APPLICATION_FILE, CA_CERTIFICATE, ROUTER_FILE].into_iter().chain(of_pooler).collect()
}

/// The host's services in the order of their start.
fn services(application: &Application) -> Vec<Service> {
    [Service::Router].into_iter().chain(application.has_pooler().then_some(Service::Pooler)).collect()
}

/// `None` if the directory is not that of an application host.
pub fn found_in(directory: &Path) -> Result<Option<Application>, Error> {
    let path = directory.join(APPLICATION_FILE);
    if path.try_exists().is_ok_and(|exists| !exists) {
        return Ok(None);
    }
    let application = serde_json::from_str(&read(&path)?);
    application.map(Some).map_err(|_| Error::Unexpected { path, expected: "as `tamada init client` wrote it" })
}

pub fn install(application: &Application, options: &InstallOptions, script: &mut Script) -> Result<String, Error> {
    let (source, target) = (options.source.as_path(), Path::new(&options.config_dir));
    check_no_cluster_host(target, COPY_HINT)?;
    if options.checks_network {
        network::check_own_host(&application.address.to_string())?;
    }
    let installed = found_in(target)?;
    let obstacle =
        installed.as_ref().map_or(Ok(None), |installed| obstacle_to_update(installed, application, options))?;
    let is_update = installed.is_some() && obstacle.is_none();
    let user = User::find(options.user.as_deref().unwrap_or(Service::Router.user()))?;
    let pgbouncer = application.has_pooler().then(pooler::installed_version).transpose()?;
    // The operator may have edited either file.
    let path = if is_update { target } else { source }.join(ROUTER_FILE);
    let router = parse(&text_to_install(ROUTER_FILE, options, is_update)?, &path)?;
    check_for_router(&router).map_err(|errors| HostError::Invalid { path, errors: format_errors(&errors) })?;
    let Files { mut batch, pooler_settings, kept } =
        Files::prepare(application, options, is_update, router.document(), pgbouncer, &user)?;
    let pooler_port = pooler::port(&pooler_settings);
    if let Some(path) = setting(router.document(), DATA_DIR).map(Path::new) {
        if user.is_barred_from(path) {
            return Err(HostError::ForeignDirectory { path: path.to_owned(), user: user.name }.into());
        }
        batch.directory(path, user.owns(0o700));
    }
    let has_changes = batch.skip_identical()?;
    batch.check_directories()?;
    if installed.is_none() {
        batch.check_absent(EXISTS_HINT)?;
    }
    // The packaged units read only the default directory.
    let unit_port = pooler_port.filter(|_| options.config_dir == CONFIG_DIR);
    let in_the_way = unit_port.map(Unconfigured::on_port).transpose()?.flatten();
    if options.checks_network {
        let own = if installed.is_some() { installed_ports(target) } else { Vec::new() };
        check_ports(router.document(), pooler_port.filter(|_| in_the_way.is_none()), &own, source)?;
    }
    if options.starts {
        services(application).into_iter().try_for_each(Service::check_available)?;
    }
    // Last, so that the operator does not stop the applications only to meet another refusal.
    obstacle.map_or(Ok(()), Err)?;
    let disabled = in_the_way.map(Unconfigured::disable).transpose()?;
    batch.replace()?;
    script.has_changed = has_changes
        || disabled.is_some()
        || options.starts && !services(application).into_iter().all(Service::is_started);

    let (from, to) = (source.display(), target.display());
    let report = match (is_update, has_changes) {
        (false, _) => format!("Installed the application host {} in {to}.", application.name),
        (true, true) => format!("Updated {to} from {from}. The former files end in .old.N."),
        (true, false) => format!("{from} is already installed in {to}."),
    };
    let authority = target.join(CA_CERTIFICATE);
    let mut lines = Vec::from_iter([report].into_iter().chain(disabled));
    let note = |name| format!("NOTE: {name} keeps lines that differ from the new file: diff {to}/{name} {from}/{name}");
    lines.extend(kept.into_iter().map(note));
    lines.extend(unreadable_warning(target, &authority));
    if options.starts {
        // A reload keeps the applications' connections.
        let action = if is_update { "reload-or-restart" } else { "restart" };
        services(application).into_iter().try_for_each(|service| service.enable_and(action))?;
    } else {
        lines.push("To start or reload the services, run this command again with --start.".to_owned());
    }
    if let Some((host, port)) = address(router.document(), READ_WRITE).filter(|_| options.starts || !has_changes) {
        lines.push(primary_check::report(&host, port, &authority));
    }
    lines.extend(pgbouncer.into_iter().flat_map(|version| pooler::notes(&pooler_settings, version)));
    lines.extend(next_steps(application, router.document(), pooler_port, &authority));
    Ok(lines.join("\n"))
}

/// The files to write.
struct Files {
    batch: Batch,
    /// Empty without a pooler.
    pooler_settings: String,
    /// The files in which the operator's lines differ from the generated ones.
    kept: Vec<&'static str>,
}

impl Files {
    fn prepare(
        application: &Application,
        options: &InstallOptions,
        is_update: bool,
        router: &Document,
        pgbouncer: Option<Version>,
        user: &User,
    ) -> Result<Self, Error> {
        let target = Path::new(&options.config_dir);
        let router_port = address(router, READ_WRITE).map_or(application.router_port(), |(_, port)| port);
        let mut batch = Batch::for_service(Some(user.account.uid));
        let (mut pooler_settings, mut kept) = (String::new(), Vec::new());
        batch.directory(target, PUBLIC_DIRECTORY);
        for name in files(application) {
            let (mut text, mut new) = (text_to_install(name, options, is_update)?, generated_text(name, options)?);
            if let Some(version) = pgbouncer.filter(|_| name == SETTINGS) {
                let (generated, actual) = (through_router(application.router_port()), through_router(router_port));
                [text, new] = [text, new].map(|text| pooler::complete(&text, version).replace(&generated, &actual));
                pooler_settings = text.clone();
            }
            kept.extend((text != new && name != CA_CERTIFICATE).then_some(name));
            batch.file(
                target.join(name),
                text,
                if [KEY, PASSWORDS].contains(&name) { user.owns(0o600) } else { PUBLIC },
            );
        }
        Ok(Self { batch, pooler_settings, kept })
    }
}

fn next_steps(application: &Application, router: &Document, pooler_port: Option<u16>, authority: &Path) -> Vec<String> {
    let settings = connection_settings(application, router, pooler_port, authority);
    let Some(port) = pooler_port else { return vec![settings] };
    let registration = format!(
        "The pooler admits no application until it is registered. If it is new, run this on a database host:\n  \
         sudo tamadactl pooler add {}",
        registration(application, port)
    );
    vec![registration, settings, format!("\n{}", tamada_config::pooler::CAUTION)]
}

/// Why the host must be taken out first. A running service keeps its port, and a pooler's files have its name.
fn obstacle_to_update(
    installed: &Application,
    new: &Application,
    options: &InstallOptions,
) -> Result<Option<ApplicationError>, Error> {
    let pooler = |host: &Application| host.pooler_port.map(|port| (host.name.clone(), port));
    if installed.router_port() != new.router_port() || installed.has_pooler() && pooler(installed) != pooler(new) {
        return Ok(Some(ApplicationError::OtherPooler(installed.name.clone())));
    }
    let authority = Path::new(&options.config_dir).join(CA_CERTIFICATE);
    let is_other = authority.exists() && !Trust::plan(options)?.is_related;
    Ok(is_other.then_some(ApplicationError::OtherCluster(authority)))
}

/// The ports that the installed services may be using.
fn installed_ports(target: &Path) -> Vec<u16> {
    let text = |name| read(&target.join(name)).unwrap_or_default();
    let router = load(&text(ROUTER_FILE)).ok();
    let port = |key| Some(address(router.as_ref()?.document(), key)?.1);
    [port(READ_WRITE), port(READ_ONLY), pooler::port(&text(SETTINGS))].into_iter().flatten().collect()
}

/// The ports in `own` are left out.
fn check_ports(
    router: &Document,
    pooler_port: Option<u16>,
    own: &[u16],
    source: &Path,
) -> Result<(), ApplicationError> {
    let conflict_in = |file| move |conflict| ApplicationError::Port { conflict, path: source.join(file) };
    let is_new = |key: &&str| address(router, key).is_some_and(|(_, port)| !own.contains(&port));
    let keys = [READ_WRITE, READ_ONLY].into_iter().filter(is_new);
    network::check_listeners(router, keys).map_err(conflict_in(ROUTER_FILE))?;
    let Some(port) = pooler_port.filter(|port| !own.contains(port)) else { return Ok(()) };
    network::check_listener("*", port, "listen_port").map_err(conflict_in(SETTINGS))
}

fn generated_text(name: &str, options: &InstallOptions) -> Result<String, Error> {
    if [KEY, PASSWORDS].contains(&name) && spent::is_spent(options, CERTIFICATE, KEY)? {
        return read(&Path::new(&options.config_dir).join(name));
    }
    Ok(read(&options.source.join(name))?.replace(&format!("{CONFIG_DIR}/"), &format!("{}/", options.config_dir)))
}

/// An update keeps the operator's edits of the services' settings, and the further CAs beside the cluster's.
fn text_to_install(name: &str, options: &InstallOptions, is_update: bool) -> Result<String, Error> {
    let (source, target) = (options.source.join(name), Path::new(&options.config_dir).join(name));
    let new = generated_text(name, options)?;
    if !is_update || !target.exists() {
        return Ok(new);
    }
    let old = read(&target)?;
    match name {
        CA_CERTIFICATE => Ok(Trust::plan(options)?.text),
        SETTINGS | RULES => Ok(old),
        ROUTER_FILE => {
            let members = |local: LocalConfig| local.document().get("router")?.get("members").cloned();
            let (installed, generated) = (members(parse(&old, &target)?), members(parse(&new, &source)?));
            let Some(members) = generated.filter(|members| Some(members) != installed.as_ref()) else { return Ok(old) };
            Ok(yaml_text::set(&old, &["router", "members"], &members).ok_or(UpdateError::Layout("router.members"))?)
        }
        _ => Ok(new),
    }
}

fn parse(text: &str, path: &Path) -> Result<LocalConfig, HostError> {
    load(text).map_err(|errors| HostError::Invalid { path: path.to_owned(), errors })
}

/// Both may have existed before, with modes of the operator's choice.
fn unreadable_warning(directory: &Path, authority: &Path) -> Option<String> {
    let lacks = |path: &Path, bit: u32| path.metadata().is_ok_and(|metadata| metadata.mode() & bit == 0);
    let (from, file) = (directory.display(), authority.display());
    (lacks(directory, 0o001) || lacks(authority, 0o004)).then(|| {
        format!(
            "Warning: not every user can read {file}, which the router and the applications need.\n\
             Hint: sudo chmod o+x {from}; sudo chmod o+r {file}"
        )
    })
}

fn connection_settings(host: &Application, router: &Document, pooler_port: Option<u16>, authority: &Path) -> String {
    let (primary, replicas) = (address(router, READ_WRITE), address(router, READ_ONLY));
    let pooler = pooler_port.map(|port| ("localhost".to_owned(), port));
    let (primary, pooler) = if host.pooler_port == Some(READ_WRITE_PORT) { (pooler, None) } else { (primary, pooler) };
    let line = |(purpose, address): (&str, Option<(String, u16)>)| {
        let (host, port) = address?;
        Some(format!(
            "\n  {purpose:9}  host={host} port={port} sslmode=verify-full sslrootcert={}",
            authority.display()
        ))
    };
    let lines = [("primary:", primary), ("replicas:", replicas), ("pooler:", pooler)].into_iter().filter_map(line);
    format!("\nApplications connect with:{}", String::from_iter(lines))
}

/// Stops the services, and removes what [`install`] has created.
pub fn uninstall(config_dir: &str, script: &mut Script) -> Result<String, Error> {
    let target = Path::new(config_dir);
    check_no_cluster_host(target, REMOVE_HINT)?;
    let Some(application) = found_in(target)? else {
        return match target.join(ROUTER_FILE) {
            path if path.exists() => Err(ApplicationError::OwnRouter(path).into()),
            _ => Ok(format!("No application host is installed in {config_dir}.")),
        };
    };
    rustix::fs::access(target, rustix::fs::Access::WRITE_OK)
        .map_err(|error| Error::io("change", target)(error.into()))?;
    script.has_changed = true;
    let mut report = String::new();
    for service in services(&application).into_iter().rev() {
        let unit = service.unit();
        // The packaged units read only the default directory.
        if config_dir == CONFIG_DIR && service.check_available().is_ok() {
            service::disable(unit).map_err(|reason| ApplicationError::NotStopped { unit, reason })?;
            report += &format!("Stopped and disabled {unit}.service.\n");
        } else {
            report += &format!("If you have started {unit} by other means, stop it.\n");
        }
    }
    let router = read(&target.join(ROUTER_FILE)).ok().and_then(|text| load(&text).ok());
    // A directory of the operator's choice may have other files.
    if router.is_some_and(|router| setting(router.document(), DATA_DIR) == Some(ROUTER_DATA_DIR)) {
        remove(Path::new(ROUTER_DATA_DIR), |path| fs::remove_dir_all(path))?;
    }
    let present = fs::read_dir(target).map_err(Error::io("read", target))?;
    let present: Vec<_> = present.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
    // Another service, such as tamada-vip, may verify the members with the CA.
    let keeps_authority = present.iter().any(|name| name.ends_with(".yml") && name != ROUTER_FILE);
    for name in files(&application).into_iter().rev() {
        let is_version = |found: &&String| *found == name || found.starts_with(&format!("{name}.old."));
        if name != CA_CERTIFICATE || !keeps_authority {
            present
                .iter()
                .filter(is_version)
                .try_for_each(|found| remove(&target.join(found), |path| fs::remove_file(path)))?;
        }
    }
    // It stays if the operator has own files in it.
    let _ = fs::remove_dir(target);
    let registration = match application.has_pooler() {
        true => format!("\nOn a database host, run:\n  sudo tamadactl pooler remove {}", application.name),
        false => String::new(),
    };
    Ok(format!(
        "{report}Removed the application host {name} from {config_dir}.{registration}\n\
         To free its name and address, run this where you keep the cluster's directory:\n  \
         tamada init client DIR --forget {name}",
        name = application.name
    ))
}

fn check_no_cluster_host(config_dir: &Path, hint: &'static str) -> Result<(), ApplicationError> {
    let found = [MEMBER_FILE, WITNESS_FILE].map(|name| config_dir.join(name)).into_iter().find(|path| path.exists());
    found.map_or(Ok(()), |path| Err(ApplicationError::ClusterHost { path, hint }))
}

/// The path need not exist.
fn remove(path: &Path, removal: fn(&Path) -> io::Result<()>) -> Result<(), Error> {
    match removal(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::io("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operator_is_sent_to_uninstall_only_after_the_other_checks() {
        let base = std::env::temp_dir().join(format!("tamada-init-obstacle-{}", std::process::id()));
        let (source, target) = (base.join("app1"), base.join("etc"));
        let new = Application { name: "app1".to_owned(), address: "127.0.0.1".parse().unwrap(), pooler_port: None };
        for (directory, host) in
            [(&source, new.clone()), (&target, Application { pooler_port: Some(5432), ..new.clone() })]
        {
            fs::create_dir_all(directory).unwrap();
            fs::write(directory.join(APPLICATION_FILE), serde_json::to_string(&host).unwrap()).unwrap();
            fs::write(directory.join(CA_CERTIFICATE), "authority").unwrap();
        }
        let options = InstallOptions {
            source: source.clone(),
            config_dir: target.display().to_string(),
            user: Some("nobody".to_owned()),
            bin_dir: None,
            interface: None,
            checks_network: false,
            starts: false,
        };
        let refusal = |router: &str| {
            fs::write(source.join(ROUTER_FILE), router).unwrap();
            install(&new, &options, &mut Script::default()).unwrap_err().to_string()
        };
        let invalid = refusal("router: [");
        let valid = refusal("{scope: main, router: {members: ['http://127.0.0.1:1'], read_write: 'localhost:5432'}}");
        assert!(invalid.contains(ROUTER_FILE) && !invalid.contains("uninstall"), "{invalid}");
        assert!(valid.contains("first run `sudo tamada init uninstall`"), "{valid}");
        assert!(!target.join(ROUTER_FILE).exists());
        fs::remove_dir_all(&base).unwrap();
    }
}
