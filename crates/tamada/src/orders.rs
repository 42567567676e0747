//! Operators' writes to the store: the configuration and the failover request (rest-api.md 6, 8). They need no decision;
//! the agent sees them like anybody else's.

use std::time::Duration;

use serde_json::Value;
use tamada_config::dynamic::{Resolved, review_change};
use tamada_dcs::{Freshness, Store, Written};
use tamada_model::{Document, FailoverRequest, Reply, Request, Stamped, document};

/// `None`: this is for the agent. `dcs` is the name of the DCS in use.
pub async fn write(store: &dyn Store, dcs: &str, request: &Request, within: Duration) -> Option<Reply> {
    Some(match request {
        Request::SetFailover(wish) => set_failover(store, wish, within).await,
        Request::ClearFailover => clear_failover(store, within).await,
        Request::PatchConfig(patch) => patch_config(store, dcs, patch, within).await,
        Request::PutConfig(config) => put_config(store, dcs, config, within).await,
        Request::Restart(_)
        | Request::ScheduleRestart(..)
        | Request::CancelScheduledRestart
        | Request::Reinitialize(_)
        | Request::Reload
        | Request::Failsafe(_) => return None,
    })
}

fn is_done(written: &Written) -> bool {
    match written {
        Written::Done(_) => true,
        Written::Beaten | Written::Unclear(_) | Written::Failed(_) => false,
    }
}

async fn set_failover(store: &dyn Store, wish: &FailoverRequest, within: Duration) -> Reply {
    match is_done(&store.set_failover(wish, None, within).await) {
        true => Reply::text(200, "written"),
        false => Reply::text(503, "failed to write failover key into DCS"),
    }
}

async fn clear_failover(store: &dyn Store, within: Duration) -> Reply {
    let Ok(cluster) = store.read(Freshness::Linearizable, within).await else {
        return Reply::page(503);
    };
    let scheduled = cluster.failover.filter(|request| request.value.scheduled_at.is_some());
    let Some(request) = scheduled else {
        return Reply::text(404, "no switchover is scheduled");
    };
    match is_done(&store.set_failover(&FailoverRequest::default(), Some(&request.stamp), within).await) {
        true => Reply::text(200, "scheduled switchover deleted"),
        false => Reply::page(409),
    }
}

async fn current_config(store: &dyn Store, within: Duration) -> Option<Stamped<Document>> {
    let config = store.read(Freshness::Linearizable, within).await.ok()?.config?;
    Some(Stamped { stamp: config.stamp, value: (*config.value).clone() })
}

async fn patch_config(store: &dyn Store, dcs: &str, patch: &Document, within: Duration) -> Reply {
    let Some(Stamped { stamp, value: before }) = current_config(store, within).await else {
        return Reply::page(503);
    };
    let mut after = before.clone();
    document::patch(&mut after, patch);
    let Resolved { to_store, warnings, .. } = review_change(&before, &after, dcs);
    if to_store != before && !is_done(&store.set_config(&to_store, Some(&stamp), within).await) {
        return Reply::page(409);
    }
    Reply { warnings, ..Reply::json(200, Value::Object(to_store)) }
}

async fn put_config(store: &dyn Store, dcs: &str, config: &Document, within: Duration) -> Reply {
    let current = current_config(store, within).await;
    let before = current.as_ref().map(|current| current.value.clone()).unwrap_or_default();
    let Resolved { to_store, warnings, .. } = review_change(&before, config, dcs);
    let wanted = Value::Object(to_store.clone());
    let same = current.as_ref().is_some_and(|current| document::same(&Value::Object(current.value.clone()), &wanted));
    // Over what was read and nothing else: a write that a node of the store carries out late must not undo newer ones.
    let judged = current.map(|current| current.stamp);
    if !same && !is_done(&store.set_config(&to_store, judged.as_ref(), within).await) {
        return Reply::page(502);
    }
    Reply { warnings, ..Reply::json(200, wanted) }
}
