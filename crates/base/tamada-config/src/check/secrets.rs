//! The `secrets` section.

use tamada_model::Document;

use super::required::error_at;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::text;
use crate::rows::key;

/// Any reader of the DCS can test keys offline.
const MIN_LENGTH: usize = 32;

pub fn errors(local: &LocalConfig, effective: &Document) -> Vec<ValidationError> {
    let is_short = |path: &&str| text(effective, path).is_some_and(|key| key.len() < MIN_LENGTH);
    let problem = format!("is shorter than {MIN_LENGTH} characters; make one with `openssl rand -hex 32`");
    let short = [key!("secrets.key"), key!("secrets.restapi_key")].into_iter().filter(is_short);
    short.map(|path| error_at(local, path, problem.clone())).collect()
}
