//! What the roster should contain.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::{Cluster, Member, MemberName, Roster, SystemId, Wall};

/// How many lost members, and how many removals, are kept.
const KEPT_MAX: usize = 64;
/// A longer name or address is not recorded.
const TEXT_LENGTH_MAX: usize = 300;

/// The newest roster that this agent has read. It repairs a key that was deleted, or restored from a backup.
#[derive(Default)]
pub struct KnownRoster {
    system_id: Option<SystemId>,
    roster: Roster,
}

impl KnownRoster {
    /// The roster that this agent should write, if any. On Kubernetes, a lost member is kept for `pod_ttl`.
    pub fn update(
        &mut self,
        cluster: &Cluster,
        me: &MemberName,
        pod_ttl: Option<Duration>,
        now: Wall,
    ) -> Option<Roster> {
        // After `tamadactl remove` no key may reappear, and a new cluster of the same name inherits nothing.
        let system_id = Some(cluster.system_id()?);
        if self.system_id != system_id {
            *self = Self { system_id, roster: Roster::default() };
        }
        let empty = Roster::default();
        let stored = cluster.roster.as_ref().map_or(&empty, |key| &key.value);
        if stored.generation > self.roster.generation {
            self.roster = stored.clone();
        }
        if self.roster == *stored && writer(cluster) != Some(me) {
            return None;
        }
        let mut wanted = merged(self.roster.clone(), stored);
        follow_member_keys(&mut wanted, cluster, pod_ttl, now);
        (wanted != *stored).then_some(wanted)
    }
}

/// The leader, or the first member that knows the roster if the leader does not.
fn writer(cluster: &Cluster) -> Option<&MemberName> {
    let can_write = |member: &Member| member.agent.is_some_and(|agent| agent != agent.exited());
    let mut names = cluster.leader_name().into_iter().chain(cluster.members.keys());
    names.find(|name| cluster.member(name).is_some_and(can_write))
}

/// For each name, the later joining or removal counts.
fn merged(mut known: Roster, stored: &Roster) -> Roster {
    for (name, entry) in &stored.members {
        if known.changed_at(name) < Some(entry.joined_at) {
            known.removed.remove(name);
            known.members.insert(name.clone(), entry.clone());
        }
    }
    for (name, removal) in &stored.removed {
        if known.changed_at(name) < Some(removal.at) {
            known.members.remove(name);
            known.removed.insert(name.clone(), removal.clone());
        }
    }
    known
}

fn follow_member_keys(roster: &mut Roster, cluster: &Cluster, pod_ttl: Option<Duration>, now: Wall) {
    let fits = |text: &String| text.len() <= TEXT_LENGTH_MAX;
    for (name, member) in &cluster.members {
        // Patroni and older releases do not know of their removal, so they are members whenever they run.
        let is_leaving = roster.removed.contains_key(name) && member.agent.is_some();
        if !is_leaving && name.as_str().len() <= TEXT_LENGTH_MAX {
            let entry = roster.admit(name, now);
            entry.host = member.address().map(|(host, _)| host).filter(fits).or(entry.host.take());
            entry.port = member.address().map(|(_, port)| port).or(entry.port);
            entry.api_url = member.api_url.clone().filter(fits).or(entry.api_url.take());
            entry.site = member.site.clone().filter(|site| site.as_str().len() <= TEXT_LENGTH_MAX);
            entry.lost_since = None;
        }
    }
    roster.members.retain(|name, entry| {
        if cluster.members.contains_key(name) {
            return true;
        }
        let since = *entry.lost_since.get_or_insert(now);
        match pod_ttl {
            // A pod that was scaled away never returns, and any other pod may get its address.
            Some(ttl) => {
                (entry.host, entry.port, entry.api_url) = (None, None, None);
                now.seconds_from(since) < ttl.as_secs_f64()
            }
            // A member whose address has another name now was renamed.
            None => entry.api_url.is_none() || cluster.members.values().all(|member| member.api_url != entry.api_url),
        }
    });
    drop_oldest(&mut roster.members, |entry| entry.lost_since);
    drop_oldest(&mut roster.removed, |removal| Some(removal.at));
}

