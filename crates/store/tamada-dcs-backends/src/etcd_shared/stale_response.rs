//! Rejects etcd responses that are stale or come from another cluster.
//!
//! A node that was partitioned, was restored from a snapshot or belongs to another cluster responds normally, but with
//! other data. The client therefore remembers cluster ID, Raft term and revision, and rejects a response that conflicts
//! with them; the caller tries another node.
//!
//! When the whole of etcd was restored, wiped or replaced, every node conflicts, and the client has to forget what it
//! saw (a reset). It does so in two cases. Only linearizable responses count, because only they prove a quorum:
//!
//! * A majority of etcd's members serves the new data. The old cluster then has no quorum and renews no lease any more.
//!   Leases that it granted may still run: `tamada_dcs_lock::known` deals with them.
//! * No node has served the old data for a whole ttl.
//!
//! Only a configured endpoint can cause a reset. An address from etcd's member list may be as vague as `localhost`, and
//! lead to an unrelated etcd.

use std::collections::BTreeSet;
use std::time::Duration;

use tamada_dcs::Reset;
use tamada_etcd_proto::ResponseHeader;
use tamada_model::Mono;

/// Conflicting responses in a row before a reset. Each comes over a new connection, so that a load balancer in front of
/// one rebuilt node gets the chance to choose a healthy one.
const CONFIRMATIONS: u32 = 3;

