//! `tamada init`: writes the hosts' directories of a new cluster, and returns the report for the operator.

use std::path::{Path, PathBuf};

use tamada_config::{Environment, LocalConfig, format_errors};

use crate::adopt::Installation;
use crate::backups::Restore;
use crate::cluster::{Cluster, ClusterError, Host, Options, Role, check_equals_signs};
use crate::error::Error;
use crate::files::{Batch, PRIVATE, PUBLIC};
use crate::host::Address;
use crate::install::is_own_address;
use crate::record::{AUTHORITY_DIR, Record};
use crate::render::{self, CA_CERTIFICATE, CERTIFICATE, CONFIG_DIR, KEY, REST_PORT};
use crate::script::{Script, up_to_date};

const EXISTS_HINT: &str = "to add a host, run `tamada init add`; after the loss of all hosts, `tamada init --restore`. For a \
                           new cluster or a copy, choose another directory with --output.";

pub fn create(
    mut options: Options,
    is_port_given: bool,
    output: Option<PathBuf>,
    script: &mut Script,
) -> Result<String, Error> {
    check_equals_signs(&options.members)?;
    options.backups.check_restore(&options.name)?;
    let directory = output.unwrap_or_else(|| PathBuf::from(&options.name));
    if options.backups.restore.as_ref().is_some_and(|restore| !restore.is_copy) && Record::exists(&directory) {
        return crate::successor::create(options, is_port_given, &directory, script);
    }
    options.backups.choose_credentials(&directory)?;
    let cluster = Cluster::new(options.clone(), &[])?;
    if script.is_strict && Record::read(&directory).is_ok_and(|record| record.is_of(&cluster)) {
        return Ok(up_to_date(&directory));
    }
    let record = Record::generate(&directory, options)?;
    let (mut batch, mut only_record) = (Batch::default(), Batch::default());
    record.write(&mut only_record);
    only_record.check_absent(EXISTS_HINT)?;
    batch.private_directory(&directory);
    for host in &cluster.hosts {
        write_host(&cluster, host, &record, &directory, &mut batch)?;
    }
    // Last, so that a command that was killed does not count as done.
    record.write(&mut batch);
    batch.create(EXISTS_HINT)?;
    script.has_changed = true;
    let warnings = notes(&cluster) + &new_authority_note(&cluster, &directory);
    let note = match cluster.hosts.len() {
        1 => "\nA cluster of one host cannot fail over.",
        _ => "\nThe cluster starts when all its voters run.",
    };
    Ok(format!(
        "Wrote the cluster {} to {}.\n{warnings}{}{note}\n\n{}\n\n\
         When all hosts are installed, move {} off the hosts, to a private place: it has the CA's key, all passwords and the backups' passphrase.\n\
         It is needed only to add or replace a host, to renew certificates, and when all hosts are lost.",
        cluster.options.name,
        directory.display(),
        next_steps(cluster.hosts.iter(), &directory),
        dashboard_steps(&cluster),
        directory.display(),
    ))
}

/// Lines for the report of a new cluster.
pub fn notes(cluster: &Cluster) -> String {
    let backups = &cluster.options.backups;
    let restore = backups.restore.iter().map(|Restore { url, is_copy, target_time, .. }| {
        let until = target_time.as_deref().unwrap_or("the last archived commit");
        let purpose = match is_copy {
            true => "It only reads that repository, and runs no subscription or background job.",
            false => {
                "It takes the backups over unless the original answers. For a rehearsal, use --restore-from instead."
            }
        };
        format!("It is restored from {url}, up to {until}; `sudo tamadactl why` will show the progress.\n{purpose}\n")
    });
    restore
        .chain([backups.credentials_note(), crate::sites::voters_note(cluster), crate::sites::warnings(cluster)])
        .collect()
}

