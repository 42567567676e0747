//! The definition of the command line. `--help` and `docs/reference/tamadactl.md` are generated from it.

use clap::{Arg, ArgAction, ArgGroup, Command};
use tamada_model::HarmName::{BrokenDatabase, LostSlots, LostUnloggedRows, TwoPrimaries, UnsafeSettings};

use super::{Kind, drivers};

/// Under this name, the defaults are Patroni's.
pub const PATRONICTL: &str = "patronictl";

// The IDs of arguments and options. An option's ID is also its long name.
pub const ADDRESS: &str = "ADDRESS";
pub const CLUSTER: &str = "CLUSTER_NAME";
pub const CODE: &str = "CODE";
pub const DECLARED: &str = "FILE";
pub const RULE: &str = "LINE";
pub const MEMBERS: &str = "MEMBER_NAMES";
pub const NAME: &str = "NAME";
pub const POOLER: &str = "NAME=ADDRESS";
pub const FLUSH_TARGET: &str = "TARGET";
pub const ABORT: &str = "abort";
pub const ACCEPT: &str = "accept";
pub const ALL: &str = "all";
pub const ANY: &str = "any";
pub const APPLY: &str = "apply";
pub const BEFORE: &str = "before";
pub const BESIDE: &str = "beside";
pub const CANCEL: &str = "cancel";
pub const CANDIDATE: &str = "candidate";
pub const CHECK: &str = "check";
pub const COMMAND: &str = "command";
pub const CONFIG_FILE: &str = "config-file";
pub const COPY: &str = "copy";
pub const DBNAME: &str = "dbname";
pub const DCS_URL: &str = "dcs-url";
pub const DELIMITER: &str = "delimiter";
pub const DISCARD: &str = "discard";
pub const DRIVER: &str = "driver";
pub const DROP_LOGICAL_SLOTS: &str = "drop-logical-slots";
pub const DRY_RUN: &str = "dry-run";
pub const EFFECTIVE: &str = "effective";
pub const EXTENDED: &str = "extended";
pub const FILE: &str = "file";
pub const FINALIZE: &str = "finalize";
pub const FOR: &str = "for";
pub const FORCE: &str = "force";
pub const FORMAT: &str = "format";
pub const FROM_LEADER: &str = "from-leader";
pub const GROUP: &str = "group";
pub const HOST: &str = "host";
pub const IF_HARMLESS: &str = "if-harmless";
pub const IGNORE: &str = "ignore";
pub const INSECURE: &str = "insecure";
pub const KEEP: &str = "keep";
pub const LEADER: &str = "leader";
pub const MAX_BACKUP_AGE: &str = "max-backup-age";
pub const MEMBER: &str = "member";
pub const NO_RESERVE: &str = "no-reserve";
pub const PASSWORD: &str = "password";
pub const NEW: &str = "new";
pub const PENDING: &str = "pending";
pub const PG: &str = "pg";
pub const PG_VERSION: &str = "pg-version";
pub const PORT: &str = "port";
pub const PRIMARY_SLOT_NAME: &str = "primary-slot-name";
pub const PRUNE: &str = "prune";
pub const QUIET: &str = "quiet";
pub const REMOVE: &str = "remove";
pub const REPLACE: &str = "replace";
pub const REPO: &str = "repo";
pub const RESERVE: &str = "reserve";
pub const RESTART: &str = "restart";
pub const RESTORE_COMMAND: &str = "restore-command";
pub const RESUME: &str = "resume";
pub const ROLE: &str = "role";
pub const ROLLBACK: &str = "rollback";
pub const ROLLING: &str = "rolling";
pub const S3_KEY: &str = "s3-key";
pub const ENCRYPT: &str = "encrypt";
pub const NO_ENCRYPT: &str = "no-encrypt";
pub const S3_TOKEN: &str = "s3-token";
pub const SCHEDULED: &str = "scheduled";
pub const SET: &str = "set";
pub const SITE: &str = "site";
pub const SKIP_ARCHIVING: &str = "skip-archiving";
pub const STDIN: &str = "stdin";
pub const STRICT: &str = "strict";
pub const TAKE_OVER: &str = "take-over";
pub const TARGET_LSN: &str = "target-lsn";
pub const TARGET_NAME: &str = "target-name";
pub const TARGET_TIME: &str = "target-time";
pub const TARGET_TIMELINE: &str = "target-timeline";
pub const TIMEOUT: &str = "timeout";
pub const SYNTAX: &str = "syntax-only";
pub const TIMESTAMP: &str = "timestamp";
pub const TO: &str = "to";
pub const TYPE: &str = "type";
pub const UPDATE_EXTENSIONS: &str = "update-extensions";
pub const URL: &str = "url";
pub const USERNAME: &str = "username";
pub const WAIT: &str = "wait";
pub const WATCH: &str = "watch";
pub const WATCH_TWO: &str = "W";
pub const WITHOUT_BACKUP: &str = "without-backup";
pub const WEBHOOK: &str = "URL";

