//! The command line of `tamada init`.

use std::ffi::OsString;
use std::net::IpAddr;
use std::path::PathBuf;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgGroup, ArgMatches, Command, value_parser};
use ipnet::IpNet;
use tamada_config::help::{self, Help};
use tamada_model::{AddressError, RepositoryUrl, VirtualIp};

use crate::adopt::AdoptOptions;
use crate::application::{READ_WRITE_PORT, pooler};
use crate::backups::{Backups, Credentials, Restore};
use crate::change::{Addition, Clients, Replacement};
use crate::citus::{self, Assignment, Formation};
use crate::cluster::Options;
use crate::host::{self, HostArgument};
use crate::install::InstallOptions;
use crate::migrate::MigrateOptions;
use crate::render::{CONFIG_DIR, DEFAULT_INTERFACE};
use crate::renew::Step;
use crate::sites::{self, Placement};

pub const INSTALL: &str = "install";
pub const UNINSTALL: &str = "uninstall";
pub const CLIENT: &str = "client";
pub const ADD: &str = "add";
pub const REPLACE: &str = "replace";
pub const MIGRATE: &str = "migrate";
pub const RECOVER: &str = "recover";
pub const RENEW: &str = "renew";
pub const SHOW: &str = "show";
/// A command, and an option of others.
pub const FORGET: &str = "forget";

const NAME: &str = "name";
const HOSTS: &str = "hosts";
const POOLER: &str = "pooler";
const POOLER_PORT: &str = "pooler-port";
const WITNESS: &str = "witness";
const SITE: &str = "site";
const CITUS_GROUP: &str = "citus-group";
const CITUS_DATABASE: &str = "citus-database";
const VIP: &str = "vip";
const CLIENTS: &str = "clients";
const PORT: &str = "port";
const INTERFACE: &str = "interface";
const BIN_DIR: &str = "bin-dir";
const DATA_DIR: &str = "data-dir";
const ASYNC: &str = "async";
const SYNC_STRICT: &str = "sync-strict";
const BACKUP_REPO: &str = "backup-repo";
const NO_ENCRYPTION: &str = "no-backup-encryption";
const RESTORE: &str = "restore";
const RESTORE_FROM: &str = "restore-from";
/// The group of the two options above.
const ANY_RESTORE: &str = "any-restore";
const STANZA: &str = "stanza";
const TARGET_TIME: &str = "target-time";
const TARGET_TIMELINE: &str = "target-timeline";
const FIRST_START: &str = "first-start";
const FAST_FAILOVER: &str = "fast-failover";
const ADOPT: &str = "adopt";
const REPLACE_CERTIFICATE: &str = "replace-certificate";
const OUTPUT: &str = "output";
const DIRECTORY: &str = "directory";
const TARGET: &str = "config-dir";
const USER: &str = "user";
const DRY_RUN: &str = "dry-run";
const START: &str = "start";
const STRICT: &str = "strict";
const TRUST: &str = "trust";
const RETIRE: &str = "retire";
const STOLEN: &str = "stolen";
const SKIP_CHECKS: &str = "skip-network-checks";

const OTHER_SETUPS: &str = "Sites and Citus";

const HELP: &[Help] = &[
    Help::new(
        "tamada init",
        "reference/init.md",
        &["tamada init --name main db1=10.0.0.1 db2=10.0.0.2 \\\n    --witness 10.0.0.3 --vip 10.0.0.10/24"],
    ),
    Help::new("tamada init add", "reference/init.md#Add a host", &["tamada init add main db3=10.0.0.4"]),
    Help::new(
        "tamada init client",
        "operate/application-host.md",
        &[
            "tamada init client main app1=10.0.0.5",
            "scp -r main/app1 10.0.0.5:",
            "sudo tamada init install --start app1    # on app1",
        ],
    ),
    Help::new("tamada init forget", "reference/init.md#Add a host", &["tamada init forget main db2"]),
    Help::new(
        "tamada init install",
        "reference/init.md#Install a host's directory",
        &["sudo tamada init install --start db1    # on db1"],
    ),
    Help::new(
        "tamada init migrate",
        "reference/init.md#Migrate a cluster of 0.2.0",
        &["sudo tamada init migrate --dry-run"],
    ),
    Help::new(
        "tamada init recover",
        "operate/secrets-directory.md#Rebuild a lost directory",
        &["sudo tamada init recover main"],
    ),
    Help::new("tamada init renew", "reference/init.md#Renew the certificates", &["tamada init renew main"]),
    Help::new(
        "tamada init replace",
        "reference/init.md#Replace a host",
        &[
            "tamada init replace main db2              # a new machine or disk",
            "tamada init replace main db2=10.0.0.12    # a new address",
        ],
    ),
    Help::new("tamada init show", "reference/init.md#Add a host", &["tamada init show main"]),
    Help::new(
        "tamada init uninstall",
        "operate/application-host.md#Take it out",
        &["sudo tamada init uninstall    # on app1"],
    ),
];

