//! The question before every planned change of the leader: will the application be worse off on the candidate?
//!
//! A check that cannot be made finds nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::{Cluster, Equivalence, Lsn, MemberName, PeerStatus, WalBytes};

/// How long the clients may have to wait for the candidate's replay.
const REPLAY_TIME: Duration = Duration::from_secs(3);
/// In bytes of WAL: what even a slow standby replays in that time.
const SHORT_REPLAY: u64 = 1 << 20;
/// A paused or delayed replay shows no speed, and a promotion ends both.
const SHORT_HELD_REPLAY: u64 = 16 << 20;

impl PeerStatus {
    /// What this standby must replay before its promotion, unless that is little.
    pub fn replay_backlog(&self) -> Option<WalBytes> {
        let left = self.position - self.replayed;
        let little = if self.is_replay_held { SHORT_HELD_REPLAY } else { SHORT_REPLAY };
        (!self.replayed.is_zero() && left.bytes() > little).then_some(left)
    }

    /// The backlog, if it takes too long at the speed of the last `elapsed`, before which the replay was at `from`.
    pub fn slow_replay(&self, from: Lsn, elapsed: Duration) -> Option<WalBytes> {
        let (left, done) = (self.replay_backlog()?, (self.replayed - from).bytes());
        let is_quick = u128::from(left.bytes()) * elapsed.as_millis() < u128::from(done) * REPLAY_TIME.as_millis();
        (!is_quick).then_some(left)
    }
}

/// What would get worse if a member replaced the leader. Each text follows that member's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Harm {
    pub kind: HarmKind,
    /// `None` for a harm that refuses no command.
    pub name: Option<HarmName>,
    pub text: String,
}

impl Harm {
    pub fn is_accepted(&self, accepted: &[HarmName]) -> bool {
        self.name.is_none_or(|name| accepted.contains(&name))
    }
}

/// A harm for which a command is refused, unless the operator accepts it by this name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HarmName {
    BrokenDatabase,
    LostSlots,
    LostUnloggedRows,
    TwoPrimaries,
    /// The members would not use a setting, or it ends the backups or the members' own access.
    UnsafeSettings,
}

impl HarmName {
    const ALL: [Self; 5] =
        [Self::BrokenDatabase, Self::LostSlots, Self::LostUnloggedRows, Self::TwoPrimaries, Self::UnsafeSettings];

    pub const OF_SWITCHOVER: [Self; 3] = [Self::BrokenDatabase, Self::LostSlots, Self::LostUnloggedRows];

    pub const fn text(self) -> &'static str {
        match self {
            Self::BrokenDatabase => "broken-database",
            Self::LostSlots => "lost-slots",
            Self::LostUnloggedRows => "lost-unlogged-rows",
            Self::TwoPrimaries => "two-primaries",
            Self::UnsafeSettings => "unsafe-settings",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|name| name.text() == text)
    }

    /// In order, and without the names of later releases.
    pub fn parse_list(text: &str) -> Vec<Self> {
        Self::ALL.into_iter().filter(|name| text.split(',').any(|word| word == name.text())).collect()
    }

    /// Separated by commas. `None` for no harm.
    pub fn list(names: impl IntoIterator<Item = Self>) -> Option<String> {
        let names = Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(Self::text));
        (!names.is_empty()).then(|| names.join(","))
    }
}

/// From the mildest to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum HarmKind {
    /// The databases work, but some queries may fail or miss rows.
    Differs,
    /// Something is lost that only the primary has. A restart in place keeps it.
    Loses,
    CannotRun,
}

impl Equivalence {
    /// What a primary has and its successor lacks. Slots in `declared` are left to [`crate::Obstacle::LacksSlots`].
    pub fn lost_on(
        &self,
        successor: Option<&Equivalence>,
        declared: &[String],
    ) -> impl Iterator<Item = (HarmName, String)> + use<> {
        let is_kept = |name: &String| declared.contains(name) || successor.is_some_and(|it| it.slots.contains(name));
        let slots = Vec::from_iter(self.slots.iter().filter(|name| !is_kept(name)).cloned());
        let lists = [
            (HarmName::LostUnloggedRows, "the contents of the unlogged table", self.unlogged.clone()),
            (HarmName::LostSlots, "the logical slot", slots),
        ];
        lists.into_iter().filter(|(.., names)| !names.is_empty()).map(|(harm, what, names)| {
            (harm, format!("{what}{} {}", if names.len() > 1 { "s" } else { "" }, names.join(", ")))
        })
    }
}

impl Cluster {
    /// The worst comes first. What the leader lacks too is no harm.
    pub fn harms(&self, candidate: &MemberName) -> Vec<Harm> {
        let none = Equivalence::default();
        let leader = self.leader_member().and_then(|key| key.equivalence.as_deref()).unwrap_or(&none);
        let own = self.member(candidate).and_then(|key| key.equivalence.as_deref()).unwrap_or(&none);
        let differences = own.differences.iter().filter(|text| !leader.differences.contains(text)).map(|text| Harm {
            kind: if own.fatal.contains(text) { HarmKind::CannotRun } else { HarmKind::Differs },
            name: own.fatal.contains(text).then_some(HarmName::BrokenDatabase),
            text: text.clone(),
        });
        let losses = leader.lost_on(Some(own), &self.status.logical_slots);
        let losses = losses.map(|(name, what)| Harm {
            kind: HarmKind::Loses,
            name: Some(name),
            text: format!("would lack {what}"),
        });
        let mut harms = Vec::from_iter(differences.chain(losses));
        harms.sort_by_key(|harm| std::cmp::Reverse(harm.kind));
        harms
    }

    /// `None` if the application is no worse off on the candidate.
    pub fn worst_harm(&self, candidate: &MemberName) -> Option<HarmKind> {
        self.harms(candidate).first().map(|harm| harm.kind)
    }

    /// Why this member could not run a database after its restart. The text follows its name.
    pub fn harm_of_restart(&self, name: &MemberName) -> Option<String> {
        let libraries = self.member(name)?.equivalence.as_ref()?.lost_by_restart.join(", ");
        (!libraries.is_empty())
            .then(|| format!("would not preload {libraries} after a restart, which a database needs"))
    }
}
