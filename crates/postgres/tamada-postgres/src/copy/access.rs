//! The commands with which the operator reaches the copy, and the cluster's primary from the copy's host.

use std::path::Path;

use tamada_pg_client::os_user_name;
use tamada_process::pasteable::quote;

use super::RestoredCopy;
use crate::{PgError, session_settings};

const SERVICE_FILE: &str = "pg_service.conf";

impl RestoredCopy {
    pub fn connect_command(&self) -> String {
        let database = quote(&self.own.config().database);
        format!("{} {} {} -d {database}", sudo(), self.program("psql"), self.quoted_options())
    }

    /// With the placeholders `DATABASE` and `TABLE`. Unlike psql, pg_restore commits nothing of an incomplete dump.
    pub fn copy_back_command(&self) -> String {
        let (sudo, options, file) = (sudo(), self.quoted_options(), quoted(&self.directory.join(SERVICE_FILE)));
        let [dump, restore] = ["pg_dump", "pg_restore"].map(|name| self.program(name));
        format!(
            "{sudo} env PGSERVICEFILE={file} PGSERVICE=copy {dump} {options} -Fc -Z0 -d DATABASE -t TABLE | \
             {sudo} env PGSERVICEFILE={file} PGSERVICE=primary {restore} --single-transaction -d DATABASE"
        )
    }

    /// Lets libpq find the primary among `members`, with the superuser's password and certificate. The copy has the
    /// defaults of the roles and databases too, so both services override them.
    pub async fn write_service_file(&self, members: Vec<(String, u16)>) -> Result<(), PgError> {
        let (hosts, ports): (Vec<_>, Vec<_>) = members.into_iter().map(|(host, port)| (host, port.to_string())).unzip();
        let superuser = self.member.config().superuser.clone();
        let mut options = superuser.options;
        options.extend([("host".to_owned(), hosts.join(",")), ("port".to_owned(), ports.join(","))]);
        options.extend(superuser.username.map(|name| ("user".to_owned(), name)));
        options.extend(superuser.password.map(|password| ("password".to_owned(), password.expose().to_owned())));
        // The format has neither quoting nor nested services.
        options.retain(|key, value| key != "service" && !value.contains('\n'));
        let lines: String = options.iter().map(|(key, value)| format!("{key}={value}\n")).collect();
        let [of_copy, of_primary] = [&self.own, &self.member].map(|it| session_settings::dump_options(it.major()));
        let text = format!(
            "[copy]\noptions={of_copy}\n\
             [primary]\noptions={of_primary}\ntarget_session_attrs=read-write\nconnect_timeout=5\n{lines}"
        );
        self.write(self.directory.join(SERVICE_FILE), text).await
    }

    /// How a client program connects to the copy.
    pub(super) fn client_options(&self) -> [String; 6] {
        let config = self.own.config();
        let user = config.superuser.username.as_deref().unwrap_or_default();
        ["-h", &self.directory.to_string_lossy(), "-p", &config.port.to_string(), "-U", user].map(str::to_owned)
    }

    fn quoted_options(&self) -> String {
        self.client_options().map(|word| quote(&word)).join(" ")
    }

    fn program(&self, name: &str) -> String {
        quoted(&self.own.tools().directory().join(name))
    }
}

fn sudo() -> String {
    format!("sudo -u {}", quote(&os_user_name()))
}

fn quoted(path: &Path) -> String {
    quote(&path.to_string_lossy())
}
