//! Random histories, each followed by `tamadactl pitr` to a random recorded point. After further transactions, every
//! member must equal the dump taken at that point and pass pg_amcheck.
//!
//! ```text
//! TAMADA_SEED=… cargo test -p tamada --test it pitr_history -- --ignored --nocapture      repeat a long run
//! ```
//!
//! Each member has its own machine, because a tablespace has the same location on all of them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use fastrand::Rng;

use crate::cluster::{TestCluster, Timing, pg_bin, wait};
use crate::dcs::DcsKind;
use crate::testbed::namespaces::with_machines;
use crate::testbed::{Testbed, pgbackrest};

/// No lease is meant to expire.
const TIMING: Timing = Timing { ttl: 60, loop_wait: 1, retry_timeout: 20 };
const LOCATIONS: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Step {
    CreateTable,
    CreateUnloggedTable,
    Write,
    MoveTable,
    DropTable,
    CreateTablespace,
    DropTablespace,
    CreateDatabase,
    DropDatabase,
    Backup,
    Switchover,
    Record,
}

/// The steps between two recoveries, which are shuffled.
const ROUND: [(Step, usize); 12] = [
    (Step::CreateTable, 3),
    (Step::CreateUnloggedTable, 1),
    (Step::Write, 4),
    (Step::MoveTable, 1),
    (Step::DropTable, 1),
    (Step::CreateTablespace, 2),
    (Step::DropTablespace, 1),
    (Step::CreateDatabase, 1),
    (Step::DropDatabase, 1),
    (Step::Backup, 1),
    (Step::Switchover, 1),
    (Step::Record, 3),
];

struct Point {
    /// The options of `tamadactl pitr`.
    target: Vec<String>,
    dump: String,
}

struct History {
    cluster: TestCluster,
    rng: Rng,
    /// The only member that did not begin as a clone.
    founder: usize,
    primary: usize,
    points: Vec<Point>,
    was_restored_to_a_time: bool,
    /// Counts the names that were given out.
    names: u32,
}

#[test]
#[ignore = "make test-all"]
fn a_short_history_is_restored() {
    with_machines(|| run(1, 2, 2));
}

#[test]
#[ignore = "make test-all"]
fn a_long_history_is_restored() {
    let seed = std::env::var("TAMADA_SEED").map_or_else(|_| fastrand::u64(..), |seed| seed.parse().expect("a number"));
    with_machines(|| run(seed, 3, 6));
}

fn run(seed: u64, members: usize, recoveries: usize) {
    println!("TAMADA_SEED={seed}");
    let mut history = History::begin(seed, members);
    for _ in 0..recoveries {
        let mut steps: Vec<Step> = ROUND.iter().flat_map(|(step, count)| [*step].repeat(*count)).collect();
        history.rng.shuffle(&mut steps);
        steps.into_iter().for_each(|step| history.take(step));
        history.recover();
    }
}

