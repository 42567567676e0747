//! Runs the new version on an empty cluster, but with this member's own configuration files.
//!
//! Only what would disturb the running server is overridden. So whatever keeps the new version from starting, or from
//! admitting a client, shows here, without a list of the parameters that can do that.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use postgres_protocol::escape::escape_literal;
use tamada_model::{PgMajor, Role};
use tamada_pg_client::hba::line::reads_a_file;
use tamada_pg_client::{Host, Target};
use tokio::net::TcpListener;

use super::huge_pages::Pool;
use super::inventory::QUERY_TIMEOUT;
use super::needs::{Needs, Request};
use super::pg_upgrade::QUIET;
use super::programs::{PORT, listed, quote};
use super::refused;
use super::servers::PrivateServer;
use super::trial::Trial;
use crate::PgError;
use crate::configure::access::AccessFile;
use crate::configure::parameters::{self, Parameters};
use crate::configure::{controlled, files};
use crate::connect::{StatementTimeout, connect};

/// The running server keeps its memory, its archive and its log.
const MODEST: [(&str, &str); 10] = [
    ("shared_buffers", "16MB"),
    ("wal_buffers", "-1"),
    ("min_dynamic_shared_memory", "0"),
    ("huge_pages", "off"),
    ("archive_mode", "off"),
    ("autovacuum", "off"),
    ("fsync", "off"),
    ("cluster_name", ""),
    ("stats_temp_directory", "pg_stat_tmp"),
    ("synchronized_standby_slots", ""),
];
/// A relative path means the member's data directory.
const ACCESS_FILES: &str = "SELECT name, setting FROM pg_settings \
    WHERE name ~ '^(ssl_\\w+_(file|dir)|hba_file|ident_file)$' AND setting <> ''";
/// Another process may take the free port before the server does.
const PORT_ATTEMPTS: u32 = 3;

/// The statements that create the agent's database and roles, with the groups that `pg_hba.conf` may name. The catalog
/// is updated directly, because a library that checks passwords may refuse a hash.
fn logins_sql(replication_user: &str) -> String {
    format!(
        "WITH RECURSIVE used(oid) AS (SELECT oid FROM pg_authid WHERE rolname IN (session_user, {}) \
            UNION SELECT roleid FROM pg_auth_members, used WHERE member = used.oid), \
        roles AS (SELECT * FROM pg_authid JOIN used USING (oid) WHERE oid = 10 OR oid >= 16384) \
        SELECT 1, format('CREATE ROLE %I', rolname) FROM roles WHERE oid <> 10 \
        UNION SELECT 2, format('UPDATE pg_authid SET rolsuper = %L, rolreplication = %L, rolpassword = %L, \
            rolcanlogin = rolcanlogin OR %L WHERE rolname = %L', rolsuper, rolreplication, rolpassword, rolcanlogin, rolname) \
            FROM roles \
        UNION SELECT 3, format('GRANT %s TO %s', roleid::regrole, member::regrole) FROM pg_auth_members \
            WHERE member IN (SELECT oid FROM roles) \
        UNION SELECT 4, format('CREATE DATABASE %I', current_database()) \
            WHERE current_database() NOT IN ('postgres', 'template1') \
        ORDER BY 1",
        escape_literal(replication_user)
    )
}

fn parameters<'p>(pairs: impl IntoIterator<Item = (&'p str, &'p str)>) -> Parameters {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The empty cluster, configured as the member would be in one role.
struct AsMember<'m> {
    trial: &'m Trial<'m>,
    directory: PathBuf,
    role: Role,
    /// The agent's parameters. The file lacks those of the other role, and those that only the new version knows.
    configured: Parameters,
}

