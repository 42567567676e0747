//! Applies `synchronous_cross_site` to the candidates and, in strict mode, to the standbys in the key.
//!
//! The parameter is derived from the key before a promotion and while there is no candidate. The former leader's remote
//! standbys may be its successor's local ones, which must not confirm a commit under `remote_only`.

use tamada_model::{Cluster, MemberName, SyncMethod, SyncNames};

use crate::rules::{switchback, switchover};
use crate::types::decision::Note;
use crate::types::view::View;

use super::candidates::{self, Candidate};
use super::quorum::Names;
use super::{SyncStep, SyncView, listed};

pub(super) fn allows(view: &View<'_>, cluster: &Cluster, standby: &MemberName) -> bool {
    view.settings.synchronous_cross_site.allows(view.me.site.as_ref(), cluster.site_of(standby))
}

/// A switchover in synchronous mode goes only to a member in `/sync`.
pub fn is_listed(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    super::active(view.settings, cluster).is_none_or(|sync| sync.lists(name))
}

/// A switchback or a switchover is about to make this member the leader, so it may be synchronous in any site.
pub(super) fn is_successor(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    is_requested(view, cluster, name) || switchback::due_target(view, cluster) == Some(name)
}

/// In pause a scheduled request is neither handled nor dropped.
fn is_requested(view: &View<'_>, cluster: &Cluster, name: &MemberName) -> bool {
    cluster.failover.as_ref().map(|request| &request.value).is_some_and(|request| {
        cluster.adds_to_sync(view.settings.synchronous_cross_site, request, name)
            && switchover::is_imminent(view, request)
            && !(view.settings.pause && request.scheduled_at.is_some())
    })
}

/// The standby that a switchover request needs in `/sync`. Commits will wait for it, so one that is too far behind to
/// take over is left out.
fn requested<'c, 'a>(view: &View<'_>, cluster: &Cluster, all: &'c [Candidate<'a>]) -> Option<&'c Candidate<'a>> {
    let (position, most) = (view.live()?.wal_position(), view.settings.maximum_lag_on_failover);
    let wanted = all.iter().filter(|it| is_requested(view, cluster, it.name) && position - it.lsn <= most);
    wanted.min_by_key(|it| !is_listed(view, cluster, it.name))
}

/// The member that a switchover waits for, because it is not in `/sync` yet.
pub fn awaited<'a>(view: &View<'a>, cluster: &'a Cluster) -> Option<&'a MemberName> {
    let name = requested(view, cluster, &candidates::of(view, cluster))?.name;
    (!is_listed(view, cluster, name)).then_some(name)
}

/// The candidates to use, and how many of them a commit waits for. A `nofailover` member comes last in any site,
/// because it cannot take over.
///
/// The leader's successor must be synchronous wherever it is. It is added to the count, so it replaces no other.
pub(super) fn select<'a>(view: &View<'_>, cluster: &Cluster, all: Vec<Candidate<'a>>) -> (Vec<Candidate<'a>>, usize) {
    let (mode, count) = (view.settings.synchronous_cross_site, view.settings.synchronous_node_count as usize);
    let preferred = switchback::due_target(view, cluster).and_then(|name| all.iter().find(|it| it.name == name));
    let target = requested(view, cluster, &all).or(preferred).cloned();
    let (mut last, mut chosen): (Vec<_>, Vec<_>) = all.into_iter().partition(|candidate| candidate.nofailover);
    let own = view.me.site.as_ref();
    mode.select(own, count, &mut chosen, |candidate| cluster.site_of(candidate.name));
    mode.select(own, count.saturating_sub(chosen.len()), &mut last, |candidate| cluster.site_of(candidate.name));
    chosen.append(&mut last);
    let must_block = chosen.is_empty() && view.settings.synchronous_mode_strict;
    match target.filter(|target| !must_block && chosen.iter().take(count).all(|other| other.name != target.name)) {
        Some(target) => (chosen.into_iter().take(count).chain([target]).collect(), count + 1),
        None => (chosen, count),
    }
}

/// A parameter that waits for `count` of the key's standbys. Strict mode leaves out the excluded ones if enough remain.
/// That keeps the overlap with the key, and they stay electable.
pub(super) fn parameter(view: &View<'_>, cluster: &Cluster, way: SyncMethod, count: usize, names: Names) -> SyncNames {
    let allowed: Names = names.iter().filter(|name| allows(view, cluster, name)).cloned().collect();
    let narrows = view.settings.synchronous_mode_strict && allowed.len() >= count;
    SyncNames::new(way, count, if narrows { allowed } else { names })
}

impl SyncView<'_> {
    /// If too few remain for a [`parameter`] with `count`, the excluded standbys leave the key. The quorum stays, so
    /// every set that can elect by the new key could elect by the old one.
    pub(super) fn without_excluded_sites(&self, count: usize) -> Option<SyncStep> {
        let settings = self.view.settings;
        if !settings.synchronous_mode_strict || self.key.leader.as_ref() != Some(&self.view.me.name) {
            return None;
        }
        let (kept, excluded): (Names, Names) =
            self.key.standbys.iter().cloned().partition(|name| allows(self.view, self.cluster, name));
        if excluded.is_empty() || kept.len() >= count.max(1) {
            return None;
        }
        let mode = settings.synchronous_cross_site.text();
        let text = format!("Removing [{}] from /sync: synchronous_cross_site is {mode}", listed(&excluded));
        let quorum = self.key.quorum as usize;
        let (quorum, kept) = if quorum < kept.len() { (quorum, kept) } else { (0, Names::new()) };
        Some(self.key(quorum, kept, Note::info(text)))
    }
}
