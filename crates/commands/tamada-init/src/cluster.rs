//! The cluster that the command line describes, and the checks that it can work.

use std::net::IpAddr;

use ipnet::IpNet;
use tamada_model::MemberName;

use crate::adopt::Adopted;
use crate::application::Application;
use crate::citus;
use crate::host::{Address, HostArgument};
use crate::record::AUTHORITY_DIR;
use crate::render::{RAFT_PORT, REST_PORT};
use crate::sites::{self, Placement};

/// More voters make every write slower, and five already survive two failures.
pub const MAX_VOTERS: usize = 5;

/// The options of `tamada init`, each valid by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    pub name: String,
    pub members: Vec<HostArgument>,
    pub witnesses: Vec<HostArgument>,
    pub sites: Vec<Placement>,
    pub citus: citus::Formation,
    pub vips: Vec<IpNet>,
    /// Empty for the subnets that the server is in.
    pub clients: Vec<IpNet>,
    pub port: u16,
    pub interface: Option<String>,
    pub bin_dir: Option<String>,
    pub data_dir: Option<String>,
    pub is_synchronous: bool,
    pub is_strict: bool,
    pub has_fast_failover: bool,
    pub adopted: Option<Adopted>,
    pub backups: crate::backups::Backups,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// PostgreSQL and a node of the store. An added one may be a learner.
    VotingMember,
    /// PostgreSQL only.
    Member,
    /// A voter only.
    Witness,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Host {
    pub name: String,
    pub address: Address,
    pub role: Role,
    /// It is from `tamada init add`, and never bootstraps a store.
    pub is_added: bool,
    /// Its `raft.join`, while `add` or `replace` writes its directory.
    pub join_id: Option<String>,
    /// Its file has a `bootstrap` section, with which it creates the database if no member has one.
    pub may_bootstrap: bool,
}

pub struct Cluster {
    pub options: Options,
    pub hosts: Vec<Host>,
    pub applications: Vec<Application>,
}

#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(
        "two hosts cannot fail over: the loss of either leaves the other without a majority\n\
         Hint: add a third database, or --witness ADDRESS for a small host without PostgreSQL."
    )]
    TwoHosts,
    #[error(
        "with the witnesses there would be {0} voters, and a witness helps only to reach 3 or {MAX_VOTERS}\n\
         Hint: leave a witness out."
    )]
    NeedlessWitness(usize),
    #[error(
        "`{name} {ip}` would be two hosts\nHint: for one host, write {name}={ip}. For two, write {name}={name} {ip}."
    )]
    MissingEquals { name: String, ip: IpAddr },
    #[error("{0} and {1} have the same address {2}; each needs a host of its own")]
    SameAddress(String, String, Address),
    #[error("the names {0} and {1} are the same, ignoring case and the difference between `-` and `_`; change one")]
    SameName(String, String),
    #[error("there is already a host named {0}")]
    NameTaken(String),
    #[error("the name {AUTHORITY_DIR} is used for the directory of the certificate authority; choose another")]
    ReservedName,
    #[error("the address {0} is a loopback address, which the other hosts cannot reach")]
    Loopback(Address),
    #[error("the virtual IP {0} is the address of {1}; the two need different addresses")]
    VipInUse(IpAddr, String),
    #[error("the virtual IP {0} is given twice")]
    VipTwice(IpAddr),
    #[error("the cluster has no host {name}; its hosts are {known}\nHint: for a new host, run `tamada init add`.")]
    UnknownHost { name: String, known: String },
    #[error("the cluster has no host {name} to forget; its hosts are {known}")]
    NothingToForget { name: String, known: String },
    #[error(
        "{conflict}\nHint: if {name} was removed from the cluster, repeat this command with `--forget {name}`. To change \
         its address, use `tamada init replace`."
    )]
    Recorded { conflict: Box<ClusterError>, name: String },
    #[error("{0} is an application host\nHint: to write its directory again, run `tamada init client`.")]
    IsApplication(String),
    #[error(
        "--forget {0} names a database host or a witness, and no application host in this command takes its name or \
         address\nHint: `sudo tamadactl member remove {0}` takes it out of the cluster. Its name stays in `ca` until \
         another host needs that name or address."
    )]
    NotApplication(String),
    #[error("an application host needs a database host to contact, and none would remain")]
    NoMember,
    #[error("no database host would remain")]
    LastMember,
    #[error("the host {0} is given twice")]
    HostTwice(String),
    #[error("--site names {name}, but the hosts are {known}")]
    SiteOfUnknownHost { name: String, known: String },
    #[error("the host {0} cannot be in both sites {1} and {2}")]
    TwoSites(String, String, String),
    #[error(transparent)]
    Formation(#[from] citus::FormationError),
    #[error("a new host needs a voter to contact, and none would remain")]
    NoPartner,
    #[error("--vip is given {given} times, but the cluster has {recorded} virtual IPs; `replace` only changes them")]
    VipCount { given: usize, recorded: usize },
    #[error(
        "an adopted cluster has no first start to repeat\nHint: run `tamada init --adopt` again, in a new directory."
    )]
    AdoptedFirstStart,
    #[error("port {0} is used for Raft or the REST API; choose another for PostgreSQL")]
    Port(u16),
    #[error(
        "--fast-failover needs synchronous replication: the standbys stop a lost primary's commits by no longer \
         confirming them\nHint: leave out --async or --fast-failover."
    )]
    AsynchronousFastFailover,
    #[error("--sync-strict makes every commit wait for a standby, and --async none\nHint: leave out one of them.")]
    AsynchronousStrict,
    #[error(
        "with --sync-strict, {0} could never commit, because it has no standby\nHint: add a database host, or leave \
         out --sync-strict."
    )]
    StrictWithoutStandby(String),
    #[error("the configuration of {host} would be invalid:\n{errors}")]
    Invalid { host: String, errors: String },
}

