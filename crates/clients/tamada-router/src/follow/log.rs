//! Logs one line for each change of a route. A reason whose numbers or error text change is no change.

use std::mem::{Discriminant, discriminant};

use tamada_model::MemberName;
use tracing::{info, warn};

use super::decide::{Decision, Verdict};
use super::reason::Reason;
use crate::proxy::{Backend, Routes};
use crate::settings::Policy;

#[derive(Default)]
pub struct RouteLog {
    read_write: Option<(Option<MemberName>, Option<Backend>, Discriminant<Reason>)>,
    read_only: Option<(Vec<Backend>, bool)>,
}

impl RouteLog {
    pub fn record(&mut self, decision: &Decision, routes: &Routes, policy: Policy) {
        let reason = decision.read_write.reason();
        let read_write = Some((decision.leader.clone(), routes.primary.clone(), discriminant(reason)));
        if *reason != Reason::NotChecked && self.read_write != read_write {
            self.read_write = read_write;
            log_read_write(decision, routes);
        }
        let is_checked = decision.read_only.iter().all(|(_, verdict)| *verdict.reason() != Reason::NotChecked);
        let read_only = Some((routes.replicas.clone(), routes.replicas.is_empty() && routes.fallback.is_some()));
        if policy.uses_replicas && is_checked && self.read_only != read_only {
            self.read_only = read_only;
            log_read_only(decision, routes);
        }
    }
}

fn log_read_write(decision: &Decision, routes: &Routes) {
    let why = decision.explain_read_write();
    match (&routes.primary, &decision.read_write) {
        (Some(Backend { name, address }), _) => {
            info!("router: read-write connections go to {name} at {address}: {why}")
        }
        (None, Verdict::Route(_) | Verdict::Keep(_)) => info!("router: holding new read-write connections: {why}"),
        (None, Verdict::Close(_)) => warn!("router: no primary for read-write connections: {why}"),
    }
}

fn log_read_only(decision: &Decision, routes: &Routes) {
    let (why, names) = (decision.explain_read_only(), routes.replicas.iter().map(|replica| replica.name.as_str()));
    match (names.collect::<Vec<_>>().join(", "), &routes.fallback) {
        (names, _) if !names.is_empty() => info!("router: read-only connections go to {names}; {why}"),
        (_, Some(primary)) => info!("router: read-only connections fall back to the primary {}: {why}", primary.name),
        (_, None) => warn!("router: no replica for read-only connections: {why}"),
    }
}