impl Trial<'_> {
    /// Adds the warnings. Returns the extensions that have another default version in the new one.
    pub async fn try_as_member(&self, warnings: &mut Vec<String>) -> Result<Vec<String>, PgError> {
        let (config, tools) = (self.step.member.config(), self.step.tools.of(self.marker.to));
        let of_role = |role| parameters::configured(&config, role, &mut Vec::new());
        let roles = [Role::Primary, Role::Replica];
        let [primary, replica] = roles.map(|role| (of_role(role), AccessFile::ALL.map(|it| it.entries(&config, role))));
        let (mut outdated, count) = (Vec::new(), if primary == replica { 1 } else { 2 });
        for (index, role) in roles.into_iter().take(count).enumerate() {
            let mut configured = of_role(role);
            tools.validator().remove_invalid(&tools, &mut configured).await;
            let member = AsMember { trial: self, directory: self.directory(self.marker.to), role, configured };
            let mut found = member.try_needs().await?;
            if index == 0 {
                outdated = member.outdated_extensions(&mut found).await?;
                member.create_logins().await?;
            }
            member.server().stop().await?;
            member.try_logins().await.map_err(|error| match error {
                PgError::Misconfigured(why) if count > 1 => {
                    refused(format!("as a {}: {why}", parameters::role_class(role)))
                }
                other => other,
            })?;
            found.extend(member.try_huge_pages().await?);
            found.retain(|warning| !warnings.contains(warning));
            warnings.extend(found);
        }
        Ok(outdated)
    }
}

