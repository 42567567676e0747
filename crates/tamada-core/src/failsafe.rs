//! Leading on while the store is away, by consent of everybody who could take the lock (ha-loop.md 17).
//!
//! 1. a leads. The store is gone for all, and a's lease runs out. Nobody else can lead either: there is no lock to take.
//! 2. a stops its primary, and for as long as the store is away nobody can write.
//!
//! Or only a cannot reach the store, and b is about to take the lock. a cannot know which it is. Therefore it asks: whoever
//! agrees takes no lock for a ttl, and if all who may take it have agreed, a leads on for a lock's time. It counts from
//! before it asked, they from when they heard it: theirs always ends later, whatever time the messages take.
//!
//! Who may take the lock is in the store's key `/failsafe`, which only the leader writes. Who joins while the leader is
//! away is not in it, and has to wait (17.11). `docs/safety.md` has the whole argument.

mod voters;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use voters::Voters;

use tamada_model::{
    Cluster, FailsafeRequest, FailsafeResponse, KeyVersion, Lsn, Member, MemberName, Mono, PeerResponse, Role, State,
    Status, Versioned,
};

use crate::decision::{Fact, Ineligible};
use crate::lease::{Grantor, LeaseState};
use crate::plant::{Plant, is_planted};
use crate::race::Candidacy;
use crate::situation::ActiveJob;
use crate::switchover::predates_lock_loss;
use crate::{HeldLease, View, race, slots};

/// Whom a leader without the store asks, what, and for how long an answer is worth waiting for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeQuery {
    pub claim: FailsafeRequest,
    /// With their `api_url`s.
    pub members: BTreeMap<MemberName, String>,
    pub timeout: Duration,
    pub asked_at: Mono,
}

/// What came of it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailsafeAcks {
    pub query: FailsafeQuery,
    pub answers: BTreeMap<MemberName, FailsafeResponse>,
}

impl FailsafeAcks {
    /// Who does not agree, or says nothing.
    pub fn refusal(&self) -> Option<(&MemberName, &str)> {
        self.query.members.keys().find_map(|name| match self.answers.get(name) {
            Some(FailsafeResponse::Accepted { .. }) => None,
            Some(FailsafeResponse::Refused { reason } | FailsafeResponse::Contested { reason }) => {
                Some((name, reason.as_str()))
            }
            None => Some((name, "no answer")),
        })
    }

    /// 17.4: for as long as a lock lasts, from when we asked.
    pub fn lease(&self) -> Option<HeldLease> {
        let ttl = self.query.claim.ttl?;
        let lease = HeldLease { by: Grantor::Members, ..HeldLease::from_dcs(self.query.asked_at, ttl) };
        (self.refusal().is_none() || is_planted(Plant::RefusalSaved)).then_some(lease)
    }
}

/// Everybody who may take the lock when it is free, as the leader knows them.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct FailsafeMembers {
    known: BTreeMap<MemberName, FailsafeMember>,
    /// The key was there when the store was last read, and named us: nobody else takes the lock than who is in it.
    in_force: bool,
}

#[derive(Clone, PartialEq, Debug)]
struct FailsafeMember {
    api_url: String,
    /// When its member key was last there, or could not be looked for.
    seen: Mono,
}

impl FailsafeMembers {
    /// 1. The store is away, longer than a lease; all member keys run out. It is back; a takes its lock, finds nobody, and
    ///    writes that only a may lead.
    /// 2. a is lost. b and c are back, and may not lead.
    ///
    /// Therefore whose key is missing stays in for a ttl in which the store could be read; and is asked for another one, in
    /// which what we wrote before may still arrive. (The original drops it at once.)
    pub fn learn(&mut self, cluster: &Cluster, me: &MemberName, ttl: Duration, was_unread: bool, now: Mono) {
        if was_unread {
            self.known.values_mut().for_each(|entry| entry.seen = now);
        }
        let in_key = cluster.failsafe.iter().flatten();
        for (name, api_url) in in_key.clone() {
            self.known.entry(name.clone()).or_insert_with(|| FailsafeMember { api_url: api_url.clone(), seen: now });
        }
        for (name, member) in &cluster.members {
            let Some(api_url) = &member.api_url else { continue };
            match self.known.get_mut(name) {
                Some(entry) if entry.api_url == *api_url => entry.seen = now,
                Some(_) | None => {
                    self.known.insert(name.clone(), FailsafeMember { api_url: api_url.clone(), seen: now });
                }
            }
        }
        self.in_force = in_key.clone().any(|(name, _)| name == me);
        let is_in_key = |name: &MemberName| in_key.clone().any(|(other, _)| other == name);
        let long = 2 * ttl;
        self.known.retain(|name, entry| now.since(entry.seen) < long || is_in_key(name));
    }

