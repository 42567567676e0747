//! Looks for the libraries and extensions in use. The server does so itself, with its own directories and privileges.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_literal;
use tamada_model::{Code, PgMajor};
use tamada_pg_client::Client;

use super::{Impact, Survey, UnmetNeed};
use crate::PgError;
use crate::configure::libraries::{PARAMETERS, SEARCH_PATH, candidates, expand, names};

const PRELOADS: &str = "shared_preload_libraries";
const SERVER: &str =
    "SELECT setting, current_setting('shared_preload_libraries') FROM pg_config WHERE name = 'PKGLIBDIR'";
/// The values in force, those of the next start, and those of roles and databases.
const SETTINGS: &str = "SELECT * FROM (SELECT name, setting FROM pg_settings \
    UNION (SELECT DISTINCT ON (lower(name)) lower(name), setting FROM pg_file_settings ORDER BY lower(name), seqno DESC) \
    UNION SELECT split_part(item, '=', 1), substr(item, strpos(item, '=') + 1) \
        FROM pg_db_role_setting, unnest(setconfig) item) AS settings WHERE name ~ '_librar'";
const PLUGINS: &str = "SELECT plugin FROM pg_replication_slots WHERE plugin IS NOT NULL AND NOT temporary";
const AVAILABLE: &str = "SELECT name, default_version FROM pg_available_extensions()";
/// The libraries of a database, the shortest name first, and whether each is an extension's. No function names that of
/// TimescaleDB's Community edition, without which compressed chunks cannot be read, and a table with a continuous
/// aggregate cannot be written.
pub const LIBRARIES: &str = "SELECT * FROM (SELECT probin, count(objid) > 0 FROM pg_proc \
        LEFT JOIN pg_depend ON classid = 'pg_proc'::regclass AND objid = oid AND deptype = 'e' \
        WHERE prolang = 13 AND oid >= 16384 AND probin <> '' GROUP BY probin \
    UNION SELECT '$libdir/timescaledb-tsl-' || extversion, true FROM pg_extension WHERE extname = 'timescaledb' \
        AND (EXISTS (SELECT FROM pg_depend WHERE objsubid > 0 AND refclassid = 'pg_type'::regclass \
                AND refobjid = to_regtype('_timescaledb_internal.compressed_data')) \
            OR EXISTS (SELECT FROM pg_class WHERE relname ~ '^_direct_view_' \
                AND relnamespace = to_regnamespace('_timescaledb_internal')))) AS it ORDER BY length(probin), probin";
/// Lets TimescaleDB load the library of the database's version, as it does for a client's first statement.
const AS_CLIENT: &str = "SET timescaledb.disable_load = off";
const IS_APACHE_EDITION: &str = "SELECT current_setting('timescaledb.license', true) = 'apache'";
const EXTENSIONS: &str = "SELECT extname, extversion FROM pg_extension";

/// A directory on the way may not be searched, or is a file.
const INACCESSIBLE: [&str; 2] = ["42501", "42809"];

/// The libraries in use of which a standby's data shows nothing.
#[derive(Clone, PartialEq, Default)]
pub struct ClusterLibraries {
    pub plugins: BTreeSet<String>,
    pub leaders_preloads: BTreeSet<String>,
    /// Those of any member.
    pub preloads: BTreeSet<String>,
}

pub(super) struct Installed {
    libdir: String,
    /// All directories that any role or database has configured.
    search_path: String,
    has_library: BTreeMap<String, bool>,
    /// The default version of each extension.
    extensions: BTreeMap<String, String>,
    has_version: BTreeMap<(String, String), bool>,
    /// What only other members preload.
    not_preloaded: BTreeSet<String>,
}

