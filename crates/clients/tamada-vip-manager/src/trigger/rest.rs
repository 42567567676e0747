//! Requests a health check of the local member's REST API.
//!
//! The status is about the member that answers. If an endpoint of another member could stand in for the first one, two
//! hosts would follow the same leader and both take the address. So a further endpoint counts only if its response
//! names the member that the first endpoint named last or, before the first has ever answered, this host.

use std::sync::Mutex;
use std::time::Duration;

use hyper::header::LOCATION;
use tamada_dcs::DcsError;
use tamada_model::TlsFiles;
use tamada_net::http::{Response, send};
use tamada_net::tls::{ClientOptions, Reloading, TlsClient};
use tamada_os::clock::Deadline;
use tamada_os::locked;
use tamada_wire::rest::MemberStatus;

use crate::http::get;
use crate::settings::Url;

/// For each endpoint, including its redirects.
const TIMEOUT: Duration = Duration::from_secs(1);
const MAX_REDIRECTS: usize = 10;

pub struct Rest {
    urls: Vec<Url>,
    tls: Reloading<TlsClient>,
    member: Mutex<String>,
}

impl Rest {
    pub fn new(urls: Vec<Url>, tls: &TlsFiles, host_name: String) -> Self {
        Self { urls, tls: Reloading::lazy(ClientOptions::from_files(tls, None)), member: Mutex::new(host_name) }
    }

    pub async fn status(&self) -> Result<u16, DcsError> {
        let mut failures = Vec::new();
        for (index, url) in self.urls.iter().enumerate() {
            match self.request(url).await.and_then(|response| self.accept(index == 0, &response)) {
                Ok(status) => return Ok(status),
                Err(reason) => failures.push(format!("{url}: {reason}")),
            }
        }
        Err(DcsError::unreachable(failures.join("; ")))
    }

    fn accept(&self, is_first: bool, response: &Response) -> Result<u16, String> {
        let mut member = locked(&self.member);
        match MemberStatus::parse(&response.body).and_then(|status| status.name) {
            Some(name) if is_first => *member = name,
            Some(name) if name != *member => return Err(format!("it belongs to member {name}, not to {member}")),
            None if !is_first => return Err("its response names no member".to_owned()),
            Some(_) | None => {}
        }
        Ok(response.status)
    }

    async fn request(&self, url: &Url) -> Result<Response, String> {
        let (deadline, mut url) = (Deadline::after(TIMEOUT), url.clone());
        for _ in 0..=MAX_REDIRECTS {
            let response = send(get(&url), &self.tls, deadline.left()).await.map_err(|error| error.to_string())?;
            let is_redirect = [301, 302, 303, 307, 308].contains(&response.status);
            let Some(location) = response.headers.get(LOCATION).filter(|_| is_redirect) else { return Ok(response) };
            url = location.to_str().ok().and_then(|to| redirected(&url, to)).ok_or("it redirects to an invalid URL")?;
        }
        Err(format!("it redirects more than {MAX_REDIRECTS} times"))
    }
}

/// The credentials do not go along to an absolute URL.
fn redirected(from: &Url, location: &str) -> Option<Url> {
    if location.contains("://") {
        let url = Url::parse(location, false, None)?;
        return Some(if location.ends_with('/') { url.join("") } else { url });
    }
    let directory = if location.starts_with('/') { "" } else { from.path.rsplit_once('/').unwrap_or_default().0 };
    Some(Url { path: directory.to_owned(), ..from.clone() }.join(location))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_further_endpoint_counts_only_for_the_same_member() {
        let rest = Rest::new(Vec::new(), &TlsFiles::default(), "host".to_owned());
        let from = |name: &str| {
            let body = format!(r#"{{"patroni": {{"name": "{name}"}}}}"#).into();
            Response { status: 200, headers: Default::default(), body }
        };
        assert_eq!(rest.accept(false, &from("host")), Ok(200));
        assert_eq!(rest.accept(true, &from("db1")), Ok(200));
        assert_eq!(rest.accept(false, &from("db1")), Ok(200));
        assert_eq!(rest.accept(false, &from("db2")), Err("it belongs to member db2, not to db1".to_owned()));
        let nameless = Response { body: Default::default(), ..from("") };
        assert_eq!(rest.accept(true, &nameless), Ok(200));
        assert!(rest.accept(false, &nameless).is_err());
    }

    #[test]
    fn redirects_are_resolved() {
        let from = Url::parse("http://u:p@h:1/a/b", false, None).unwrap();
        for (location, expected, has_credentials) in
            [("/c", "http://h:1/c", true), ("c", "http://h:1/a/c", true), ("https://g/c/", "https://g:443/c/", false)]
        {
            let to = redirected(&from, location).unwrap();
            assert_eq!((to.to_string().as_str(), to.credentials.is_some()), (expected, has_credentials));
        }
    }
}