/// What the clients of a lost cluster need if its directory was not kept.
fn new_authority_note(cluster: &Cluster, directory: &Path) -> String {
    if cluster.options.backups.restore.as_ref().is_none_or(|restore| restore.is_copy) {
        return String::new();
    }
    let authority = directory.join(AUTHORITY_DIR);
    let vip = match cluster.options.vips.is_empty() {
        true => "* There is no virtual IP. If clients use one, repeat this command with --vip.\n",
        false => "",
    };
    format!(
        "\nThere was no {0} of the lost cluster, so the CA is new:\n\
         * Clients that verify the server need the new {0}/{CA_CERTIFICATE}.\n{vip}\
         * An application host needs `sudo tamada init uninstall`, and a new directory from `tamada init client`.\n\
         If you have kept that directory, move {1} away, put the kept one at {0}, and repeat this command.\n",
        authority.display(),
        directory.display(),
    )
}

fn dashboard_steps(cluster: &Cluster) -> String {
    let urls = cluster.members().take(1).map(|host| format!("https://{}/ui", host.address.with_port(REST_PORT)));
    format!(
        "The dashboard will be at {}, and on every other database host.\n\
         Accept its certificate in your browser, and log in as admin. On that host, these show the certificate's \
         fingerprint and the password:\n\n  \
         openssl x509 -in {CONFIG_DIR}/{CERTIFICATE} -noout -fingerprint -sha256\n  \
         sudo tamadactl password show restapi",
        urls.collect::<String>(),
    )
}

pub fn write_host(
    cluster: &Cluster,
    host: &Host,
    record: &Record,
    base: &Path,
    batch: &mut Batch,
) -> Result<(), Error> {
    let (directory, text) = (base.join(&host.name), render::configuration(cluster, host, &record.secrets));
    check(host, &text).map_err(|errors| ClusterError::Invalid { host: host.name.clone(), errors })?;
    write_identity(cluster, host, record, &directory, batch)?;
    record.write_trust(&directory, batch);
    Installation::write(cluster, host, &directory, batch);
    batch.file(directory.join(render::file_name(host)), text, PRIVATE);
    Ok(())
}

pub fn write_identity(
    cluster: &Cluster,
    host: &Host,
    record: &Record,
    to: &Path,
    batch: &mut Batch,
) -> Result<(), Error> {
    let identity = record.authority.issue(cluster, host)?;
    batch.private_directory(to);
    batch.file(to.join(KEY), identity.key, PRIVATE);
    batch.file(to.join(CERTIFICATE), identity.certificate, PUBLIC);
    Ok(())
}

/// The text alone, without this process's `PATRONI_*` variables.
pub fn load(text: &str) -> Result<LocalConfig, String> {
    let environment = Environment::new([("PATRONI_CONFIGURATION".to_owned(), text.to_owned())]);
    tamada_config::load(None, environment).map_err(|failure| failure.to_string())
}

/// Applies the rules of a start, as far as they do not depend on the host. Returns the warnings.
fn check(host: &Host, text: &str) -> Result<Vec<String>, String> {
    let local = load(text)?;
    let warnings = match host.role {
        Role::Witness => tamada_config::check_for_voter(&local).map(|checked| checked.warnings),
        Role::VotingMember | Role::Member => tamada_config::check(&local, None).map(|checked| checked.warnings),
    };
    warnings.map_err(|errors| format_errors(&errors))
}

pub fn next_steps<'a>(hosts: impl Iterator<Item = &'a Host>, directory: &Path) -> String {
    hosts.map(|host| install_steps(&host.name, &host.address, directory)).collect()
}

