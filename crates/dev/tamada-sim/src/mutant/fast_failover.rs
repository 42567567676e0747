//! Mutants that break a step of `fast_failover` by falsifying what an agent reads.

use std::sync::Arc;

use tamada_core::Event;
use tamada_model::{Cluster, Lsn, PeerResponse};

use super::{ModelMutant, Mutation};

impl Mutation {
    /// `last_read` is the agent's view before the event.
    pub(crate) fn falsify(self, event: &mut Event, last_read: Option<&Cluster>) {
        let Some(mutant) = self.0 else { return };
        match event {
            Event::Observed { cluster: Ok(cluster), .. } => falsify_keys(mutant, Arc::make_mut(cluster)),
            Event::Gathered(gathered) => {
                let Some(mark) = last_read.and_then(Cluster::revocation) else { return };
                for response in gathered.peers.iter_mut().flat_map(|peers| peers.values_mut()) {
                    let PeerResponse::Answered(status) = response else { continue };
                    match mutant {
                        ModelMutant::StreamingStandbyVotes => status.detached_at = Some(mark.version.clone()),
                        ModelMutant::VoteWithoutPosition => status.position = Lsn::new(1),
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
}

fn falsify_keys(mutant: ModelMutant, cluster: &mut Cluster) {
    let Some(fields) = cluster.sync.as_mut().map(|key| &mut key.value.fast_failover) else { return };
    match mutant {
        ModelMutant::EnabledForAnyConfig if fields.config.is_some() => {
            fields.config = cluster.config.as_ref().map(|key| key.version.clone());
        }
        ModelMutant::RevokedLeaderForgotten => fields.revoked.clear(),
        _ => {}
    }
}
