//! Drivers and PostgreSQL's tools on an application host with a pooler, judged by the rows that they leave.
//!
//! The programs are in `scripts/test-drivers`.

use std::collections::BTreeSet;
use std::fs;

use super::hosts::Hosts;
use super::on_hosts;
use super::pooler::{ADD, APP, WITNESS, login, recent, set_up, sql, start_pgbouncer};
use crate::cluster::{pg_bin, wait};
use crate::testbed::pgbouncer::Client;

const ROUTER: &str = "port=5432";
const POOLER: &str = "port=6432";

#[derive(Clone, Copy)]
struct Driver {
    name: &'static str,
    /// Relative to the installed programs.
    command: &'static str,
    /// Its name for `tamadactl connect`.
    family: &'static str,
}

const PDO: Driver = Driver { name: "pdo", command: "php rows.php", family: "pdo" };
const PQ: Driver = Driver { name: "pq", command: "./rows postgres", family: "go" };
const PGX: Driver = Driver { name: "pgx", command: "./rows pgx", family: "go" };
const RAILS: Driver = Driver { name: "rails", command: "ruby rows.rb", family: "libpq" };
const JS: Driver = Driver { name: "js", command: "node rows.mjs", family: "libpq" };

/// A program that inserts rows into a table of its own.
struct Writer {
    table: String,
    process: Client,
}

impl Writer {
    /// Connects with the settings that `connect` prints for the route that has this text.
    fn start(hosts: &Hosts, driver: Driver, route: &str, suffix: &str, arguments: &str) -> Self {
        let printed = hosts.succeeds(WITNESS, &format!("tamadactl connect --driver {}", driver.family));
        let line = printed.lines().find(|line| line.contains(" host=") && line.contains(route)).expect(&printed);
        let ca = hosts.home(WITNESS).join("etc").display().to_string();
        let settings = line[line.find("host=").unwrap()..].replace(&ca, "/etc/tamada");
        let (table, programs) = (format!("{}_{suffix}", driver.name), std::env::var("TAMADA_TEST_ROWS").unwrap());
        hosts.succeeds(APP, &direct(&format!("create table {table} (number int, tag text)")));
        let conninfo = format!("{settings} user=app password=secret dbname=postgres");
        let command = format!("cd {programs}; exec {} '{conninfo}' {table} {arguments} >&2", driver.command);
        Self { process: hosts.spawn(APP, &command, &table), table }
    }

    fn output(hosts: &Hosts, table: &str) -> (BTreeSet<u32>, Vec<String>) {
        let text = fs::read_to_string(hosts.cluster.base.join(format!("{table}.log"))).unwrap();
        let complete = text[..text.rfind('\n').unwrap_or(0)].lines();
        let errors = complete.clone().filter(|line| line.parse::<u32>().is_err()).map(str::to_owned);
        (complete.filter_map(|line| line.parse().ok()).collect(), errors.collect())
    }

    fn goes_on(&self, hosts: &Hosts) {
        let attempts = || {
            let (acknowledged, errors) = Self::output(hosts, &self.table);
            acknowledged.len() + errors.len()
        };
        let before = attempts();
        wait(&format!("the writer of {} goes on", self.table), || (attempts() >= before + 40).then_some(()));
    }

    /// Panics if an acknowledged row is missing, or the table has another writer's. Returns the errors.
    fn finish(self, hosts: &Hosts) -> Vec<String> {
        drop(self.process);
        let (table, (acknowledged, errors)) = (&self.table, Self::output(hosts, &self.table));
        let rows = sql(hosts, "postgres", &format!("select number, tag from {table}"));
        let number = |row: &str| row.strip_suffix(&format!("|{table}")).expect(row).parse().unwrap();
        let stored: BTreeSet<u32> = rows.lines().map(number).collect();
        assert!(!acknowledged.is_empty() && acknowledged.is_subset(&stored), "{table}: {acknowledged:?} {stored:?}");
        errors
    }
}

fn direct(query: &str) -> String {
    login("app", "postgres", query).replace(POOLER, ROUTER)
}

