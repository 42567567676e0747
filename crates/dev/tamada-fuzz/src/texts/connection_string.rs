//! Connection strings, addresses, password and service files, and command lines.

use tamada_model::{Credentials, PgMajor, Secret, host_and_port};
use tamada_net::address::{authority, hosts_and_port};
use tamada_pg_client::dsn::Dsn;
use tamada_pg_client::{ConnInfo, defaults, passfile};
use tamada_postgres::readers::{Server, expand_command, pgpass_lines};
use tamada_process::{pasteable, shell_words};

use super::Reader::{self, Text};
use super::owned;
use crate::MIB;

pub const MEMORY_LIMIT: usize = 4 * MIB;

pub(super) const READERS: &[Reader] = &[
    Text(pairs, || owned(&[r"host=10.0.0.1 port = 5432 user=a\ b password='it\'s' sslmode=verify-full dbname=''"])),
    Text(uri, || owned(&["postgresql://admin:p%40ss@[::1]:6432/pgbouncer?sslmode=require&connect_timeout=5"])),
    Text(any_login, || owned(&["replicator\nit's: a \\ \"secret\"", "*\n*"])),
    Text(address, || owned(&["postgres://u@[fd00::1]:5433,b/postgres?a=b", "10.0.0.1:5432", "[::1]:8008"])),
    Text(password_file, || owned(&["# comment\nother:*:*:*:x\ndb1:5432:*:post\\gres:a\\:b\\\\\n"])),
    Text(|text| defaults::service_in(text, "main").is_some(), || owned(&["[a]\nport=1\n[main]\nhost=db1\n# c\n[b]\n"])),
    Text(command, || owned(&[r#"cp "a \" b" 'c d' e\ f %p 100%% --password=x postgres://u:p@h"#])),
];

fn pairs(text: &str) -> bool {
    let Some(dsn) = Dsn::parse(text) else { return false };
    // Keywords that Tamada does not use are not written.
    let written = dsn.text(PgMajor::NEWEST_TESTED);
    let again = Dsn::parse(&written).unwrap_or_else(|| panic!("written as {written}"));
    for key in again.iter().map(|(key, _)| key).chain(["host", "port", "user", "password", "application_name"]) {
        assert_eq!(again.get(key), dsn.get(key), "written as {written}");
    }
    uri(text)
}

fn uri(text: &str) -> bool {
    ConnInfo::parse(text).is_ok_and(|info| tamada_model::libpq::Security::parse(&info.security_options()).is_ok())
}

/// The first line is a user, and the rest a password.
fn any_login(text: &str) -> bool {
    let Some((user, password)) = text.split_once('\n').filter(|(_, password)| !password.is_empty()) else {
        return false;
    };
    let mut dsn = Dsn::default();
    dsn.set("user", user);
    dsn.set("password", password);
    let written = dsn.text(PgMajor::NEWEST_TESTED);
    assert_eq!(Dsn::parse(&written), Some(dsn));
    assert_eq!(ConnInfo::parse(&written).unwrap().get("password"), Some(password));
    // A password file cannot hold a line break, and the configuration warns of one.
    if !password.contains(['\n', '\r']) {
        let password = Some(Secret::new(password));
        let login = Credentials { username: Some(user.to_owned()), password, ..Credentials::default() };
        let file = pgpass_lines(&Server { host: "::1", port: 5432 }, &login).join("\n") + "\n";
        assert_eq!(passfile::password_in(&file, [&["::1"], &["5432"], &["postgres"], &[user]]), login.password);
    }
    true
}

fn address(text: &str) -> bool {
    let Some((host, port)) = host_and_port(text).or_else(|| hosts_and_port(text, None)) else { return false };
    if tamada_pg_client::hba::members::Host::parse(&host).is_some() && !host.contains(['[', ']']) {
        let written = authority(&host, port);
        assert_eq!(hosts_and_port(&written, None), Some((host.clone(), port)));
        assert_eq!(host_and_port(&format!("postgres://{written}/postgres")), Some((host, port)));
    }
    true
}

fn password_file(text: &str) -> bool {
    passfile::password_in(text, [&["db1"], &["5432"], &["postgres"], &["postgres"]]).is_some()
}

fn command(text: &str) -> bool {
    assert_eq!(shell_words::split(&pasteable::quote(text)), Some(vec![text.to_owned()]));
    assert_eq!(expand_command(&text.replace('%', "%%"), "path", "file"), text);
    expand_command(text, "path", "file");
    pasteable::mask(text);
    shell_words::split(text).is_some()
}