pub fn definition() -> Command {
    let clients = option(
        CLIENTS,
        "NETWORK",
        "A network of applications, for pg_hba.conf; default: the subnets of the hosts' addresses",
    );
    let init = Command::new("init")
        .about("Generate the configuration, secrets and certificates of a new cluster, one directory per host")
        .arg_required_else_help(true)
        .args_conflicts_with_subcommands(true)
        .subcommand_negates_reqs(true)
        .disable_help_subcommand(true)
        .args([
            option(NAME, "NAME", "The name of the cluster").required(true).value_parser(host::name),
            hosts_argument(),
            witness_option(),
            vip_option("An unused address that follows the primary"),
            clients.value_parser(network).action(ArgAction::Append),
            option(PORT, "PORT", "PostgreSQL's port")
                .value_parser(value_parser!(u16).range(1024..))
                .default_value("5432"),
            option(DATA_DIR, "DIR", "PostgreSQL's data directory; default: /var/lib/postgresql/NAME/data")
                .value_parser(absolute_path),
            bin_dir_option(),
            interface_option().requires(VIP),
            flag(
                ASYNC,
                "Do not let commits wait for a standby: they are faster, but a failover can lose the last ones",
            ),
            flag(
                SYNC_STRICT,
                "Never commit without a standby: commits wait while there is none, also for the first clone",
            ),
            flag(
                FAST_FAILOVER,
                "Replace a lost primary in about a second; a cut-off one can serve stale reads for a few seconds",
            ),
            option(BACKUP_REPO, "REPOSITORY", "Back up to this shared directory, or to s3://BUCKET/PATH?region=NAME")
                .value_parser(repository)
                .conflicts_with(ADOPT),
            flag(NO_ENCRYPTION, "Do not encrypt the backups, also if they are set up later"),
            output_option("Where to write; default: ./NAME"),
        ])
        .args(restore_arguments().map(|argument| argument.help_heading("Restore from backups")))
        .group(ArgGroup::new(ANY_RESTORE).args([RESTORE, RESTORE_FROM]).conflicts_with(ADOPT))
        .args(adopt_arguments().map(|argument| argument.help_heading("Adopt a running server")))
        .args([
            site_option(),
            // A formation needs synchronous commits, and can only be restored as a whole.
            citus_group_option().conflicts_with_all([ADOPT, ASYNC, RESTORE, RESTORE_FROM]),
            option(CITUS_DATABASE, "NAME", "The database with the Citus extension; default: citus")
                .value_parser(host::name)
                .requires(CITUS_GROUP)
                .help_heading(OTHER_SETUPS),
        ])
        .args(script_arguments())
        .subcommand(install())
        .subcommands(changes())
        .subcommand(Command::new(SHOW).about("List the recorded hosts and virtual IPs").arg(cluster_directory()))
        .subcommands([forget(), client(), uninstall(), migrate()]);
    help::add_all(HELP, "tamada init", init)
}

fn script_arguments() -> [Arg; 2] {
    [
        flag(STRICT, "Succeed, and write nothing, if all is already as wanted"),
        option("format", "FORMAT", "With json, print one object that says whether anything changed")
            .short('f')
            .value_parser(["pretty", "json"]),
    ]
    .map(|argument| argument.global(true).help_heading("For scripts"))
}

pub fn is_strict(matches: &ArgMatches) -> bool {
    matches.get_flag(STRICT)
}

/// It reads the words themselves, because an invalid command line is reported as JSON too.
pub fn asks_for_json(words: &[OsString]) -> bool {
    words.iter().any(|word| word == "--format=json" || word == "-fjson" || word == "-f=json")
        || words.windows(2).any(|pair| (pair[0] == "--format" || pair[0] == "-f") && pair[1] == "json")
}