fn with_a_pooler(test: impl FnOnce(&Hosts)) {
    let Some(recent) = recent() else { return };
    on_hosts(4, |mut hosts| {
        set_up(&mut hosts, pg_bin().to_str().unwrap(), &recent);
        let _pgbouncer = start_pgbouncer(&hosts, &recent);
        let added = hosts.succeeds(WITNESS, &format!("{ADD} 2>&1"));
        assert!(added.starts_with("Caution: ") && added.contains("PGSQL_ATTR_DISABLE_PREPARES"), "{added}");
        sql(&hosts, "postgres", "alter user app createdb; grant all on schema public to app");
        test(&hosts);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_driver_stores_its_rows_or_gets_an_error() {
    if std::env::var_os("TAMADA_TEST_ROWS").is_none() {
        return tamada_testing::skip("TAMADA_TEST_ROWS is not set; make test-all sets it");
    }
    with_a_pooler(|hosts| {
        let finish = |writers: Vec<Writer>| {
            writers.iter().for_each(|writer| writer.goes_on(hosts));
            writers.into_iter().flat_map(|writer| writer.finish(hosts)).collect::<Vec<_>>()
        };
        let defaults = [PDO, PQ, PGX, RAILS, JS].map(|driver| Writer::start(hosts, driver, ROUTER, "router", ""));
        let listed = Writer::start(hosts, PGX, "target_session_attrs", "members", "");
        assert_eq!(finish(defaults.into_iter().chain([listed]).collect()), [""; 0]);

        // Outside a transaction, lib/pq parses the unnamed statement in one round trip, and runs it in the next.
        let errors = finish(["one", "two"].map(|suffix| Writer::start(hosts, PQ, POOLER, suffix, "")).into());
        assert!(!errors.is_empty() && errors.iter().all(|error| error.contains("unnamed prepared")), "{errors:?}");

        // The manual's first warning: no setting of PgBouncer prevents this loss.
        let careless = Writer::start(hosts, PDO, POOLER, "defaults", "");
        careless.goes_on(hosts);
        drop(careless.process);
        assert!(Writer::output(hosts, &careless.table).0.contains(&2));
        assert_eq!(sql(hosts, "postgres", "select count(*) from pdo_defaults where number % 2 = 0").trim(), "0");

        let fit = [(PDO, "pooled"), (PQ, "pooled"), (PGX, ""), (RAILS, ""), (JS, "")];
        let writers = fit.map(|(driver, setting)| Writer::start(hosts, driver, POOLER, "pooler", setting));
        writers.iter().for_each(|writer| writer.goes_on(hosts));
        hosts.switch_over(WITNESS);
        assert_eq!(finish(writers.into()), [""; 0]);
    });
}

#[test]
#[ignore = "make test-all"]
fn a_tool_leaves_nothing_behind_for_the_next_client() {
    with_a_pooler(|hosts| {
        let pooled = |query: &str| hosts.succeeds(APP, &login("app", "postgres", query));
        pooled("create table notes as select 1 as n");
        for port in [ROUTER, POOLER] {
            let server = format!("-d 'host=localhost {port} user=app password=secret dbname=postgres'");
            for tool in
                ["vacuumdb -t notes", "reindexdb -t notes", "pg_dump -t notes -Fc -f dump", "pg_restore -c dump"]
            {
                hosts.succeeds(APP, &format!("{tool} {server}"));
                assert_eq!(pooled("table notes"), "1\n", "after {tool} on {port}");
            }
        }
        pooled("set work_mem = '77MB'; prepare mine as select; create temp table notes (); select pg_advisory_lock(1)");
        assert_eq!(pooled("select current_setting('work_mem'), n from notes"), "4MB|1\n");
        assert_eq!(pooled("select count(*) from pg_prepared_statements"), "0\n");
        hosts.succeeds(APP, &direct("set lock_timeout = '1min'; select pg_advisory_lock(1)"));

        pooled("create database scratch");
        hosts.succeeds(APP, &login("app", "scratch", "select"));
        pooled("drop database scratch with (force)");
    });
}
