//! What Tamada writes into PostgreSQL's configuration files and reads from them. The lines of `pg_ident.conf` are only
//! copied, by the same writer as those of `pg_hba.conf`.

use std::collections::BTreeSet;

use tamada_model::{MemberName, PgMajor, SyncMethod, SyncNames, units};
use tamada_pg_client::hba::members::{Host, Hosts};
use tamada_pg_client::hba::{line, members, order};
use tamada_postgres::append_setting;
use tamada_postgres::hba::router;
use tamada_postgres::readers::{auto_conf, files, validate};

use super::Reader::{self, Text};
use super::{owned, reads_back};
use crate::MIB;

/// A line of two bytes is a rule of about 370.
pub const MEMORY_LIMIT: usize = 16 * MIB;

pub(super) const READERS: &[Reader] = &[
    Text(rules, || owned(&[RULES, "hostssl app app 10.20.0.0/24 scram-sha-256\nhost all all all md5"])),
    Text(member_host, || owned(&["10.0.0.1", "[::ffff:10.0.0.1]", "DB-1.example.org."])),
    Text(conf_file, || {
        owned(&["work_mem = '7MB'\nrestore_command = 'cp ''a\\\\b'' %p\\n'\nRecovery_Target=immediate\n"])
    }),
    Text(any_value, || owned(&["1.5GB", "0x10 kB", "it's \\n\n", "1e3ms"])),
    Text(sync_names, || owned(&[r#"ANY 2 (a, "b""c", 7)"#, "FIRST 1 (*)", "a,b"])),
    Text(any_standbys, || owned(&["a\nany\n\"b\", c\n*\nä"])),
    Text(router_bypasses, || {
        owned(&["host all bob 10.9.9.9/32 reject\nhost a a {members} cert\nhost all all all md5"])
    }),
    Text(debian_setting, || owned(&["Data_Directory = '/var/lib/it''s\\\\main' # comment", "include_dir conf.d"])),
];

const RULES: &str = r#"hostssl replication,"a ""b" +ops {members} cert # comment
local all postgres peer
host all all 10.0.0.0 255.0.0.0 reject
host sameuser,@file /^a, b \
  samenet ldap ldapbindpasswd="x"
hostnossl replication replicator 10.0.0.1/32 md5
hostssl all all ::/0 scram-sha-256 clientcert=verify-full
include_dir hba.d
"#;

fn hosts() -> Hosts {
    ["10.0.0.1", "db2"].into_iter().filter_map(Host::parse).collect()
}

/// The first rule is added to the others, as by `tamadactl hba add`.
fn rules(text: &str) -> bool {
    let (entries, hosts) = ([text.to_owned()], hosts());
    let rules = line::rules(&entries);
    assert_eq!(line::rules(&[files::access_file_text(&line::split(&entries))]), rules);
    for rule in &rules {
        let normalized = line::normalized(rule);
        assert_eq!(line::normalized(&normalized), normalized);
        line::masked(rule);
    }
    members::expand_all(&entries, &hosts);
    let Some((new, others)) = rules.split_first().filter(|(new, _)| line::check(new).is_ok()) else { return false };
    let mut all = others.to_vec();
    let position = order::position(others, new, &hosts);
    all.insert(position, new.clone());
    order::shadows(&all, position, &hosts);
    order::fold(others, "hostnossl replication replicator {members} md5", &hosts);
    true
}

/// The time grows with the third power of the number of rules.
const MAX_COMPARED_BYTES: usize = 1024;

/// No rule is bypassed if the first one rejects every login. What an `@file` holds is unknown, so it may be reported.
fn router_bypasses(text: &str) -> bool {
    let bypasses = |text: String| router::bypasses(&line::rules(&[text]), &hosts(), &[], &[[10, 0, 0, 1].into()]);
    if text.len() > MAX_COMPARED_BYTES {
        return false;
    }
    assert!(text.contains('@') || bypasses(format!("host all,replication all all reject\n{text}")).is_empty());
    !bypasses(text.to_owned()).is_empty()
}

/// A line of a cluster that `tamada init` adopts. It looks only for paths, which have no control characters.
fn debian_setting(line: &str) -> bool {
    let write = |(name, value): &(String, String)| {
        let mut written = String::new();
        append_setting(&mut written, name, value);
        written
    };
    !line.contains(char::is_control) && reads_back(line, tamada_init::readers::setting, write)
}

/// Whatever a member publishes as its host, it gets one rule, and that rule's method stays.
fn member_host(text: &str) -> bool {
    let Some(host) = Host::parse(text) else { return false };
    let written = members::expand("host all all {members} md5", &Hosts::from([host]));
    let [rule] = line::rules(&written).try_into().expect("one rule");
    assert!(matches!(line::normalized(&rule).split(' ').collect::<Vec<_>>()[..], ["host", "all", "all", _, "md5"]));
    true
}

fn conf_file(text: &str) -> bool {
    let mut settings = files::assignments(text);
    settings.retain(|name, value| validate::syntax_error(name, value).is_none());
    let mut written = String::new();
    settings.iter().for_each(|(name, value)| append_setting(&mut written, name, value));
    assert_eq!(files::assignments(&written), settings);
    !auto_conf::recovery_settings_in(text).is_empty()
}

fn any_value(text: &str) -> bool {
    let mut written = String::new();
    append_setting(&mut written, "restore_command", text);
    for settings in [files::assignments(&written), auto_conf::recovery_settings_in(&written)] {
        assert_eq!(Vec::from_iter(settings), [("restore_command".to_owned(), text.to_owned())]);
    }
    units::boolean(text);
    for unit in [None, Some("8kB"), Some("MB"), Some("ms"), Some("min")] {
        units::real(text, unit);
        // A value with a unit is converted as a float, as in PostgreSQL, whose integers have 32 bits.
        if let Some(number) = units::integer(text, unit).filter(|number| i32::try_from(*number).is_ok()) {
            assert_eq!(units::integer(&units::pretty(text, unit), unit), Some(number));
        }
    }
    true
}

fn sync_names(text: &str) -> bool {
    let names = SyncNames::parse(text);
    names_read_back(&names);
    names.holds_commits()
}

fn any_standbys(text: &str) -> bool {
    let names: BTreeSet<MemberName> = text.lines().map(MemberName::new).collect();
    for method in [SyncMethod::Priority, SyncMethod::Quorum] {
        // The configuration refuses the name that stands for no standby.
        if !text.contains("__patroni_strict_sync_replica_placeholder__") {
            names_read_back(&SyncNames::new(method, names.len(), names.clone()));
        }
    }
    true
}

fn names_read_back(names: &SyncNames) {
    let written = names.text(PgMajor::NEWEST_TESTED);
    let has_count = names.method != SyncMethod::Priority || names.names.len() > 1;
    let expected = SyncNames {
        method: names.method,
        count: if has_count { names.count } else { 1 },
        names: names.names.iter().map(|name| MemberName::new(name.application_name())).collect(),
    };
    assert_eq!(SyncNames::parse(&written), expected, "written as {written}");
}
