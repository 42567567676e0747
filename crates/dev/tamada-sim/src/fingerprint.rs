//! A hash of what the agents did in a run, and when. Log messages are left out.
//!
//! Two builds that print the same fingerprints made the same decisions, however their messages are worded.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::mem::discriminant;

use tamada_core::Effect;

use crate::{Host, Moment};

/// Comparable between builds of one Rust version, as long as the variants of the hashed enums keep their order.
#[derive(Clone, Debug, Default)]
pub struct Fingerprint(DefaultHasher);

impl Fingerprint {
    pub fn add(&mut self, at: Moment, host: Host, effect: &Effect) {
        let hasher = &mut self.0;
        match effect {
            Effect::Log(_) | Effect::LogStatus { .. } | Effect::LogExplanation(..) | Effect::PublishReport(_) => return,
            Effect::Observe { .. } | Effect::PublishMember { .. } | Effect::Cancel(_) | Effect::Fence => {}
            Effect::Gather(facts) => facts.iter().for_each(|fact| discriminant(fact).hash(hasher)),
            Effect::Dcs { write, .. } => discriminant(write).hash(hasher),
            Effect::Command(command) => discriminant(command).hash(hasher),
            Effect::Start(_, job) => discriminant(job).hash(hasher),
            Effect::Guard(arm) => discriminant(arm).hash(hasher),
            Effect::Watch(_)
            | Effect::Ask(_)
            | Effect::GuardAtMost(_)
            | Effect::DismissLostLock(_)
            | Effect::GiveUpLease
            | Effect::ExtendLease(_)
            | Effect::StartTask(..) => {}
            Effect::Reply(_, reply) => reply.status.hash(hasher),
            Effect::Exit(leave) => discriminant(leave).hash(hasher),
        }
        (at.since(Moment::default()), host, discriminant(effect)).hash(hasher);
    }

    pub fn value(&self) -> u64 {
        self.0.finish()
    }
}