    /// What belongs into the key (9.5).
    pub fn to_write(&self, view: &View<'_>) -> BTreeMap<MemberName, String> {
        let there = |entry: &FailsafeMember| view.now.mono.since(entry.seen) < view.settings.ttl;
        let there = self.known.iter().filter(|(_, entry)| there(entry));
        let mut members: BTreeMap<_, _> = there.map(|(name, entry)| (name.clone(), entry.api_url.clone())).collect();
        members.insert(view.me.name.clone(), view.me.api_url.clone());
        members
    }

    fn others(&self, me: &MemberName) -> BTreeMap<MemberName, String> {
        let others = self.known.iter().filter(|(name, _)| *name != me);
        others.map(|(name, entry)| (name.clone(), entry.api_url.clone())).collect()
    }
}

/// To be asked by a primary whose right to lead is due and that cannot renew it at the store. Only a right that runs can
/// be prolonged: what was refused (17.6), or has ended, may be another's by now.
pub fn query(view: &View<'_>, busy: Option<&ActiveJob<'_>>) -> Option<Fact> {
    let lease = view.state.lease?;
    let is_demoting = view.state.demotion.is_some() || view.state.shutting_down || view.state.bootstrap.is_some();
    let wanted = view.settings.failsafe_mode.is_on() && !view.settings.pause && view.state.electors.in_force;
    let makes_primary = busy.is_some_and(|work| work.makes_primary(view));
    let leads = view.is_primary() || view.is_promoting() || makes_primary;
    if is_demoting || !wanted || !leads || view.observed.gathered.failsafe_acks.is_some() {
        return None;
    }
    let claim = FailsafeRequest {
        name: view.me.name.clone(),
        conn_url: view.me.conn_url.clone(),
        api_url: view.me.api_url.clone(),
        slots: slots::positions(view),
        ttl: Some(view.settings.lock_ttl()),
    };
    let members = view.state.electors.others(&view.me.name);
    let timeout = query_timeout(view, lease)?;
    Some(Fact::Failsafe(Box::new(FailsafeQuery { claim, members, timeout, asked_at: view.now.mono })))
}

/// Half of the time that is left, so that who was missed can be asked once more; the original waits for two seconds,
/// whatever the lease. When it is time to stop, one short question may still save the primary.
fn query_timeout(view: &View<'_>, lease: HeldLease) -> Option<Duration> {
    let timeout = match lease.state(view.now.mono) {
        LeaseState::Held | LeaseState::Expired => return None,
        LeaseState::Due => view.now.mono.until(lease.demote_at()) / 2,
        LeaseState::Ending => lease.last_failsafe_timeout(view.now.mono),
    };
    Some(timeout.min(Duration::from_secs(2))).filter(|timeout| *timeout >= MIN_QUERY_TIMEOUT)
}

/// Members near by answer within a few milliseconds.
const MIN_QUERY_TIMEOUT: Duration = Duration::from_millis(20);

/// What we have promised to a primary without the store.
#[derive(Clone, PartialEq, Debug)]
pub struct FailsafeGrant {
    pub to: FailsafeRequest,
    pub given_at: Mono,
    pub until: Mono,
    /// What the leader had published when the store was last read after that, and whether that was news.
    pub published: Option<(Status, bool)>,
}

