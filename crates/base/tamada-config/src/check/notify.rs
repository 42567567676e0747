//! The `notify` section.

use tamada_model::{Document, Secret};

use super::required::error_at;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::secret;
use crate::rows::key;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct NotifyConfig {
    pub webhook: Option<Secret>,
    /// It may hold a token.
    pub command: Option<Secret>,
}

impl NotifyConfig {
    /// Why the URL cannot be a webhook, without quoting it.
    pub fn webhook_problem(url: &str) -> Option<&'static str> {
        if !tamada_net::http::is_url(url) {
            return Some("is not an http or https URL");
        }
        let has_user = url.split(['/', '?']).nth(2).is_some_and(|authority| authority.contains('@'));
        has_user.then_some("must not have a user name or password; for those, use curl in notify.command")
    }
}

pub fn errors(local: &LocalConfig, effective: &Document) -> Option<ValidationError> {
    let problem = NotifyConfig::webhook_problem(notify(effective).webhook?.expose())?;
    Some(error_at(local, key!("notify.webhook"), problem.to_owned()))
}

pub fn notify(effective: &Document) -> NotifyConfig {
    let read = |path| secret(effective, path).filter(|text| !text.expose().trim().is_empty());
    NotifyConfig { webhook: read(key!("notify.webhook")), command: read(key!("notify.command")) }
}
