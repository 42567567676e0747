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
            response.progress = Some(match postgres.applied(&layers.checked.postgres).await {
                _ if is_read && postgres.postmaster_pid().is_none() => Progress::Stopped,
                Some(applied) if is_read => {
                    response.warnings = applied.warnings;
                    Progress::Applied { pending_restart: applied.pending_restart, problems: applied.problems }
                }
                Some(_) | None => Progress::Applying,
            });
        } else if let Some(proposed) = request.proposed {
            match check_running(&layers.local, &proposed, &layers.checked.start_values) {
                Err(errors) => response.warnings.push(format_errors(&errors)),
                Ok(proposed) => match Box::pin(postgres.try_configuration(&proposed.postgres)).await {
                    Ok(objections) => response.warnings.extend(objections),
                    Err(error) => response.unchecked = Some(error.with_causes()),
                },
            }
        } else {
            response.warnings.extend(postgres.try_parameters(request.parameters).await);
        }
        response
    }
}
