//! The URL in `tamadactl -d`.

use serde_json::Value;
use tamada_model::Document;

use super::url::unescape;

/// The URL schemes and their default ports. A URL without a scheme gets the first scheme whose port matches.
const SCHEMES: [(&str, u16); 5] =
    [("zookeeper", 2181), ("exhibitor", 8181), ("consul", 8500), ("etcd", 2379), ("etcd3", 2379)];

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
}

/// Converts `[scheme://][host][:port][/namespace]` into the equivalent configuration keys.
pub fn dcs_from_url(url: &str) -> Result<Document, DcsUrlError> {
    let (scheme, rest) = match url.split_once("//") {
        Some((scheme, rest)) => (scheme.trim_end_matches(':').to_lowercase(), rest),
        None => (String::new(), url),
    };
    if scheme == "kubernetes" {
        return kubernetes(rest).ok_or(DcsUrlError::Kubernetes);
    }
    let (address, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    let (host, port) = crate::address::split(address);
    let port = port
        .filter(|port| !port.is_empty())
        .map(str::parse)
        .transpose()
        .map_err(|_| DcsUrlError::InvalidPort(crate::redact::address(url)))?;
    let (scheme, default_port) = scheme_of(&scheme, port)?;
    let host = match host.rsplit('@').next().unwrap_or_default() {
        "" => "localhost",
        host => host,
    };
    let section = section_of(scheme, host, port.unwrap_or(default_port));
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
    let mut schemes = SCHEMES.into_iter();
    match scheme {
        "" => Ok(schemes.find(|(_, default)| Some(*default) == port).unwrap_or(("etcd", 2379))),
        scheme => {
            schemes.find(|(name, _)| *name == scheme).ok_or_else(|| DcsUrlError::UnknownScheme(scheme.to_owned()))
        }
    }
}

fn section_of(scheme: &str, host: &str, port: u16) -> Document {
    match scheme {
        "exhibitor" => {
            Document::from_iter([("hosts".to_owned(), Value::from(vec![host])), ("port".to_owned(), Value::from(port))])
        }
        "zookeeper" => Document::from_iter([("hosts".to_owned(), Value::from(vec![format!("{host}:{port}")]))]),
        _ => Document::from_iter([("host".to_owned(), Value::from(format!("{host}:{port}")))]),
    }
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
        for url in ["kubernetes:///db", "kubernetes://?labels=a", "kubernetes://?labels=a=1&label=b"] {
            assert_eq!(dcs_from_url(url), Err(DcsUrlError::Kubernetes), "{url}");
        }
    }
}
