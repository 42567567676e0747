//! Finds the replication connections that use a member's name without being that member.
//!
//! PostgreSQL counts any connection with a listed `application_name` as that synchronous standby. If another one
//! confirms a commit, the member stays in `/sync` and can be promoted without it. Addresses prove nothing behind NAT or
//! on a host with several, so a member is recognized by its slot and by what it publishes.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{Cluster, Lsn, Member, MemberName, Mono, WalSender};

/// The members at the last DCS read, and what is known about the connections under their names.
#[derive(Default)]
pub(crate) struct SenderNames {
    /// `None` for a member in `/sync` whose key has expired.
    members: BTreeMap<MemberName, Option<Published>>,
    ttl: Duration,
    /// By the pid of the walsender; dropped with it.
    connections: BTreeMap<i32, Connection>,
    /// The host that the member of each walsender published first. Unlike a connection, it outlasts the member key.
    first_hosts: BTreeMap<i32, String>,
}

struct Published {
    address: Option<(String, u16)>,
    /// `None` if the key does not say.
    streams: Option<bool>,
    position: Option<Lsn>,
}

struct Connection {
    member: MemberName,
    /// It has passed for the member. It may lack the slot now, because it is exiting or `use_slots` has changed.
    accepted: bool,
    /// When another connection last had the same name.
    shared_at: Option<Mono>,
    /// The pid of that connection, if there has been only one.
    shared_with: Option<i32>,
    /// Set if it had passed for the member when a second connection appeared, and has confirmed nothing since.
    silence: Option<Silence>,
    /// Since when the member has published that it does not stream, and whether that has lasted for `ttl`.
    denied: Option<(Mono, bool)>,
    logged: bool,
}

/// The positions when the second connection appeared.
#[derive(Clone, Copy)]
struct Silence {
    written: Option<Lsn>,
    local: Lsn,
}

/// The local member, whether members stream through their slots, and the local WAL position.
#[derive(Clone, Copy)]
pub(crate) struct Local<'a> {
    pub name: &'a MemberName,
    pub use_slots: bool,
    pub position: Lsn,
}

impl Published {
    /// Patroni publishes `replication_state` since 3.0.4. A key without a position comes from an agent that cannot
    /// query PostgreSQL.
    fn of(member: &Member) -> Self {
        let is_recent = member.agent_version().is_some_and(|version| version.at_least(&[3, 0, 4]));
        let knows = is_recent && member.is_running() && member.xlog_location.is_some();
        Self {
            address: member.address(),
            streams: knows.then(|| member.is_streaming()),
            position: member.xlog_location,
        }
    }
}

impl Connection {
    fn observe(&mut self, sender: &WalSender, rivals: &[i32], local: Local<'_>, now: Mono) {
        let silence = match self.silence {
            Some(silence) => (silence.written == sender.written).then_some(silence),
            None => self.accepted.then_some(Silence { written: sender.written, local: local.position }),
        };
        self.silence = silence.filter(|_| !local.use_slots && !rivals.is_empty());
        for &pid in rivals {
            self.shared_with = (self.shared_at.is_none() || self.shared_with == Some(pid)).then_some(pid);
            self.shared_at = Some(now);
        }
    }
}

impl SenderNames {
    /// A key is rewritten or has expired after `ttl`, so one that contradicts a connection for longer is not outdated.
    pub fn record(&mut self, cluster: &Cluster, ttl: Duration, now: Mono) {
        let in_sync = cluster.sync.iter().flat_map(|sync| sync.value.standbys.iter().chain(&sync.value.leader));
        let with_key = cluster.members.iter().map(|(name, member)| (name.clone(), Some(Published::of(member))));
        self.members = in_sync.map(|name| (name.clone(), None)).chain(with_key).collect();
        self.ttl = ttl;
        for connection in self.connections.values_mut() {
            let streams = self.members.get(&connection.member).and_then(|key| key.as_ref()?.streams);
            let since = connection.denied.map_or(now, |(since, _)| since);
            connection.denied = (streams == Some(false)).then(|| (since, now.since(since) > ttl));
        }
    }