impl Installed {
    /// Adds what the whole server needs to the survey.
    pub async fn read(client: &mut Client, cluster: &ClusterLibraries, survey: &mut Survey) -> Result<Self, PgError> {
        let (server, settings) = (client.query_row(SERVER).await?, client.query_rows(SETTINGS).await?);
        survey.preloads = names(&server.text(1)).map(str::to_owned).collect();
        survey.plugins = client.query_rows(PLUGINS).await?.iter().map(|row| row.text(0)).collect();
        let values =
            |name| Vec::from_iter(settings.iter().filter(|row| row.get(0) == Some(name)).map(|row| row.text(1)));
        let stems = |libraries: &BTreeSet<String>| BTreeSet::from_iter(libraries.iter().map(|it| stem(it).to_owned()));
        let preloaded = stems(&survey.preloads);
        let mut installed = Self {
            libdir: server.text(0),
            search_path: values(SEARCH_PATH).join(":"),
            has_library: BTreeMap::new(),
            extensions: client.query_rows(AVAILABLE).await?.iter().map(|row| (row.text(0), row.text(1))).collect(),
            has_version: BTreeMap::new(),
            not_preloaded: &stems(&cluster.preloads) - &preloaded,
        };
        let mut needs = Vec::new();
        for parameter in PARAMETERS {
            let impact = match parameter {
                "session_preload_libraries" | "local_preload_libraries" => Impact::Logins(parameter),
                // The server runs without it, and a database that uses it reports it too.
                PRELOADS => Impact::Nothing,
                _ => Impact::SomeCalls,
            };
            for library in names(&values(parameter).join(",")) {
                let is_plugin = parameter == "local_preload_libraries" && !library.contains('/');
                let library = if is_plugin { format!("$libdir/plugins/{library}") } else { library.to_owned() };
                needs.push((library, parameter, impact));
            }
        }
        let of_leader = cluster.leaders_preloads.iter().filter(|library| !preloaded.contains(stem(library)));
        needs.extend(of_leader.map(|it| (it.clone(), "the leader's shared_preload_libraries", Impact::Nothing)));
        let plugins = survey.plugins.union(&cluster.plugins);
        needs.extend(plugins.map(|it| (it.clone(), "the logical slots with this plugin", Impact::SomeCalls)));
        for (library, affected, impact) in needs {
            if !installed.has_library(client, &library).await? {
                survey.of_server.push(UnmetNeed { impact, ..missing(&library, affected) });
            }
        }
        Ok(installed)
    }

    /// What the session's database lacks. It does not work unless the `hooked` libraries are preloaded as elsewhere.
    pub async fn check(
        &mut self,
        client: &mut Client,
        affected: &str,
        hooked: &BTreeMap<String, String>,
    ) -> Result<Vec<UnmetNeed>, PgError> {
        let need = |code, name: &str, text| UnmetNeed {
            code,
            name: name.to_owned(),
            text,
            affected: affected.to_owned(),
            impact: Impact::Nothing,
        };
        let (mut unmet, mut used) = (Vec::new(), BTreeSet::new());
        for row in client.query_rows(LIBRARIES).await? {
            let library = row.text(0);
            // From version 18 a function's `$libdir/name` is looked for in the search path.
            let is_searched = |name: &&str| client.version.major() >= PgMajor::of(18) && !name.contains('/');
            let name = library.strip_prefix("$libdir/").filter(is_searched).unwrap_or(&library);
            if self.has_library(client, name).await? {
                used.insert(stem(name).to_owned());
            } else if row.boolean(1) || hooked.contains_key(stem(name)) {
                unmet.push(missing(name, affected));
            } else {
                unmet.push(UnmetNeed { impact: Impact::SomeCalls, ..missing(name, affected) });
            }
        }
        for row in client.query_rows(EXTENSIONS).await? {
            let (name, version) = (row.text(0), row.text(1));
            if !self.extensions.contains_key(&name) {
                unmet.push(need(Code::ExtensionMissing, &name, format!("lacks the extension {name}")));
            } else if !self.has_version(client, &name, &version).await? {
                unmet.push(need(
                    Code::ExtensionMissing,
                    &name,
                    format!("lacks version {version} of the extension {name}"),
                ));
            } else {
                used.insert(name);
            }
        }
        for library in used.intersection(&self.not_preloaded) {
            let text = format!("does not preload {library}, as another member does");
            unmet.push(UnmetNeed {
                impact: if hooked.contains_key(library) { Impact::Clients } else { Impact::Nothing },
                ..need(Code::LibraryMissing, library, text)
            });
        }
        if unmet.iter().all(|it| it.impact < Impact::Clients) {
            unmet.extend(load_as_client(client, affected, hooked, &used).await?);
        }
        Ok(unmet)
    }

    async fn has_library(&mut self, client: &mut Client, library: &str) -> Result<bool, PgError> {
        if let Some(known) = self.has_library.get(library) {
            return Ok(*known);
        }
        let mut exists = false;
        let paths: Vec<_> = candidates(library, &self.search_path).map(|path| expand(&path, &self.libdir)).collect();
        for path in paths {
            let sql = format!("SELECT NOT isdir FROM pg_stat_file({}, true)", escape_literal(&path.to_string_lossy()));
            exists = match client.query_row(&sql).await.map_err(PgError::from) {
                Ok(row) => row.boolean(0),
                Err(error) if error.has_sqlstate(&INACCESSIBLE) => false,
                Err(error) => return Err(error),
            };
            if exists {
                break;
            }
        }
        self.has_library.insert(library.to_owned(), exists);
        Ok(exists)
    }