fn drop_oldest<T>(entries: &mut BTreeMap<MemberName, T>, time: fn(&T) -> Option<Wall>) {
    let mut dated: Vec<_> = entries.iter().filter_map(|(name, entry)| Some((time(entry)?, name.clone()))).collect();
    dated.sort();
    for (_, name) in dated.iter().rev().skip(KEPT_MAX) {
        entries.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tamada_model::{KeyVersion, Removal, Versioned};
    use tamada_wire::fixture;
    use tamada_wire::keys::{parse_member, parse_roster, roster_json};

    use super::*;

    /// The agent of member `a`.
    struct Case {
        known: KnownRoster,
        cluster: Cluster,
        pod_ttl: Option<Duration>,
        seconds: i64,
    }

    impl Case {
        fn new() -> Self {
            let cluster = fixture::cluster(&[("initialize", json!("7000000000000000001"))]);
            Self { known: KnownRoster::default(), cluster, pod_ttl: None, seconds: 0 }
        }

        fn store(&mut self, mut roster: Roster) {
            roster.generation += 1;
            let value = parse_roster(roster_json(&roster).as_bytes());
            self.cluster.roster = Some(Versioned { version: KeyVersion::new("1"), value });
        }

        /// The command's clock is behind the agent's.
        fn remove(&mut self, name: &str) {
            let mut roster = self.cluster.roster.clone().unwrap().value;
            roster.remove(&name.into(), Removal::default());
            self.store(roster);
        }

        /// The roster one second later, when these `name=host` have member keys. `p` runs Patroni.
        fn with(&mut self, live: &str) -> String {
            let member = |text: &str| {
                let (name, host) = text.split_once('=').unwrap();
                let (url, agent) = (format!("any://{host}/"), (name != "p").then_some("1-1"));
                let key = json!({"conn_url": url, "api_url": url, "agent": agent});
                (name.into(), parse_member(key.to_string().as_bytes()).into())
            };
            self.cluster.members = live.split(' ').map(member).collect();
            self.seconds += 1;
            let (me, now) = ("a".into(), Wall::from_micros(self.seconds * 1_000_000));
            if let Some(roster) = self.known.update(&self.cluster, &me, self.pod_ttl, now) {
                self.store(roster);
            }
            assert_eq!(self.known.update(&self.cluster, &me, self.pod_ttl, now), None, "one write is enough");
            let members = self.cluster.roster_entries().map(|(name, entry)| {
                let lost = entry.lost_since.map(|since| format!(" lost at {}", since.seconds())).unwrap_or_default();
                format!("{name}={}{lost}", entry.host.as_deref().unwrap_or("?"))
            });
            let removed = self.cluster.removed_members().map(|name| format!("{name} removed"));
            members.chain(removed).collect::<Vec<_>>().join(", ")
        }
    }

    #[test]
    fn a_member_is_lost_moves_and_is_renamed() {
        let mut case = Case::new();
        assert_eq!(case.with("a=1 p=2"), "a=1, p=2");
        assert_eq!(case.with("a=1"), "a=1, p=2 lost at 2");
        assert_eq!(case.with("a=1"), "a=1, p=2 lost at 2");
        assert_eq!(case.with("a=1 p=3"), "a=1, p=3");
        assert_eq!(case.with("a=1 b=3"), "a=1, b=3");
    }

    #[test]
    fn a_member_key_ends_only_the_removal_of_patroni() {
        let mut case = Case::new();
        case.with("a=1 b=2 p=3");
        case.remove("b");
        case.remove("p");
        assert_eq!(case.with("a=1 b=2"), "a=1, p removed");
        assert_eq!(case.with("a=1 p=3"), "a=1, p=3, b removed");
    }

    #[test]
    fn a_restored_or_deleted_key_is_repaired_for_the_same_cluster() {
        let mut case = Case::new();
        case.with("a=1 b=2 c=3");
        let backup = case.cluster.roster.clone();
        case.remove("b");
        for key in [case.cluster.roster.clone(), backup, None] {
            case.cluster.roster = key;
            assert_eq!(case.with("a=1"), "a=1, c=3 lost at 2, b removed");
        }
        case.cluster = Cluster::default();
        assert_eq!(case.with("a=1"), "");
        case.cluster = fixture::cluster(&[("initialize", json!("7000000000000000002"))]);
        assert_eq!(case.with("a=1"), "a=1");
    }

    #[test]
    fn a_deleted_pod_loses_its_address_and_later_its_entry() {
        let mut case = Case { pod_ttl: Some(Duration::from_secs(1)), ..Case::new() };
        case.with("a=1 b=2");
        assert_eq!(case.with("a=1"), "a=1, b=? lost at 2");
        assert_eq!(case.with("a=1"), "a=1");
    }

    #[test]
    fn the_members_that_were_lost_first_are_dropped() {
        let mut case = Case::new();
        for number in 100..=200 {
            case.with(&format!("a=1 m{number}={number}"));
        }
        let lost: Vec<_> = case.cluster.lost_members().map(|(name, _)| name.as_str()).collect();
        assert_eq!((lost.len(), lost[0]), (KEPT_MAX, "m136"));
    }
}
