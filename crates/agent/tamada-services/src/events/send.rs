//! Sends one event to the webhook or the command.

use std::time::Duration;

use serde_json::Value;
use tamada_api::client::CallError;
use tamada_config::NotifyConfig;
use tamada_model::document::scalar_text;
use tamada_model::{Document, Secret};
use tamada_process::shell::{ShellError, run_shell};
use tamada_wire::events::{Channel, Event, one_line};

use super::{Shared, webhook};

pub const TIMEOUT: Duration = Duration::from_secs(10);

/// No variant quotes the URL, or a response, which may repeat the URL.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error("it is no longer configured")]
    TurnedOff,
    #[error("its value {0}")]
    BadUrl(&'static str),
    #[error("{0}")]
    Request(#[from] CallError),
    #[error("the server responded with status {0}")]
    Status(u16),
    #[error("{0}")]
    Command(#[from] ShellError),
}

pub fn destination(notify: &NotifyConfig, channel: Channel) -> Option<&Secret> {
    match channel {
        Channel::Webhook => notify.webhook.as_ref(),
        Channel::Command => notify.command.as_ref(),
    }
}

pub(super) async fn send(shared: &Shared, channel: Channel, event: &Event) -> Result<(), SendError> {
    send_to(&shared.context.layers().checked.notify, &shared.scope, channel, event).await
}

pub async fn send_to(notify: &NotifyConfig, scope: &str, channel: Channel, event: &Event) -> Result<(), SendError> {
    let destination = destination(notify, channel).ok_or(SendError::TurnedOff)?.expose();
    // A notification may be hours late, so it has the time.
    let at = tamada_wire::time::ZonedTime::utc(event.at).format("%Y-%m-%d %H:%M:%S");
    let text = one_line(&format!("Cluster {scope}, {at} UTC: {}", event.text));
    let fields = event.notification(scope);
    match channel {
        Channel::Command => Ok(run_shell(destination, &(text + "\n"), environment(&fields), TIMEOUT).await?),
        Channel::Webhook => {
            if let Some(problem) = NotifyConfig::webhook_problem(destination) {
                return Err(SendError::BadUrl(problem));
            }
            let body = webhook::body(destination, fields, &text).to_string();
            match tamada_net::http::post_json(destination, body, TIMEOUT).await?.status {
                200..300 => Ok(()),
                status => Err(SendError::Status(status)),
            }
        }
    }
}

fn environment(fields: &Document) -> Vec<(String, String)> {
    let variables = fields.iter().flat_map(|(name, value)| {
        let text = match value {
            Value::Null => return Vec::new(),
            Value::Object(inner) => return environment(inner),
            Value::Array(items) => items.iter().map(scalar_text).collect::<Vec<_>>().join(" "),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => scalar_text(value),
        };
        vec![(format!("TAMADA_EVENT_{}", name.to_uppercase()), one_line(&text))]
    });
    variables.collect()
}
