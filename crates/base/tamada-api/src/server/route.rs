//! Finds the route of a request.

use hyper::{Method, Uri};

use super::query::Query;
use crate::routes::{self, Handler, Route};

/// As in Patroni, only the first segment of the path counts, except below `/tamada`: `/patroni/x` is `/patroni`.
pub(super) fn find(method: &Method, uri: &Uri) -> Option<&'static (Route, Handler)> {
    let path = uri.path().trim_matches('/');
    let name = path.split('/').next().filter(|segment| *segment != "tamada").unwrap_or(path);
    let has = |(key, value): (&str, &str)| Query::parse(uri.query()).get(key) == Some(value);
    let named = |name: &str| {
        routes::ALL.iter().filter(|(route, _)| route.method == *method).find(|(route, _)| {
            let rest = route.path[1..].strip_prefix(name);
            rest.is_some_and(|rest| rest.is_empty() || parameter(rest).is_some_and(has))
        })
    };
    // The root is the health check.
    named(name).or_else(|| named(""))
}

/// `?fresh=true` → `("fresh", "true")`
fn parameter(query: &str) -> Option<(&str, &str)> {
    query.strip_prefix('?')?.split_once('=')
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::{Read, Service, Write};

    fn handler(method: &str, target: &str) -> Option<Handler> {
        find(&method.parse().unwrap(), &target.parse().unwrap()).map(|(_, handler)| *handler)
    }

    #[test]
    fn method_and_first_segment_decide() {
        for (method, path, route) in [
            ("GET", "/", Some(Handler::Read(Read::Health))),
            ("GET", "/nonsense", Some(Handler::Read(Read::Health))),
            ("GET", "/patroni/x", Some(Handler::Read(Read::Status))),
            ("GET", "//cluster", Some(Handler::Read(Read::Cluster))),
            ("GET", "/clust", Some(Handler::Read(Read::Health))),
            ("GET", "/switchover", Some(Handler::Read(Read::Health))),
            ("GET", "/tamada/why", Some(Handler::Read(Read::Why))),
            ("GET", "/tamada/why/", Some(Handler::Read(Read::Why))),
            ("GET", "/tamada/why/x", Some(Handler::Read(Read::Health))),
            ("PATCH", "/config", Some(Handler::Write(Write::PatchConfig))),
            ("DELETE", "/switchover", Some(Handler::Write(Write::CancelSwitchover))),
            ("DELETE", "/config", None),
            ("POST", "/", None),
            ("POST", "/patroni", None),
            ("POST", "/tamada", None),
            ("BREW", "/primary", None),
        ] {
            assert_eq!(handler(method, path), route, "{method} {path}");
        }
    }

    #[test]
    fn the_query_selects_among_the_routes_of_a_path() {
        for (method, target, route) in [
            ("GET", "/tamada/backups?repos=all&archive=false", Handler::Read(Read::BackupsOnly)),
            ("GET", "/tamada/backups?archive=true&repos=all", Handler::Read(Read::AllRepositories)),
            ("GET", "/tamada/backups?archive=true&archive=false", Handler::Read(Read::Backups)),
            ("POST", "/tamada/diagnostics?slow=true&fresh=true", Handler::Service(Service::FreshDiagnostics)),
            ("POST", "/tamada/diagnostics?fresh=false", Handler::Service(Service::FullDiagnostics)),
            ("GET", "/tamada/diagnostics?fresh=true", Handler::Service(Service::Diagnostics)),
        ] {
            assert_eq!(handler(method, target), Some(route), "{method} {target}");
        }
    }

    #[test]
    fn no_route_hides_a_later_one() {
        for (route, own) in routes::ALL {
            assert_eq!(handler(route.method.as_str(), route.path), Some(*own));
        }
    }
}
