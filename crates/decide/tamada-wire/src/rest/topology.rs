//! `GET /tamada/topology`: what a router needs of the DCS. The route is open, so it has no key that holds a secret.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tamada_model::address::authority;
use tamada_model::document::{boolean, scalar_text, truthy};
use tamada_model::{Cluster, Document, KeyVersion, Lsn, Member, MemberName, Members, Site, SystemId, units};

use super::ClusterMode;
use crate::keys;

#[derive(Clone, PartialEq, Debug, Default)]
pub struct TopologyDocument {
    pub scope: String,
    pub system_id: Option<SystemId>,
    /// The DCS was read after the request had arrived. Otherwise the lock may have changed hands long ago.
    pub is_current: bool,
    pub leader: Option<MemberName>,
    /// The version of a request that the lock's holder step down now.
    pub switchover: Option<KeyVersion>,
    /// The leader has enabled `fast_failover`.
    pub fast_failover: bool,
    /// `None` without a dynamic configuration.
    pub mode: Option<TopologyMode>,
    /// The leader's published position.
    pub optime: Lsn,
    pub members: Members,
}

/// What the dynamic configuration means for a router.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TopologyMode {
    pub ttl: Option<Duration>,
    pub pause: bool,
    pub standby_cluster: bool,
}

impl TopologyMode {
    fn of(config: &Document) -> Self {
        Self {
            ttl: config.get("ttl").and_then(seconds),
            pause: config.get("pause").is_some_and(|pause| boolean(pause).unwrap_or_else(|| truthy(pause))),
            standby_cluster: ClusterMode::of_config(config).standby_cluster,
        }
    }
}

impl TopologyDocument {
    /// For a cluster that has just been read.
    pub fn of(cluster: &Cluster, scope: &str) -> Self {
        let holder = cluster.leader_name();
        let switchover = cluster.failover.as_ref().filter(|request| {
            let (from, to) = (request.value.leader.as_ref(), request.value.candidate.as_ref());
            holder.is_some()
                && request.value.scheduled_at.is_none()
                && to != holder
                && (from.is_none() || from == holder)
        });
        Self {
            scope: scope.to_owned(),
            system_id: cluster.system_id(),
            is_current: true,
            leader: holder.cloned(),
            switchover: switchover.map(|request| request.version.clone()),
            fast_failover: holder.is_some_and(|holder| cluster.watched_host(holder).is_some()),
            mode: cluster.config.as_ref().map(|config| TopologyMode::of(&config.value)),
            optime: cluster.status.optime,
            members: cluster.members.clone(),
        }
    }

    pub fn to_json(&self) -> Value {
        let members = self.members.iter().map(|(name, member)| (name.to_string(), public_key(member)));
        let mode = self.mode.map(|TopologyMode { ttl, pause, standby_cluster }| {
            json!({"ttl": ttl.map(|ttl| ttl.as_secs_f64()), "pause": pause, "standby_cluster": standby_cluster})
        });
        json!({
            "scope": self.scope,
            "database_system_identifier": self.system_id.map(|id| id.to_string()),
            "current": self.is_current,
            "leader": self.leader.as_ref().map(MemberName::as_str),
            "switchover": self.switchover.as_ref().map(KeyVersion::as_str),
            "fast_failover": self.fast_failover,
            "mode": mode,
            "optime": self.optime.bytes(),
            "members": members.collect::<Document>(),
        })
    }

    /// `None` also for the status document, with which Patroni and releases up to 0.3.0 answer an unknown path.
    pub fn parse(body: &Value) -> Option<Self> {
        let member = |(name, key): (&String, &Value)| {
            (MemberName::new(name), Arc::new(keys::parse_member(key.to_string().as_bytes())))
        };
        let mode = body.get("mode").filter(|mode| mode.is_object()).map(|mode| TopologyMode {
            ttl: seconds(&mode["ttl"]),
            pause: truthy(&mode["pause"]),
            standby_cluster: truthy(&mode["standby_cluster"]),
        });
        Some(Self {
            scope: body["scope"].as_str()?.to_owned(),
            system_id: system_id(body),
            is_current: body["current"].as_bool()?,
            leader: body["leader"].as_str().map(MemberName::new),
            switchover: body["switchover"].as_str().map(KeyVersion::new),
            fast_failover: truthy(&body["fast_failover"]),
            mode,
            optime: Lsn::new(body["optime"].as_u64().unwrap_or(0)),
            members: body["members"].as_object()?.iter().map(member).collect(),
        })
    }