impl AsMember<'_> {
    fn server(&self) -> PrivateServer<'_> {
        self.trial.server(self.trial.marker.to, &self.directory)
    }

    /// Writes `postgresql.conf`: the member's sources in the order of their precedence, and then the overrides.
    async fn configure(&self, mut overrides: Parameters) -> Result<(), PgError> {
        let Trial { step, marker, .. } = self.trial;
        let (config, tools, mut text) = (step.member.config(), step.tools.of(marker.to), String::new());
        tools.validator().remove_invalid(&tools, &mut overrides).await;
        let own = |name: &str| self.directory.join(name).display().to_string();
        let [data, pid_file, sockets] = [own(""), own("external.pid"), marker.socket_dir.display().to_string()];
        overrides.extend(parameters([
            ("data_directory", data.as_str()),
            ("external_pid_file", &pid_file),
            ("unix_socket_directories", &sockets),
            ("lc_messages", "C"),
            ("log_line_prefix", ""),
            ("log_min_messages", "warning"),
            ("log_error_verbosity", "default"),
        ]));
        let mut command_line = controlled::values(&config).0;
        command_line.retain(|name, _| controlled::is_on_command_line(name));
        files::setting(&mut text, "include", &step.member.conf_path().display().to_string());
        self.configured.iter().for_each(|(name, value)| files::setting(&mut text, name, value));
        let auto_conf = marker.data_dir.join("postgresql.auto.conf");
        files::setting(&mut text, "include_if_exists", &auto_conf.display().to_string());
        command_line.iter().chain(&overrides).for_each(|(name, value)| files::setting(&mut text, name, value));
        let path = self.directory.join("postgresql.conf");
        step.files.run(move |_| fs::write(&path, text).map_err(PgError::file("writing", &path))).await
    }

    /// Starts the server on the private socket, which trusts every login, and leaves it running. Returns the warnings.
    async fn try_needs(&self) -> Result<Vec<String>, PgError> {
        let Trial { step, marker, inventory, .. } = self.trial;
        let (hba, port) = (self.directory.join("pg_hba.conf").display().to_string(), PORT.to_string());
        let private = [("hba_file", hba.as_str()), ("port", &port)];
        self.configure(parameters(QUIET.into_iter().chain(MODEST).chain(private))).await?;
        self.server().start_for_clients().await?;
        let client = &mut connect(&self.server().target()).await.map_err(|error| {
            refused(format!(
                "PostgreSQL {} admits no client with this member's parameters: {error}. Install what is missing for \
                 that version, or first change the parameter",
                marker.to
            ))
        })?;
        let uses_jit = step.member.0.configurator.setting_after_restart("jit").await.as_deref() == Some("on");
        let (of_parameters, plugins) = (Needs::of_parameters(client, uses_jit).await?, step.output_plugins().await?);
        // Older versions lose their slots, and a consumer may not come back.
        let keeps_slots = marker.from >= PgMajor::of(17);
        let mut warnings = Vec::new();
        for (needs, is_required) in [(&inventory.needs, true), (&of_parameters, true), (&plugins, keeps_slots)] {
            for (request, what) in &needs.0 {
                let Err(error) = self.request(request).await else { continue };
                let (to, error) = (marker.to, quote([error.to_string().as_str()]));
                let failure = format!("PostgreSQL {to} cannot {what}: {error}");
                if is_required {
                    return Err(refused(format!(
                        "{failure}. Install the same version of it for PostgreSQL {to}, or first update or remove what \
                         uses it"
                    )));
                }
                warnings.push(failure);
            }
        }
        Ok(warnings)
    }

    /// Each has a session of its own. Two versions of TimescaleDB, for example, cannot share one.
    async fn request(&self, Request { options, sql }: &Request) -> Result<(), PgError> {
        let mut target = self.server().target();
        target.options += options;
        connect(&target).await?.query(sql).await?;
        Ok(())
    }

    /// Adds a warning about those that the new version lacks. `pg_upgrade` needs only their libraries.
    async fn outdated_extensions(&self, warnings: &mut Vec<String>) -> Result<Vec<String>, PgError> {
        let client = &mut connect(&self.server().target()).await?;
        let available = client.query_rows("SELECT name, default_version FROM pg_available_extensions").await?;
        let (to, mut outdated, mut missing) = (self.trial.marker.to, Vec::new(), BTreeSet::new());
        for (name, version) in &self.trial.inventory.extensions {
            match available.iter().find(|row| row.text(0) == *name).map(|row| row.text(1)) {
                Some(new) => outdated.extend((new != *version).then(|| format!("{name} ({version}, new: {new})"))),
                None => missing.extend([name.clone()]),
            }
        }
        warnings.extend(listed(missing).map(|missing| {
            format!("install these extensions for PostgreSQL {to}, or it can neither update nor create them: {missing}")
        }));
        Ok(outdated)
    }

    async fn create_logins(&self) -> Result<(), PgError> {
        let step = self.trial.step;
        let user = step.member.config().replication.username.clone().unwrap_or_default();
        let client = &mut connect(&self.server().target()).await?;
        client.disable_logging_and_sync_commit().await?;
        for row in step.session(None).await?.query_rows(&logins_sql(&user)).await? {
            client.query(&row.text(1)).await?;
        }
        Ok(())
    }

    /// The access files that the member would have in this role instead of its present ones, by their parameters.
    async fn files_of_role(&self) -> Result<Parameters, PgError> {
        let step = self.trial.step;
        let (config, present) = (step.member.config(), step.member.role());
        let (mut paths, in_force) =
            (self.configured.clone(), parameters::configured(&config, present, &mut Vec::new()));
        paths.retain(|name, path| name.ends_with("_file") && !path.is_empty() && in_force.get(name) != Some(path));
        for file in AccessFile::ALL.into_iter().filter(|file| !self.configured.contains_key(file.parameter())) {
            let own = file.entries(&config, self.role).filter(|own| Some(*own) != file.entries(&config, present));
            // A copy in another directory would not find the files that it includes.
            let Some(own) = own.filter(|own| !own.is_empty() && !own.iter().any(|it| reads_a_file(it))) else {
                continue;
            };
            let text = file.text(own, &step.member.hba().addresses(&config));
            let path = self.directory.join(format!("role_{}", file.name()));
            paths.insert(file.parameter().to_owned(), path.display().to_string());
            step.files.run(move |_| fs::write(&path, text).map_err(PgError::file("writing", &path))).await?;
        }
        Ok(paths)
    }

    /// Logs in as the agent does, through the member's `pg_hba.conf` and TLS. The server listens only where the agent
    /// connects, and admits no client that the member would refuse in this role.
    async fn try_logins(&self) -> Result<(), PgError> {
        let Trial { step, marker, .. } = self.trial;
        let config = step.member.config();
        let mut logins =
            vec![(step.connector.local_target("upgrade", StatementTimeout::Short, None), &config.superuser)];
        let of_role = self.files_of_role().await?;
        // This login is optional, and only the present rules show whether it is meant to work.
        if of_role.is_empty() && step.connector.connect_replication_locally().await.is_ok() {
            logins.push((step.connector.local_replication_target(), &config.replication));
        }
        let mut hosts = Vec::new();
        for (target, _) in &mut logins {
            match &mut target.host {
                Host::Tcp(host) if hosts.contains(host) => {}
                Host::Tcp(host) => hosts.push(host.clone()),
                Host::Socket(directory) => directory.clone_from(&marker.socket_dir),
            }
        }
        let port = self.start_listening(&hosts, &of_role).await?;
        for (target, credentials) in logins {
            let (user, target) = (target.user.clone(), Target { port, timeout: Some(QUERY_TIMEOUT), ..target });
            if let Err(error) = step.connector.log_in_locally(target, &credentials.former_passwords).await {
                return Err(refused(format!(
                    "PostgreSQL {} does not admit {user} with this member's pg_hba.conf and parameters: {error}",
                    marker.to
                )));
            }
        }
        self.server().stop().await
    }

    /// Returns the port.
    async fn start_listening(&self, hosts: &[String], of_role: &Parameters) -> Result<u16, PgError> {
        let Trial { step, marker, .. } = self.trial;
        let mut overrides = parameters(QUIET.into_iter().chain(MODEST).filter(|(name, _)| *name != "ssl"));
        for row in step.session(None).await?.query_rows(ACCESS_FILES).await? {
            let path = of_role.get(&row.text(0)).cloned().unwrap_or_else(|| row.text(1));
            overrides.insert(row.text(0), marker.data_dir.join(path).display().to_string());
        }
        overrides.insert("listen_addresses".to_owned(), hosts.join(","));
        let mut attempt = 1;
        loop {
            let port = match hosts.first() {
                Some(host) => free_port(host).await?,
                None => PORT,
            };
            overrides.insert("port".to_owned(), port.to_string());
            self.configure(overrides.clone()).await?;
            match self.server().start_for_clients().await {
                Err(error) if attempt < PORT_ATTEMPTS && error.to_string().contains("TCP/IP sockets") => attempt += 1,
                started => return started.map(|()| port),
            }
        }
    }

    /// The running server holds its pages, so the new version only computes how many it needs. Returns a warning.
    async fn try_huge_pages(&self) -> Result<Option<String>, PgError> {
        let Trial { step, marker, .. } = self.trial;
        // Even that loads the TLS files, whose paths may be relative to the member's data directory.
        self.configure(parameters([("ssl", "off")])).await?;
        let (to, is_required) = (marker.to, self.show("huge_pages").await? == "on");
        let (size, pid) = (self.show("huge_page_size").await?, step.member.postmaster().map(|server| server.pid));
        let pool = step.files.run(move |_| Ok(Pool::read(size.parse().ok().filter(|kb| *kb > 0), pid))).await?;
        if !is_required && pool.held == 0 {
            return Ok(None);
        }
        if to < PgMajor::of(15) {
            return Ok(Some(format!("PostgreSQL {to} cannot say how many huge pages it needs; keep some to spare")));
        }
        let needed = self.show("shared_memory_size_in_huge_pages").await?.parse().unwrap_or_default();
        match pool.shortage(needed).map(|shortage| format!("PostgreSQL {to} {shortage}")) {
            Some(shortage) if is_required => Err(refused(format!("{shortage}, or set huge_pages to try"))),
            shortage => Ok(shortage.map(|shortage| format!("{shortage}, or it runs without them"))),
        }
    }

    async fn show(&self, name: &str) -> Result<String, PgError> {
        let Trial { step, marker, .. } = self.trial;
        let program = step.program(marker, marker.to, "postgres").args(["-C", name, "-D"]).args([&self.directory]);
        Ok(step.program_output(program, Some(marker)).await?.stdout.trim().to_owned())
    }
}

async fn free_port(host: &str) -> Result<u16, PgError> {
    let address = TcpListener::bind((host, 0)).await.and_then(|listener| listener.local_addr());
    Ok(address.map_err(|error| refused(format!("the new version cannot be tried on {host}: {error}")))?.port())
}
