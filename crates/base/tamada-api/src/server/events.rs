//! `/tamada/events` and `/tamada/notify-test`.

use hyper::StatusCode;
use tamada_model::Document;
use tamada_wire::events::EventsDocument;

use super::response::ApiResponse;
use super::{AgentHandle, Server};

pub enum EventsRequest {
    List,
    /// Takes in another member's events first.
    Merge(EventsDocument),
    NotifyTest,
}

impl<D: AgentHandle> Server<D> {
    pub(super) async fn events(&self, request: EventsRequest) -> ApiResponse {
        match self.agent.events(request).await {
            Some(document) => ApiResponse::json(StatusCode::OK, &document),
            None => ApiResponse::ErrorPage(StatusCode::NOT_IMPLEMENTED),
        }
    }

    pub(super) async fn merge_events(&self, body: Document) -> ApiResponse {
        match serde_json::from_value(body.into()) {
            Ok(theirs) => self.events(EventsRequest::Merge(theirs)).await,
            Err(_) => ApiResponse::ErrorPage(StatusCode::BAD_REQUEST),
        }
    }
}
