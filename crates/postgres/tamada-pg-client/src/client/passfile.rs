//! Looks a password up in libpq's password file, `~/.pgpass` by default.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tamada_model::Secret;

use super::stream::DEFAULT_SOCKET_DIRECTORIES;
use super::{Host, Target, defaults};

/// The password on the first line that matches, or why there is none. Reads a file.
pub(super) fn find(target: &Target) -> Result<Secret, String> {
    let path = target.ssl.get("passfile").map(PathBuf::from).or_else(|| defaults::in_home(".pgpass"));
    let path = path.ok_or("there is no home directory with a password file")?;
    let file = format!("password file \"{}\"", path.display());
    if path.exists() && !(path.is_file() && is_private(&path)) {
        return Err(format!("{file} is ignored: it must be a plain file with permissions u=rw (0600) or less"));
    }
    let bytes = fs::read(&path).map_err(|error| format!("{file} cannot be read: {error}"))?;
    let (host, port) = (target.host.to_string(), target.port.to_string());
    let alias = if is_localhost(target) { "localhost" } else { &host };
    let database = if target.replication == super::Replication::Physical { "replication" } else { &target.database };
    let names: [&[&str]; 4] = [&[&host, alias], &[&port], &[&target.database, database], &[&target.user]];
    password_in(&String::from_utf8_lossy(&bytes), names).ok_or_else(|| format!("{file} has no matching line"))
}

/// libpq ignores a password file that others may access.
pub fn is_private(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| file.permissions().mode() & 0o077 == 0)
}

/// `names` has the accepted values of the host, the port, the database and the user.
pub fn password_in(text: &str, names: [&[&str]; 4]) -> Option<Secret> {
    let matches = |(field, names): (&Field, &[&str])| field.is_wildcard() || names.contains(&field.text.as_str());
    let mut lines = text.lines().filter(|line| !line.starts_with('#')).map(fields);
    let line = lines.find(|fields| fields.len() > names.len() && fields.iter().zip(names).all(matches))?;
    Some(Secret::new(&line[names.len()].text)).filter(|password| !password.is_empty())
}

/// `localhost` also stands for the default socket. For the agent's own server that is whichever socket it has, because
/// libpq's default directory depends on its build.
fn is_localhost(target: &Target) -> bool {
    match &target.host {
        Host::Socket(directory) => {
            target.local || DEFAULT_SOCKET_DIRECTORIES.iter().any(|default| directory == Path::new(default))
        }
        Host::Tcp(_) => false,
    }
}

#[derive(Default)]
struct Field {
    text: String,
    has_escape: bool,
}

impl Field {
    fn is_wildcard(&self) -> bool {
        self.text == "*" && !self.has_escape
    }
}

/// Splits at colons; a backslash escapes the next character.
fn fields(line: &str) -> Vec<Field> {
    let (mut fields, mut field) = (Vec::new(), Field::default());
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match c {
            ':' => fields.push(std::mem::take(&mut field)),
            '\\' => {
                field.has_escape = true;
                field.text.push(chars.next().unwrap_or(c));
            }
            _ => field.text.push(c),
        }
    }
    fields.push(field);
    fields
}
