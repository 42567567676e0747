//! Reads the JSON object in a request's body.

use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::{Request, StatusCode};
use serde_json::Value;
use tamada_model::Document;
use tamada_net::connections::Activity;
use tamada_wire::json;
use tokio::time::timeout;

use super::response::ApiResponse;
use crate::routes::Presence;

/// A dynamic configuration, the largest body, has a few kilobytes.
const BODY_MAX: usize = 1024 * 1024;

/// A parsed value takes up to 500 bytes however short its text is, so the length of a body does not bound its memory.
/// A full list of events has about half as many values.
const VALUES_MAX: usize = 30_000;

/// Parts of a body are stored inside other documents, such as the member key, and JSON is read up to 127 levels deep.
const DEPTH_MAX: usize = 64;

const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn read(request: Request<Incoming>, presence: Presence) -> Result<Document, ApiResponse> {
    let Some(length) = request.headers().get(CONTENT_LENGTH) else {
        return without_body(presence, StatusCode::LENGTH_REQUIRED);
    };
    if length.as_bytes().iter().all(|digit| *digit == b'0') {
        return without_body(presence, StatusCode::BAD_REQUEST);
    }
    let activity = request.extensions().get::<Arc<Activity>>().cloned().unwrap_or_default();
    let collected = timeout(BODY_TIMEOUT, Limited::new(request.into_body(), BODY_MAX).collect());
    let body = match activity.await_client(collected).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            return Err(ApiResponse::ErrorPage(StatusCode::PAYLOAD_TOO_LARGE));
        }
        Ok(Err(_)) => return Err(ApiResponse::ErrorPage(StatusCode::BAD_REQUEST)),
        Err(_) => return Err(ApiResponse::ErrorPage(StatusCode::REQUEST_TIMEOUT)),
    };
    if count_values(&body) > VALUES_MAX {
        return Err(ApiResponse::ErrorPage(StatusCode::PAYLOAD_TOO_LARGE));
    }
    let object = parse(&body).ok_or(ApiResponse::ErrorPage(StatusCode::BAD_REQUEST))?;
    if object.is_empty() { without_body(presence, StatusCode::BAD_REQUEST) } else { Ok(object) }
}

/// The items of all lists and objects, counted without parsing them. An empty list or object counts as having one.
fn count_values(json: &[u8]) -> usize {
    let (mut bytes, mut in_string, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b'[' | b'{' | b',' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn parse(body: &[u8]) -> Option<Document> {
    json::object(body).filter(|object| object.values().all(|value| depth(value) < DEPTH_MAX))
}

fn depth(value: &Value) -> usize {
    match value {
        Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => 0,
    }
}

fn without_body(presence: Presence, otherwise: StatusCode) -> Result<Document, ApiResponse> {
    match presence {
        Presence::Optional => Ok(Document::new()),
        Presence::Required => Err(ApiResponse::ErrorPage(otherwise)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn punctuation_in_a_string_is_no_value() {
        assert_eq!(count_values(br#"{"a,": "[{\",", "b\\": [1, 2]}"#), 4);
    }

    #[test]
    fn a_body_that_is_too_deep_to_be_stored_is_refused() {
        let body = |lists| format!(r#"{{"restart_pending": {}{}}}"#, "[".repeat(lists), "]".repeat(lists));
        assert!(parse(body(DEPTH_MAX - 1).as_bytes()).is_some());
        assert!(parse(body(DEPTH_MAX).as_bytes()).is_none());
    }
}
