//! The temporary lines at the top of `pg_hba.conf` and `pg_ident.conf` while the roles of restored data do not fit.
//!
//! They admit the agent's operating system user, by `peer`, as one of the data's superusers. That user owns the data
//! directory, so it gains nothing, and no other user or host is admitted. Each start removes unwanted lines.

use std::fs;
use std::io;
use std::path::Path;

use tamada_model::{Credentials, PostgresConfig};
use tamada_pg_client::os_user_name;

use super::{ADOPTED_ROLES, own_names, superuser_name};
use crate::PgError;
use crate::configure::access::AccessFile;
use crate::configure::files;
use crate::configure::parameters::Parameters;
use crate::inspect::superusers;

/// The end of each temporary line.
const TAG: &str = " # until Tamada has set the roles of the restored data";
const MAP: &str = "tamada_restored";

#[derive(Clone, Debug)]
pub(crate) struct RestoredAccess {
    /// The roles that the agent tries, its own first.
    pub superusers: Vec<String>,
    /// The roles whose password in the restored data may be one that must not work any more.
    rejected: Vec<String>,
}

impl RestoredAccess {
    /// Reads the data directory.
    pub fn of(config: &PostgresConfig) -> Self {
        let (own, name) = (own_names(config), superuser_name(config));
        let others = superusers::read(&config.data_dir).into_iter().filter(|other| *other != name);
        let logins = [&config.superuser, &config.replication].into_iter().chain(&config.rewind);
        // A bootstrap method has replaced the passwords of an earlier cluster, which this one does not know.
        let has_changed =
            |login: &&Credentials| !login.former_passwords.is_empty() || config.bootstrap.method.is_some();
        let changed = logins.filter(has_changed).filter_map(|it| it.username.clone());
        let former = ADOPTED_ROLES.into_iter().map(str::to_owned).filter(|role| !own.contains(role));
        Self {
            superusers: [name.clone()].into_iter().chain(others).filter(|role| is_plain(role)).collect(),
            rejected: changed.chain(former).filter(|role| is_plain(role)).collect(),
        }
    }

    /// For a custom bootstrap, whose own rules admit no other host, and let `post_bootstrap` in by password.
    #[must_use]
    pub fn without_rejections(self) -> Self {
        Self { rejected: Vec::new(), ..self }
    }

    fn lines(&self, file: AccessFile) -> Vec<String> {
        let rule = |kind: &str, roles: &[String], method: &str| {
            let quoted: Vec<_> = roles.iter().map(|role| format!("\"{role}\"")).collect();
            (!roles.is_empty()).then(|| format!("{kind} all,replication {} {method}", quoted.join(",")))
        };
        match file {
            AccessFile::Hba => {
                let peer = rule("local", &self.superusers, &format!("peer map={MAP}"));
                let rejections = [rule("local", &self.rejected, "reject"), rule("host", &self.rejected, "all reject")];
                peer.into_iter().chain(rejections.into_iter().flatten()).collect()
            }
            AccessFile::Ident => {
                let user = os_user_name();
                self.superusers.iter().map(|role| format!("{MAP} \"{user}\" \"{role}\"")).collect()
            }
        }
    }
}

/// Whether the name means only itself between quotes, in both files. A leading slash begins a regular expression.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('/') && !name.contains(|c: char| c.is_control() || c == '"' || c == '\\')
}

/// The text of a file with these temporary lines, and no others.
pub(crate) fn text_with(access: Option<&RestoredAccess>, file: AccessFile, text: &str) -> String {
    let temporary = access.into_iter().flat_map(|access| access.lines(file)).map(|line| format!("{line}{TAG}\n"));
    let lasting = text.split_inclusive('\n').filter(|line| !line.trim_end().ends_with(TAG));
    temporary.chain(lasting.map(str::to_owned)).collect()
}

/// Adds or removes the lines in the files that the server reads, which may be the operator's own.
pub(crate) fn write(
    config: &PostgresConfig,
    parameters: &Parameters,
    access: Option<&RestoredAccess>,
) -> Result<(), PgError> {
    let path = |file: AccessFile| match parameters.get(file.parameter()) {
        Some(path) => config.data_dir.join(path),
        None => file.path(config),
    };
    // A rule without its map would shut the local superusers out.
    let mut order = [AccessFile::Ident, AccessFile::Hba];
    if access.is_none() {
        order.reverse();
    }
    order.into_iter().try_for_each(|file| edit(&path(file), file, access))
}

fn edit(path: &Path, file: AccessFile, access: Option<&RestoredAccess>) -> Result<(), PgError> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(_) if access.is_none() => return Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound && file == AccessFile::Ident => String::new(),
        Err(error) => return Err(PgError::file("reading", path)(error)),
    };
    let wanted = text_with(access, file, &text);
    if wanted == text { Ok(()) } else { files::write_durably(path, &wanted) }
}

#[cfg(test)]
mod tests {
    use tamada_model::Secret;

    use super::*;

    #[test]
    fn the_lines_come_first_and_leave_no_trace() {
        let mut config = crate::testing::config();
        config.superuser.username = Some("postgres".into());
        config.superuser.former_passwords = vec![Secret::new("rotated away")];
        let (access, own) = (RestoredAccess::of(&config), "# mine\nhost all all all md5");
        let open = text_with(Some(&access), AccessFile::Hba, own);
        let rejected = r#""postgres","tamada_superuser","tamada_replicator","tamada_rewinder""#;
        assert_eq!(
            open.replace(TAG, ""),
            format!(
                "local all,replication \"postgres\" peer map=tamada_restored\nlocal all,replication {rejected} reject\n\
                 host all,replication {rejected} all reject\n{own}"
            )
        );
        assert_eq!(text_with(Some(&access), AccessFile::Hba, &open), open);
        assert_eq!(text_with(None, AccessFile::Hba, &open), own);
    }
}