fn forget() -> Command {
    let names = Arg::new(FORGET).value_name("NAME").help("A host that was removed from the cluster");
    Command::new(FORGET)
        .about("Take removed hosts out of the record, which frees their names and addresses")
        .args([cluster_directory(), names.action(ArgAction::Append).required(true)])
}

pub fn forgotten(matches: &ArgMatches) -> Vec<String> {
    all(matches, FORGET)
}

fn restore_arguments() -> [Arg; 5] {
    [
        flag(
            RESTORE,
            "Replace a lost cluster of this name with its data in --backup-repo; a kept NAME/ca is used again",
        )
        .requires(BACKUP_REPO),
        option(
            RESTORE_FROM,
            "REPOSITORY",
            "Make an isolated copy, for a drill or for staging; the repository is only read",
        )
        .value_parser(repository),
        option(STANZA, "NAME", "The stanza to restore; default: the cluster's own, or for a copy the only one")
            .value_parser(stanza)
            .requires(ANY_RESTORE),
        option(
            TARGET_TIME,
            "TIME",
            "Restore up to this time, such as '2030-01-31 12:00:00+00'; default: all that is archived",
        )
        .value_parser(target_time)
        .requires(ANY_RESTORE),
        option(TARGET_TIMELINE, "ID", "The timeline to restore; default: that of the cluster's last leader")
            .value_parser(value_parser!(u32).range(1..))
            .requires(ANY_RESTORE),
    ]
}

fn client() -> Command {
    Command::new(CLIENT)
        .about("Generate the directories of application hosts, whose applications connect to localhost")
        .args([
            cluster_directory(),
            hosts_argument()
                .help("An application host, with its IP address or host name; a recorded one needs only its name")
                .value_parser(application_argument)
                .required(false)
                .required_unless_present(FORGET),
            option(POOLER_PORT, "PORT", "Add a PgBouncer on this port, usually 6432; a recorded host keeps its own")
                .value_parser(pooler::port),
            flag(POOLER, "Add a PgBouncer in place of the router on port 5432; some drivers lose commits there")
                .conflicts_with(POOLER_PORT),
            forget_option(),
        ])
}

fn application_argument(text: &str) -> Result<HostArgument, String> {
    if text.parse::<u16>().is_ok() {
        return Err(format!("for a pooler on that port, give --{POOLER_PORT} {text}"));
    }
    text.parse::<HostArgument>().map_err(|error| error.to_string())
}

fn uninstall() -> Command {
    Command::new(UNINSTALL)
        .about("Stop an application host's services and remove their files, as root")
        .arg(option(TARGET, "DIR", "Where the files are").value_parser(absolute_path).default_value(CONFIG_DIR))
}

fn changes() -> [Command; 4] {
    [
        Command::new(ADD).about("Generate the directories of further hosts").args([
            cluster_directory(),
            hosts_argument().required(false).required_unless_present(WITNESS),
            witness_option(),
            site_option(),
            citus_group_option(),
            forget_option(),
        ]),
        Command::new(REPLACE).about("Generate hosts' directories again, for a new address, machine or disk").args([
            cluster_directory(),
            Arg::new(HOSTS)
                .value_name("NAME[=ADDRESS]")
                .help("A host or a witness, with its new address if that changes")
                .value_parser(host::name_and_new_address)
                .action(ArgAction::Append)
                .required_unless_present(VIP),
            vip_option("A new virtual IP; give one for each that the cluster has"),
            flag(
                FIRST_START,
                "The cluster has never run: let these hosts create its database, as their first directories would",
            ),
            forget_option(),
        ]),
        Command::new(RENEW).about("Generate a new key and certificate for every host").args([
            cluster_directory(),
            flag(TRUST, "After `recover`, before the certificates: only make the hosts trust the new CA too"),
            flag(RETIRE, "After `recover` and the certificates: only make the hosts refuse the former CA")
                .conflicts_with(TRUST),
            output_option("Where to write; default: ./NAME-renewed, ./NAME-trusted or ./NAME-retired"),
        ]),
        Command::new(RECOVER)
            .about("Rebuild the cluster's directory after its loss, with a new CA, as root on a running member")
            .args([
                directory_argument("Where to write"),
                flag(STOLEN, "Also replace the DCS's password and the keys, and refuse the former CA at once"),
                option(TARGET, "DIR", "Where the host's file is").value_parser(absolute_path).default_value(CONFIG_DIR),
            ]),
    ]
}