pub fn install_steps(name: &str, address: &Address, directory: &Path) -> String {
    const INSTALL: &str = "sudo tamada init install --start";
    let source = directory.join(name).display().to_string();
    let target = match address {
        Address::Ip(ip) if is_own_address(*ip) => return format!("\n{name}, this host:\n  {INSTALL} {source}\n"),
        Address::Ip(ip) if ip.is_ipv6() => format!("'[{ip}]:'"),
        Address::Ip(_) | Address::Name(_) => format!("{address}:"),
    };
    format!("\n{name}:\n  scp -r {source} {target}\n  # then, on that host:\n  {INSTALL} {name}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::Credentials;
    use crate::cluster::tests::cluster;
    use crate::record::Secrets;

    #[test]
    fn the_reference_shows_what_is_set() {
        let cluster = cluster("db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.10/24").unwrap();
        let text = render::configuration(&cluster, &cluster.hosts[0], &Secrets::generate().unwrap());
        let file = tamada_config::yaml::parse(&text).unwrap();
        let page = tamada_config::reference_markdown(file.as_object().unwrap());
        tamada_testing::assert_generated("docs/reference/configuration.md", &page);
    }

    #[test]
    fn fast_failover_is_written_on_request() {
        for (line, expected) in [("a b c", false), ("a b c --fast-failover", true)] {
            let (cluster, secrets) = (cluster(line).unwrap(), Secrets::generate().unwrap());
            let text = render::configuration(&cluster, &cluster.hosts[0], &secrets);
            assert_eq!(text.contains("\n    fast_failover: true\n"), expected, "{text}");
            assert_eq!(text.contains("{wal-segsize: '4'}"), expected, "{text}");
            assert_eq!(check(&cluster.hosts[0], &text), Ok(Vec::new()), "{text}");
        }
    }

    #[test]
    fn replication_is_synchronous_unless_async_is_given() {
        for (line, expected) in [("a b c", true), ("a b --witness w", true), ("a", true), ("a b c --async", false)] {
            let (cluster, secrets) = (cluster(line).unwrap(), Secrets::generate().unwrap());
            let text = render::configuration(&cluster, &cluster.hosts[0], &secrets);
            assert_eq!(text.contains("\n    synchronous_mode: quorum\n"), expected, "{text}");
            assert_eq!(text.contains("\n    manage_synchronized_standby_slots: true\n"), expected, "{text}");
            assert_eq!(text.contains("\n    check_timeline: true\n"), !expected, "{text}");
            assert_eq!(check(&cluster.hosts[0], &text), Ok(Vec::new()), "{text}");
        }
    }

    #[test]
    fn strict_mode_is_set_only_on_request() {
        for (line, expected) in [("a b c", false), ("a b --witness w --sync-strict", true)] {
            let (cluster, secrets) = (cluster(line).unwrap(), Secrets::generate().unwrap());
            let text = render::configuration(&cluster, &cluster.hosts[0], &secrets);
            assert_eq!(text.contains(": quorum\n    synchronous_mode_strict: true\n"), expected, "{text}");
            assert_eq!(check(&cluster.hosts[0], &text), Ok(Vec::new()), "{text}");
        }
    }

    #[test]
    fn the_history_key_is_limited() {
        let cluster = cluster("a b c").unwrap();
        let section = tamada_config::yaml::parse(&render::bootstrap(&cluster, None)).unwrap();
        assert_eq!(section["bootstrap"]["dcs"]["max_timelines_history"], 100);
    }

    #[test]
    fn every_kind_of_cluster_is_valid_without_a_warning() {
        for line in [
            "db1=10.0.0.1",
            "db1=10.0.0.1 --backup-repo /mnt/backup --restore",
            "a b --witness w --restore-from s3://b/p?region=r --stanza s --target-timeline 2",
            "db1=10.0.0.1 db2=10.0.0.2 --witness 10.0.0.3 --vip 10.0.0.10/24 --vip fd00::10",
            "a b --witness w --citus-group 0=a --citus-group 1=b,w --citus-database 12 --backup-repo /mnt/backup",
            "on=fd00::1 123=fd00::2 null=fd00::3 --clients fd01::/64 --port 6000",
            "a.example.com b c d e f --vip 10.0.0.10 --interface bond0.12 --bin-dir /opt/pg --data-dir /srv/pg",
        ] {
            let (mut cluster, secrets) = (cluster(line).unwrap(), Secrets::generate().unwrap());
            cluster
                .options
                .backups
                .read_credentials(|name| Some(name.to_lowercase()), &Credentials::default())
                .unwrap();
            for host in &cluster.hosts {
                let text = render::configuration(&cluster, host, &secrets);
                assert_eq!(check(host, &text), Ok(Vec::new()), "{text}");
            }
        }
    }
}
