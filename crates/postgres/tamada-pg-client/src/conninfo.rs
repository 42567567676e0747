//! Connection parameters that an operator supplies: a libpq connection string or URI, and the `PG*` variables.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use tamada_net::address;

use crate::dsn::Dsn;
use crate::keywords::{self, Kind};

/// No variant quotes the connection string, because it may contain a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConnInfoError {
    #[error("expected \"keyword=value ...\" or \"postgresql://user@host:port/dbname\"")]
    Syntax,
    #[error("connection option \"{0}\" is not supported")]
    UnsupportedKeyword(String),
    #[error("only one host can be given")]
    SeveralHosts,
}

/// Keywords and their values. It has no `Debug`, because it may contain a password.
#[derive(Clone, Default)]
pub struct ConnInfo(BTreeMap<String, String>);

impl ConnInfo {
    pub fn parse(text: &str) -> Result<Self, ConnInfoError> {
        let pairs = match text.strip_prefix("postgresql://").or_else(|| text.strip_prefix("postgres://")) {
            Some(uri) => uri_pairs(uri)?,
            None => {
                let dsn = Dsn::parse(text).ok_or(ConnInfoError::Syntax)?;
                dsn.iter().map(|(keyword, value)| (keyword.to_owned(), value.to_owned())).collect()
            }
        };
        let mut info = Self::default();
        for (keyword, value) in pairs {
            if !keywords().any(|(known, _)| known == keyword) {
                return Err(ConnInfoError::UnsupportedKeyword(keyword));
            }
            if keyword == "host" && value.contains(',') {
                return Err(ConnInfoError::SeveralHosts);
            }
            info.set(&keyword, value);
        }
        Ok(info)
    }

    pub fn get(&self, keyword: &str) -> Option<&str> {
        self.0.get(keyword).map(String::as_str)
    }

    /// An empty value selects the default, as in libpq.
    pub fn set(&mut self, keyword: &str, value: impl Into<String>) {
        let value = value.into();
        if !value.is_empty() {
            self.0.insert(keyword.to_owned(), value);
        }
    }

    /// Takes each keyword that has no value yet from its `PG*` variable.
    pub fn fill_from(&mut self, variable: impl Fn(&str) -> Option<String>) {
        for (keyword, name) in keywords() {
            if self.get(keyword).is_none() {
                self.set(keyword, name.and_then(&variable).unwrap_or_default());
            }
        }
    }

    /// The database user; by default the name of the operating system user.
    pub fn user(&self) -> String {
        self.get("user").map_or_else(crate::os_user::os_user_name, str::to_owned)
    }

    /// The TLS and authentication keywords that have a value.
    pub fn security_options(&self) -> BTreeMap<String, String> {
        let pair = |keyword: &str| Some((keyword.to_owned(), self.get(keyword)?.to_owned()));
        keywords::select(|kind| kind == Kind::Security).filter_map(|(keyword, _)| pair(keyword)).collect()
    }
}

fn keywords() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    keywords::select(|kind| kind != Kind::EnvironmentOnly)
}

/// Splits `[user[:password]@][host][:port][/dbname][?keyword=value&...]`.
fn uri_pairs(uri: &str) -> Result<Vec<(String, String)>, ConnInfoError> {
    let (user_info, rest) = uri.split_once('@').filter(|(before, _)| !before.contains('/')).unwrap_or(("", uri));
    let (user, password) = split(user_info, ':');
    let (location, query) = split(rest, '?');
    let (address, dbname) = split(location, '/');
    if address.contains(',') {
        return Err(ConnInfoError::SeveralHosts);
    }
    let (host, port) = address::split(address);
    if host.starts_with('[') && !host.ends_with(']') {
        return Err(ConnInfoError::Syntax);
    }
    let (host, port) = (address::unbracket(host), port.unwrap_or_default());
    let mut pairs = vec![("user", user), ("password", password), ("host", host), ("port", port), ("dbname", dbname)];
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        pairs.push(parameter.split_once('=').ok_or(ConnInfoError::Syntax)?);
    }
    let decode = |text| percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| ConnInfoError::Syntax);
    pairs.into_iter().map(|(keyword, value)| Ok((decode(keyword)?, decode(value)?))).collect()
}

fn split(text: &str, separator: char) -> (&str, &str) {
    text.split_once(separator).unwrap_or((text, ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<String, ConnInfoError> {
        let pairs = ConnInfo::parse(text)?.0.into_iter().map(|(keyword, value)| format!("{keyword}={value}"));
        Ok(pairs.collect::<Vec<_>>().join("|"))
    }

    #[test]
    fn both_forms_of_libpq_are_parsed() {
        for (text, expected) in [
            ("", ""),
            ("postgresql://", ""),
            ("host=db password='a b'", "host=db|password=a b"),
            (
                "postgres://u:p%40%2F@db:1/d?sslmode=require",
                "dbname=d|host=db|password=p@/|port=1|sslmode=require|user=u",
            ),
            ("postgresql://[::1]:5433", "host=::1|port=5433"),
            ("postgresql://%2Frun%2Fpg/d", "dbname=d|host=/run/pg"),
            ("postgresql:///d?host=/run/pg&user=a@b", "dbname=d|host=/run/pg|user=a@b"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn unusable_strings_are_refused() {
        assert_eq!(parsed("nonsense"), Err(ConnInfoError::Syntax));
        assert_eq!(parsed("postgresql://[::1"), Err(ConnInfoError::Syntax));
        assert_eq!(parsed("postgresql://a:1,b:2"), Err(ConnInfoError::SeveralHosts));
        assert_eq!(parsed("sslmod=require"), Err(ConnInfoError::UnsupportedKeyword("sslmod".to_owned())));
    }

    #[test]
    fn variables_fill_only_missing_keywords() {
        let mut info = ConnInfo::parse("user=given").unwrap();
        info.fill_from(|name| ["PGUSER", "PGSSLMODE"].contains(&name).then(|| "variable".to_owned()));
        assert_eq!(info.user(), "given");
        assert_eq!(info.security_options(), [("sslmode".to_owned(), "variable".to_owned())].into());
    }
}