fn install() -> Command {
    Command::new(INSTALL).about("Install a host's directory on that host, as root").args([
        directory_argument("This host's directory, as `tamada init` wrote it"),
        flag(START, "Also enable and start the service with systemd, or restart it if its addresses change")
            .conflicts_with_all([TARGET, USER]),
        bin_dir_option(),
        interface_option(),
        option(TARGET, "DIR", "Where to install").value_parser(absolute_path).default_value(CONFIG_DIR),
        option(USER, "USER", "The user of the service; default: postgres, or tamada on a host without PostgreSQL"),
        flag(SKIP_CHECKS, "Do not check this host's address and ports, or that it can read the backups to restore"),
    ])
}

fn migrate() -> Command {
    Command::new(MIGRATE).about("Update this host's settings, and protect its data from apt, as root").args([
        flag(DRY_RUN, "Make all checks, and only print the changes"),
        option(TARGET, "DIR", "Where the host's file is").value_parser(absolute_path).default_value(CONFIG_DIR),
    ])
}

pub fn migrate_options(matches: &ArgMatches) -> MigrateOptions {
    MigrateOptions { config_dir: config_dir(matches), is_dry_run: matches.get_flag(DRY_RUN) }
}

fn adopt_arguments() -> [Arg; 4] {
    [
        flag(ADOPT, "Build the cluster around the PostgreSQL server that runs here, on the first host")
            .conflicts_with(BIN_DIR),
        flag(DRY_RUN, "With --adopt: show each change, and write nothing").requires(ADOPT),
        flag(REPLACE_CERTIFICATE, "With --adopt: accept that the cluster's certificate and CA replace the server's")
            .requires(ADOPT),
        flag(SKIP_CHECKS, "With --adopt: do not check that this host has the first address").requires(ADOPT),
    ]
}

pub fn adopt_options(matches: &ArgMatches) -> Option<AdoptOptions> {
    matches.get_flag(ADOPT).then(|| AdoptOptions {
        port: one(matches, PORT).filter(|_| is_port_given(matches)),
        is_dry_run: matches.get_flag(DRY_RUN),
        replaces_certificate: matches.get_flag(REPLACE_CERTIFICATE),
        checks_network: !matches.get_flag(SKIP_CHECKS),
    })
}

pub fn is_port_given(matches: &ArgMatches) -> bool {
    matches.value_source(PORT) == Some(ValueSource::CommandLine)
}

fn option(name: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(value).help(help)
}

fn flag(name: &'static str, help: &'static str) -> Arg {
    Arg::new(name).long(name).action(ArgAction::SetTrue).help(help)
}

pub fn renewal(matches: &ArgMatches) -> Step {
    match (matches.get_flag(TRUST), matches.get_flag(RETIRE)) {
        (true, _) => Step::Trust,
        (false, true) => Step::Retire,
        (false, false) => Step::Certificates,
    }
}

pub fn is_stolen(matches: &ArgMatches) -> bool {
    matches.get_flag(STOLEN)
}

fn witness_option() -> Arg {
    option(WITNESS, "[NAME=]ADDRESS", "A host without PostgreSQL that votes in the DCS")
        .value_parser(str::parse::<HostArgument>)
        .action(ArgAction::Append)
}

fn site_option() -> Arg {
    option(SITE, "SITE=NAME,...", "A data centre or availability zone, and the hosts and witnesses in it")
        .value_parser(sites::parse)
        .help_heading(OTHER_SETUPS)
        .action(ArgAction::Append)
}

fn citus_group_option() -> Arg {
    option(CITUS_GROUP, "NUMBER=NAME,...", "A group of a Citus formation, and its hosts; 0 is the coordinator")
        .value_parser(citus::parse)
        .help_heading(OTHER_SETUPS)
        .action(ArgAction::Append)
}

fn vip_option(help: &'static str) -> Arg {
    option(VIP, "IP[/PREFIX]", help).value_parser(virtual_ip).action(ArgAction::Append)
}

fn forget_option() -> Arg {
    option(FORGET, "NAME", "A host that was removed from the cluster, whose name and address are free again")
        .action(ArgAction::Append)
}

fn hosts_argument() -> Arg {
    Arg::new(HOSTS)
        .value_name("NAME=ADDRESS")
        .help("A database host, with its IP address or host name; NAME= is optional")
        .value_parser(str::parse::<HostArgument>)
        .action(ArgAction::Append)
        .required(true)
}

