//! Each command's example and page of the manual, and what the command can lose.

use clap::Command;
use tamada_config::help::{self, Help};

const HELP: &[Help] = &[
    Help::new("tamadactl", "reference/tamadactl.md", &["sudo tamadactl list", "sudo tamadactl why"]),
    Help::new(
        "tamadactl apply",
        "reference/configuration-files.md#The configuration as a file: `export` and `apply`",
        &["sudo tamadactl apply cluster.yml --check", "sudo tamadactl apply cluster.yml"],
    )
    .caution(
        "--prune drops slots, whose consumers lose the changes that they have \
         not read, and can end archiving. Read the output of --check --prune first.",
    ),
    Help::new("tamadactl backup", "reference/backups.md#Take or verify one now", &["sudo tamadactl backup"]),
    Help::new("tamadactl backups", "operate/backups.md#List the backups", &["sudo tamadactl backups"]),
    Help::new(
        "tamadactl backups passphrase",
        "operate/backups.md#Keep the passphrase",
        &["sudo tamadactl backups passphrase"],
    ),
    Help::new(
        "tamadactl backups setup",
        "operate/backups.md#Set it up",
        &["sudo tamadactl backups setup --repo /mnt/backup"],
    ),
    Help::new(
        "tamadactl backups stanza",
        "operate/disaster-recovery.md",
        &["sudo tamadactl backups stanza --new main-2"],
    )
    .caution(
        "after --copy, this cluster has no backups. After --take-over, the \
         original cluster has no new ones, so use it only if that cluster is gone.",
    ),
    Help::new(
        "tamadactl backups verify",
        "reference/backups.md#Take or verify one now",
        &["sudo tamadactl backups verify"],
    ),
    Help::new(
        "tamadactl connect",
        "operate/client-routing.md#Print the settings",
        &["sudo tamadactl connect --driver jdbc"],
    ),
    Help::new(
        "tamadactl demote-cluster",
        "setups/standby-cluster.md#Swap the sites",
        &["sudo tamadactl demote-cluster --host 10.2.0.1,10.2.0.2 --port 5432"],
    )
    .caution(
        "if the new source has been promoted already, the commits that only \
         this cluster has are lost. To swap two sites without a loss, demote first.",
    ),
    Help::new("tamadactl doctor", "reference/codes.md#The checks of `doctor`", &["sudo tamadactl doctor"]),
    Help::new("tamadactl dsn", "reference/tamadactl.md", &["sudo tamadactl dsn --role replica"]),
    Help::new(
        "tamadactl edit-config",
        "operate/configuration.md#Change the dynamic configuration",
        &["sudo tamadactl edit-config -p work_mem=8MB"],
    )
    .caution(
        "if you turn synchronous_mode off, a failover can lose commits. If you \
         remove a slot, its consumer loses the changes that it has not read.",
    ),
    Help::new("tamadactl events", "reference/codes.md#List the events", &["sudo tamadactl events"]),
    Help::new(
        "tamadactl export",
        "reference/configuration-files.md#The configuration as a file: `export` and `apply`",
        &["sudo tamadactl export > cluster.yml"],
    ),
    Help::new(
        "tamadactl failover",
        "operate/switchover-and-failover.md#Fail over by hand",
        &["sudo tamadactl why", "sudo tamadactl failover --candidate db2"],
    )
    .caution(
        "a manual failover loses the commits that the candidate lacks, even in \
         synchronous mode. Starting the former leader loses nothing. If the cluster is \
         healthy, use switchover.",
    ),
    Help::new(
        "tamadactl flush",
        "reference/members.md#Restart PostgreSQL",
        &["sudo tamadactl flush main db2 restart", "sudo tamadactl flush main switchover"],
    ),
    Help::new("tamadactl hba", "reference/access.md", &["sudo tamadactl hba list"]),
    Help::new(
        "tamadactl hba add",
        "reference/access.md",
        &["sudo tamadactl hba add 'hostssl app app 10.20.0.0/24 scram-sha-256'"],
    ),
    Help::new("tamadactl hba list", "reference/access.md", &["sudo tamadactl hba list"]),
    Help::new(
        "tamadactl hba remove",
        "reference/access.md",
        &["sudo tamadactl hba remove 'hostssl app app 10.20.0.0/24 scram-sha-256'"],
    ),
    Help::new(
        "tamadactl history",
        "operate/switchover-and-failover.md#Find out what was lost",
        &["sudo tamadactl history"],
    ),
    Help::new("tamadactl list", "reference/tamadactl.md", &["sudo tamadactl list"]),
    Help::new("tamadactl member", "reference/members.md", &["sudo tamadactl member remove db2"]),
    Help::new(
        "tamadactl member remove",
        "reference/members.md#Removing a member",
        &["sudo tamadactl member remove db2"],
    ),
    Help::new("tamadactl notify", "reference/codes.md#Get notified", &["sudo tamadactl notify test"]),
    Help::new(
        "tamadactl notify silence",
        "reference/codes.md#Silence a code",
        &["sudo tamadactl notify silence restart-pending --for 8h"],
    ),
    Help::new("tamadactl notify test", "reference/codes.md#Get notified", &["sudo tamadactl notify test"]),
    Help::new("tamadactl notify webhook", "reference/codes.md#Get notified", &["sudo tamadactl notify webhook -"]),
    Help::new(
        "tamadactl password",
        "reference/access.md#Passwords and keys",
        &["sudo tamadactl password rotate replication"],
    ),
    Help::new(
        "tamadactl password rotate",
        "reference/access.md#Passwords and keys",
        &["sudo tamadactl password rotate replication"],
    ),
    Help::new(
        "tamadactl password show",
        "reference/access.md#Passwords and keys",
        &["sudo tamadactl password show restapi"],
    ),
    Help::new("tamadactl pause", "reference/members.md#Pause", &["sudo tamadactl pause --wait"]),
    Help::new(
        "tamadactl pitr",
        "operate/point-in-time-recovery.md",
        &[
            "sudo tamadactl pitr --target-time '2030-01-31 12:00:00+00' --dry-run",
            "sudo tamadactl pitr --target-time '2030-01-31 12:00:00+00' --beside",
        ],
    )
    .caution(
        "a recovery loses every commit after the target, on every member. \
         --dry-run only prints the plan, and --beside restores a copy and leaves the \
         cluster as it is.",
    ),
    Help::new("tamadactl pooler", "reference/pgbouncer.md", &["sudo tamadactl pooler list"]),
    Help::new(
        "tamadactl pooler add",
        "reference/pgbouncer.md#Register a pooler",
        &["sudo tamadactl pooler add app1=10.0.0.5:6432"],
    ),
    Help::new("tamadactl pooler list", "reference/pgbouncer.md#Register a pooler", &["sudo tamadactl pooler list"]),
    Help::new(
        "tamadactl pooler remove",
        "operate/application-host.md#Take it out",
        &["sudo tamadactl pooler remove app1"],
    ),
    Help::new(
        "tamadactl promote-cluster",
        "setups/standby-cluster.md#Swap the sites",
        &["sudo tamadactl promote-cluster"],
    )
    .caution(
        "the commits that this cluster has not received from its source are \
         lost. Demote or stop the source first, or both clusters accept writes.",
    ),
    Help::new(
        "tamadactl query",
        "reference/tamadactl.md#Running SQL",
        &["sudo tamadactl query -U app -d app --password -c 'SELECT now()'"],
    ),
    Help::new(
        "tamadactl reinit",
        "reference/members.md#Reinitialize a replica",
        &["sudo tamadactl reinit main db2 --wait"],
    )
    .caution(
        "this deletes the replica's data. A member that has diverged, such as a \
         former primary, may have the only copy of some commits; copy its data directory \
         first if you need them.",
    ),
    Help::new("tamadactl reload", "operate/configuration.md#Reload", &["sudo tamadactl reload main db1"]),
    Help::new(
        "tamadactl remove",
        "setups/by-hand.md#Restore to a point in time",
        &["sudo tamadactl show-config > main-config.yml", "sudo tamadactl remove main"],
    )
    .caution(
        "this deletes the cluster's state and dynamic configuration, and \
         members without data then create an empty cluster. To remove one host, use \
         member remove.",
    ),
    Help::new(
        "tamadactl restart",
        "reference/members.md#Restart PostgreSQL",
        &["sudo tamadactl restart main db2", "sudo tamadactl restart --rolling"],
    ),
    Help::new("tamadactl resume", "reference/members.md#Pause", &["sudo tamadactl resume --wait"]).caution(
        "if the leader's agent is gone and its PostgreSQL still runs, resuming \
         can give two primaries. Check first that every agent is running.",
    ),
    Help::new(
        "tamadactl show-config",
        "operate/configuration.md",
        &["sudo tamadactl show-config", "sudo tamadactl show-config --effective db1"],
    ),
    Help::new("tamadactl store", "reference/embedded-store.md", &["sudo tamadactl store status"]),
    Help::new(
        "tamadactl start-jobs",
        "operate/point-in-time-recovery.md#Start the subscriptions and jobs",
        &["sudo tamadactl start-jobs"],
    ),
    Help::new(
        "tamadactl store add",
        "reference/embedded-store.md#Add a voter",
        &["sudo tamadactl store add 10.0.0.4:2222"],
    ),
    Help::new(
        "tamadactl store promote",
        "reference/embedded-store.md#Add a voter",
        &["sudo tamadactl store promote 10.0.0.4:2222"],
    ),
    Help::new("tamadactl store recover", "troubleshoot/no-primary.md", &["sudo -u postgres tamadactl store recover"])
        .caution(
            "do this only if the lost voters will never return, or there can be two \
         primaries. The DCS loses the writes that this node has not received, which \
         may include the last change of the leader.",
        ),
    Help::new(
        "tamadactl store remove",
        "reference/embedded-store.md#Remove a voter",
        &["sudo tamadactl store remove 10.0.0.4:2222"],
    ),
    Help::new(
        "tamadactl store status",
        "reference/embedded-store.md#Check its status",
        &["sudo tamadactl store status"],
    ),
    Help::new(
        "tamadactl switchover",
        "operate/switchover-and-failover.md#Switch over",
        &["sudo tamadactl switchover --candidate db2"],
    )
    .caution(
        "if the leader is stalled, a switchover can lose the commits that a \
         failover would. Otherwise it loses none.",
    ),
    Help::new("tamadactl topology", "reference/tamadactl.md", &["sudo tamadactl topology"]),
    Help::new(
        "tamadactl upgrade",
        "operate/major-upgrade.md",
        &["sudo tamadactl upgrade --to 18 --check", "sudo tamadactl upgrade --to 18"],
    )
    .caution(
        "--rollback loses all commits since the upgrade. --finalize deletes the \
         old version's data, and --drop-logical-slots loses the changes that those \
         slots' consumers have not read.",
    ),
    Help::new("tamadactl version", "operate/upgrades.md#Check the version", &["sudo tamadactl version main"]),
    Help::new("tamadactl why", "reference/codes.md#The `why` command and the log", &["sudo tamadactl why"]),
];

pub fn add_to(root: Command, prog: &str) -> Command {
    with_name(help::add_all(HELP, "tamadactl", root), prog)
}

/// The examples use the name that the program was called by. Those of `patronictl` have no `sudo`, which would hide its
/// user's own configuration file and variables.
fn with_name(command: Command, prog: &str) -> Command {
    let mut footer = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    // Reads the examples as a template, in which the program's name is the placeholder.
    if prog == "patronictl" {
        footer = footer.replace("sudo tamadactl ", "tamadactl ");
    }
    let footer = footer.replace("tamadactl ", &format!("{prog} "));
    help::with_footer(command, footer).mut_subcommands(|inner| with_name(inner, prog))
}