/// The `--format` of every command that does not define its own; see [`crate::report`].
pub const REPORT: &str = "report";

/// The required arguments that follow an optional cluster name.
pub const OPERANDS: [&str; 6] = [CODE, DECLARED, NAME, POOLER, RULE, WEBHOOK];

/// What a switchover can be refused for, also as a step of another command.
const HARMS_OF_SWITCHOVER: &[&str] = &[LostUnloggedRows.text(), LostSlots.text(), BrokenDatabase.text()];

/// All commands except `store` have the names and options of patronictl's.
pub fn definition(prog: &str) -> Command {
    let mut commands = [
        inspection(),
        member_actions(prog),
        cluster_actions(prog),
        declared_state(prog),
        vec![pooler(prog)],
        vec![hba(prog), member(prog), notify(prog), password(prog), pitr(prog), store(), upgrade()],
    ]
    .concat();
    commands.sort_by(|a, b| a.get_name().cmp(b.get_name()));
    let root = group_of("tamadactl", "Inspect and manage PostgreSQL clusters", commands);
    let mut root = super::help::add_to(root, prog)
        .mut_subcommands(with_report)
        .bin_name(prog)
        .no_binary_name(true)
        .args_override_self(true)
        .disable_help_flag(true)
        .disable_help_subcommand(true)
        .args([
            option(CONFIG_FILE, "FILE", "Read this configuration file").short('c'),
            option(DCS_URL, "URL", "Use this DCS instead of the configured one").short('d').visible_alias("dcs"),
            flag(INSECURE, "Do not verify the certificates of the members' REST APIs").short('k'),
            flag(STRICT, match prog {
                PATRONICTL => "Exit 0 if the cluster ends as requested, or already was",
                _ => "Fail if a check cannot be made. Under the name patronictl, also use the exit codes of tamadactl",
            })
                .global(true)
                .display_order(usize::MAX - 1),
            // patronictl rejects `-h`.
            flag("help", "Print help")
                .short((prog != PATRONICTL).then_some('h'))
                .action(ArgAction::Help)
                .global(true)
                .display_order(usize::MAX),
        ]);
    root.build();
    root
}

fn with_report(command: Command) -> Command {
    let command = command.mut_subcommands(with_report);
    if command.is_subcommand_required_set() || command.get_arguments().any(|arg| arg.get_id() == FORMAT) {
        return command;
    }
    command.arg(format().id(REPORT).value_parser(Kind::OneOf(&["pretty", "json"])))
}