impl Cluster {
    /// `added` are the members that `tamada init add` of releases up to 0.2.0 has added since. They do not vote.
    pub fn new(options: Options, added: &[HostArgument]) -> Result<Self, ClusterError> {
        // A fourth voter survives no further failure. Plain clusters have always had it, and their files must agree.
        let has_spare = options.members.len() == 4 && options.witnesses.is_empty() && !options.citus.groups.is_empty();
        let voting = options.members.len().min(if has_spare { 3 } else { MAX_VOTERS });
        let members = options.members.iter().chain(added).zip(1..).map(|(argument, number)| {
            let votes = number <= voting;
            host(argument, default_name(Role::Member, number), if votes { Role::VotingMember } else { Role::Member })
        });
        let witnesses = options
            .witnesses
            .iter()
            .zip(1..)
            .map(|(argument, number)| host(argument, default_name(Role::Witness, number), Role::Witness));
        let hosts = members.chain(witnesses).collect();
        let mut cluster = Self::with_hosts(options, hosts)?;
        sites::spread_voters(&mut cluster);
        cluster.check_voters()?;
        if cluster.options.has_fast_failover && !cluster.options.is_synchronous {
            return Err(ClusterError::AsynchronousFastFailover);
        }
        cluster.check_strict()?;
        match cluster.options.port {
            port @ (RAFT_PORT | REST_PORT) => Err(ClusterError::Port(port)),
            _ => Ok(cluster),
        }
    }

    /// A cluster whose hosts have changed since `options`. The store decides how many of them vote.
    pub fn with_hosts(options: Options, hosts: Vec<Host>) -> Result<Self, ClusterError> {
        Self::with_applications(options, hosts, Vec::new())
    }

    pub fn with_applications(
        options: Options,
        hosts: Vec<Host>,
        applications: Vec<Application>,
    ) -> Result<Self, ClusterError> {
        let cluster = Self { options, hosts, applications };
        cluster.check_hosts()?;
        cluster.check_vips()?;
        sites::check(&cluster)?;
        citus::check(&cluster)?;
        Ok(cluster)
    }

    fn check_strict(&self) -> Result<(), ClusterError> {
        let group = |host: &Host| self.options.citus.group_of(host);
        let is_alone = |host: &&Host| self.members().filter(|other| group(other) == group(host)).count() == 1;
        match self.members().find(is_alone) {
            _ if !self.options.is_strict => Ok(()),
            _ if !self.options.is_synchronous => Err(ClusterError::AsynchronousStrict),
            Some(host) => Err(ClusterError::StrictWithoutStandby(host.name.clone())),
            None => Ok(()),
        }
    }

    pub fn voters(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.role != Role::Member)
    }

    pub fn members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| host.role != Role::Witness)
    }

    /// The members to which applications connect.
    pub fn client_members(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| self.options.citus.serves_clients(host))
    }

    /// The name and the address of each host, also of the application hosts.
    fn machines(&self) -> impl Iterator<Item = (&String, &Address)> {
        let applications = self.applications.iter().map(|host| (&host.name, &host.address));
        self.hosts.iter().map(|host| (&host.name, &host.address)).chain(applications)
    }

    fn check_hosts(&self) -> Result<(), ClusterError> {
        let has_network = self.machines().any(|(_, address)| !address.is_loopback());
        for (index, (name, address)) in self.machines().enumerate() {
            if folded(name) == AUTHORITY_DIR {
                return Err(ClusterError::ReservedName);
            }
            if has_network && address.is_loopback() {
                return Err(ClusterError::Loopback(address.clone()));
            }
            for (earlier, its_address) in self.machines().take(index) {
                let (first, second) = (earlier.clone(), name.clone());
                if its_address == address {
                    return Err(ClusterError::SameAddress(first, second, address.clone()));
                }
                if first == second {
                    return Err(ClusterError::NameTaken(first));
                }
                if folded(earlier) == folded(name) {
                    return Err(ClusterError::SameName(first, second));
                }
            }
        }
        Ok(())
    }

    fn check_vips(&self) -> Result<(), ClusterError> {
        for (index, ip) in self.options.vips.iter().map(IpNet::addr).enumerate() {
            if let Some((name, _)) = self.machines().find(|(_, address)| **address == Address::Ip(ip)) {
                return Err(ClusterError::VipInUse(ip, name.clone()));
            }
            if self.options.vips[..index].iter().any(|earlier| earlier.addr() == ip) {
                return Err(ClusterError::VipTwice(ip));
            }
        }
        Ok(())
    }

    fn check_voters(&self) -> Result<(), ClusterError> {
        match self.voters().count() {
            2 => Err(ClusterError::TwoHosts),
            3 | MAX_VOTERS => Ok(()),
            _ if self.options.witnesses.is_empty() => Ok(()),
            voters => Err(ClusterError::NeedlessWitness(voters)),
        }
    }
}

