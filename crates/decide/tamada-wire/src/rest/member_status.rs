//! Reads the status document of Patroni or Tamada, of any release. A malformed field counts as absent. The leader race
//! must not be that tolerant, and uses [`super::parse_peer_status`].

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;
use tamada_model::document::{scalar_text, truthy};
use tamada_model::{Lsn, PendingRestart, PgVersion, Role, State, Tags, Timeline};

use crate::keys;

#[derive(Clone, Debug, Default)]
pub struct MemberStatus {
    /// An old Patroni sends none.
    pub name: Option<String>,
    pub scope: Option<String>,
    pub patroni_version: Option<String>,
    /// Every status document has one.
    pub state: Option<String>,
    pub role_text: Option<String>,
    pub server_version: Option<PgVersion>,
    pub postmaster_start_time: Option<String>,
    pub dcs_last_seen: Option<String>,
    pub timeline: Option<Timeline>,
    /// Only a primary has one.
    pub location: Option<Lsn>,
    pub received_location: Option<Lsn>,
    pub replayed_location: Option<Lsn>,
    pub replayed_timestamp: Option<String>,
    pub is_replay_paused: bool,
    pub replication_state: Option<String>,
    pub senders: Vec<SenderStatus>,
    /// A standby's usable ones. `None` if it does not report them.
    pub logical_slots: Option<Vec<String>>,
    /// Why the standby cannot catch up.
    pub stuck: Option<String>,
    /// Why the standby should get no reads.
    pub stale: Option<String>,
    pub is_failsafe_active: bool,
    pub guard: Option<String>,
    pub tags: Tags,
    pub pending_restart: Option<PendingRestart>,
    /// Why each of these parameters and files could not be applied.
    pub pending_configuration: BTreeMap<String, String>,
    /// The error, and its time.
    pub failed_reinitialize: Option<(String, Option<String>)>,
    pub vips: Vec<VipStatus>,
}

/// A row of `pg_stat_replication`.
#[derive(Clone, Debug, Default)]
pub struct SenderStatus {
    pub application_name: String,
    pub client_addr: Option<String>,
    pub state: Option<String>,
    pub sync_state: Option<String>,
    pub name_conflict: Option<String>,
}

/// An entry of the member's `vip` section.
#[derive(Clone, Debug, Default)]
pub struct VipStatus {
    /// Without the prefix length, which may differ between members.
    pub ip: String,
    pub is_for_primary: bool,
    pub is_up: bool,
    /// It is the address of `vip.programs`, and may be a DNS name.
    pub has_programs: bool,
    pub error: Option<String>,
}

impl MemberStatus {
    /// `None` if the body is not JSON.
    pub fn parse(body: &[u8]) -> Option<Self> {
        serde_json::from_slice(body).ok().as_ref().map(Self::of)
    }

    pub fn of(body: &Value) -> Self {
        let text = |value: &Value| value.as_str().map(str::to_owned);
        let scalar = |value: &Value| (!value.is_null()).then(|| scalar_text(value));
        let number = |key: &str| u32::try_from(body[key].as_u64()?).ok();
        // An unknown position is sent as 0.
        let lsn = |key: &str| body["xlog"][key].as_u64().filter(|bytes| *bytes > 0).map(Lsn::new);
        let sender = |row: &Value| SenderStatus {
            application_name: text(&row["application_name"]).unwrap_or_default(),
            client_addr: text(&row["client_addr"]),
            state: text(&row["state"]),
            sync_state: text(&row["sync_state"]),
            name_conflict: text(&row["name_conflict"]),
        };
        let vip = |entry: &Value| {
            let (ip, error) = (entry["address"].as_str()?.split('/').next()?.to_owned(), text(&entry["error"]));
            Some(VipStatus {
                ip,
                is_for_primary: entry["role"] == "primary",
                is_up: entry["up"] == true,
                has_programs: entry["programs"] == true,
                error,
            })
        };
        let unapplied = body["pending_configuration"].as_object().into_iter().flatten();
        let (failure, reasons) = (&body["failed_reinitialize"], &body["pending_restart_reason"]);
        Self {
            name: text(&body["patroni"]["name"]),
            scope: text(&body["patroni"]["scope"]),
            patroni_version: scalar(&body["patroni"]["version"]),
            state: text(&body["state"]),
            role_text: text(&body["role"]),
            server_version: number("server_version").map(PgVersion::from_number),
            postmaster_start_time: scalar(&body["postmaster_start_time"]),
            dcs_last_seen: scalar(&body["dcs_last_seen"]),
            timeline: number("timeline").and_then(Timeline::new),
            location: lsn("location"),
            received_location: lsn("received_location"),
            replayed_location: lsn("replayed_location"),
            replayed_timestamp: text(&body["xlog"]["replayed_timestamp"]),
            is_replay_paused: body["xlog"]["paused"] == true,
            replication_state: text(&body["replication_state"]),
            senders: body["replication"].as_array().into_iter().flatten().map(sender).collect(),
            logical_slots: Vec::deserialize(&body["logical_slots"]).ok(),
            stuck: text(&body["stuck"]),
            stale: text(&body["stale"]),
            is_failsafe_active: body["failsafe_mode_is_active"] == true,
            guard: text(&body["guard"]),
            tags: Tags(body["tags"].as_object().cloned().unwrap_or_default()),
            pending_restart: truthy(&body["pending_restart"]).then(|| keys::parse_reasons(reasons)),
            pending_configuration: unapplied.map(|(name, why)| (name.clone(), scalar_text(why))).collect(),
            failed_reinitialize: scalar(&failure["error"]).map(|error| (error, scalar(&failure["at"]))),
            vips: body["vip"].as_array().into_iter().flatten().filter_map(vip).collect(),
        }
    }

    pub fn role(&self) -> Option<Role> {
        Role::parse(self.role_text.as_ref()?)
    }

    pub fn is(&self, state: State) -> bool {
        self.state.as_deref() == Some(state.text())
    }

    pub fn is_streaming(&self) -> bool {
        self.replication_state.as_deref() == Some("streaming")
    }

    /// What a primary has written, or a standby has replayed.
    pub fn replayed(&self) -> Option<Lsn> {
        self.location.or(self.replayed_location)
    }

    /// The end of the member's WAL.
    pub fn position(&self) -> Option<Lsn> {
        self.replayed().max(self.received_location)
    }
}

impl SenderStatus {
    pub fn is_streaming(&self) -> bool {
        self.state.as_deref() == Some("streaming")
    }
}