impl FailsafeGrant {
    pub fn new(to: FailsafeRequest, own_ttl: Duration, now: Mono) -> Self {
        // Whose ttl was changed while the other could not hear of it?
        let ttl = to.ttl.map_or(own_ttl, |ttl| ttl.max(own_ttl));
        Self { to, given_at: now, until: now + ttl, published: None }
    }

    /// 1. The store is back, and a has its lock again. Ten seconds later a switchover to b is asked for.
    /// 2. b is still bound by what it has promised, and nobody writes.
    ///
    /// Therefore the promise ends, which is what `true` says, when a is seen to have reached the store since: from then on the
    /// lock speaks for itself. Only its holder publishes anything. The first news may have been held up since before the outage; for the second, a
    /// renewal was answered after it, and the store counts a whole ttl from there.
    pub fn learn_published(&mut self, cluster: &Cluster, asked_at: Mono) -> bool {
        if asked_at <= self.given_at {
            return false;
        }
        let (before, changed_before) = self.published.take().unwrap_or_else(|| (cluster.status.clone(), false));
        let has_changed = before != cluster.status;
        self.published = Some((cluster.status.clone(), changed_before || has_changed));
        changed_before && has_changed
    }

    /// 17.8, 17.9: the cluster as if it had the lock. Its member key may have run out with the lock.
    pub fn as_leader_of(&self, cluster: &Cluster, before: Option<&Cluster>) -> Cluster {
        let name = &self.to.name;
        let known = cluster.member(name).or_else(|| before.and_then(|before| before.member(name)));
        let leader = Member {
            conn_url: Some(self.to.conn_url.clone()),
            api_url: Some(self.to.api_url.clone()),
            role: Some(Role::Primary),
            state: Some(State::Running.text().to_owned()),
            ..known.cloned().unwrap_or_default()
        };
        let mut sync_leader = Cluster {
            leader: Some(Versioned { version: KeyVersion::new("failsafe"), value: name.clone() }),
            ..cluster.clone()
        };
        sync_leader.members.insert(name.clone(), Arc::new(leader));
        if let Some(slots) = &self.to.slots {
            sync_leader.status.slots.clone_from(slots);
            // It tells of now; the store may show a time before its promotion.
            sync_leader.status.timeline = None;
            set_cascading_positions(&mut sync_leader, |name| slots.get(&name.slot_name()).copied());
        }
        sync_leader
    }
}

/// The cluster as it was, with what the others have told since of their WAL: for keeping the slots of those who cascade.
pub fn with_acked_positions(cluster: &Cluster, acks: &FailsafeAcks) -> Cluster {
    let mut cluster = cluster.clone();
    set_cascading_positions(&mut cluster, |name| match acks.answers.get(name) {
        Some(FailsafeResponse::Accepted { position }) => *position,
        Some(FailsafeResponse::Refused { .. } | FailsafeResponse::Contested { .. }) | None => None,
    });
    cluster
}

fn set_cascading_positions(cluster: &mut Cluster, position: impl Fn(&MemberName) -> Option<Lsn>) {
    for (name, member) in &mut cluster.members {
        let reported = position(name).filter(|_| member.tags.replicatefrom().is_some());
        if let Some(reported) = reported {
            Arc::make_mut(member).xlog_location = Some(reported);
        }
    }
}

/// Somebody may lead without the store, and whoever wants to lead, named or not, has to hear more.
///
/// 1. b leads on without the store; c lets it, and a has joined since. An operator has asked for a switchover from b to c.
/// 2. c may not lead. a takes its place, and leaves b aside, as one does with the old leader of a switchover.
///
/// Therefore a request changes nothing in this, unless it is a manual failover to us, made while nobody had the lock. (Found
/// by the simulator, seeds 7007160749 and 9700172609.)
pub fn check_failsafe_leader(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let request = cluster.failover.as_ref().map(|request| &request.value);
    let named = request.filter(|request| request.candidate.as_ref() == Some(&view.me.name));
    let is_override = named.is_some_and(|request| request.leader.is_none()) && !predates_lock_loss(view, cluster);
    check_earlier_grant(view, cluster)
        .or_else(|| if is_override { None } else { check_unlisted(view, cluster) })
        .or_else(|| named.and_then(|_| check_named_candidate(view, cluster)))
}