/// A short host name directly before an IP address is more likely that address's name than a host of its own.
pub fn check_equals_signs(arguments: &[HostArgument]) -> Result<(), ClusterError> {
    for pair in arguments.windows(2).filter(|pair| pair.iter().all(|argument| argument.name.is_none())) {
        if let (Address::Name(name), Address::Ip(ip)) = (&pair[0].address, &pair[1].address)
            && !name.contains('.')
        {
            return Err(ClusterError::MissingEquals { name: name.clone(), ip: *ip });
        }
    }
    Ok(())
}

/// Two hosts whose names fold to the same text would share a replication slot.
pub fn folded(name: &str) -> String {
    MemberName::new(name).slot_name()
}

pub fn default_name(role: Role, number: usize) -> String {
    match role {
        Role::Witness if number == 1 => "witness".to_owned(),
        Role::Witness => format!("witness{number}"),
        Role::VotingMember | Role::Member => format!("db{number}"),
    }
}

pub fn host(argument: &HostArgument, default: String, role: Role) -> Host {
    Host {
        name: argument.name_or(default),
        address: argument.address.clone(),
        role,
        is_added: false,
        join_id: None,
        may_bootstrap: true,
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn cluster(line: &str) -> Result<Cluster, ClusterError> {
        let words = ["init", "--name", "main"].into_iter().chain(line.split(' '));
        Cluster::new(crate::cli::options(&crate::definition().try_get_matches_from(words).unwrap()), &[])
    }

    #[test]
    fn hosts_get_names_and_at_most_five_vote() {
        let names = |hosts: Vec<&Host>| hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(" ");
        let small = cluster("pg1.example.com 10.0.0.2 --witness 10.0.0.3").unwrap();
        assert_eq!([names(small.members().collect()), names(small.voters().collect())], ["pg1 db2", "pg1 db2 witness"]);
        assert_eq!(names(cluster("a b c d e f").unwrap().voters().collect()), "a b c d e");
        let groups = "--citus-group 0=a,b --citus-group 1=c,d";
        for (options, voters) in
            [("--async", "a b c d"), (groups, "a b c"), (&format!("{groups} --witness w"), "a b c d w")]
        {
            assert_eq!(names(cluster(&format!("a b c d {options}")).unwrap().voters().collect()), voters);
        }
    }

    #[test]
    fn a_cluster_that_cannot_work_is_refused() {
        for (line, expected) in [
            ("a b", "two hosts cannot fail over"),
            ("a --witness w", "two hosts cannot fail over"),
            ("a b c --witness w", "there would be 4 voters"),
            ("a=10.0.0.1 b=10.0.0.2 --witness 10.0.0.1", "a and witness have the same address 10.0.0.1"),
            ("a=fd00::1 b=[fd00:0::1] c", "a and b have the same address fd00::1"),
            ("db-1=a DB_1=b c", "the names db-1 and DB_1 are the same"),
            ("CA=a b c", "the name ca is used"),
            ("localhost b c", "localhost is a loopback address"),
            ("10.0.0.1 b c --vip 10.0.0.1/24", "10.0.0.1 is the address of db1"),
            ("a b c --vip 10.0.0.9/24 --vip 10.0.0.9", "10.0.0.9 is given twice"),
            ("a b c --port 8008", "port 8008 is used"),
            ("a b c --async --fast-failover", "needs synchronous replication"),
            ("a b c --async --sync-strict", "leave out one of them"),
            ("a=10.0.0.1 --sync-strict", "a could never commit"),
            ("a=x b=y c=z --citus-group 0=a,b --citus-group 1=c --sync-strict", "c could never commit"),
        ] {
            let message = cluster(line).err().map(|error| error.to_string()).unwrap_or_default();
            assert!(message.contains(expected), "{line}: {message}");
        }
    }
}
