//! Answers `POST /tamada/parameters`.

use tamada_config::{check_running, format_errors};
use tamada_model::document::same;
use tamada_wire::parameters::{ParametersRequest, ParametersResponse, Progress};

use super::Collector;

impl Collector {
    pub async fn try_parameters(&self, request: ParametersRequest) -> ParametersResponse {
        let (postgres, layers) = (&self.postgres, self.layers.borrow().clone());
        let mut response = ParametersResponse::default();
        if let Some(stored) = request.stored {
            let is_read = same(&stored.into(), &layers.dynamic.clone().into());
            response.progress = Some(match postgres.configurator().applied(&layers.checked.postgres).await {
                _ if is_read && postgres.process().postmaster_pid().is_none() => Progress::Stopped,
                Some(mut applied) if is_read => {
                    let awaited =
                        Box::pin(postgres.slots().awaited_slots(&layers.checked.settings, &mut applied)).await;
                    response.warnings = awaited
                        .unwrap_or_else(|error| vec![format!("the slots cannot be read: {}", error.with_causes())]);
                    if response.warnings.is_empty() || !applied.problems.is_empty() {
                        response.warnings.extend(applied.warnings);
                        Progress::Applied { pending_restart: applied.pending_restart, problems: applied.problems }
                    } else {
                        Progress::Applying
                    }
                }
                Some(_) | None => Progress::Applying,
            });
        } else if let Some(proposed) = request.proposed {
            match check_running(&layers.local, &proposed, &layers.checked.start_values) {
                Err(errors) => response.warnings.push(format_errors(&errors)),
                Ok(proposed) => {
                    let slots =
                        postgres.slots().try_slots(&layers.checked.settings, &proposed.settings, &proposed.postgres);
                    // Without an answer, the wait for the slots finds the same problems.
                    response.warnings = Box::pin(slots).await.unwrap_or_default();
                    match Box::pin(postgres.configurator().try_configuration(&proposed.postgres)).await {
                        Ok(objections) => response.warnings.extend(objections),
                        Err(error) => response.unchecked = response.warnings.is_empty().then(|| error.with_causes()),
                    }
                }
            }
        } else {
            response.warnings.extend(postgres.configurator().try_parameters(request.parameters).await);
        }
        response
    }
}