fn directory_argument(help: &'static str) -> Arg {
    Arg::new(DIRECTORY).value_name("DIR").help(help).value_parser(value_parser!(PathBuf)).required(true)
}

fn cluster_directory() -> Arg {
    let not_a_host = |path: PathBuf| match path.to_string_lossy().contains('=') && !path.exists() {
        true => Err("the cluster's directory, as `tamada init` wrote it, comes before the hosts"),
        false => Ok(path),
    };
    directory_argument("The cluster's directory, as `tamada init` wrote it")
        .value_parser(PathBufValueParser::new().try_map(not_a_host))
}

fn output_option(help: &'static str) -> Arg {
    option(OUTPUT, "DIR", help).short('o').value_parser(value_parser!(PathBuf))
}

fn bin_dir_option() -> Arg {
    option(BIN_DIR, "DIR", "The directory of PostgreSQL's programs; default: the newest tested version on the host")
        .value_parser(|text: &str| {
            absolute_path(&text.replace("{major}", "0")).map(|_| text.trim_end_matches('/').to_owned())
        })
}

fn interface_option() -> Arg {
    option(INTERFACE, "NAME", "The interface for the virtual IPs; default: the one in their subnet")
        .value_parser(|name: &str| VirtualIp::parse("192.0.2.1/24", name).map(|_| name.to_owned()))
}

pub fn absolute_path(text: &str) -> Result<String, &'static str> {
    let path = text.trim_end_matches('/');
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+@~".contains(c);
    match path.starts_with('/') && path.chars().all(is_plain) {
        true => Ok(path.to_owned()),
        false => Err("expected an absolute path of letters, digits and `/._-+@~`"),
    }
}

fn repository(text: &str) -> Result<RepositoryUrl, String> {
    text.parse().map_err(|why| format!("it {why}"))
}

fn stanza(text: &str) -> Result<String, &'static str> {
    let is_name = tamada_config::backup_repository::is_stanza_name(text);
    is_name.then(|| text.to_owned()).ok_or("expected a name of letters, digits and `-_.`")
}

/// It needs a zone, because the command may run on a machine in another zone than the hosts.
fn target_time(text: &str) -> Result<String, &'static str> {
    let expected = "expected a date and a time with a zone, such as '2030-01-31 12:00:00+00'";
    tamada_wire::time::instant(text).map(tamada_wire::time::utc_text).ok_or(expected)
}

fn network(text: &str) -> Result<IpNet, &'static str> {
    let net = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    net.map(|net| net.trunc()).map_err(|_| "expected an IP address or a network, such as 10.0.1.0/24")
}

pub fn virtual_ip(text: &str) -> Result<IpNet, AddressError> {
    let net = text.parse::<IpNet>().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let net = net.map_err(|_| AddressError::Syntax(text.to_owned()))?;
    VirtualIp::new(net.addr(), net.prefix_len(), DEFAULT_INTERFACE).map(|_| net)
}

fn one<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Option<T> {
    matches.get_one(id).cloned()
}

fn all<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Vec<T> {
    matches.get_many(id).into_iter().flatten().cloned().collect()
}

pub fn options(matches: &ArgMatches) -> Options {
    Options {
        name: one(matches, NAME).unwrap_or_default(),
        members: all(matches, HOSTS),
        witnesses: all(matches, WITNESS),
        sites: all::<Vec<Placement>>(matches, SITE).concat(),
        citus: Formation {
            groups: all::<Vec<Assignment>>(matches, CITUS_GROUP).concat(),
            database: one(matches, CITUS_DATABASE),
        },
        vips: all(matches, VIP),
        clients: all(matches, CLIENTS),
        port: one(matches, PORT).unwrap_or_default(),
        interface: one(matches, INTERFACE),
        bin_dir: one(matches, BIN_DIR),
        data_dir: one(matches, DATA_DIR),
        is_synchronous: !matches.get_flag(ASYNC),
        is_strict: matches.get_flag(SYNC_STRICT),
        has_fast_failover: matches.get_flag(FAST_FAILOVER),
        adopted: None,
        backups: Backups {
            repository: one(matches, BACKUP_REPO),
            declines_encryption: matches.get_flag(NO_ENCRYPTION),
            credentials: Credentials::default(),
            restore: restore(matches),
        },
    }
}

