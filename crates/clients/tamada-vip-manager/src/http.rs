//! Builds HTTP requests.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Method};
use tamada_net::http::Request;

use crate::settings::Url;

/// A GET request, with basic authentication if the URL has credentials.
pub fn get(url: &Url) -> Request {
    let mut headers = HeaderMap::new();
    let basic = url.credentials.as_ref().map(|secret| format!("Basic {}", STANDARD.encode(secret.expose())));
    if let Some(Ok(mut value)) = basic.map(HeaderValue::try_from) {
        value.set_sensitive(true);
        headers.insert(AUTHORIZATION, value);
    }
    Request { method: Method::GET, url: url.to_string(), headers, body: Default::default() }
}