fn inspection() -> Vec<Command> {
    let clusters = || cluster().value_name("CLUSTER_NAMES").action(ArgAction::Append);
    let member = || option(MEMBER, "NAME", "Select this member").short('m');
    vec![
        command("list", "List the members of a cluster", [clusters(), group(), format()]).args(watch()).args([
            flag(EXTENDED, "Show all optional columns").short('e'),
            flag(TIMESTAMP, "Print the current time first").short('t'),
            option(SITE, "SITE", "List only the members in this site"),
        ]),
        command("topology", "List the members as a replication tree", [clusters(), group(), format()]).args(watch()),
        command("backups", "List the pgBackRest backups and what can be restored", [cluster(), group(), format()])
            .arg(option(MEMBER, "NAME", "Ask this member; default: the first that can read the repository").short('m'))
            .args_conflicts_with_subcommands(true)
            .subcommands(backups_verbs()),
        command("events", "List failovers, lost members and other events", [cluster(), group(), format(), url()])
            .arg(flag(ALL, "On a terminal, list every event, not only the open ones and the latest ten")),
        command("history", "List the past failovers and switchovers", [cluster(), group(), format()]),
        command("why", "Explain what each member is doing, and what would help", [cluster(), members(), group()])
            .args([format().value_parser(Kind::OneOf(&["pretty", "json", "yaml", "yml"])), url()])
            .arg(flag(ALL, "On a terminal, print every member's reasons, as a script gets them")),
        command("show-config", "Print the dynamic configuration", [cluster(), group()]).args([
            option(EFFECTIVE, "MEMBER", "Print each setting of this member (default: the leader) with its origin")
                .num_args(0..=1)
                .allow_hyphen_values(false),
            format().help("The output format; default: pretty. tsv needs --effective"),
        ]),
        command("doctor", "Check a running cluster, and print findings with remedies", [cluster(), group(), format()])
            .args([
                option(IGNORE, "CODE", "Do not count findings with this code. Repeatable").action(ArgAction::Append),
                option(MAX_BACKUP_AGE, "TIME", "Warn if the last backup is older, e.g. 8d; default: 48h"),
                flag(ALL, "On a terminal, print every finding with its own hint, and the checks that have passed"),
            ]),
        command("connect", "Print the connection settings for applications", [cluster()]).arg(
            option(DRIVER, "NAME", "Only for this driver; psql, psycopg, SQLAlchemy, Django and PDO use libpq")
                .value_parser(Kind::AnyCaseOf(&drivers::NAMES)),
        ),
        command("dsn", "Print the host and port of a member, by default the leader", [cluster(), group()])
            .args([role(), member()]),
        command("version", "Print the version of this tool and of the members", [group()])
            .args([cluster().help("Also print the versions of this cluster's members"), members()]),
        command("query", "Run SQL on a member, by default the leader", [cluster(), group(), role(), member()])
            .args([
                option(COMMAND, "SQL", "Run this SQL").short('c'),
                option(FILE, "FILE", "Run the SQL in this file; - is standard input").short('f'),
                option(DBNAME, "NAME", "The database; default: PGDATABASE, or the user name").short('d'),
                option(USERNAME, "NAME", "The database user; default: PGUSER, or the system user").short('U'),
                flag(PASSWORD, "Prompt for the password instead of using PGPASSWORD or ~/.pgpass"),
                option(FORMAT, "FORMAT", "The output format: tsv (default), pretty, json or yaml"),
                option(DELIMITER, "TEXT", "The column separator for tsv; default: a tab"),
            ])
            .args(watch()),
    ]
}

pub const BACKUPS_VERBS: [&str; 4] = ["passphrase", "setup", "stanza", "verify"];

