//! Answers `POST /tamada/backups/trial`.

use tamada_config::secrets::Sealed;
use tamada_config::{Layers, backup_repository, check_running, format_errors};
use tamada_model::{Report, RepositoryUrlError};
use tamada_postgres::{TrialAction, TrialError, TrialResult};
use tamada_wire::backup_trial::{Encryption, TrialRequest, TrialResponse, TrialStep};

use super::Collector;
use crate::backups::stanza;

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the repository {0}")]
    Url(#[from] RepositoryUrlError),
    #[error("it cannot decrypt the S3 keys or the passphrase\nHint: all database hosts need the same secrets.key")]
    OtherKey,
    #[error("{0}")]
    Invalid(String),
    #[error(transparent)]
    Trial(#[from] TrialError),
}

impl Collector {
    pub async fn try_repository(&self, request: TrialRequest, report: &Report) -> TrialResponse {
        let layers = self.layers.borrow().clone();
        self.run_trial(&layers, request, report)
            .await
            .unwrap_or_else(|why| TrialResponse::Failed { reason: why.to_string() })
    }

    async fn run_trial(
        &self,
        layers: &Layers,
        request: TrialRequest,
        report: &Report,
    ) -> Result<TrialResponse, Refusal> {
        let Layers { local, dynamic, checked } = layers;
        let url = request.repository.as_deref().map(str::parse).transpose()?;
        let (server, pgbackrest) = (&self.postgres, self.postgres.pgbackrest());
        if let (TrialStep::Apply, Some(url)) = (request.step, &url) {
            return Ok(TrialResponse::Applied { needs_restart: Box::pin(pgbackrest.apply_repository(url)).await? });
        }
        let secrets = Sealed::parse(request.secrets.as_deref().unwrap_or_default()).open(&checked.secrets_keys);
        if request.secrets.is_some() && secrets.entries().next().is_none() {
            return Err(Refusal::OtherKey);
        }
        let group = checked.postgres.group();
        let dynamic = request.configuration.as_ref().unwrap_or(dynamic);
        let dynamic = backup_repository::set_up(dynamic, &checked.postgres.scope, group, url.as_ref());
        let proposed = check_running(&local.with_secrets(secrets), &dynamic, &checked.start_values);
        let proposed = proposed.map_err(|errors| Refusal::Invalid(format_errors(&errors)))?.postgres;
        let config_file =
            proposed.pgbackrest.as_ref().and_then(|tool| Some(tool.config.as_ref()?.display().to_string()));
        let owner = |records: &[String]| stanza::other_owner(report, records);
        if request.step == TrialStep::ListStanzas {
            let listed = Box::pin(pgbackrest.try_repository(server, proposed, TrialAction::ListStanzas, owner)).await?;
            return Ok(TrialResponse::Stanzas { names: listed.stanzas });
        }
        let action = request.mark.map_or(TrialAction::RemoveMarks, TrialAction::LeaveMark);
        let is_encrypted = proposed.pgbackrest.as_ref().and_then(|tool| Some(tool.managed.as_ref()?.is_encrypted()));
        let TrialResult { marks, needs_restart, repository_host, has_plain_stanza, .. } = match url {
            Some(_) => Box::pin(pgbackrest.try_repository(server, proposed, action, owner)).await?,
            None => Box::pin(pgbackrest.try_own_repository(server)).await?,
        };
        let encryption = is_encrypted.map(|is_encrypted| match (has_plain_stanza, is_encrypted) {
            (true, _) => Encryption::PlainStanza,
            (false, true) => Encryption::On,
            (false, false) => Encryption::Off,
        });
        Ok(TrialResponse::Passed { marks, config_file, needs_restart, repository_host, encryption })
    }
}