impl History {
    /// The first switchover precedes archiving, so the archive lacks the history file of timeline 2.
    fn begin(seed: u64, members: usize) -> Self {
        let mut cluster = TestCluster::on(Testbed::separate_machines(members + 2), DcsKind::Etcd, members, TIMING);
        pgbackrest::configure(&mut cluster);
        let spaces = cluster.base.join("spaces");
        fs::create_dir(&spaces).expect("the test directory is writable");
        let mut files = Vec::new();
        for member in 0..members {
            cluster.testbed.machine(member).mount(&spaces, 256 << 20);
            let text = fs::read_to_string(cluster.config(member)).expect("the file was written");
            let text = text.replace("restapi: {", "restapi: {authentication: {username: dba, password: secret}, ");
            let without_archive = text.replace("archive_command: '", "archive_command: 'true ");
            fs::write(cluster.config(member), without_archive).expect("the test directory is writable");
            files.push(text);
        }
        cluster.start_all();
        let primary = cluster.wait_for_cluster(members - 1);
        let mut history = Self {
            cluster,
            rng: Rng::with_seed(seed),
            founder: primary,
            primary,
            points: Vec::new(),
            was_restored_to_a_time: false,
            names: 0,
        };
        history.take(Step::Switchover);
        let waiting = "select count(*) from pg_ls_archive_statusdir() where name like '%.ready'";
        wait("the history file is discarded", || (history.sql("postgres", waiting) == "0").then_some(()));

        pgbackrest::create_stanza(&history.cluster, history.primary);
        for (member, text) in files.iter().enumerate() {
            let cluster = &history.cluster;
            fs::write(cluster.config(member), text).expect("the test directory is writable");
            assert_eq!(cluster.ctl(0, &["reload", "test", &cluster.members[member].name, "--force"]).1, Some(0));
            wait("archiving is on", || cluster.sql(member, "show archive_command").ok()?.strip_prefix("pgb").map(drop));
        }
        for database in ["postgres", "template1"] {
            history.sql(database, "create extension amcheck");
        }
        pgbackrest::backup(&history.cluster, history.primary, "full");
        // Whatever the seed, there is a tablespace that the first backup lacks, with a table that keeps changing.
        [Step::CreateTablespace, Step::CreateTable].into_iter().for_each(|step| history.take(step));
        history
    }

    fn take(&mut self, step: Step) {
        println!("{step:?}");
        self.names += 1;
        let number = self.names;
        let database = self.choose("postgres", "select datname from pg_database where not datistemplate");
        let database = database.expect("postgres is never dropped");
        let table = self.choose(&database, "select tablename from pg_tables where schemaname = 'public'");
        let tablespace = self.choose("postgres", "select spcname from pg_tablespace where spcname !~ '^pg_'");
        let space = tablespace.as_deref().unwrap_or("pg_default");
        match step {
            Step::CreateTable | Step::CreateUnloggedTable => {
                let kind = if matches!(step, Step::CreateTable) { "table" } else { "unlogged table" };
                let columns = format!("n int primary key using index tablespace {space}, note text");
                self.change(&database, &format!("create {kind} t{number} ({columns}) tablespace {space}"));
                self.change(&database, &format!("insert into t{number} select generate_series(1, 10), 'first'"));
            }
            Step::Write => self.write(),
            Step::MoveTable => {
                table.inspect(|table| self.change(&database, &format!("alter table {table} set tablespace {space}")));
            }
            Step::DropTable => drop(table.inspect(|table| self.change(&database, &format!("drop table {table}")))),
            Step::CreateTablespace => self.create_tablespace(&format!("s{number}")),
            Step::DropTablespace => tablespace.iter().for_each(|tablespace| self.drop_tablespace(tablespace)),
            Step::CreateDatabase => {
                let space = if self.rng.bool() { space } else { "pg_default" };
                self.change("postgres", &format!("create database d{number} tablespace {space}"));
            }
            Step::DropDatabase if database == "postgres" => {}
            Step::DropDatabase => self.change("postgres", &format!("drop database {database} with (force)")),
            Step::Backup => {
                let kind = ["full", "diff", "incr"][self.rng.usize(..3)];
                println!("  {}", pgbackrest::backup(&self.cluster, self.primary, kind));
            }
            Step::Switchover => {
                let members = self.cluster.members.len();
                self.wait_for_replay();
                let candidate = (self.primary + self.rng.usize(1..members)) % members;
                self.lead_with(candidate, &["switchover", "test", "--accept=lost-unlogged-rows", "--candidate"]);
            }
            Step::Record => self.record(&format!("p{number}")),
        }
    }