fn backups_verbs() -> Vec<Command> {
    vec![
        command(
            "passphrase",
            "Confirm that you have the repository's passphrase; standard input has your own copy",
            [cluster(), group()],
        ),
        command(
            "setup",
            "Set up archiving and a backup schedule, and take the first backup",
            [cluster(), group(), force()],
        )
        .args([
            option(REPO, "REPOSITORY", "A shared directory, or s3://BUCKET/PATH?region=NAME; default: the present one"),
            option(S3_KEY, "KEY", "Store this S3 access key, or none if it is empty; standard input has its secret"),
            flag(S3_TOKEN, "The key is temporary; standard input has its session token in a second line")
                .requires(S3_KEY),
            flag(ENCRYPT, "Encrypt an empty repository with your own passphrase, the last line of standard input")
                .requires(REPO),
            flag(NO_ENCRYPT, "Do not encrypt an empty repository").requires(REPO).conflicts_with(ENCRYPT),
            accept(HARMS_OF_SWITCHOVER),
        ]),
        command("stanza", "Settle which of two clusters uses the stanza", [cluster(), group(), force()])
            .args([
                flag(TAKE_OVER, "Declare the original cluster dead, and use its stanza"),
                flag(COPY, "Make this cluster an isolated copy, without backups"),
                option(NEW, "NAME", "Move to a new stanza in the same repository, and take a backup"),
                accept(HARMS_OF_SWITCHOVER),
            ])
            .group(ArgGroup::new("action").args([TAKE_OVER, COPY, NEW])),
        command("verify", "Restore the latest backup into a temporary copy, and check it", [cluster(), group()]).args(
            [
                option(MEMBER, "NAME", "Use this member's host; default: a replica's").short('m'),
                flag(CANCEL, "End the verification, and dismiss its failure").conflicts_with(MEMBER),
            ],
        ),
    ]
}

fn member_actions(prog: &str) -> Vec<Command> {
    let selection = || [required_cluster().help("The cluster; optional before members"), members(), group(), force()];
    vec![
        command("reload", "Make members read their configuration again", selection()).arg(role()),
        command("restart", "Restart PostgreSQL on members, now or at a scheduled time", selection())
            .mut_arg(CLUSTER, |_| {
                cluster()
                    .required_unless_present(ROLLING)
                    .help("The cluster; optional before members, and with --rolling")
            })
            .args([
                role(),
                scheduled(),
                flag(ANY, "Restart only one of the selected members, chosen at random"),
                flag(PENDING, "Restart only members with a pending restart"),
                flag(ROLLING, "Apply all pending restarts in the right order, with a switchover where possible")
                    .conflicts_with_all([MEMBERS, ROLE, ANY, SCHEDULED, PG_VERSION]),
                flag(ALL, "With --rolling, also restart the members without a pending restart")
                    .requires(ROLLING)
                    .conflicts_with_all([MEMBERS, ROLE, ANY, SCHEDULED, PG_VERSION, PENDING]),
                option(PG_VERSION, "VERSION", "Restart only members whose PostgreSQL is older than this, e.g. 16.4"),
                option(TIMEOUT, "TIME", "Report failure, and allow a failover, if the start takes longer"),
                accept(HARMS_OF_SWITCHOVER),
            ]),
        command("reinit", "Delete a replica's data directory and take a new base backup", selection())
            .mut_arg(MEMBERS, |arg| arg.help("The replicas; without any, the command prompts for one"))
            .mut_arg(FORCE, |arg| arg.help("Do not prompt, and cancel any job that the member is running"))
            .args([
                flag(FROM_LEADER, "Take the base backup from the leader"),
                flag(WAIT, "Wait until PostgreSQL runs on the new data"),
            ]),
        // clap cannot place an argument after a list that options may interrupt, so `parse` splits the target off.
        command("flush", "Cancel scheduled restarts or a scheduled switchover", selection())
            .override_usage(format!(
                "{prog} flush [OPTIONS] <CLUSTER_NAME> [MEMBER_NAMES]...\n           <restart|switchover>"
            ))
            .mut_arg(MEMBERS, |arg| arg.help("The members (default: all), followed by restart or switchover"))
            .arg(role()),
    ]
}

