//! Access control for the dashboard. The test's agent has no files, so an admitted request gets 404.

use tamada_model::{BasicAuth, RestApiConfig, Secret};
use tamada_wire::fixture;

use crate::harness::{config, start_with};

const PATHS: [&str; 5] = ["/ui/", "/ui/state", "/ui/main.js", "//ui/state", "/ui/state?x=/health"];

#[tokio::test]
async fn every_path_needs_the_password() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let server = start_with(fixture::leader(), RestApiConfig { authentication, ..config() });
    for path in PATHS {
        let refusal = server.get(path).await;
        assert!(refusal.starts_with("HTTP/1.0 401 "), "{refusal}");
        assert!(refusal.contains("Basic realm=\"Tamada dashboard\"") && !refusal.contains("Patroni"), "{refusal}");
        let with = |credentials| format!("Authorization: Basic {credentials}\r\n");
        assert_eq!(server.call_with("GET", path, &with("YWRtaW46d3Jvbmc="), "").await, "401 not authenticated");
        assert_eq!(server.call_with("GET", path, &with("YWRtaW46czM6Y3JldA=="), "").await, "404 page");
    }
    // A challenge here would make the browser send the password to every path of the API.
    let redirect = server.get("/ui").await;
    assert!(redirect.starts_with("HTTP/1.0 302 ") && redirect.contains("\r\nLocation: ui/\r\n"), "{redirect}");
}

#[tokio::test]
async fn every_path_obeys_the_allowlist() {
    for (network, expected) in [("10.0.0.0/8", "403 Access is denied"), ("127.0.0.1", "404 page")] {
        let server = start_with(fixture::leader(), RestApiConfig { allowlist: vec![network.into()], ..config() });
        for path in PATHS {
            assert_eq!(server.call("GET", path, "").await, expected, "{path}");
        }
    }
}

#[tokio::test]
async fn the_password_does_not_replace_the_allowlist() {
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("s3:cret") });
    let allowlist = vec!["10.0.0.0/8".into()];
    let server = start_with(fixture::leader(), RestApiConfig { authentication, allowlist, ..config() });
    let login = "Authorization: Basic YWRtaW46czM6Y3JldA==\r\n";
    assert_eq!(server.call_with("GET", "/ui/state", login, "").await, "403 Access is denied");
}

#[tokio::test]
async fn a_configured_header_cannot_weaken_the_content_security_policy() {
    let http_extra_headers = vec![("Content-Security-Policy".into(), "default-src *".into())];
    let authentication = Some(BasicAuth { username: "admin".into(), password: Secret::new("secret") });
    let server = start_with(fixture::leader(), RestApiConfig { http_extra_headers, authentication, ..config() });
    let response = server.get("/ui/").await;
    assert!(response.contains("Content-Security-Policy: default-src 'none';") && !response.contains('*'), "{response}");
}