    /// Makes every table grow, so that a file from after a point differs from the one at that point.
    fn write(&mut self) {
        for database in self.list("postgres", "select datname from pg_database where not datistemplate") {
            for table in self.list(&database, "select tablename from pg_tables where schemaname = 'public'") {
                let (rows, divisor, note) = (self.rng.u32(100..1500), self.rng.u32(3..20), self.names);
                let changes = format!(
                    "insert into {table} select (select coalesce(max(n), 0) from {table}) + generate_series(1, {rows}); \
                     update {table} set note = '{note}' where n % {divisor} = 0; delete from {table} where n % 23 = {divisor}"
                );
                self.sql(&database, &changes);
            }
        }
    }

    /// The few locations are used again and again.
    fn create_tablespace(&mut self, name: &str) {
        let used = self.list("postgres", "select pg_tablespace_location(oid) from pg_tablespace");
        let all = (0..LOCATIONS).map(|number| format!("{}/spaces/{number}", self.cluster.base.display()));
        let free: Vec<String> = all.filter(|location| !used.contains(location)).collect();
        let Some(location) = self.rng.choice(free) else { return };
        self.on_all_machines("mkdir", &["-p", &location]);
        self.change("postgres", &format!("create tablespace {name} location '{location}'"));
    }

    fn drop_tablespace(&mut self, name: &str) {
        let oid = self.sql("postgres", &format!("select oid from pg_tablespace where spcname = '{name}'"));
        let location = self.sql("postgres", &format!("select pg_tablespace_location({oid})"));
        for database in self.list("postgres", &format!("select datname from pg_database where dattablespace = {oid}")) {
            self.change("postgres", &format!("drop database {database} with (force)"));
        }
        let tables = format!("select distinct split_part(relname, '_', 1) from pg_class where reltablespace = {oid}");
        for database in self.list("postgres", "select datname from pg_database where not datistemplate") {
            for table in self.list(&database, &tables).iter().filter(|table| *table != "pg") {
                self.change(&database, &format!("drop table {table}"));
            }
        }
        println!("  drop tablespace {name}");
        match self.cluster.sql(self.primary, &format!("drop tablespace {name}")) {
            // As after a crash, PostgreSQL keeps the files of a transaction that was unfinished at a target time.
            Err(error) if error.contains("is not empty") && self.was_restored_to_a_time => return,
            dropped => drop(dropped.expect("the tablespace is empty")),
        }
        if self.rng.bool() {
            self.wait_for_replay();
            self.on_all_machines("rmdir", &[&location]);
        }
    }

    fn record(&mut self, name: &str) {
        let segment = self.sql("postgres", &format!("select pg_walfile_name(pg_create_restore_point('{name}'))"));
        let timeline = u32::from_str_radix(&segment[..8], 16).expect("a segment's name").to_string();
        // The recovery includes the record that starts at the LSN, so that one must change nothing.
        let [lsn, _] = [(); 2].map(|()| self.sql("postgres", "select pg_logical_emit_message(false, 'test', '')"));
        let time = pgbackrest::now(&self.cluster, self.primary);
        let target = match self.rng.u8(..3) {
            0 => vec!["--target-time", &time],
            1 => vec!["--target-lsn", &lsn, "--target-timeline", &timeline],
            _ => vec!["--target-name", name, "--target-timeline", &timeline],
        };
        println!("  {target:?}");
        let dump = self.dump(self.primary);
        self.points.push(Point { target: target.into_iter().map(str::to_owned).collect(), dump });
    }