    /// For a member without the route, from its status document and its `GET /cluster`, whose age is unknown.
    pub fn parse_legacy(status: &Value, cluster: &Value) -> Option<Self> {
        let member = |member: &Value| {
            let port = member["port"].as_u64().and_then(|port| u16::try_from(port).ok());
            let key = Member {
                conn_url: member["host"].as_str().zip(port).map(|(host, port)| conn_url(host, port)),
                api_url: member["api_url"].as_str().map(str::to_owned),
                site: member["site"].as_str().and_then(Site::new),
                stuck: member["stuck"].as_str().map(str::to_owned),
                ..Member::default()
            };
            Some((MemberName::new(member["name"].as_str()?), Arc::new(key)))
        };
        let members = cluster["members"].as_array().map(Vec::as_slice).unwrap_or_default();
        let standby_cluster = members.iter().any(|member| member["role"] == "standby_leader");
        Some(Self {
            scope: status["patroni"]["scope"].as_str()?.to_owned(),
            system_id: system_id(status),
            mode: Some(TopologyMode { ttl: None, pause: truthy(&status["pause"]), standby_cluster }),
            members: members.iter().filter_map(member).collect(),
            ..Self::default()
        })
    }
}

/// The part of a member key that `GET /cluster` also shows. Patroni's `conn_url` may have a password.
fn public_key(member: &Member) -> Value {
    let key = Member {
        conn_url: member.address().map(|(host, port)| conn_url(&host, port)),
        api_url: member.api_url.clone(),
        state: member.state.clone(),
        role: member.role,
        site: member.site.clone(),
        tags: member.tags.clone(),
        timeline: member.timeline,
        xlog_location: member.xlog_location,
        replay_lsn: member.replay_lsn,
        stuck: member.stuck.clone(),
        ..Member::default()
    };
    serde_json::from_str(&keys::member_json(&key)).unwrap_or_default()
}

fn conn_url(host: &str, port: u16) -> String {
    format!("postgres://{}", authority(host, port))
}

fn seconds(value: &Value) -> Option<Duration> {
    Duration::try_from_secs_f64(units::real(&scalar_text(value), None)?).ok()
}

fn system_id(body: &Value) -> Option<SystemId> {
    body["database_system_identifier"].as_str().and_then(SystemId::parse)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;
    use crate::rest::{cluster_document, status_document};

    #[test]
    fn the_document_reads_back_and_has_no_secret() {
        let cluster = fixture::cluster(&[
            ("initialize", json!("7277694203142172922")),
            ("leader", json!("a")),
            ("failover", json!({"leader": "a"})),
            ("secrets", json!("s3cret")),
            ("status", json!({"optime": 7})),
            ("config", json!({"ttl": 2.5, "pause": "on", "standby_cluster": {"restore_command": "get s3cret"}})),
            ("members/a", json!({"conn_url": "postgres://u:s3cret@[fd00::1]:5433/db", "role": "primary"})),
        ]);
        let sent = TopologyDocument::of(&cluster, "main");
        assert!(!sent.to_json().to_string().contains("s3cret"));
        let received = TopologyDocument::parse(&sent.to_json()).unwrap();
        assert_eq!(received.members[&MemberName::new("a")].address(), Some(("fd00::1".to_owned(), 5433)));
        let mode = TopologyMode { ttl: Some(Duration::from_millis(2500)), pause: true, standby_cluster: true };
        assert_eq!((received.mode, received.switchover.is_some()), (Some(mode), true));
        assert_eq!(TopologyDocument { members: sent.members.clone(), ..received }, sent);
    }

    #[test]
    fn a_member_without_the_route_tells_the_addresses_but_not_the_lock() {
        let status = status_document(&fixture::leader(), fixture::now());
        assert_eq!(TopologyDocument::parse(&status), None);
        let cluster = cluster_document(&fixture::three_members(), "main", ClusterMode::default());
        let found = TopologyDocument::parse_legacy(&status, &cluster).unwrap();
        assert_eq!((found.is_current, found.leader, found.scope.as_str()), (false, None, "main"));
        assert_eq!(found.members[&MemberName::new("b")].address(), Some(("10.0.0.2".to_owned(), 5433)));
    }
}
