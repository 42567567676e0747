//! Busy hosts, `make chaos SCENARIO=load`. A lone PostgreSQL would be slow under these loads, and stay up. So must the
//! primary.

mod application;
mod protection;
mod rig;
mod shortages;
mod trial;
mod unit;

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;

use crate::cluster::clock;
use rig::Rig;
use trial::Trial;
use unit::Setting;

const TRIALS_OF_ONE_LOAD: usize = 5;

/// Two loads begin in this order, so that the first leaves what the second needs to begin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Load {
    Log,
    Queries,
    Procedures,
    Memory,
    Voters,
    Disks,
    Slots,
    Tasks,
    Descriptors,
    Rejoin,
}

impl Load {
    const ALL: [Self; 10] = [
        Self::Log,
        Self::Queries,
        Self::Procedures,
        Self::Memory,
        Self::Voters,
        Self::Disks,
        Self::Slots,
        Self::Tasks,
        Self::Descriptors,
        Self::Rejoin,
    ];

    fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn computes(self) -> bool {
        [Self::Queries, Self::Procedures].contains(&self)
    }

    fn freezes(self) -> bool {
        [Self::Voters, Self::Disks].contains(&self)
    }

    fn loses_standby(self) -> bool {
        [Self::Slots, Self::Tasks, Self::Descriptors].contains(&self)
    }

    /// The loss of a host has a deadline, which a load that slows the store or the server would void.
    fn mixes_with(self, other: Self) -> bool {
        let (first, second) = (self.min(other), self.max(other));
        first != second
            && match first {
                Self::Log => true,
                Self::Queries | Self::Procedures | Self::Memory => second == Self::Memory || second.freezes(),
                Self::Slots | Self::Tasks | Self::Descriptors => second.loses_standby(),
                Self::Voters | Self::Disks | Self::Rejoin => false,
            }
    }

    fn controllers(self) -> &'static [&'static str] {
        match self {
            Self::Queries | Self::Procedures => &["cpu"],
            Self::Memory => &["memory", "blkio"],
            Self::Tasks => &["pids"],
            Self::Log | Self::Voters | Self::Disks | Self::Slots | Self::Descriptors | Self::Rejoin => &[],
        }
    }

    /// The setting that should protect the agent from this load, if this host refuses it.
    fn refused_setting(self) -> Option<Setting> {
        let setting = if self.computes() { Some(Setting::Priority) } else { None };
        setting.or((self == Self::Memory).then_some(Setting::LockedMemory)).filter(|setting| !setting.is_granted())
    }

    fn has_controllers(self, rig: &Rig) -> bool {
        let missing = self.controllers().iter().find(|controller| !rig.has_controller(controller));
        if let Some(controller) = missing {
            tamada_testing::skip(format!("the load {} needs the controller {controller} of cgroup v1", self.name()));
        }
        missing.is_none()
    }

    fn has_protection(self) -> bool {
        let refused = self.refused_setting();
        if let Some(setting) = refused {
            tamada_testing::skip(format!("the load {} needs {}, which this host refuses", self.name(), setting.line()));
        }
        refused.is_none()
    }
}

/// The trials that each load has passed, and their longest pause. It is printed when dropped, so after a failure too.
#[derive(Default)]
struct Table(BTreeMap<Load, (usize, Duration)>);

impl Table {
    fn add(&mut self, loads: &[Load], pause: Duration) {
        for load in loads {
            let (trials, longest) = self.0.entry(*load).or_default();
            *trials += 1;
            *longest = pause.max(*longest);
        }
    }
}

impl Drop for Table {
    fn drop(&mut self) {
        eprintln!("\n| Load | Trials | Longest pause |\n|---|---|---|");
        for (load, (trials, longest)) in &self.0 {
            let without = load.refused_setting().map(|setting| format!(", without {}", setting.line()));
            eprintln!("| {}{} | {trials} | {:.1} s |", load.name(), without.unwrap_or_default(), longest.as_secs_f64());
        }
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("TAMADA_CHAOS_{name}")).ok().filter(|text| !text.is_empty())
}

fn chosen_load() -> Option<Load> {
    let name = variable("LOAD")?;
    let load = Load::ALL.into_iter().find(|load| load.name() == name);
    assert!(load.is_some(), "there is no load {name}; LOAD is one of {}", Load::ALL.map(Load::name).join(", "));
    load
}

/// Takes each load once before it takes any again, and gives every second one a partner.
fn next_mix(loads: &[Load], due: &mut Vec<Load>, rng: &mut Rng) -> Vec<Load> {
    if due.is_empty() {
        due.extend(loads);
        rng.shuffle(due);
    }
    let first = due.pop().expect("some loads need no control group");
    let partners: Vec<Load> = loads.iter().copied().filter(|other| first.mixes_with(*other)).collect();
    let mut mix = vec![first];
    if rng.bool() {
        mix.extend(rng.choice(partners));
    }
    mix.sort();
    mix
}

#[test]
#[ignore = "make chaos"]
fn mixed_loads() {
    let number = |name| variable(name).map(|text| text.parse::<u64>().expect("SEED and MINUTES are numbers"));
    let (seed, minutes) = (number("SEED").unwrap_or_else(|| fastrand::u64(..1_000_000)), number("MINUTES"));
    let (chosen, mut table) = (chosen_load(), Table::default());
    let test = |rig: &mut Rig| {
        let mut loads = chosen.map_or(Load::ALL.to_vec(), |load| vec![load]);
        loads.retain(|load| load.has_controllers(rig) && (chosen.is_some() || load.has_protection()));
        if loads.is_empty() {
            return;
        }
        let primary = rig.pair.settled().host;
        rig.pair.hosts.sql(primary, &format!("create role {} login", application::ORDINARY_ROLE));
        if loads.contains(&Load::Memory) {
            rig.pair.hosts.sql(primary, shortages::CREATE_LARGE_TABLE);
        }
        let (mut rng, mut due, began) = (Rng::with_seed(seed), Vec::new(), clock());
        let goes_on = |trials: &usize| match (chosen, minutes) {
            (Some(_), _) => *trials < TRIALS_OF_ONE_LOAD,
            (None, Some(minutes)) => began.elapsed() < Duration::from_secs(minutes * 60),
            (None, None) => *trials < loads.len(),
        };
        for number in (0..).take_while(goes_on) {
            let mix = next_mix(&loads, &mut due, &mut rng);
            let name = format!("seed {seed}, trial {number}, {mix:?}");
            eprintln!("{name}");
            let pause = Trial::run(rig, &mix, number, name, rng.fork());
            eprintln!("  the longest pause was {:.1} s", pause.as_secs_f64());
            table.add(&mix, pause);
        }
        rig.pair.check_rows();
    };
    Rig::with(&["cpu", "memory", "blkio", "pids"], |_, _, text| text, test);
}
