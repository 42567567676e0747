//! Sends one event to the webhook or the command.

use std::time::Duration;

use serde_json::Value;
use tamada_api::client::CallError;
use tamada_config::NotifyConfig;
use tamada_model::document::scalar_text;
use tamada_model::{Document, Secret};
use tamada_process::shell::{ShellError, run_shell};
use tamada_wire::events::{Channel, Event, one_line};

use super::Shared;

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
    let mut fields = event.notification(scope);
    match channel {
        Channel::Command => Ok(run_shell(destination, &(text + "\n"), environment(&fields), TIMEOUT).await?),
        Channel::Webhook => {
            if let Some(problem) = NotifyConfig::webhook_problem(destination) {
                return Err(SendError::BadUrl(problem));
            }
            fields.insert("text".into(), for_chat(&text).into());
            fields.insert("plain_text".into(), text.into());
            match tamada_net::http::post_json(destination, Value::Object(fields).to_string(), TIMEOUT).await?.status {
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

/// Slack and Mattermost take `<…>` for a link or a mention, and Mattermost also `@name`, which a zero-width space
/// prevents. They share no escape character, so a word that could be markup becomes inline code.
fn for_chat(text: &str) -> String {
    let word = |word: &str| {
        let starts_markup = |(at, _)| !word[..at].ends_with(char::is_alphanumeric);
        let is_markup = word.contains(['*', '~', '`', '[', '\\', '#', '$'])
            || word.contains("://")
            || word.match_indices(['_', ':']).any(starts_markup);
        if is_markup { format!("`{}`", word.replace('`', "'")) } else { word.to_owned() }
    };
    let text = text.split(' ').map(word).collect::<Vec<_>>().join(" ");
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('@', "@\u{200b}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_neither_markup_nor_mentions() {
        for (text, escaped) in [
            ("db_1 at 10.0.0.1:5432: lost", "db_1 at 10.0.0.1:5432: lost"),
            ("<!channel> & @all", "&lt;!channel&gt; &amp; @\u{200b}all"),
            ("*a* _b_ :x: [c](d) `e", "`*a*` `_b_` `:x:` `[c](d)` `'e`"),
        ] {
            assert_eq!(for_chat(text), escaped);
        }
    }
}