    /// Sets [`WalSender::name_conflict`], and logs each new conflict.
    pub fn mark(&mut self, senders: &mut [WalSender], local: Local<'_>, now: Mono) {
        let mut before = std::mem::take(&mut self.connections);
        let is_broken =
            |sender: &&WalSender| before.get(&sender.pid).is_some_and(|known| self.is_broken(sender, known));
        let broken: Vec<i32> = senders.iter().filter(is_broken).map(|sender| sender.pid).collect();
        for index in 0..senders.len() {
            let sender = &senders[index];
            let Some(name) = self.member_of(sender).cloned() else { continue };
            let new = Connection {
                member: name.clone(),
                accepted: false,
                shared_at: None,
                shared_with: None,
                silence: None,
                denied: None,
                logged: false,
            };
            let mut connection = before.remove(&sender.pid).unwrap_or(new);
            let is_rival = |other: &&WalSender| {
                other.pid != sender.pid && !other.is_logical && self.member_of(other) == Some(&name)
            };
            let rivals = senders.iter().filter(is_rival).map(|other| other.pid);
            let rivals: Vec<i32> = rivals.filter(|pid| !broken.contains(pid)).collect();
            connection.observe(sender, &rivals, local, now);
            if connection.shared_with.is_some_and(|pid| broken.contains(&pid)) {
                (connection.shared_at, connection.shared_with) = (None, None);
            }
            let objection = self.objection(sender, &connection, local, now).filter(|_| !broken.contains(&sender.pid));
            let conflict = objection.map(|why| self.text(sender, &name, &why));
            if let Some(conflict) = conflict.as_ref().filter(|_| !connection.logged) {
                tracing::warn!(
                    "{conflict}; {name} cannot be a synchronous standby of this server until that connection ends or \
                     gets another application_name"
                );
            }
            (connection.accepted, connection.logged) = (conflict.is_none(), conflict.is_some());
            self.connections.insert(sender.pid, connection);
            senders[index].name_conflict = conflict;
        }
    }

    /// The walsenders that hold the slot of a member that has changed its address since. Such a connection cannot be
    /// closed from the old address, and would keep the member waiting for `wal_sender_timeout`.
    pub fn left_behind(&mut self, senders: &[WalSender]) -> Vec<(i32, MemberName)> {
        self.first_hosts.retain(|pid, _| senders.iter().any(|sender| sender.pid == *pid));
        let left_behind = |sender: &WalSender| {
            let member = self.member_of(sender)?.clone();
            let present = self.host_of(&member)?.clone();
            let first = self.first_hosts.entry(sender.pid).or_insert_with(|| present.clone());
            let has_moved = *first != present && sender.client_addr != Some(present);
            (has_moved && sender.slot == Some(member.slot_name())).then_some((sender.pid, member))
        };
        senders.iter().filter_map(left_behind).collect()
    }

    fn host_of(&self, name: &MemberName) -> Option<&String> {
        Some(&self.members.get(name)?.as_ref()?.address.as_ref()?.0)
    }

    /// The member has reconnected: it has streamed WAL that was written after this connection fell silent. Being ahead
    /// of the connection is not enough, because a member that is cut off has WAL whose confirmation was lost.
    fn is_broken(&self, sender: &WalSender, connection: &Connection) -> bool {
        let key = self.members.get(&connection.member).and_then(Option::as_ref);
        let streamed = key.filter(|key| key.streams == Some(true)).and_then(|key| key.position);
        connection.silence.is_some_and(|silence| silence.written == sender.written && streamed > Some(silence.local))
    }

    /// A walsender confirms nothing while it starts or sends a base backup. Names may differ only in case.
    fn member_of(&self, sender: &WalSender) -> Option<&MemberName> {
        let names = || self.members.keys().filter(|_| matches!(sender.state.as_str(), "streaming" | "catchup"));
        let exact = names().find(|name| name.application_name() == sender.application_name);
        exact.or_else(|| names().find(|name| name.is_application(&sender.application_name)))
    }

