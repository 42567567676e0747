//! What a rolling restart needs from a member's `GET /patroni`. The member keys are up to `loop_wait` old.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Lsn, MemberName, PendingRestart, State};
use tamada_wire::keys;

use crate::context::{Context, Request};
use crate::members::NamedCluster;

const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Status(pub(super) Value);

impl Status {
    /// The error is in the words that follow the member's name.
    pub async fn of_running(ctx: &Context, named: &NamedCluster, name: &MemberName) -> Result<Self, String> {
        let member = named.cluster.member(name).ok_or("has left the cluster")?;
        let request = Request { method: Method::GET, path: "/patroni", body: None, timeout: TIMEOUT };
        let response = ctx.call(member, request).await.map_err(|error| format!("does not respond ({error})"))?;
        let body = serde_json::from_slice(&response.body);
        let status = Self(body.map_err(|_| format!("responds with status {} and no JSON", response.status))?);
        if let Some(reason) = status.0["stuck"].as_str() {
            return Err(format!("cannot catch up: {reason}"));
        }
        match status.0["state"].as_str().unwrap_or("unknown") {
            state if state == State::Running.text() => Ok(status),
            state => Err(format!("is in state \"{state}\"")),
        }
    }

    /// `None`: no restart is pending.
    pub fn pending_restart(&self) -> Option<PendingRestart> {
        truthy(&self.0["pending_restart"]).then(|| keys::parse_reasons(&self.0["pending_restart_reason"]))
    }

    /// Why the member does not use the wanted value of this parameter. Patroni does not report that.
    pub fn refusal_of(&self, parameter: &str) -> Option<String> {
        self.0["pending_configuration"].get(parameter).map(scalar_text)
    }

    pub fn started_at(&self) -> &Value {
        &self.0["postmaster_start_time"]
    }

    pub fn dcs_last_seen(&self) -> &Value {
        &self.0["dcs_last_seen"]
    }

    pub fn is_streaming(&self) -> bool {
        self.0["replication_state"] == "streaming"
    }

    /// Whether this primary's `pg_stat_replication` shows the member as synchronous.
    pub fn has_synchronous_standby(&self, name: &MemberName) -> bool {
        self.0["replication"].as_array().into_iter().flatten().any(|sender| {
            let is_synchronous = sender["sync_state"] == "sync" || sender["sync_state"] == "quorum";
            is_synchronous && scalar_text(&sender["application_name"]) == name.application_name()
        })
    }

    /// Whether this standby has a usable copy of each of these slots. `None` if it does not report its copies.
    pub fn has_logical_slots(&self, required: &[String]) -> Option<bool> {
        let usable = self.0["logical_slots"].as_array()?;
        Some(required.iter().all(|name| usable.iter().any(|slot| slot.as_str() == Some(name.as_str()))))
    }

    /// The end of the WAL that a primary has written or a standby has received.
    pub fn position(&self) -> Lsn {
        self.lsn("received_location").max(self.replayed())
    }

    pub fn replayed(&self) -> Lsn {
        self.lsn("location").max(self.lsn("replayed_location"))
    }

    fn lsn(&self, key: &str) -> Lsn {
        Lsn::new(self.0["xlog"][key].as_u64().unwrap_or_default())
    }
}
