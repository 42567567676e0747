//! The `show:` line of a text case, which asks about the members' data or a handover instead of a decision.

use tamada_model::{Cluster, NoWayBack, PitrRequest, UpgradeRequest};

use super::render::names;
use super::tokens::Tokens;
use crate::rules::data;
use crate::rules::synchronous::first_standby::handover;
use crate::types::view::View;
use crate::{next_pitr, next_upgrade};

/// `data`, `handover`, `plan for a`, `abort`, `abort to b`, `rollback` or `finalize`.
pub fn answer(query: &str, view: &View<'_>, cluster: &Cluster) -> String {
    let mut tokens = Tokens::new(query);
    let upgrade = |request| {
        let next = next_upgrade(&request, cluster, view.settings, view.now.wall);
        next.map_or_else(|why| why.to_string(), |upgrade| upgrade.phase.text().into())
    };
    if tokens.eat("data") {
        let end = data::stopped_at(view).filter(|_| !view.is_running() && cluster.active_pitr().is_some());
        let end = end.map(|end| format!(", ends on tl {} {}", end.timeline, end.lsn));
        format!("{}{}", data::state(view, cluster).text(), end.unwrap_or_default())
    } else if tokens.eat("handover") {
        handover(view).map_or("none".into(), |it| format!("from {}, complete: {}", it.from, it.is_complete))
    } else if tokens.eat("plan for") {
        let electable = cluster.electable_after_restore_of(&tokens.member(), view.settings);
        electable.map_or_else(|why: NoWayBack| why.to_string(), |members| format!("back to {}", names(members.iter())))
    } else if tokens.eat("abort") {
        let request = PitrRequest::Abort { id: 1, member: tokens.eat("to").then(|| tokens.member()) };
        next_pitr(&request, cluster, view.settings).map_or_else(|why| why.to_string(), |pitr| pitr.phase.text().into())
    } else if tokens.eat("rollback") {
        upgrade(UpgradeRequest::Rollback { id: 1 })
    } else if tokens.eat("finalize") {
        upgrade(UpgradeRequest::Finalize { id: 1 })
    } else {
        tokens.unexpected()
    }
}
