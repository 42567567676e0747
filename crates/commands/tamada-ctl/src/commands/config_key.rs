//! Changes `/config` for a command that derives its change from what is stored. `edit-config` writes what it has shown.

use serde_json::Value;
use tamada_config::dynamic::review_change;
use tamada_dcs::{Change, UpdateError, key};
use tamada_model::document;

use crate::context::{Context, update_failure};
use crate::failure::Failure;
use crate::formation::no_config_key;
use crate::members::NamedCluster;

/// Merges the patch that `plan` returns into the configuration that it was given. If another edit comes first, `plan` is
/// called again, and if that keeps happening, the command fails with `contended`.
pub async fn patch<T>(
    ctx: &mut Context,
    named: &NamedCluster,
    contended: Failure,
    plan: impl AsyncFn(&Context, &NamedCluster) -> Result<Change<Value, T>, Failure>,
) -> Result<T, Failure> {
    let dcs_config = ctx.setup.dcs_config()?;
    let updated = ctx.update(named, key::Config, async |ctx, now| {
        let before = &now.cluster.config.as_ref().ok_or_else(|| no_config_key(&now))?.value;
        Ok(match plan(ctx, &now).await? {
            Change::Keep(result) => Change::Keep(result),
            Change::Write(patch, result) => {
                let mut after = (**before).clone();
                if let Value::Object(patch) = &patch {
                    document::patch(&mut after, patch);
                }
                Change::Write(review_change(before, &after, dcs_config.section(), None).to_store, result)
            }
        })
    });
    updated.await.map_err(|error| match error {
        UpdateError::Contended => contended,
        other => update_failure(other, "Changing the configuration"),
    })
}

pub fn edited_concurrently() -> Failure {
    Failure::command("Nothing was changed, because the configuration was edited concurrently; repeat the command")
}