fn member(prog: &str) -> Command {
    let name = operand(NAME, "The member or witness, or its raft.self_addr");
    let remove =
        command("remove", "Remove a database host or a witness, running or not", [cluster(), name, group(), force()])
            .override_usage(usage(prog, "member remove", NAME))
            .arg(accept(HARMS_OF_SWITCHOVER));
    group_of("member", "Remove a database host or a witness", vec![remove])
}

fn cluster_actions(prog: &str) -> Vec<Command> {
    let force_resume = match prog {
        PATRONICTL => "Resume even beside a primary that has no agent; that can give two primaries",
        _ => "Do not wait 15 s after the warning of a leader that has no agent",
    };
    let candidate = || option(CANDIDATE, "NAME", "The member to promote");
    let wait = || flag(WAIT, "Wait until all members have applied the change");
    let setting = |id, help| option(id, "KEY=VALUE", help).action(ArgAction::Append);
    vec![
        command("backup", "Take a backup now", [cluster(), group()]).args([
            option(TYPE, "TYPE", "The type of backup; default: full")
                .value_parser(Kind::OneOf(&["full", "diff", "incr"])),
            flag(CANCEL, "End the requested backups of all types, and dismiss their failures"),
        ]),
        command("switchover", "Make a replica the leader of a healthy cluster", [cluster(), group(), force()]).args([
            option(LEADER, "NAME", "The current leader").visible_alias("primary"),
            candidate(),
            option(SITE, "SITE", "Promote any member in this site").conflicts_with(CANDIDATE),
            scheduled(),
            flag(IF_HARMLESS, "Refuse if a database would not work, or would lose unlogged rows or a slot in use")
                .conflicts_with(SCHEDULED),
            accept(HARMS_OF_SWITCHOVER),
        ]),
        command("failover", "Promote a replica, even if there is no leader", [cluster(), group(), force()])
            .args([candidate(), option(SITE, "SITE", "Accept only a candidate in this site")]),
        command("pause", "Turn automatic failover off (maintenance mode)", [cluster(), group(), wait()]),
        command("resume", "Turn automatic failover on again", [cluster(), group(), wait()])
            .args([flag(FORCE, force_resume), accept(const { &[TwoPrimaries.text()] })]),
        command("edit-config", "Change the dynamic configuration", [cluster(), group(), force()]).args([
            setting(SET, "Set a key, with dots between levels; null removes it. Repeatable").short('s'),
            setting(PG, "Short for -s postgresql.parameters.KEY=VALUE").short('p'),
            option(APPLY, "FILE", "Merge this YAML file into the configuration; - is standard input"),
            option(REPLACE, "FILE", "Replace the configuration with this YAML file; - is standard input"),
            flag(QUIET, "Do not show the diff").short('q'),
            accept(const { &[UnsafeSettings.text(), TwoPrimaries.text()] }),
        ]),
        command(
            "start-jobs",
            "Start the subscriptions and jobs that wait after a restore",
            [cluster(), group(), force()],
        )
        .arg(accept(HARMS_OF_SWITCHOVER)),
        command("demote-cluster", "Turn the cluster into a standby cluster", [cluster(), group(), force()]).args([
            option(HOST, "HOST", "The host to stream from; separate several with commas"),
            option(PORT, "PORT", "The port to stream from").value_parser(Kind::Integer),
            option(RESTORE_COMMAND, "COMMAND", "The command that fetches WAL from the source's archive"),
            option(PRIMARY_SLOT_NAME, "NAME", "The replication slot to use on the source; it must exist"),
        ]),
        command("promote-cluster", "Turn a standby cluster into a primary cluster", [cluster(), group(), force()]),
        command("remove", "Delete a cluster's keys from the DCS", [required_cluster(), group(), format()]),
    ]
}