/// The newest cluster ID, term and revision in the accepted responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Seen {
    cluster_id: u64,
    pub raft_term: u64,
    pub revision: i64,
    /// The number of resets so far. Terms and revisions compare only within an epoch.
    pub epoch: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consistency {
    /// The revision cannot be older than any that was seen before the request was sent.
    Linearizable,
    /// The node answers from its local state, which may lag.
    Serializable,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EndpointSource {
    Configured,
    MemberList,
}

#[derive(Clone, Copy, Debug)]
pub struct ResponseContext {
    /// The state when the request was sent. Responses to concurrent requests may arrive in any order.
    pub before: Seen,
    pub consistency: Consistency,
    pub source: EndpointSource,
    /// The number of voting members of the etcd cluster that was in use.
    pub voters: usize,
    pub ttl: Duration,
    pub now: Mono,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Accepted,
    /// Accepted, and it replaces all earlier state. The caller logs the reason as a warning.
    Reset(String),
    Rejected(String),
}

#[derive(Debug, Default)]
pub struct ResponseFilter {
    seen: Seen,
    /// Set by a conflicting linearizable response, cleared by a consistent one.
    conflict: Option<Conflict>,
    reset: Reset,
}

#[derive(Debug)]
struct Conflict {
    since: Mono,
    responses: u32,
    /// Cluster ID and member ID of the nodes that sent them.
    members: BTreeSet<(u64, u64)>,
}

impl ResponseFilter {
    pub fn seen(&self) -> Seen {
        self.seen
    }

    pub fn last_reset(&self) -> Reset {
        self.reset
    }

    /// The number of conflicting responses, as long as more are needed to confirm them.
    pub fn unconfirmed_conflicts(&self) -> Option<u32> {
        self.conflict.as_ref().map(|conflict| conflict.responses).filter(|responses| *responses < CONFIRMATIONS)
    }

    /// Whether a node with this header may lag or serve other data; a linearizable read shows which.
    pub fn is_suspect(&self, header: &ResponseHeader) -> bool {
        contradiction(header, self.seen, Consistency::Linearizable).is_some()
    }

    /// A field of `header` is 0 if it is not known. In the v2 API, the revision is the etcd index.
    pub fn check(&mut self, header: &ResponseHeader, context: ResponseContext) -> Verdict {
        if context.before.epoch != self.seen.epoch {
            return Verdict::Rejected("the request was sent before etcd was restored or replaced".to_owned());
        }
        // Revision and term are compared with those at send time, but the cluster ID always with the current one.
        let before = Seen { cluster_id: self.seen.cluster_id, ..context.before };
        match (contradiction(header, before, context.consistency), context.consistency) {
            (Some(reason), Consistency::Linearizable) => return self.conflicts(header, context, reason),
            (Some(reason), Consistency::Serializable) => return Verdict::Rejected(reason),
            (None, Consistency::Linearizable) => self.conflict = None,
            // A restored node passes this check, which ignores the revision.
            (None, Consistency::Serializable) => {}
        }
        self.advance(header);
        Verdict::Accepted
    }

    fn conflicts(&mut self, header: &ResponseHeader, context: ResponseContext, reason: String) -> Verdict {
        let conflict =
            self.conflict.get_or_insert(Conflict { since: context.now, responses: 0, members: BTreeSet::new() });
        conflict.responses = conflict.responses.saturating_add(1);
        conflict.members.insert((header.cluster_id, header.member_id));
        // A node without an ID may be one of the others under a second address.
        let agrees = |(cluster_id, member_id): &&(u64, u64)| *cluster_id == header.cluster_id && *member_id != 0;
        let agreeing = conflict.members.iter().filter(agrees).count().max(1);
        let by_majority = agreeing > context.voters / 2 && conflict.responses >= CONFIRMATIONS;
        let by_timeout = context.now.since(conflict.since) >= context.ttl;
        if context.source == EndpointSource::MemberList || !(by_majority || by_timeout) {
            return Verdict::Rejected(reason);
        }
        let epoch = self.seen.epoch + 1;
        let old_leases_end = if by_timeout { context.now } else { context.now + context.ttl };
        let reset = Reset { epoch, old_leases_end };
        *self = Self { seen: Seen { epoch, ..Seen::default() }, conflict: None, reset };
        self.advance(header);
        Verdict::Reset(reason)
    }

    fn advance(&mut self, header: &ResponseHeader) {
        if header.cluster_id != 0 {
            self.seen.cluster_id = header.cluster_id;
        }
        self.seen.raft_term = self.seen.raft_term.max(header.raft_term);
        self.seen.revision = self.seen.revision.max(header.revision);
    }
}

/// How the header conflicts with `before`, if it does. A field that is 0 is not set.
fn contradiction(header: &ResponseHeader, before: Seen, consistency: Consistency) -> Option<String> {
    if header.cluster_id != 0 && before.cluster_id != 0 && header.cluster_id != before.cluster_id {
        return Some(format!("it belongs to cluster {:x} and not to {:x}", header.cluster_id, before.cluster_id));
    }
    if header.raft_term != 0 && header.raft_term < before.raft_term {
        return Some(format!("its raft term {} is older than {}", header.raft_term, before.raft_term));
    }
    if consistency == Consistency::Linearizable && header.revision != 0 && header.revision < before.revision {
        return Some(format!("its revision {} is older than {}", header.revision, before.revision));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn header(cluster_id: u64, raft_term: u64, revision: i64) -> ResponseHeader {
        ResponseHeader { cluster_id, member_id: 1, raft_term, revision }
    }

    fn at(seconds: u64) -> Mono {
        Mono::new(Duration::from_secs(seconds))
    }

    fn context_at(filter: &ResponseFilter, seconds: u64) -> ResponseContext {
        let (consistency, source) = (Consistency::Linearizable, EndpointSource::Configured);
        ResponseContext { before: filter.seen(), consistency, source, voters: 3, ttl: TTL, now: at(seconds) }
    }

    fn check_at(filter: &mut ResponseFilter, header: ResponseHeader, seconds: u64) -> Verdict {
        let context = context_at(filter, seconds);
        filter.check(&header, context)
    }

    #[test]
    fn stale_and_foreign_responses_are_rejected() {
        let mut filter = ResponseFilter::default();
        assert_eq!(check_at(&mut filter, header(7, 3, 100), 0), Verdict::Accepted);
        for other in [header(8, 3, 200), header(7, 2, 200), header(7, 3, 99)] {
            assert!(matches!(check_at(&mut filter, other, 1), Verdict::Rejected(_)));
        }
        assert_eq!(check_at(&mut filter, header(7, 4, 100), 2), Verdict::Accepted);
        assert_eq!(filter.seen(), Seen { cluster_id: 7, raft_term: 4, revision: 100, epoch: 0 });
    }

    #[test]
    fn a_serializable_response_may_lag() {
        let mut filter = ResponseFilter::default();
        check_at(&mut filter, header(7, 3, 100), 0);
        let local = ResponseContext { consistency: Consistency::Serializable, ..context_at(&filter, 1) };
        assert_eq!(filter.check(&header(7, 3, 99), local), Verdict::Accepted);
        assert_eq!(filter.seen().revision, 100);
    }

    #[test]
    fn responses_may_arrive_out_of_order() {
        let mut filter = ResponseFilter::default();
        let early = context_at(&filter, 0);
        check_at(&mut filter, header(7, 3, 100), 0);
        assert_eq!(filter.check(&header(7, 3, 99), early), Verdict::Accepted);
        assert_eq!(filter.seen().revision, 100);
    }

    #[test]
    fn new_data_is_accepted_after_a_ttl_without_the_old_data() {
        let mut filter = ResponseFilter::default();
        check_at(&mut filter, header(7, 3, 100), 0);
        assert!(matches!(check_at(&mut filter, header(8, 1, 5), 10), Verdict::Rejected(_)));
        check_at(&mut filter, header(7, 3, 100), 20);
        assert!(matches!(check_at(&mut filter, header(8, 1, 5), 41), Verdict::Rejected(_)));
        assert!(matches!(check_at(&mut filter, header(8, 1, 6), 70), Verdict::Rejected(_)));
        assert!(matches!(check_at(&mut filter, header(8, 1, 7), 71), Verdict::Reset(_)));
        assert_eq!(filter.seen(), Seen { cluster_id: 8, raft_term: 1, revision: 7, epoch: 1 });
        assert!(matches!(check_at(&mut filter, header(7, 3, 101), 72), Verdict::Rejected(_)));
    }

    #[test]
    fn a_status_response_of_a_restored_node_does_not_restart_the_timeout() {
        let mut filter = ResponseFilter::default();
        check_at(&mut filter, header(7, 2, 100), 0);
        check_at(&mut filter, header(7, 2, 19), 1);
        let local = ResponseContext { consistency: Consistency::Serializable, ..context_at(&filter, 20) };
        assert_eq!(filter.check(&header(7, 2, 19), local), Verdict::Accepted);
        assert!(matches!(check_at(&mut filter, header(7, 2, 19), 31), Verdict::Reset(_)));
        assert_eq!(filter.last_reset(), Reset { epoch: 1, old_leases_end: at(31) });
    }

    #[test]
    fn a_majority_of_restored_members_is_accepted_at_once_and_a_minority_is_not() {
        let mut filter = ResponseFilter::default();
        check_at(&mut filter, header(7, 2, 100), 0);
        let in_flight = context_at(&filter, 1);
        for _ in 0..10 {
            assert!(matches!(check_at(&mut filter, header(7, 2, 19), 1), Verdict::Rejected(_)));
        }
        let unidentified = ResponseHeader { member_id: 0, ..header(7, 2, 19) };
        assert!(matches!(check_at(&mut filter, unidentified, 1), Verdict::Rejected(_)));
        let second = ResponseHeader { member_id: 2, ..header(7, 2, 19) };
        assert!(matches!(check_at(&mut filter, second, 2), Verdict::Reset(_)));
        assert_eq!(filter.last_reset(), Reset { epoch: 1, old_leases_end: at(32) });
        assert!(matches!(filter.check(&header(7, 2, 101), in_flight), Verdict::Rejected(_)));
        assert_eq!(filter.seen().revision, 19);
    }

    #[test]
    fn an_endpoint_from_the_member_list_cannot_cause_a_reset() {
        let mut filter = ResponseFilter::default();
        check_at(&mut filter, header(7, 3, 100), 0);
        for seconds in [1, 1000] {
            let learned = ResponseContext { source: EndpointSource::MemberList, ..context_at(&filter, seconds) };
            assert!(matches!(filter.check(&header(8, 1, 5), learned), Verdict::Rejected(_)));
        }
    }
}