fn restore(matches: &ArgMatches) -> Option<Restore> {
    let is_copy = !matches.get_flag(RESTORE);
    Some(Restore {
        url: one(matches, if is_copy { RESTORE_FROM } else { BACKUP_REPO })?,
        is_copy,
        stanza: one(matches, STANZA),
        target_time: one(matches, TARGET_TIME),
        timeline: one(matches, TARGET_TIMELINE),
    })
}

/// The arguments that [`options`] turns into these options, except for `--async`, which the record keeps separately.
pub fn arguments(options: &Options) -> Vec<String> {
    let mut words = vec![format!("--{NAME}={}", options.name), format!("--{PORT}={}", options.port)];
    words.extend(options.members.iter().map(HostArgument::to_string));
    words.extend(options.witnesses.iter().map(|host| format!("--{WITNESS}={host}")));
    words.extend(options.sites.iter().map(|Placement { site, host }| format!("--{SITE}={site}={host}")));
    words.extend(
        options.citus.groups.iter().map(|Assignment { group, host }| format!("--{CITUS_GROUP}={group}={host}")),
    );
    words.extend(options.citus.database.iter().map(|name| format!("--{CITUS_DATABASE}={name}")));
    words.extend(options.vips.iter().map(|net| format!("--{VIP}={net}")));
    words.extend(options.clients.iter().map(|net| format!("--{CLIENTS}={net}")));
    words.extend(options.backups.repository.iter().map(|url| format!("--{BACKUP_REPO}={url}")));
    words.extend(options.backups.declines_encryption.then(|| format!("--{NO_ENCRYPTION}")));
    words.extend(options.is_strict.then(|| format!("--{SYNC_STRICT}")));
    words.extend(options.has_fast_failover.then(|| format!("--{FAST_FAILOVER}")));
    if let Some(Restore { url, is_copy, stanza, target_time, timeline }) = &options.backups.restore {
        words.push(if *is_copy { format!("--{RESTORE_FROM}={url}") } else { format!("--{RESTORE}") });
        words.extend(stanza.iter().map(|name| format!("--{STANZA}={name}")));
        words.extend(target_time.iter().map(|time| format!("--{TARGET_TIME}={time}")));
        words.extend(timeline.iter().map(|id| format!("--{TARGET_TIMELINE}={id}")));
    }
    for (name, value) in [(INTERFACE, &options.interface), (BIN_DIR, &options.bin_dir), (DATA_DIR, &options.data_dir)] {
        words.extend(value.iter().map(|value| format!("--{name}={value}")));
    }
    words
}

pub fn install_options(matches: &ArgMatches) -> InstallOptions {
    InstallOptions {
        source: directory(matches),
        config_dir: config_dir(matches),
        user: one(matches, USER),
        bin_dir: one(matches, BIN_DIR),
        interface: one(matches, INTERFACE),
        checks_network: !matches.get_flag(SKIP_CHECKS),
        starts: matches.get_flag(START),
    }
}

pub fn addition(matches: &ArgMatches) -> Addition {
    Addition {
        members: all(matches, HOSTS),
        witnesses: all(matches, WITNESS),
        sites: all::<Vec<Placement>>(matches, SITE).concat(),
        citus_groups: all::<Vec<Assignment>>(matches, CITUS_GROUP).concat(),
        forgotten: all(matches, FORGET),
    }
}

pub fn replacement(matches: &ArgMatches) -> Replacement {
    Replacement {
        hosts: all(matches, HOSTS),
        vips: all(matches, VIP),
        forgotten: all(matches, FORGET),
        is_first_start: matches.get_flag(FIRST_START),
    }
}

pub fn clients(matches: &ArgMatches) -> Clients {
    let pooler_port = matches.get_one(POOLER_PORT).copied().or(matches.get_flag(POOLER).then_some(READ_WRITE_PORT));
    Clients { hosts: all(matches, HOSTS), pooler_port, forgotten: all(matches, FORGET) }
}

pub fn config_dir(matches: &ArgMatches) -> String {
    one(matches, TARGET).unwrap_or_default()
}

pub fn directory(matches: &ArgMatches) -> PathBuf {
    one(matches, DIRECTORY).unwrap_or_default()
}

pub fn output(matches: &ArgMatches) -> Option<PathBuf> {
    one(matches, OUTPUT)
}