    /// A newer package serves an older version until `ALTER EXTENSION … UPDATE`, often without a script for it.
    async fn has_version(&mut self, client: &mut Client, name: &str, version: &str) -> Result<bool, PgError> {
        if self.extensions.get(name).is_some_and(|default| default.is_empty() || numbers(version) <= numbers(default)) {
            return Ok(true);
        }
        let key = (name.to_owned(), version.to_owned());
        if let Some(known) = self.has_version.get(&key) {
            return Ok(*known);
        }
        let (name, version) = (escape_literal(name), escape_literal(version));
        let sql = format!("SELECT {version} IN (SELECT target FROM pg_extension_update_paths({name}))");
        let has_script = client.query_row(&sql).await?.boolean(0);
        self.has_version.insert(key, has_script);
        Ok(has_script)
    }
}

/// Loads what a client's ordinary statements would. This needs no other member to compare with. It may end the session.
async fn load_as_client(
    client: &mut Client,
    affected: &str,
    hooked: &BTreeMap<String, String>,
    used: &BTreeSet<String>,
) -> Result<Vec<UnmetNeed>, PgError> {
    let fatal = |name: &str, text| Ok(vec![UnmetNeed { text, ..missing(name, affected) }]);
    // An extension's name sorts before that of its versioned library.
    for (name, library) in hooked {
        match client.query(&format!("LOAD {}", escape_literal(library))).await.map_err(PgError::from) {
            Ok(_) => {}
            // TimescaleDB's error ends the session.
            Err(PgError::Refused { message: why, .. } | PgError::Unreachable { why, .. })
                if why.contains("preload") =>
            {
                let text = format!("does not preload {name}, which a database needs");
                let need = missing(name, &format!("{PRELOADS}, for {affected}"));
                return Ok(vec![UnmetNeed { text, impact: Impact::Loading, ..need }]);
            }
            Err(error) => return named_in(error, affected),
        }
    }
    client.query(AS_CLIENT).await?;
    match client.query_row(IS_APACHE_EDITION).await {
        Ok(row) => match used.iter().find(|it| row.boolean(0) && it.starts_with("timescaledb-tsl-")) {
            Some(name) => fatal(name, format!("does not load {name}, because timescaledb.license is apache")),
            None => Ok(Vec::new()),
        },
        Err(error) => named_in(error.into(), affected),
    }
}

/// Returns the error unless it proves that a library is missing or broken.
pub(super) fn named_in(error: PgError, affected: &str) -> Result<Vec<UnmetNeed>, PgError> {
    let PgError::Refused { message, .. } = &error else { return Err(error) };
    let quoted =
        ["could not access file \"", "could not load library \""].iter().find_map(|it| message.strip_prefix(it));
    let unmet = quoted.and_then(|rest| rest.split_once('"')).map(|(library, _)| vec![missing(library, affected)]);
    unmet.ok_or(error)
}

fn missing(library: &str, affected: &str) -> UnmetNeed {
    let affected = if library.starts_with('/') { format!("{affected} ({library})") } else { affected.to_owned() };
    UnmetNeed {
        code: Code::LibraryMissing,
        name: stem(library).to_owned(),
        text: format!("lacks the library {}", stem(library)),
        affected,
        impact: Impact::Clients,
    }
}

pub(super) fn stem(library: &str) -> &str {
    library.rsplit('/').next().unwrap_or(library).trim_end_matches(".so")
}

fn numbers(version: &str) -> Vec<u64> {
    version.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_error_about_a_library_names_one() {
        let named = |message: &str| {
            let error = PgError::Refused { sqlstate: "58P01".into(), message: message.into() };
            named_in(error, "the database zabbix").ok().map(|unmet| unmet[0].name.clone()).unwrap_or_default()
        };
        assert_eq!(named(r#"could not access file "$libdir/timescaledb-2.19.3": No such file"#), "timescaledb-2.19.3");
        assert_eq!(named(r#"could not load library "/usr/lib/x.so": undefined symbol: y"#), "x");
        assert_eq!(named(r#"could not open file "base/5/1259": No such file"#), "");
    }
}