/// 1. a leads on without the store; b has let it (17.7). b's agent is killed, and started again.
/// 2. b reads the store: nobody has the lock. It remembers nothing.
/// 3. It takes the lock, and there are two primaries.
///
/// Therefore a new agent takes no lock for a ttl, unless everybody who may lead is heard, and does not.
fn check_earlier_grant(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let seconds_left = earlier_grant_time_left(view, cluster)?.as_secs_f64().ceil() as u64;
    unless_all(does_not_lead, view, cluster, |unconfirmed| Ineligible::MayHaveAckedFailsafe {
        unreachable: unconfirmed,
        seconds_left,
    })
}

/// 17.11: who joined, or came back, while the leader could not write that down was not asked whether it may lead on.
///
/// 1. b is cut off from the store for longer than a ttl, and a takes it out of the key.
/// 2. b is back; a loses its disk before it can write b's name.
/// 3. Nobody may lead.
///
/// Therefore b may, if everybody in the key is heard, and does not lead. (In the original it may not.)
fn check_unlisted(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    let is_missing = is_unlisted(view, cluster, &view.me.name);
    is_missing
        .then(|| {
            unless_all(does_not_lead, view, cluster, |unconfirmed| Ineligible::NotInFailsafe {
                unreachable: unconfirmed,
            })
        })
        .flatten()
}

/// The same for whom an operator names in a manual failover. Then silence is no obstacle: whoever is silent may be why
/// somebody is named. But one that is heard to lead, or to be let on by another, goes on leading (found by the simulator,
/// seed 2199023297179). That other need not be in the key: a leader also asks whom it has not come to write there (seed
/// 1109362520456).
fn check_named_candidate(view: &View<'_>, cluster: &Cluster) -> Option<Candidacy> {
    if !is_unlisted(view, cluster, &view.me.name) && !is_quorum_failsafe(cluster) {
        return None;
    }
    let alive = |who| Ineligible::PrimaryAlive { member: who };
    unless_all(not_known_to_lead, view, cluster, alive).or_else(|| {
        let grants_failsafe =
            |answer: &PeerResponse| matches!(answer, PeerResponse::Answered(status) if status.failsafe_active);
        let (who, _) = view.observed.gathered.peers.as_ref()?.iter().find(|(_, answer)| grants_failsafe(answer))?;
        Some(Candidacy::ineligible(Ineligible::PeerAckedFailsafe { member: who.clone() }))
    })
}

/// The key does not name it: whoever leads without the store did not ask it.
pub fn is_unlisted(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let is_missing = |members: &BTreeMap<_, _>| !members.is_empty() && !members.contains_key(name);
    view.settings.failsafe_mode.is_on() && cluster.failsafe.as_ref().is_some_and(is_missing)
}

fn unless_all(
    is_harmless: impl Fn(Option<&PeerResponse>) -> bool,
    view: &View<'_>,
    cluster: &Cluster,
    ineligible: impl FnOnce(MemberName) -> Ineligible,
) -> Option<Candidacy> {
    let questions = race::peer_queries(view, cluster, &race::members_to_ask(view, cluster, None));
    let Some(answers) = &view.observed.gathered.peers else {
        return (!questions.is_empty()).then_some(Candidacy::Ask(Fact::Peers(questions)));
    };
    let is_asked = |name: &MemberName| questions.iter().any(|question| question.name == *name);
    let unconfirmed =
        failsafe_members(view, cluster).find(|name| is_asked(name) && !is_harmless(answers.get(*name)))?;
    Some(Candidacy::ineligible(ineligible(unconfirmed.clone())))
}

/// Whoever could lead on by consent of the voters is heard, and does not.
pub fn former_leader_is_inactive(answers: &BTreeMap<MemberName, PeerResponse>, cluster: &Cluster) -> bool {
    let sync_leader = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref());
    let answer = sync_leader.and_then(|leader| answers.get(leader));
    let is_active = matches!(answer, Some(PeerResponse::Answered(status)) if status.may_have_acked_failsafe());
    does_not_lead(answer) && !is_active
}