    fn recover(&mut self) {
        self.take(Step::Write);
        self.wait_for_replay();
        let (point, chosen) = (self.rng.usize(..self.points.len()), self.rng.usize(..self.cluster.members.len()));
        let target = self.points[point].target.clone();
        let target: Vec<&str> = target.iter().map(String::as_str).collect();
        self.was_restored_to_a_time |= target[0] == "--target-time";
        println!("Recovery of member {chosen} to {target:?}");
        let backups = |cluster: &TestCluster| cluster.log(chosen).matches("finished the full backup").count();
        let before = backups(&self.cluster);
        self.lead_with(chosen, &[&["pitr", "test"], &target[..], &["--member"]].concat());
        wait("the agent has taken a backup", || (backups(&self.cluster) > before).then_some(()));

        // Rows from after the point are invisible until their transaction IDs are used again.
        self.sql("postgres", "do 'begin for i in 1..500 loop perform txid_current(); commit; end loop; end'");
        self.wait_for_replay();
        for member in 0..self.cluster.members.len() {
            let (dump, expected) = (self.dump(member), &self.points[point].dump);
            let difference = dump.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
            assert!(dump == *expected, "member {member} differs from the point, first in {difference:?}");
            self.client(member, "pg_amcheck", &["--all", "--heapallindexed"]);
            let clones = self.cluster.log(member).matches("replica has been created using").count();
            assert_eq!(clones, usize::from(member != self.founder), "member {member} was not restored by delta");
        }
        for database in self.list("postgres", "select datname from pg_database where not datistemplate") {
            for table in
                self.list(&database, "select relname from pg_class where relpersistence = 'u' and relkind = 'r'")
            {
                assert_eq!(self.sql(&database, &format!("select count(*) from {table}")), "0", "{table} is unlogged");
            }
        }
    }

    /// Runs a command whose last option names the next primary.
    fn lead_with(&mut self, member: usize, command: &[&str]) {
        let (output, code) = self.cluster.ctl(0, &[command, &[&self.cluster.members[member].name, "--force"]].concat());
        assert_eq!(code, Some(0), "{output}");
        let others = self.cluster.members.len() - 1;
        wait("the member leads", || (self.cluster.wait_for_cluster(others) == member).then_some(()));
        self.primary = member;
    }

    fn wait_for_replay(&self) {
        let end = self.sql("postgres", "select pg_current_wal_flush_lsn()");
        for member in (0..self.cluster.members.len()).filter(|member| *member != self.primary) {
            self.cluster.wait_for_replay(member, &end);
        }
    }

    /// Newer versions of pg_dumpall write a random key in lines with a backslash.
    fn dump(&self, member: usize) -> String {
        let dump = self.client(member, "pg_dumpall", &["--no-unlogged-table-data", "--no-role-passwords"]);
        dump.lines().filter(|line| !line.contains("restrict ")).flat_map(|line| [line, "\n"]).collect()
    }

    fn choose(&mut self, database: &str, query: &str) -> Option<String> {
        let names = self.list(database, query);
        self.rng.choice(names)
    }

    fn list(&self, database: &str, query: &str) -> Vec<String> {
        self.sql(database, &format!("{query} order by 1")).lines().map(str::to_owned).collect()
    }

    fn change(&self, database: &str, sql: &str) {
        println!("  {database}: {sql}");
        self.sql(database, sql);
    }

    fn sql(&self, database: &str, sql: &str) -> String {
        self.client(self.primary, "psql", &["-d", database, "-AtXqc", sql])
    }

    fn client(&self, member: usize, program: &str, arguments: &[&str]) -> String {
        let (host, port) = (self.cluster.testbed.address(member), self.cluster.members[member].postgres.to_string());
        let mut command = Command::new(pg_bin().join(program));
        command.args(["-h", &host, "-p", &port, "-U", "postgres"]).args(arguments);
        self.output(self.cluster.client_host(), command)
    }

    fn on_all_machines(&self, program: &str, arguments: &[&str]) {
        println!("  {program} {arguments:?}");
        for member in 0..self.cluster.members.len() {
            let mut command = self.cluster.command(&PathBuf::from(program));
            command.args(arguments);
            self.output(member, command);
        }
    }

    fn output(&self, host: usize, mut command: Command) -> String {
        let line = format!("{command:?}");
        let output =
            self.cluster.testbed.machine(host).run_blocking(move || command.output()).expect("it is installed");
        let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(output.status.success(), "{line} failed:\n{stdout}{stderr}");
        stdout.trim().to_owned()
    }
}
