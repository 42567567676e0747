//! Creates a replica with a custom replica method.

use tamada_model::Document;
use tamada_model::document::truthy;

use super::JobHandle;
use super::clone::Source;
use super::fill::CopyMethod;
use super::method_command::MethodCommand;
use crate::pgpass;
use crate::storage::staging::Destinations;
use crate::{PgError, Postgres};

impl Postgres {
    pub(super) async fn custom_method(
        &self,
        name: &str,
        section: &Document,
        source: &Source,
        handle: &JobHandle,
    ) -> Result<(), PgError> {
        let config = self.config();
        let standard = vec![
            ("scope", config.scope.clone()),
            ("role", "replica".to_owned()),
            ("datadir", config.data_dir.display().to_string()),
            ("connstring", source.dsn.clone()),
        ];
        let method = MethodCommand::for_replica(name, section, standard)?;
        let mut command = method.command();
        pgpass::pass_to(&mut command, source.passfile.as_deref());
        let keep = section.get("keep_data").is_some_and(truthy);
        let filler = if keep { CopyMethod::ScriptKeepingData } else { CopyMethod::Script };
        let source_tablespaces = self.source_tablespaces(source).await;
        let destinations = Destinations { source_tablespaces, replaces: source.replaces, ..Destinations::default() };
        method.result(self.run_replica_method(filler, &destinations, |_| command, handle).await?)
    }
}
