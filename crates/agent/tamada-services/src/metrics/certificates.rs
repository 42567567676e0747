//! When the certificates of the agent and of PostgreSQL expire. `/metrics` is public, so it names no file.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::metrics::{Kind, Page};
use tamada_model::Mono;
use tamada_wire::diagnostics::{Certificate, FACT_TIMEOUT};

use crate::diagnostics::Collector;
use crate::sampled::Sampled;

/// A reading opens a connection to PostgreSQL, which knows its own files.
const REUSE: Duration = Duration::from_secs(300);

#[derive(Clone, Default)]
pub struct Certificates(Sampled<Vec<Certificate>>);

impl Certificates {
    pub fn refresh(&self, diagnostics: Arc<Collector>) {
        let read =
            async move { diagnostics.local(FACT_TIMEOUT).await.1.map(|host| host.certificates).unwrap_or_default() };
        self.0.refresh(REUSE, read);
    }

    pub fn write(&self, page: &mut Page, now: Mono) {
        let Some(certificates) = self.0.get(now).filter(|certificates| !certificates.is_empty()) else { return };
        let mut family =
            page.family("tamada_certificate_expiry_timestamp_seconds", Kind::Gauge, "When a certificate expires.");
        for Certificate { setting, expires_at, .. } in certificates {
            if let Ok(at) = expires_at {
                family.sample(&[("setting", &setting)], at.seconds());
            }
        }
    }
}