fn password(prog: &str) -> Command {
    let names = Kind::OneOf(&["replication", "rewind", "superuser", "restapi"]);
    let name = || operand(NAME, "Which password").value_parser(names);
    let given = flag(STDIN, "Read the new password from standard input; default: a random one");
    let commands = vec![
        command("rotate", "Change a password on all members", [cluster(), name(), given]).override_usage(usage(
            prog,
            "password rotate",
            NAME,
        )),
        command("show", "Print the password in force", [cluster(), name()]).override_usage(usage(
            prog,
            "password show",
            NAME,
        )),
    ];
    group_of("password", "Change or print the cluster's own passwords", commands)
}

fn hba(prog: &str) -> Command {
    let line = || operand(RULE, "A line of pg_hba.conf, in quotes");
    let before = option(BEFORE, "NUMBER", "Put it before this rule of `hba list`; default: where it has its effect");
    let commands = vec![
        command("add", "Check a rule, and add it on every member", [cluster(), line(), group()])
            .override_usage(usage(prog, "hba add", RULE))
            .arg(before.value_parser(Kind::Integer)),
        command("list", "List the rules in the order in which they apply", [cluster(), group(), format()]),
        command("remove", "Remove a rule on every member", [cluster(), line(), group()]).override_usage(usage(
            prog,
            "hba remove",
            RULE,
        )),
    ];
    group_of("hba", "List and change the cluster's pg_hba.conf rules", commands)
}

fn notify(prog: &str) -> Command {
    let silence = command("silence", "Send no events with a code for some time", [cluster(), group(), url()])
        .args([
            operand(CODE, "A code of doctor, or a kind of event"),
            option(FOR, "DURATION", "How long, e.g. 30min, 8h or 3d"),
            flag(REMOVE, "End the silence now"),
        ])
        .group(ArgGroup::new("action").args([FOR, REMOVE]).required(true))
        .override_usage(usage(prog, "notify silence", CODE) + "\n           <--for DURATION|--remove>");
    let webhook = operand(WEBHOOK, "Where events go; - reads it from standard input");
    let remove = flag(REMOVE, "Remove the cluster's webhook").conflicts_with(WEBHOOK);
    let commands = vec![
        silence,
        command("test", "Make each member and witness send a test notification", [cluster(), group(), url()]),
        command("webhook", "Set the webhook of all members", [cluster(), webhook, remove]).override_usage(usage(
            prog,
            "notify webhook",
            "URL|--remove",
        )),
    ];
    group_of("notify", "Manage the notifications of events", commands)
}

fn pitr(prog: &str) -> Command {
    let for_new = |arg: Arg| arg.conflicts_with_all([RESUME, ABORT, DISCARD]);
    command("pitr", "Take the cluster back to an earlier point in time", [cluster(), group(), force()])
        .override_usage(format!(
            "{prog} pitr [OPTIONS] [{CLUSTER}] <--target-time|--target-lsn|…>\n       \
             {prog} pitr [OPTIONS] [{CLUSTER}] <--resume|--abort|--discard>"
        ))
        .mut_arg(FORCE, |arg| arg.help("Do not prompt, neither before the restore nor before the promotion"))
        .args([
            option(TARGET_TIME, "TIME", "Recover up to this time, with its zone, e.g. '2030-01-31 04:00:00+01'"),
            option(TARGET_LSN, "LSN", "Recover up to this WAL position"),
            option(TARGET_NAME, "NAME", "Recover up to this restore point"),
            flag(RESUME, "Follow the recovery in progress, and confirm or retry it"),
            flag(ABORT, "End the recovery in progress, and return to the data of the other members"),
            flag(BESIDE, "Restore a copy on the member's host, and leave the cluster as it is").conflicts_with(ABORT),
            flag(DISCARD, "Remove the copy of --beside"),
            option(
                MEMBER,
                "NAME",
                "The member to restore and promote, or to hold the copy; default: the leader. With --abort: the member to \
                 promote if none would be elected, although it may lack commits",
            )
                .short('m')
                .conflicts_with(RESUME),
        ])
        .group(
            ArgGroup::new("action").args([TARGET_TIME, TARGET_LSN, TARGET_NAME, RESUME, ABORT, DISCARD]).required(true),
        )
        .args(
            [
                option(PORT, "PORT", "The port of the copy's Unix socket; default: 5433")
                    .value_parser(Kind::Integer)
                    .requires(BESIDE),
                option(KEEP, "DURATION", "Remove the copy after this time, e.g. 30min or 3d; default: 24h")
                    .requires(BESIDE),
                option(SET, "BACKUP", "The backup to restore; default: the last one before the target"),
                option(TARGET_TIMELINE, "NUMBER", "The timeline of the target").value_parser(Kind::Integer),
                flag(SKIP_ARCHIVING, "Go ahead even if the primary cannot archive its last WAL"),
                flag(DRY_RUN, "Only check the target and print the plan"),
            ]
            .map(for_new),
        )
}