/// 1. b leads on without the store, because a lets it. The mode is switched off, and b cannot read that.
/// 2. a's agent begins anew, and remembers nothing. By the configuration nobody leads without the store: it takes the lock.
///
/// Therefore who has just begun goes by the key as well, as long as the leader has not emptied it; for a ttl only, because the
/// original never does. (Found by the simulator, seed 36293627821008.)
fn has_failsafe_key(cluster: &Cluster) -> bool {
    cluster.failsafe.as_ref().is_some_and(|members| !members.is_empty())
}

/// Everybody who is there keeps its promises when it is asked for its vote.
pub fn all_support_quorum_failsafe(cluster: &Cluster) -> bool {
    cluster.members.values().all(|member| member.binds_its_vote)
}

/// Whoever lets another lead without the store gives no vote, whatever the configuration says.
pub fn is_quorum_failsafe(cluster: &Cluster) -> bool {
    cluster.sync.as_ref().is_some_and(|sync| sync.value.binds_voters)
}

/// 1. b was elected, and asked for the lock; the request is held up. a takes its lock back, and loses the store again.
/// 2. c lets a lead on. a's lock runs out, and then the request arrives: the lock names b.
///
/// Therefore b leads only if it has just been elected, where votes may be bound.
///
/// 1. b asks for the free lock. A node of etcd freezes with the request; by another one a was first.
/// 2. a leads, writes, and is lost. The node wakes and carries out what it finds: the lock names b, which may lack all that.
///
/// Therefore b leads only if it has just been elected, also where another has led since it asked.
pub fn is_unelected(view: &View<'_>, cluster: &Cluster) -> bool {
    let sync_leader = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref());
    let may_be_late = view.state.another_has_led || is_quorum_failsafe(cluster) && sync_leader != Some(&view.me.name);
    may_be_late && !view.state.won_race
}

fn not_known_to_lead(answer: Option<&PeerResponse>) -> bool {
    match answer {
        Some(PeerResponse::Answered(status)) => status.in_recovery && !status.may_have_acked_failsafe(),
        Some(PeerResponse::Unreachable { .. } | PeerResponse::Starting | PeerResponse::WithoutWal { .. }) | None => {
            true
        }
    }
}

fn does_not_lead(answer: Option<&PeerResponse>) -> bool {
    match answer {
        Some(PeerResponse::Answered(status)) => status.in_recovery,
        Some(PeerResponse::WithoutWal { role, .. }) => role.is_some_and(|role| !role.is_primary()),
        Some(PeerResponse::Unreachable { .. } | PeerResponse::Starting) | None => false,
    }
}

/// One of those whom the key names may lead on without the store: the mode is on, or was a moment ago.
pub fn failsafe_may_be_active(view: &View<'_>, cluster: &Cluster) -> bool {
    view.settings.failsafe_mode.is_on() || earlier_grant_time_left(view, cluster).is_some()
}

/// How long a promise of our predecessor may still run.
fn earlier_grant_time_left(view: &View<'_>, cluster: &Cluster) -> Option<Duration> {
    let left = view.now.mono.until(view.state.promised_before_us?);
    let matters = view.settings.failsafe_mode.is_on() || has_failsafe_key(cluster) || is_quorum_failsafe(cluster);
    Some(left).filter(|left| matters && !left.is_zero() && !is_planted(Plant::PromiseBroken))
}

/// Its answer decides whether we may lead at all.
pub fn must_respond(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    let matters = earlier_grant_time_left(view, cluster).is_some() || is_unlisted(view, cluster, &view.me.name);
    matters && failsafe_members(view, cluster).any(|entry| entry == name)
}

/// Everybody else who may take the lock.
fn failsafe_members<'v>(view: &View<'v>, cluster: &'v Cluster) -> impl Iterator<Item = &'v MemberName> + use<'v> {
    let me = &view.me.name;
    cluster.failsafe.iter().flat_map(BTreeMap::keys).filter(move |name| *name != me)
}
