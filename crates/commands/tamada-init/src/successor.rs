//! `tamada init --restore` in the directory of the lost cluster: the successor keeps what clients depend on.
//!
//! The former hosts' certificates stay valid, because the CA stays. A certificate alone opens neither the store, nor the
//! REST API, nor PostgreSQL, so it is the new passwords and keys that keep those hosts out.

use std::fs;
use std::path::{Path, PathBuf};

use ipnet::IpNet;

use crate::application::{APPLICATION_FILE, Application};
use crate::cli;
use crate::cluster::{Cluster, Options, folded};
use crate::error::Error;
use crate::files::Batch;
use crate::generate::{install_steps, next_steps, notes, write_host};
use crate::host::Address;
use crate::record::{AUTHORITY_DIR, DESCRIPTION, Record};
use crate::render::{CA_CERTIFICATE, CERTIFICATE};
use crate::script::{Script, up_to_date};

/// `is_port_given` is false if the options have only the default.
pub fn create(
    mut options: Options,
    is_port_given: bool,
    directory: &Path,
    script: &mut Script,
) -> Result<String, Error> {
    let (record, _lock) = Record::lock(directory)?;
    let former = record.cluster()?;
    if former.options.name != options.name || !former.options.citus.groups.is_empty() {
        let hint =
            "it is of a cluster with another name, or of a Citus formation. Choose another directory with --output.";
        return Err(Error::Exists { path: directory.join(AUTHORITY_DIR), hint });
    }
    options.backups.read_credentials(|name| std::env::var(name).ok(), &former.options.backups.credentials)?;
    let mut cluster = Cluster::new(options, &[])?;
    let mut kept = inherit(&mut cluster, &former, is_port_given);
    // The sites decide who votes.
    let Cluster { options, hosts, .. } = Cluster::new(cluster.options, &[])?;
    let is_free = |application: &Application| {
        hosts.iter().all(|host| host.address != application.address && folded(&host.name) != folded(&application.name))
    };
    let (applications, displaced): (Vec<_>, Vec<_>) = record.applications.iter().cloned().partition(is_free);
    kept.extend(displaced.iter().map(|host| format!("{} is no longer an application host.\n", host.name)));
    let cluster = Cluster::with_applications(options, hosts, applications)?;
    if script.is_strict && record.is_of(&cluster) {
        return Ok(up_to_date(directory) + "\nFor another restore, with new passwords, leave --strict out.");
    }

    let record = record.for_successor(cluster.options.clone())?;
    let (mut batch, mut steps) = (Batch::default(), next_steps(cluster.hosts.iter(), directory));
    for host in &cluster.hosts {
        write_host(&cluster, host, &record, directory, &mut batch)?;
    }
    for application in &cluster.applications {
        application.write(&cluster, &record, directory, &mut batch)?;
        steps += &install_steps(&application.name, &application.address, directory);
    }
    record.write_successor(&cluster, &mut batch);
    let authority = directory.join(AUTHORITY_DIR);
    let (former_description, mut moved) = (old_name(&authority.join(DESCRIPTION)), Vec::new());
    set_hosts_aside(directory, &mut moved).and_then(|()| batch.replace()).inspect_err(|_| {
        // The first error is the one to report.
        moved.iter().for_each(|(from, to)| drop(fs::rename(to, from)));
    })?;
    script.has_changed = true;
    Ok(format!(
        "Wrote the successor of the cluster {} to {}. The CA stays, so clients that have its {CA_CERTIFICATE} keep it.\n{kept}{}\
         All passwords and keys are new, so install only the directories from this command, on every host.\n\
         The former ones end in .old.N. If the former cluster runs on after all, it needs its record back; the last is {}.\n\
         {steps}\nKeep {} in a private place again, instead of any earlier copy: it has the new passwords.",
        cluster.options.name,
        directory.display(),
        notes(&cluster),
        former_description.display(),
        authority.display(),
    ))
}