fn pooler(prog: &str) -> Command {
    let host =
        operand(POOLER, "The application host, as for `tamada init client`, and the pooler's :PORT; default: 5432");
    let name = operand(NAME, "The application host's name");
    let commands = vec![
        command("add", "Let a pooler look users up and have it paused, and try both", [cluster(), host, group()])
            .override_usage(usage(prog, "pooler add", POOLER)),
        command("list", "List the poolers, and try them", [cluster(), group(), format()]),
        command("remove", "Take a pooler's access to the users away", [cluster(), name, group()])
            .override_usage(usage(prog, "pooler remove", NAME)),
    ];
    group_of("pooler", "Register the PgBouncers of application hosts", commands)
}

fn upgrade() -> Command {
    let for_new = |arg: Arg| arg.requires(TO).conflicts_with_all([ABORT, ROLLBACK, FINALIZE]);
    command(
        "upgrade",
        "Upgrade PostgreSQL to a new major version, or show how far that is",
        [cluster(), group(), force()],
    )
    .args([
        option(TO, "VERSION", "The new major version, e.g. 18").value_parser(Kind::Integer),
        flag(ABORT, "End the upgrade before the new version starts; no commit is lost"),
        flag(ROLLBACK, "Return to the reserve's old version; commits since the upgrade are lost"),
        flag(FINALIZE, "Start the reserve on the new version, and remove the old data"),
    ])
    .group(ArgGroup::new("action").args([TO, ABORT, ROLLBACK, FINALIZE]))
    .args(
        [
            flag(CHECK, "Only run the checks, and estimate the pause"),
            option(RESERVE, "NAME", "The standby that stays stopped as the way back"),
            flag(NO_RESERVE, "Start all standbys on the new version").conflicts_with(RESERVE),
            flag(WITHOUT_BACKUP, "Go ahead with neither a reserve nor a recent backup"),
            flag(DROP_LOGICAL_SLOTS, "Accept the loss of logical slots that pg_upgrade does not carry over"),
        ]
        .map(for_new),
    )
    .arg(
        flag(UPDATE_EXTENSIONS, "Update the extensions afterwards, or without --to now; with --abort, stop trying")
            .conflicts_with_all([ROLLBACK, FINALIZE]),
    )
}

fn declared_state(prog: &str) -> Vec<Command> {
    let file = operand(DECLARED, "The YAML file; - is standard input");
    vec![
        command("export", "Print the cluster's settings as a file for apply, without secrets", [cluster(), group()]),
        command("apply", "Check a file of settings, and make the cluster match it", [cluster(), file, group()])
            .override_usage(usage(prog, "apply", DECLARED))
            .args([
                flag(CHECK, "Only print the difference; exit with 3 if there is one"),
                flag(PRUNE, "Permit the removal of slots and of the backup settings"),
                flag(RESTART, "Apply the pending restarts, one member at a time"),
                flag(SYNTAX, "Only read the file, which needs no cluster").conflicts_with_all([CHECK, PRUNE, RESTART]),
                accept(HARMS_OF_SWITCHOVER).requires(RESTART),
            ]),
    ]
}

