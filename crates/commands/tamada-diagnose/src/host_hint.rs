//! The next step for a host that does not answer or whose voter has failed, and the commits that a step would discard.

use tamada_model::{Action, Cluster, Ctl, DataState, HistoryEntry, Loss, Lsn, MemberName, shell_word};

use crate::promotion::time_of;
use crate::store::Outage;

pub(crate) const NO_PRIMARY: &str = "/usr/share/doc/tamada/manual/troubleshoot/no-primary.md";
const REPLACE: &str = "\"Replace a dead host\" in /usr/share/doc/tamada/manual/operate/day-two.md";
const LOST_COMMITS: &str =
    "\"Find out what was lost\" in /usr/share/doc/tamada/manual/operate/switchover-and-failover.md";
/// How much later than its failover a former leader's key may be found missing.
const NOTICE_SECONDS: f64 = 60.0;

/// `keys` is `None` if the DCS cannot be read. With the embedded store a host has a vote, so it needs a successor.
pub fn lost(name: &str, is_embedded: bool, keys: Option<&Cluster>, is_paused: bool, group: Option<i64>) -> String {
    let step = match keys.filter(|keys| !keys.is_unlocked()) {
        None => format!("follow {NO_PRIMARY}"),
        Some(_) if is_embedded => format!("follow {REPLACE}"),
        Some(keys) => {
            let remove = Ctl::in_group(group, "member remove");
            format!("run: {remove} {}{}", shell_word(name), keys.caveat(Action::RemoveMember, is_paused))
        }
    };
    let is_witness = is_embedded && keys.is_some_and(|keys| !keys.has_member(&name.into()));
    let service = if is_witness { " (on a witness, the service tamada-witness)" } else { "" };
    let loss = keys.and_then(|keys| discarded_on_return(keys, &name.into())).map(|fork| {
        format!("the return of {name} discards any commits that it has after {fork}; to keep them, see {LOST_COMMITS}. Otherwise ")
    });
    format!(
        "{}start Tamada on {name}{service}, or repair its network. If it is lost for good, {step}",
        loss.unwrap_or_default()
    )
}

/// The position of an asynchronous failover whose lost commits this absent member may have. Its rewind would discard them.
/// If `/history` does not name the former leader, that may be any member that was absent then.
fn discarded_on_return(keys: &Cluster, name: &MemberName) -> Option<Lsn> {
    let (_, absent) = keys.lost_members().find(|(lost, _)| *lost == name).filter(|_| !keys.is_unlocked())?;
    let may_have_commits = |entry: &&HistoryEntry| match &entry.loss {
        Some(Loss::Potential(loss)) if loss.leader.is_some() => loss.leader.as_ref() == Some(name),
        Some(Loss::Potential(_) | Loss::Discarded(_)) => {
            absent.lost_since.zip(time_of(entry)).is_some_and(|(since, at)| since.seconds_from(at) < NOTICE_SECONDS)
        }
        Some(Loss::Nothing) | None => false,
    };
    let failover = keys.history.as_ref()?.value.iter().find(may_have_commits)?;
    (!failover.may_lack_synchronous_commits()).then_some(failover.lsn)
}

/// Whether `reinit` may discard commits that only this member has. The leader has all those of a replica that streams.
pub fn reinit_may_discard(keys: &Cluster, name: &MemberName) -> bool {
    keys.member(name).is_some_and(|member| !member.is_streaming()) && keys.data_state(name) != DataState::Absent
}

/// The agent runs, so a start would not help.
pub fn failed_voter(name: &str) -> String {
    format!("correct that cause, and restart Tamada on {name}; if it is the leader, switch over first")
}

/// A switchover needs the DCS, and so may the voter's repair. The other voters may be the only way back.
pub fn failed_voter_without_dcs(name: &str, outage: Option<&Outage>) -> String {
    let others = outage.map(|outage| format!(". If that needs a majority, {}", outage.remedy)).unwrap_or_default();
    format!("correct that cause, and restart Tamada on {name}{others}")
}

#[cfg(test)]
mod tests {
    use tamada_model::{KeyVersion, Roster, RosterEntry, Versioned, Wall};

    use super::*;

    #[test]
    fn a_host_with_a_vote_is_replaced_once_there_is_a_leader() {
        let leader = Some(Versioned { value: "a".into(), version: KeyVersion::new("1") });
        let (led, unlocked) = (Cluster { leader, ..Cluster::default() }, Cluster::default());
        assert!(lost("b", true, Some(&led), false, None).ends_with(REPLACE));
        assert!(lost("w", true, Some(&led), false, None).contains("tamada-witness"));
        assert!(lost("b", false, Some(&led), false, None).ends_with("tamadactl member remove b"));
        assert!(lost("b", true, Some(&unlocked), false, None).ends_with(NO_PRIMARY));
    }

    #[test]
    fn the_commits_that_a_return_would_discard_come_first() {
        let hint = |name: &str, reason: &str| {
            let history = format!(r#"[[1,7,"r{reason}","2030-01-01T00:00:00+00:00","a"]]"#);
            let failover = tamada_wire::time::instant("2030-01-01T00:00:00+00:00").unwrap();
            let lost_after = |(name, seconds): (&str, i64)| {
                let lost_since = Some(Wall::from_micros(failover.micros() + seconds * 1_000_000));
                (name.into(), RosterEntry { lost_since, ..RosterEntry::default() })
            };
            let roster = Roster { members: [("b", 1), ("c", 3600)].map(lost_after).into(), ..Roster::default() };
            let version = || KeyVersion::new("1");
            let keys = Cluster {
                leader: Some(Versioned { value: "a".into(), version: version() }),
                history: tamada_wire::keys::parse_history(history.as_bytes())
                    .map(|value| Versioned { value, version: version() }),
                roster: Some(Versioned { value: roster, version: version() }),
                ..Cluster::default()
            };
            lost(name, false, Some(&keys), false, None)
        };
        for reason in ["; may have lost what b wrote after 0/7", "; lost 1 transaction, 2 bytes of WAL from 0/7 to 0/9"]
        {
            assert!(hint("b", reason).starts_with("the return of b discards any commits that it has after 0/7; "));
            assert!(hint("c", reason).starts_with("start Tamada"));
        }
        for reason in ["", "; lost nothing", "; may lack synchronous commits; may have lost what b wrote after 0/7"] {
            assert!(hint("b", reason).starts_with("start Tamada"), "{reason}");
        }
    }

    #[test]
    fn a_failed_voter_does_not_hide_a_lost_majority() {
        let outage = Outage { cause: String::new(), remedy: "start w".to_owned(), is_first_start: false };
        let hint = failed_voter_without_dcs("b", Some(&outage));
        assert!(hint.ends_with("restart Tamada on b. If that needs a majority, start w"), "{hint}");
    }
}