/// Fills in the options that the command leaves out, and returns lines for the report. The other settings come from the
/// repository, which has their latest values.
fn inherit(cluster: &mut Cluster, former: &Cluster, is_port_given: bool) -> String {
    let (given, old, mut note) = (cli::arguments(&cluster.options), &former.options, String::new());
    let is_in = |cluster: &Cluster, vip: &IpNet| {
        cluster.members().any(|host| match host.address {
            Address::Ip(ip) => vip.contains(&ip),
            Address::Name(_) => true,
        })
    };
    if cluster.options.vips.is_empty() {
        let (lost, vips): (Vec<IpNet>, _) = old.vips.iter().partition(|vip| is_in(former, vip) && !is_in(cluster, vip));
        note.extend(
            lost.iter().map(|vip| format!("WARNING: the virtual IP {vip} is left out: no host is in its subnet.\n")),
        );
        cluster.options.vips = vips;
    }
    let options = &mut cluster.options;
    if options.sites.is_empty() {
        // A host at another address may well be in another site.
        let has_stayed = |name: &String| {
            let mut named = former.hosts.iter().chain(&cluster.hosts).filter(|host| host.name == *name);
            named.next().zip(named.next()).is_some_and(|(old, new)| old.address == new.address)
        };
        options.sites = old.sites.iter().filter(|placement| has_stayed(&placement.host)).cloned().collect();
    }
    if options.clients.is_empty() {
        options.clients.clone_from(&old.clients);
    }
    if !is_port_given {
        options.port = old.port;
    }
    options.interface = options.interface.take().or(old.interface.clone()).filter(|_| !options.vips.is_empty());
    options.bin_dir = options.bin_dir.take().or(old.bin_dir.clone());
    options.data_dir = options.data_dir.take().or(old.data_dir.clone());
    let inherited: Vec<_> = cli::arguments(options).into_iter().filter(|word| !given.contains(word)).collect();
    if inherited.is_empty() { note } else { format!("From the former cluster: {}\n{note}", inherited.join(" ")) }
}

/// A former directory has files that its successor does not replace, and may be able to create an empty database.
fn set_hosts_aside(directory: &Path, moved: &mut Vec<(PathBuf, PathBuf)>) -> Result<(), Error> {
    let entries = fs::read_dir(directory).map_err(Error::io("read", directory))?;
    let is_of_host = |path: &PathBuf| {
        path.extension().is_none() && [CERTIFICATE, APPLICATION_FILE].iter().any(|file| path.join(file).exists())
    };
    for path in entries.flatten().map(|entry| entry.path()).filter(is_of_host).collect::<Vec<_>>() {
        let old = old_name(&path);
        fs::rename(&path, &old).map_err(Error::io("rename", &path))?;
        moved.push((path, old));
    }
    Ok(())
}

/// The first free `NAME.old.N`, which [`Batch::replace`] also takes for a file.
fn old_name(path: &Path) -> PathBuf {
    let mut names = (1..u32::MAX).map(|number| path.with_added_extension(format!("old.{number}")));
    names.find(|name| name.symlink_metadata().is_err()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::cluster;

    #[test]
    fn what_the_command_leaves_out_is_inherited_where_it_still_fits() {
        let former =
            "a=10.0.0.1 b=10.0.0.2 c=10.0.0.3 --vip 10.0.0.9/24 --interface e --port 6000 --site x=a,b --data-dir /d";
        let note =
            |line: &str| inherit(&mut cluster(line).unwrap(), &cluster(former).unwrap(), line.contains("--port"));
        assert_eq!(
            note("a=10.0.0.1 b=10.0.0.5 c=10.0.0.3"),
            "From the former cluster: --port=6000 --site=x=a --vip=10.0.0.9/24 --interface=e --data-dir=/d\n"
        );
        assert_eq!(note("a=10.0.0.5 --vip 10.0.0.8 --interface f --port 5432 --data-dir /e"), "");
        assert!(
            note("a=10.7.0.1").ends_with(
                "--data-dir=/d\nWARNING: the virtual IP 10.0.0.9/24 is left out: no host is in its subnet.\n"
            )
        );
    }
}
