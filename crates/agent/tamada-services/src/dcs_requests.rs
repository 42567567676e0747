//! REST requests that only write to the DCS: changes of `/config` and `/failover`. The core sees the result in its next
//! HA cycle, like a write by any other client.

use std::time::Duration;

use serde_json::Value;
use tamada_config::dynamic::{PROTECTIONS, Resolved, in_force, review_change};
use tamada_dcs::{Dcs, WriteResult};
use tamada_diagnose::Unfenced;
use tamada_model::{Document, FailoverRequest, Reply, Request, Versioned, document};
use tamada_wire::rest::ClusterMode;

/// `None` for a request that the core has to handle. `dcs` is the name of the DCS in use, `group` the Citus group.
pub async fn write(
    store: &dyn Dcs,
    dcs: &str,
    group: Option<i64>,
    request: &Request,
    timeout: Duration,
) -> Option<Reply> {
    Some(match request {
        Request::SetFailover(request) => {
            let written = store.set_failover(request, None, timeout).await;
            failure(written, Reply::page(503)).unwrap_or(Reply::text(200, "written"))
        }
        Request::ClearFailover => clear_failover(store, timeout).await,
        Request::PatchConfig(patch) => patch_config(store, dcs, group, patch, timeout).await,
        Request::PutConfig(config) => put_config(store, dcs, group, config, timeout).await,
        Request::Restart(_)
        | Request::ScheduleRestart(..)
        | Request::CancelScheduledRestart
        | Request::Reinitialize(_)
        | Request::Reload
        | Request::Failsafe(_)
        | Request::Pitr(_)
        | Request::Upgrade(_) => return None,
    })
}

/// `None` if the write is done. Otherwise Patroni's reply, which is the same for every outcome, with headers that tell
/// them apart.
fn failure(result: WriteResult, reply: Reply) -> Option<Reply> {
    let (reply, cause) = match result {
        WriteResult::Done(_) => return None,
        WriteResult::Conflict => (reply, "nothing was written: the key was changed concurrently".to_owned()),
        WriteResult::Failed(error) => (reply, format!("nothing was written: {error}")),
        WriteResult::Indeterminate(reason) => (
            reply.indeterminate(),
            format!("the DCS did not confirm the write, which may still take effect ({reason})"),
        ),
    };
    Some(Reply { warnings: vec![cause], ..reply })
}

async fn clear_failover(store: &dyn Dcs, timeout: Duration) -> Reply {
    let Ok(cluster) = store.read(timeout).await else {
        return Reply::page(503);
    };
    let scheduled = cluster.failover.filter(|request| request.value.scheduled_at.is_some());
    let Some(request) = scheduled else {
        return Reply::text(404, "no switchover is scheduled");
    };
    let cleared = store.set_failover(&FailoverRequest::default(), Some(&request.version), timeout).await;
    failure(cleared, Reply::page(409)).unwrap_or(Reply::text(200, "scheduled switchover deleted"))
}

async fn current_config(store: &dyn Dcs, timeout: Duration) -> Option<Versioned<Document>> {
    let config = store.read(timeout).await.ok()?.config?;
    Some(Versioned { version: config.version, value: (*config.value).clone() })
}

/// The warning for a change that ends a pause. As in Patroni, the change is made regardless: `resume` of every release
/// sends it, also when the operator insists.
async fn unfenced(store: &dyn Dcs, before: &Document, after: &Document, timeout: Duration) -> Vec<String> {
    let [before, after] = [before, after].map(|config| ClusterMode::of_config(&in_force(config)));
    if !before.pause || after.pause {
        return Vec::new();
    }
    let Ok(cluster) = store.read(timeout).await else { return Vec::new() };
    Vec::from_iter(Unfenced::find(&cluster, before).map(|unfenced| unfenced.warning()))
}

async fn patch_config(store: &dyn Dcs, dcs: &str, group: Option<i64>, patch: &Document, timeout: Duration) -> Reply {
    let Some(Versioned { version, value: before }) = current_config(store, timeout).await else {
        return Reply::page(503);
    };
    let mut after = before.clone();
    document::patch(&mut after, patch);
    let Resolved { to_store, warnings, .. } = review_change(&before, &after, dcs, group);
    let warnings = [unfenced(store, &before, &to_store, timeout).await, warnings].concat();
    if to_store != before
        && let Some(reply) = failure(store.set_config(&to_store, Some(&version), timeout).await, Reply::page(409))
    {
        return reply;
    }
    Reply { warnings, ..Reply::json(200, Value::Object(to_store)) }
}

async fn put_config(store: &dyn Dcs, dcs: &str, group: Option<i64>, config: &Document, timeout: Duration) -> Reply {
    let current = current_config(store, timeout).await;
    let before = current.as_ref().map(|current| current.value.clone()).unwrap_or_default();
    let mut after = config.clone();
    for (key, value) in before.iter().filter(|(key, _)| PROTECTIONS.contains(&key.as_str())) {
        after.entry(key).or_insert_with(|| value.clone());
    }
    let Resolved { to_store, warnings, .. } = review_change(&before, &after, dcs, group);
    let warnings = [unfenced(store, &before, &to_store, timeout).await, warnings].concat();
    let wanted = Value::Object(to_store.clone());
    let same = current.as_ref().is_some_and(|current| document::same(&Value::Object(current.value.clone()), &wanted));
    // Compare-and-swap, so that a write that the DCS applies late cannot undo a newer one.
    let expected_version = current.map(|current| current.version);
    if !same
        && let Some(reply) =
            failure(store.set_config(&to_store, expected_version.as_ref(), timeout).await, Reply::page(502))
    {
        return reply;
    }
    Reply { warnings, ..Reply::json(200, wanted) }
}