fn store() -> Command {
    let address = || Arg::new(ADDRESS).value_parser(Kind::Text).required(true).help("The node's raft.self_addr");
    let node = || address().help("The node's name or raft.self_addr");
    let commands = vec![
        command("add", "Add a node to the DCS as a learner, without a vote", [address()]),
        command("promote", "Make a learner a voter", [node()]),
        command("recover", "Make this node the only voter; the majority is lost for good", []),
        command("remove", "Remove a node from the DCS", [node(), force()]),
        command("status", "List the DCS's nodes, their leader and any warnings", [format()]).args(watch()),
    ];
    group_of("store", "Inspect and manage the DCS, if it is the embedded store", commands)
}

fn group_of(name: &'static str, about: &'static str, commands: Vec<Command>) -> Command {
    Command::new(name).about(about).subcommands(commands).subcommand_required(true).arg_required_else_help(true)
}

fn command<const N: usize>(name: &'static str, about: &'static str, args: [Arg; N]) -> Command {
    Command::new(name).about(about).args(args)
}

fn flag(id: &'static str, help: &'static str) -> Arg {
    Arg::new(id).long(id).help(help).action(ArgAction::SetTrue)
}

/// As in patronictl, the next word is the value even if it starts with a hyphen.
fn option(id: &'static str, value: &'static str, help: &'static str) -> Arg {
    Arg::new(id).long(id).help(help).value_name(value).value_parser(Kind::Text).allow_hyphen_values(true)
}

fn cluster() -> Arg {
    Arg::new(CLUSTER).index(1).value_parser(Kind::Text).help("The cluster; default: the configured scope")
}

/// One of [`OPERANDS`]. clap's `allow_missing_positional` fails if an option or `--` comes between the words, so clap
/// takes both as optional, and `parse` requires this one.
fn operand(id: &'static str, help: &'static str) -> Arg {
    Arg::new(id).index(2).value_parser(Kind::Text).help(help)
}

fn usage(prog: &str, command: &str, operand: &str) -> String {
    format!("{prog} {command} [OPTIONS] [{CLUSTER}] <{operand}>")
}

fn required_cluster() -> Arg {
    cluster().required(true).help("The cluster")
}

fn members() -> Arg {
    Arg::new(MEMBERS).index(2).value_parser(Kind::Text).action(ArgAction::Append).help("The members; default: all")
}

fn group() -> Arg {
    option(GROUP, "NUMBER", "The Citus group").value_parser(Kind::Integer)
}

fn url() -> Arg {
    option(URL, "URL", "If the DCS is down, ask this REST API for the members; default: the configured member's")
}

fn force() -> Arg {
    flag(FORCE, "Do not prompt for confirmation or for missing values")
}

fn accept(harms: &'static [&'static str]) -> Arg {
    option(ACCEPT, "HARM", "Go ahead despite this harm; separate several with commas")
        .value_parser(Kind::OneOf(harms))
        .value_delimiter(',')
        .action(ArgAction::Append)
}

fn format() -> Arg {
    let formats = Kind::OneOf(&["pretty", "tsv", "json", "yaml", "yml"]);
    option(FORMAT, "FORMAT", "The output format; default: pretty").short('f').value_parser(formats)
}

fn role() -> Arg {
    let roles = Kind::OneOf(&["leader", "primary", "standby-leader", "replica", "standby", "any"]);
    option(ROLE, "ROLE", "Select members with this role").short('r').value_parser(roles)
}

fn scheduled() -> Arg {
    option(SCHEDULED, "TIME", "Do it at this time, e.g. 2030-01-31T04:00+01:00; local time if it has no zone")
}

fn watch() -> [Arg; 2] {
    [
        option(WATCH, "SECONDS", "Repeat at this interval").short('w').value_parser(Kind::Float),
        Arg::new(WATCH_TWO).short('W').help("Repeat every 2 seconds").action(ArgAction::SetTrue),
    ]
}
