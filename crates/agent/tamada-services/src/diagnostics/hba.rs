//! Answers `POST /tamada/hba`.

use tamada_config::Layers;
use tamada_model::Report;
use tamada_pg_client::hba::line;
use tamada_postgres::hba::Objection;
use tamada_wire::hba::{HbaRequest, HbaStatus, Override, Verdict};

use super::Collector;

impl Collector {
    pub async fn hba(&self, HbaRequest { rules: proposed }: HbaRequest, report: &Report) -> HbaStatus {
        let (postgres, layers) = (&self.postgres, self.layers.borrow().clone());
        let verdict = match &proposed {
            None => None,
            Some(rules) => Some(match postgres.hba().check(rules).await {
                Ok(()) => Verdict::Accepted,
                Err(Objection::Invalid(message)) => Verdict::Invalid(message),
                Err(Objection::LocksOut(lockout)) => Verdict::LocksOut(lockout.to_string()),
                Err(Objection::Unchecked(error)) => Verdict::Unchecked(error.with_causes()),
            }),
        };
        let bypasses = super::routing::bypasses(postgres, &layers.checked, report, proposed.as_deref());
        let (status, router_bypasses) = tokio::join!(postgres.hba().status(), bypasses);
        HbaStatus {
            overridden_by: overridden_by(&layers),
            rules: status.rules.map(|rules| rules.iter().map(|rule| line::masked(rule)).collect()),
            running: status.is_running,
            loaded: status.is_loaded,
            problem: status.problem,
            verdict,
            router_bypasses,
            knows_subnets: true,
        }
    }
}

/// A list for another role counts too, because a switchover would put it in force.
fn overridden_by(layers: &Layers) -> Option<Override> {
    let (postgres, own) = (&layers.checked.postgres, layers.local.document().get("postgresql"));
    let is_local = |key: &str| own.is_some_and(|own| own.pointer(&format!("/{}", key.replace('.', "/"))).is_some());
    let moves_file = postgres.parameters.get("hba_file").is_some_and(|path| !path.is_null());
    let key = (moves_file.then(|| "parameters.hba_file".to_owned()))
        .or_else(|| postgres.role_pg_hba.keys().next().map(|role| format!("pg_hba_{role}")))
        .or_else(|| is_local("pg_hba").then(|| "pg_hba".to_owned()))?;
    let path = format!("postgresql.{key}");
    let location = layers.local.location(&path).filter(|_| is_local(&key)).map(|location| location.to_string());
    Some(Override { key: path, location })
}
