//! The URL in `tamadactl -d`.

use serde_json::Value;
use tamada_model::{ConsulConfig, Document};

use super::url::unescape;
use crate::rows::{ETCD_PORT, ZOOKEEPER_PORT};

/// The URL schemes and their default ports. A URL without a scheme gets the first scheme whose port matches.
fn schemes() -> [(&'static str, u16); 5] {
    let consul = ConsulConfig::default().port;
    [("zookeeper", ZOOKEEPER_PORT), ("exhibitor", 8181), ("consul", consul), ("etcd", ETCD_PORT), ("etcd3", ETCD_PORT)]
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DcsUrlError {
    #[error("Unknown dcs scheme: {0}")]
    UnknownScheme(String),
    /// Holds the URL without its credentials.
    #[error("the port in the DCS url {0} is not a number")]
    InvalidPort(String),
    #[error(
        "the DCS url is not kubernetes://[CONTEXT][/NAMESPACE]?labels=KEY=VALUE[,KEY=VALUE]\
         [&scope_label=NAME][&use_endpoints=true]"
    )]
    Kubernetes,
    #[error("the DCS url has several addresses, and {0}:// takes only one")]
    SeveralAddresses(&'static str),
    #[error("the list of addresses in the DCS url has an empty entry")]
    EmptyAddress,
}

impl DcsUrlError {
    /// A line to print below the message, which is patronictl's.
    pub fn hint(&self) -> Option<String> {
        let schemes = schemes().map(|(scheme, _)| scheme).join(", ");
        matches!(self, Self::UnknownScheme(_))
            .then(|| format!("the schemes are {schemes} and kubernetes, as in etcd3://HOST:2379"))
    }
}

/// Converts `[scheme://][host][:port][,host[:port]…][/namespace]` into the equivalent configuration keys.
pub fn dcs_from_url(url: &str) -> Result<Document, DcsUrlError> {
    let (scheme, rest) = match url.split_once("//") {
        Some((scheme, rest)) => (scheme.trim_end_matches(':').to_lowercase(), rest),
        None => (String::new(), url),
    };
    if scheme == "kubernetes" {
        return kubernetes(rest).ok_or(DcsUrlError::Kubernetes);
    }
    let (address, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    let servers: Option<Vec<_>> = address.split(',').map(host_and_port).collect();
    let servers = servers.ok_or_else(|| DcsUrlError::InvalidPort(crate::redact::address(url)))?;
    let (scheme, default_port) = scheme_of(&scheme, servers.first().and_then(|(_, port)| *port))?;
    if servers.len() > 1 && address.split(',').any(str::is_empty) {
        return Err(DcsUrlError::EmptyAddress);
    }
    let servers: Vec<_> = servers.into_iter().map(|(host, port)| (host, port.unwrap_or(default_port))).collect();
    let section = section_of(scheme, &servers)?;
    let mut document = Document::from_iter([(scheme.to_owned(), Value::Object(section))]);
    if path.trim().len() > 1 {
        document.insert("namespace".to_owned(), Value::from(path.trim()));
    }
    Ok(document)
}

/// The labels are required: the members would not see an object that was created without them.
fn kubernetes(rest: &str) -> Option<Document> {
    let (place, query) = rest.split_once('?')?;
    let (context, namespace) = place.rsplit_once('/').unwrap_or((place, ""));
    let mut section = Document::new();
    for (key, value) in [("context", context), ("namespace", namespace)] {
        section.extend((!value.is_empty()).then(|| (key.to_owned(), unescape(value).into())));
    }
    for parameter in query.split('&') {
        let (key, value) = parameter.split_once('=')?;
        let value = unescape(value);
        let label = |label: &str| label.split_once('=').map(|(name, value)| (name.to_owned(), Value::from(value)));
        let value = match key {
            "labels" => Value::Object(value.split_terminator(',').map(label).collect::<Option<_>>()?),
            "scope_label" | "use_endpoints" => value.into(),
            _ => return None,
        };
        section.insert(key.to_owned(), value);
    }
    section.contains_key("labels").then(|| Document::from_iter([("kubernetes".to_owned(), section.into())]))
}

fn scheme_of(scheme: &str, port: Option<u16>) -> Result<(&'static str, u16), DcsUrlError> {
    let mut schemes = schemes().into_iter();
    match scheme {
        "" => Ok(schemes.find(|(_, default)| Some(*default) == port).unwrap_or(("etcd", ETCD_PORT))),
        scheme => {
            schemes.find(|(name, _)| *name == scheme).ok_or_else(|| DcsUrlError::UnknownScheme(scheme.to_owned()))
        }
    }
}

/// `None` if the port is not a number.
fn host_and_port(address: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = crate::address::split(address);
    let port = port.filter(|port| !port.is_empty()).map(str::parse).transpose().ok()?;
    Some((host.rsplit('@').next().filter(|host| !host.is_empty()).unwrap_or("localhost"), port))
}

fn section_of(scheme: &'static str, servers: &[(&str, u16)]) -> Result<Document, DcsUrlError> {
    let addresses: Vec<_> = servers.iter().map(|(host, port)| format!("{host}:{port}")).collect();
    let entries = match (scheme, servers) {
        ("exhibitor", &[(host, port)]) => vec![("hosts", Value::from(vec![host])), ("port", Value::from(port))],
        ("consul" | "etcd" | "etcd3", [_]) => vec![("host", Value::from(addresses.concat()))],
        ("consul" | "exhibitor", _) => return Err(DcsUrlError::SeveralAddresses(scheme)),
        _ => vec![("hosts", Value::from(addresses))],
    };
    Ok(entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_url_names_the_store() {
        let table = [
            ("", json!({"etcd": {"host": "localhost:2379"}})),
            ("etcd://:2399", json!({"etcd": {"host": "localhost:2399"}})),
            ("etcd://test", json!({"etcd": {"host": "test:2379"}})),
            ("etcd3://random.com:2399/custom", json!({"etcd3": {"host": "random.com:2399"}, "namespace": "/custom"})),
            ("etcd3://[::1]", json!({"etcd3": {"host": "[::1]:2379"}})),
            ("host:8500/", json!({"consul": {"host": "host:8500"}})),
            (":8181", json!({"exhibitor": {"hosts": ["localhost"], "port": 8181}})),
            ("zookeeper://z", json!({"zookeeper": {"hosts": ["z:2181"]}})),
            (
                "zookeeper://h:1,[::1]:2,i/a",
                json!({"zookeeper": {"hosts": ["h:1", "[::1]:2", "i:2181"]}, "namespace": "/a"}),
            ),
            ("etcd3://a:1,b", json!({"etcd3": {"hosts": ["a:1", "b:2379"]}})),
            ("kubernetes://?labels=", json!({"kubernetes": {"labels": {}}})),
            (
                "kubernetes://prod/db?labels=a=1,b%2Fc=2&use_endpoints=true",
                json!({"kubernetes": {
                    "context": "prod", "namespace": "db", "labels": {"a": "1", "b/c": "2"}, "use_endpoints": "true"
                }}),
            ),
        ];
        for (url, expected) in table {
            assert_eq!(dcs_from_url(url).map(Value::Object), Ok(expected), "{url}");
        }
        assert_eq!(dcs_from_url("raft://x").unwrap_err().to_string(), "Unknown dcs scheme: raft");
        assert!(dcs_from_url("etcd3://x:y").is_err());
        assert_eq!(dcs_from_url("zookeeper://a,"), Err(DcsUrlError::EmptyAddress));
        assert_eq!(dcs_from_url("consul://a:1,b:2"), Err(DcsUrlError::SeveralAddresses("consul")));
        assert_eq!(dcs_from_url("exhibitor://a,b"), Err(DcsUrlError::SeveralAddresses("exhibitor")));
        for url in ["kubernetes:///db", "kubernetes://?labels=a", "kubernetes://?labels=a=1&label=b"] {
            assert_eq!(dcs_from_url(url), Err(DcsUrlError::Kubernetes), "{url}");
        }
    }
}
