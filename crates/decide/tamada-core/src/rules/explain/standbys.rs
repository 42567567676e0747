//! Explains why a healthy leader lacks a synchronous standby, or does not use one that is connected.

use tamada_model::{Code, CrossSite, MemberName};

use crate::types::state::standby_progress::Progress;
use crate::types::view::View;

use super::standstill::RECONNECT_TIME;
use super::{Text, ask, members_to_start, why};

/// Judges by the connections, because strict mode keeps the last standby in `/sync` after it has gone.
pub(super) fn missing(view: &View<'_>) -> Option<(Code, Text)> {
    let lasted = view.now.mono.since(view.state.postgres.lacks_standbys_since?);
    let names = &view.live().filter(|_| lasted >= RECONNECT_TIME)?.synchronous.names;
    let cause = match names.names.is_empty() {
        true => "commits wait, because there is no synchronous standby".to_owned(),
        false => format!("too few synchronous standbys stream; commits wait for {names}"),
    };
    let otherwise = match view.settings.synchronous_mode_strict {
        true => format!(
            "; or accept commits that only this member has: {} -s synchronous_mode_strict=false",
            view.me.ctl().command("edit-config")
        ),
        false => String::new(),
    };
    let place = match (view.settings.synchronous_cross_site, &view.me.site) {
        (CrossSite::LocalOnly, Some(site)) => {
            format!(" in site {site}, as synchronous_cross_site requires, or set it to prefer_local")
        }
        (CrossSite::RemoteOnly, Some(site)) => {
            format!(" outside site {site}, as synchronous_cross_site requires, or set it to prefer_remote")
        }
        (_, _) => String::new(),
    };
    let absent = members_to_start(view).map(|absent| format!("start {absent}, or repair"));
    let verb = absent.as_deref().unwrap_or("start or repair");
    let hint = format!("{verb} a standby{place} (tamadactl why {}){otherwise}", view.me.scope);
    Some((Code::StandbyStalled, why(cause).hint(hint).lasted(lasted)))
}

pub(super) fn stalled(view: &View<'_>) -> Option<(Code, Text)> {
    let (live, cluster) = (view.live()?, view.cluster()?);
    let describe = |name: &MemberName| {
        let progress = view.state.sync.progress.of(name);
        let sender = live.replication.iter().find(|sender| name.is_application(&sender.application_name))?;
        let at = format!("at {} of {}", live.synchronous.confirmed_by(sender)?, live.wal_position());
        Some(match progress {
            Progress::Confirming => return None,
            Progress::Stalled { since } => {
                format!("{name} has confirmed no WAL for {:.1} s ({at})", view.now.mono.since(since).as_secs_f64())
            }
            Progress::CatchingUp => format!("{name} is catching up after a stall ({at})"),
            Progress::OnProbation { until } => format!(
                "{name} has stalled repeatedly, and must keep confirming WAL for another {:.1} s",
                view.now.mono.until(until).as_secs_f64()
            ),
        })
    };
    let members = cluster.members.iter().filter(|(_, member)| !member.tags.nosync());
    let (names, causes): (Vec<_>, Vec<_>) = members.filter_map(|(name, _)| Some((name, describe(name)?))).unzip();
    let first = names.first()?;
    let consequence = match live.synchronous.names.holds_commits() {
        true => format!("commits wait for {}", live.synchronous.names),
        false => "commits wait for no standby, and no other member can take over automatically".to_owned(),
    };
    let hint = format!("check the disk of {first} and the network between the two: {}", ask(first, view));
    let since = match view.state.sync.progress.of(first) {
        Progress::Stalled { since } => since,
        Progress::Confirming | Progress::CatchingUp | Progress::OnProbation { .. } => view.now.mono,
    };
    let text = why(format!("{}; {consequence}", causes.join("; "))).hint(hint);
    Some((Code::StandbyStalled, text.lasted(view.now.mono.since(since))))
}