    fn objection(&self, sender: &WalSender, connection: &Connection, local: Local<'_>, now: Mono) -> Option<String> {
        let (name, slot) = (&connection.member, connection.member.slot_name());
        let streams = self.members.get(name).and_then(|key| key.as_ref()?.streams);
        // The connection that is left of two may be either. The member's key settles that once it cannot be outdated.
        let is_unsettled = |shared_at| now.since(shared_at) <= self.ttl || streams != Some(true);
        if sender.is_logical {
            Some("it is a logical replication client".to_owned())
        } else if name == local.name {
            Some(format!("{name} is this server"))
        } else if connection.denied.is_some_and(|(_, for_ttl)| for_ttl) {
            Some(format!("{name} reports that it does not stream"))
        } else if sender.slot.as_ref() == Some(&slot) {
            None
        } else if local.use_slots && (!connection.accepted || connection.shared_at == Some(now)) {
            Some(format!("it does not use the slot {slot}"))
        } else if !connection.accepted && connection.shared_at.is_some_and(is_unsettled)
            || connection.shared_at == Some(now)
        {
            Some("a second connection has used that name too".to_owned())
        } else {
            None
        }
    }

    fn text(&self, sender: &WalSender, name: &MemberName, why: &str) -> String {
        let address = self.members.get(name).and_then(|key| key.as_ref()?.address.as_ref());
        let address = address.map(|(host, port)| format!(" ({host}, port {port})")).unwrap_or_default();
        let from = sender.client_addr.as_deref().unwrap_or("a local socket");
        format!(
            "the replication connection from {from} (user {}, walsender {}) has the name of the member \
             {name}{address}, but {why}",
            sender.usename, sender.pid
        )
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const TTL: Duration = Duration::from_secs(30);

    fn at(seconds: u64) -> Mono {
        Mono::new(Duration::from_secs(1000 + seconds))
    }

    /// The leader a, and the standby b with this `replication_state`.
    fn cluster(replication_state: Option<&str>) -> Cluster {
        let b = Member {
            conn_url: Some("postgres://10.0.0.2:5432/postgres".into()),
            state: Some("running".into()),
            version: Some("4.1.0".into()),
            xlog_location: Some(Lsn::new(1)),
            replication_state: replication_state.map(str::to_owned),
            ..Member::default()
        };
        Cluster { members: [("a".into(), Arc::default()), ("b".into(), Arc::new(b))].into(), ..Cluster::default() }
    }

    fn sender(pid: i32, name: &str, slot: Option<&str>) -> WalSender {
        let (application_name, slot) = (name.to_owned(), slot.map(str::to_owned));
        WalSender { pid, application_name, slot, state: "streaming".into(), ..WalSender::default() }
    }

    #[test]
    fn a_connection_is_left_behind_also_if_the_member_key_expired_during_the_move() {
        let (mut names, mut moved) = (SenderNames::default(), cluster(None));
        let b = Member { conn_url: Some("postgres://10.0.0.9:5432/postgres".into()), ..Member::default() };
        moved.members.insert("b".into(), Arc::new(b));
        for (cluster, expected) in [(cluster(None), 0), (Cluster::default(), 0), (moved, 1)] {
            names.record(&cluster, TTL, at(0));
            assert_eq!(names.left_behind(&[sender(1, "b", Some("b"))]).len(), expected);
        }
        assert!(names.left_behind(&[sender(2, "b", Some("b"))]).is_empty());
    }

    /// The pids of the connections with a conflict.
    fn foreign(names: &mut SenderNames, use_slots: bool, seconds: u64, senders: &[WalSender]) -> Vec<i32> {
        let mut senders = senders.to_vec();
        names.mark(&mut senders, Local { name: &"a".into(), use_slots, position: Lsn::new(20) }, at(seconds));
        senders.iter().filter(|sender| sender.name_conflict.is_some()).map(|sender| sender.pid).collect()
    }

    fn with_streaming_standby() -> SenderNames {
        let mut names = SenderNames::default();
        names.record(&cluster(Some("streaming")), TTL, at(0));
        names
    }

    #[test]
    fn only_the_holder_of_the_members_slot_is_the_member() {
        let senders = [
            sender(1, "b", Some("b")),
            sender(2, "B", None),
            sender(3, "b", Some("south")),
            WalSender { is_logical: true, ..sender(4, "b", Some("b")) },
            sender(5, "a", Some("a")),
            sender(6, "b@south", None),
            WalSender { state: "backup".into(), ..sender(7, "b", None) },
        ];
        assert_eq!(foreign(&mut with_streaming_standby(), true, 0, &senders), [2, 3, 4, 5]);
        assert_eq!(foreign(&mut with_streaming_standby(), true, 0, &senders[1..2]), [2]);
    }

    #[test]
    fn a_member_stays_accepted_when_slots_are_enabled() {
        let mut names = with_streaming_standby();
        assert_eq!(foreign(&mut names, false, 0, &[sender(1, "b", None)]), [0; 0]);
        assert_eq!(foreign(&mut names, true, 1, &[sender(1, "b", None)]), [0; 0]);
    }

    #[test]
    fn without_slots_the_survivor_of_two_connections_waits_for_the_members_key() {
        let (mut names, both) = (with_streaming_standby(), [sender(1, "b", None), sender(2, "b", None)]);
        assert_eq!(foreign(&mut names, false, 0, &both), [1, 2]);
        assert_eq!(foreign(&mut names, false, 30, &both[1..]), [2]);
        names.record(&cluster(None), TTL, at(31));
        assert_eq!(foreign(&mut names, false, 31, &both[1..]), [2]);
        names.record(&cluster(Some("streaming")), TTL, at(32));
        assert_eq!(foreign(&mut names, false, 32, &both[1..]), [0; 0]);
    }

    fn written(pid: i32, position: u64) -> WalSender {
        WalSender { written: Some(Lsn::new(position)), ..sender(pid, "b", None) }
    }

    /// b's connection 1 stands at 10 when connection 2 appears. The local position is 20.
    fn with_second_connection() -> SenderNames {
        let mut names = with_streaming_standby();
        assert_eq!(foreign(&mut names, false, 0, &[written(1, 5)]), [0; 0]);
        assert_eq!(foreign(&mut names, false, 1, &[written(1, 10), written(2, 20)]), [1, 2]);
        names
    }

    fn publish(names: &mut SenderNames, position: u64) {
        let mut cluster = cluster(Some("streaming"));
        for member in cluster.members.values_mut() {
            Arc::make_mut(member).xlog_location = Some(Lsn::new(position));
        }
        names.record(&cluster, TTL, at(2));
    }

    #[test]
    fn a_broken_connection_is_no_rival_once_the_member_has_later_wal() {
        let (mut names, both) = (with_second_connection(), [written(1, 10), written(2, 30)]);
        publish(&mut names, 20);
        assert_eq!(foreign(&mut names, false, 2, &both), [1, 2]);
        publish(&mut names, 21);
        assert_eq!(foreign(&mut names, false, 3, &both), [0; 0]);
        assert_eq!(foreign(&mut names, false, 4, &both), [0; 0]);
        assert_eq!(foreign(&mut names, false, 5, &both[1..]), [0; 0]);
    }

    #[test]
    fn a_connection_that_confirms_again_stays_a_rival() {
        let mut names = with_second_connection();
        publish(&mut names, 30);
        assert_eq!(foreign(&mut names, false, 2, &[written(1, 10), written(2, 30)]), [0; 0]);
        for seconds in 3..6 {
            assert_eq!(foreign(&mut names, false, seconds, &[written(1, 11), written(2, 30 + seconds)]), [1, 2]);
        }
    }

    #[test]
    fn a_broken_connection_does_not_settle_a_conflict_between_two_others() {
        let mut names = with_second_connection();
        publish(&mut names, 30);
        assert_eq!(foreign(&mut names, false, 2, &[written(1, 10), written(2, 30), written(3, 30)]), [2, 3]);
        assert_eq!(foreign(&mut names, false, 3, &[written(1, 10), written(3, 30)]), [3]);
    }

    #[test]
    fn a_copy_that_took_the_slot_is_contradicted_by_the_members_key() {
        let (mut names, copy) = (with_streaming_standby(), [sender(1, "b", Some("b"))]);
        for (seconds, expected) in [(0, &[][..]), (1, &[]), (31, &[]), (32, &[1])] {
            names.record(&cluster(None), TTL, at(seconds));
            assert_eq!(foreign(&mut names, true, seconds, &copy), expected, "after {seconds} s");
        }
    }
}
