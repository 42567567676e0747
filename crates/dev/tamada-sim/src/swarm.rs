//! Swarm testing: generates a random script from a seed.
//!
//! A run in which everything fails all the time finds little, because the cluster never reaches a state with something
//! to lose. So each seed picks a few kinds of faults and their rate, and leaves the other kinds out.

mod extensions;
mod fast_failover;
mod lost_locks;
mod membership;
mod rare;
mod reverts;
mod sites;
pub mod two_sites;

use std::time::Duration;

use tamada_model::FailsafeMode;

use crate::fault::{Cue, DeletedKey, Fault, Operation, PlannedFault, Switch, Trigger};
use crate::net::{Endpoint, LinkFault, Rule, Traffic};
use crate::script::{Script, StartOrder, Synchronous, Timeouts, TtlLimit, recovery_timeout};
use crate::{Host, Rng};

/// The bit of a seed that enables `fast_failover`, and adds faults for it.
pub const FAST_FAILOVER: u64 = 1 << 48;
/// The bit that puts the members into two sites.
pub const TWO_SITES: u64 = 1 << 49;
/// The bit that gives the agents IDs, and adds clones, removals and the replacement of synchronous standbys.
pub const MEMBERSHIP: u64 = 1 << 50;
/// The bit that puts hosts back to snapshots.
pub const REVERTS: u64 = 1 << 51;
/// The bit that gives the cluster unlogged tables.
pub const UNLOGGED: u64 = 1 << 52;
/// The bit that makes the DCS the embedded store, and lets its disks stall.
pub const EXTENSIONS: u64 = 1 << 53;
/// The tests use run numbers below this one. New kinds of cluster start here, so that those runs stay the same.
const FIRST_FRESH: u64 = 1 << 16;

/// A family of faults that a seed can enable.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Kind {
    Agents,
    Guards,
    Hosts,
    Postgres,
    Disks,
    Network,
    Dcs,
    Operators,
    Pause,
    Manual,
    Keys,
    Clocks,
    /// A fault that starts at the moment of a member's action.
    Triggered,
    /// An agent restarts and fails again right after its start.
    Restarts,
    /// The standbys have different positions when the leader fails.
    LaggingStandby,
    /// A member fails while the DCS is unreachable.
    DcsUnreachable,
    /// An agent fails together with its guard.
    Unguarded,
}

const KINDS: [Kind; 17] = [
    Kind::Agents,
    Kind::Guards,
    Kind::Hosts,
    Kind::Postgres,
    Kind::Disks,
    Kind::Network,
    Kind::Dcs,
    Kind::Operators,
    Kind::Pause,
    Kind::Manual,
    Kind::Keys,
    Kind::Clocks,
    Kind::Triggered,
    Kind::Triggered,
    Kind::Triggered,
    Kind::Restarts,
    Kind::LaggingStandby,
];

const TIMES: [Timeouts; 5] = [
    Timeouts::DEFAULT,
    Timeouts { ttl: 20.0, loop_wait: 5.0, retry_timeout: 5.0 },
    Timeouts::FAST,
    Timeouts { ttl: 5.0, loop_wait: 1.0, retry_timeout: 1.5 },
    Timeouts::FASTEST,
];

pub fn script(seed: u64) -> Script {
    let mut rng = Rng::new(seed ^ 0x7377_6172_6d00);
    let times = *rng.pick(&TIMES);
    let members = (*rng.pick(&[2, 3, 3, 3, 3, 4, 5])).max(if by_quorum(seed) { 3 } else { 2 });
    let faults_end = Duration::from_secs_f64(times.ttl * (6 + rng.below(14)) as f64 + 40.0);
    let mut script = Script {
        members,
        starts: StartOrder::Together,
        ttl_limit: ttl_limit(seed, times),
        maximum_lag: *rng.pick(&[0, 2048, 1 << 20, 1 << 20]),
        check_timeline: rng.ratio(1, 2),
        auto_reinitialize: seed >> 6 & 1 == 1,
        synchronous: synchronous(seed, members),
        failsafe: failsafe(seed),
        has_consumer: seed >> 43 & 1 == 1,
        has_remote_site: seed >> 44 & 1 == 1,
        has_watchdog: seed >> 46 & 1 == 1,
        has_backup: seed >> 47 & 1 == 1,
        has_unlogged_tables: seed & UNLOGGED != 0,
        nofailover: (0..members).map(Host).filter(|host| host.0 > 0 && rng.ratio(1, 8)).collect(),
        writes_every: *rng.pick(&[Duration::from_millis(200), Duration::from_secs(1), Duration::from_secs(4)]),
        drift: *rng.pick(&[0, 100, 500]),
        faults_end,
        recovery_timeout: recovery_timeout(times),
        ..Script::without_faults(seed, times)
    };
    let mut generator = Generator { rng, members, ttl: times.ttl };
    let mut kinds = generator.kinds();
    if by_quorum(seed) {
        kinds.extend([Kind::DcsUnreachable, Kind::DcsUnreachable, Kind::Network, Kind::Dcs]);
    }
    if script.has_watchdog {
        kinds.extend([Kind::Unguarded, Kind::Unguarded]);
    }
    let every = Duration::from_secs_f64(times.ttl * *generator.rng.pick(&[0.3, 1.0, 2.0, 5.0]));
    let mut at = Duration::from_secs(20);
    while at < faults_end {
        at += generator.rng.between(Duration::ZERO, every * 2);
        let kind = *generator.rng.pick(&kinds);
        script.faults.extend(generator.planned(at, kind));
    }
    if script.has_remote_site {
        // If `/config` is deleted and no leader rewrites it, members may disagree on whether this is a standby cluster.
        script.faults.retain(|planned| planned.fault != Fault::DeleteKey(DeletedKey::Config));
        script.faults.extend(sites::faults(seed, &script));
    }
    script.faults.extend(sync_mode_changes(seed, &script));
    if seed & FAST_FAILOVER != 0 {
        fast_failover::add(seed, &mut script);
    }
    if seed >> 45 & 1 == 1 {
        rare::add(seed, &mut script);
    }
    if seed & TWO_SITES != 0 {
        two_sites::add(seed, &mut script);
    }
    if seed & MEMBERSHIP != 0 && !script.has_remote_site {
        membership::add(seed, &mut script);
    }
    script.faults.extend(lost_locks::faults(seed, &script));
    if seed & REVERTS != 0 {
        reverts::add(seed, &mut script);
    }
    if seed & EXTENSIONS != 0 {
        extensions::add(seed, &mut script);
    }
    script.faults.retain(|planned| planned.at < faults_end);
    // No agent warns the consumer about a manual promotion.
    let manual = |planned: &PlannedFault| matches!(planned.fault, Fault::Operator(Operation::PgCtlPromote(_)));
    script.faults.retain(|planned| !script.has_consumer || !manual(planned));
    // With `check_timeline`, an operator would have to remove a timeline from `/history` after its data is lost.
    let loses_data = |planned: &PlannedFault| matches!(planned.fault, Fault::LoseData(_));
    script.check_timeline &= !script.faults.iter().any(loses_data);
    script
}

/// Maps a run number to a seed whose high bits select the kind of cluster. The kinds alternate, and about half use
/// synchronous replication. In every second block of 2,048 numbers, those also use `fast_failover`. A fifth of the
/// fresh numbers has two sites, another has changes of membership, and a third has reverts. Three in seven use the embedded store. A number that already has high bits is its own
/// seed.
pub fn seed_for(number: u64) -> u64 {
    if number >> 40 != 0 {
        return number;
    }
    let fresh = if number >= FIRST_FRESH { [TWO_SITES, MEMBERSHIP, REVERTS, 0, 0][(number % 5) as usize] } else { 0 };
    let fresh = if number >= FIRST_FRESH && number.is_multiple_of(3) { fresh | UNLOGGED } else { fresh };
    let fresh = if number >= FIRST_FRESH && number % 7 < 3 { fresh | EXTENSIONS } else { fresh };
    let number = number | fresh | (number >> 4 & 1) << 45;
    let seed = match number % 8 {
        0 => number | 1 << 40,
        2 => number | 1 << 40 | 1 << 41,
        3 => number | 1 << 43,
        4 => number | 1 << 40 | 1 << 43,
        5 => number | 1 << 44 | (number >> 3 & 1) << 40,
        6 => number | 1 << 42,
        7 if number >> 3 & 1 == 1 => number | 1 << 46 | (number >> 5 & 1) << 40,
        7 => number | 1 << 47 | (number >> 5 & 1) << 40,
        _ => number,
    };
    if number >> 11 & 1 == 1 && is_synchronous(seed) { seed | FAST_FAILOVER } else { seed }
}

fn is_synchronous(seed: u64) -> bool {
    seed >> 40 & 1 == 1 || by_quorum(seed)
}

/// Bit 40 of the seed enables synchronous replication. A separate generator leaves the rest of the script unchanged.
fn synchronous(seed: u64, members: usize) -> Synchronous {
    let mut rng = Rng::new(seed ^ 0x0073_796e_6300);
    if !is_synchronous(seed) {
        return Synchronous::Off;
    }
    random_sync_mode(&mut rng, members, by_quorum(seed))
}

fn random_sync_mode(rng: &mut Rng, members: usize, by_quorum: bool) -> Synchronous {
    let strict = rng.ratio(1, 3);
    let count = 1 + rng.below(members as u64 - 1) as u32;
    match rng.ratio(1, 2) && !by_quorum {
        true => Synchronous::On { strict, count },
        false => Synchronous::Quorum { strict, count },
    }
}

/// In a third of the synchronous clusters, operators change the synchronous settings, at random times or at the moment
/// of a member's action. This also uses a separate generator.
fn sync_mode_changes(seed: u64, script: &Script) -> Vec<PlannedFault> {
    let mut generator =
        Generator { rng: Rng::new(seed ^ 0x7761_6974_7300), members: script.members, ttl: script.settings.ttl };
    if script.synchronous == Synchronous::Off || !generator.rng.ratio(1, 3) {
        return Vec::new();
    }
    let planned = |generator: &mut Generator| {
        let (duration, host) = (generator.duration(), generator.host());
        let sync_mode = random_sync_mode(&mut generator.rng, script.members, false);
        let when = if generator.rng.ratio(1, 2) { Trigger::AtTime } else { generator.trigger(host) };
        let at = generator.rng.between(Duration::from_secs(20), script.faults_end);
        PlannedFault { at, trigger: when, duration, fault: Fault::Operator(Operation::SetSynchronous(sync_mode)) }
    };
    (0..=generator.rng.below(6)).map(|_| planned(&mut generator)).collect()
}

/// For one seed in eight, the DCS grants another ttl than the members request.
fn ttl_limit(seed: u64, times: Timeouts) -> TtlLimit {
    match Rng::new(seed ^ 0x6772_616e_7400).below(16) {
        0 if times.ttl >= 5.0 => TtlLimit::AtMost(Duration::from_secs_f64(times.ttl * 0.55)),
        1 => TtlLimit::AtLeast(Duration::from_secs_f64(times.ttl * 1.5)),
        _ => TtlLimit::None,
    }
}

/// Bit 42 of the seed enables `failsafe_mode: quorum`, and adds DCS, network and host faults.
fn by_quorum(seed: u64) -> bool {
    seed >> 42 & 1 == 1
}

/// Failsafe mode is on with bit 41 of the seed, and for one in eight other seeds.
fn failsafe(seed: u64) -> FailsafeMode {
    match seed >> 41 & 1 {
        _ if by_quorum(seed) => FailsafeMode::Quorum,
        1 => FailsafeMode::All,
        _ if Rng::new(seed ^ 0x6661_696c_7361).ratio(1, 8) => FailsafeMode::All,
        _ => FailsafeMode::Off,
    }
}

struct Generator {
    rng: Rng,
    members: usize,
    ttl: f64,
}

impl Generator {
    fn kinds(&mut self) -> Vec<Kind> {
        let wanted = 1 + self.rng.below(4);
        (0..wanted).map(|_| *self.rng.pick(&KINDS)).collect()
    }

    fn host(&mut self) -> Host {
        Host(self.rng.below(self.members as u64) as usize)
    }

    /// A duration from a small fraction of the TTL to several TTLs.
    fn duration(&mut self) -> Duration {
        let leases = *self.rng.pick(&[0.02, 0.1, 0.5, 0.9, 1.0, 1.1, 2.0, 5.0]);
        self.rng.between(Duration::ZERO, Duration::from_secs_f64(self.ttl * leases * 2.0))
    }

    fn planned(&mut self, at: Duration, kind: Kind) -> Vec<PlannedFault> {
        let (duration, host) = (self.duration(), self.host());
        let fault = match kind {
            Kind::Agents => self.one_of([Fault::FreezeAgent(host), Fault::KillAgent(host), Fault::StopAgent(host)]),
            Kind::Guards => self.one_of([Fault::KillGuard(host), Fault::KillAgent(host), Fault::KillGuard(host)]),
            Kind::Hosts => {
                self.one_of([Fault::Suspend(host), Fault::PowerOff(host), Fault::PowerOff(host), Fault::Blackout])
            }
            Kind::Postgres => self.postgres(host),
            Kind::Disks => self.disks(host),
            Kind::Network => Fault::Net(self.rule()),
            Kind::Dcs => self.dcs(),
            Kind::Operators => self.operators(host),
            Kind::Pause => Fault::Operator(Operation::Pause),
            Kind::Manual => self.manual(host),
            Kind::Keys => Fault::DeleteKey(self.key(host)),
            Kind::Clocks => {
                let step = *self.rng.pick(&[1_000_000, 30_000_000, 86_400_000_000]);
                let sign = if self.rng.ratio(1, 2) { 1 } else { -1 };
                Fault::StepWallClock(host, step * sign)
            }
            Kind::Triggered => {
                let fault = self.triggered_fault(host);
                let by = if self.rng.ratio(3, 4) { host } else { self.host() };
                return vec![PlannedFault { at, trigger: self.trigger(by), duration, fault }];
            }
            Kind::Restarts => {
                let again = self.rng.between(Duration::ZERO, Duration::from_secs(1));
                let when = Trigger::After(Cue::Starts(host), self.short_delay());
                let fault = self.one_of([Fault::FreezeAgent(host), Fault::Suspend(host), Fault::KillAgent(host)]);
                let killed = PlannedFault::at_time(at, again, Fault::KillAgent(host));
                return vec![killed, PlannedFault { at, trigger: when, duration, fault }];
            }
            Kind::LaggingStandby => return self.lagging_standby(at, host),
            Kind::DcsUnreachable => return self.dcs_unreachable(at, host),
            Kind::Unguarded => return self.unguarded(at, host),
        };
        vec![PlannedFault::at_time(at, duration, fault)]
    }

    /// Partitions a standby from a member that may be the leader, and then powers that member off.
    fn lagging_standby(&mut self, at: Duration, host: Host) -> Vec<PlannedFault> {
        let leader = Host((host.0 + 1 + self.rng.below(self.members as u64 - 1) as usize) % self.members);
        let [from, to] = [leader, host].map(|host| Some(Endpoint::Host(host)));
        let cut = Fault::Net(Rule { from, to, traffic: Some(Traffic::Postgres), fault: LinkFault::Cut });
        let before = self.rng.between(Duration::from_secs(1), Duration::from_secs(15));
        let duration = Duration::from_secs_f64(self.ttl * 3.0);
        vec![
            PlannedFault::at_time(at, before + duration, cut),
            PlannedFault::at_time(at + before, duration, Fault::PowerOff(leader)),
        ]
    }

    /// Makes the DCS unreachable, for all members or for one that may be the leader. Then another member fails, or is
    /// partitioned from that one.
    fn dcs_unreachable(&mut self, at: Duration, host: Host) -> Vec<PlannedFault> {
        let leader = Host((host.0 + 1 + self.rng.below(self.members as u64 - 1) as usize) % self.members);
        let cut = |from, to| Fault::Net(Rule { from: Some(from), to: Some(to), traffic: None, fault: LinkFault::Cut });
        let outage = self.one_of([
            Fault::DcsDown,
            cut(Endpoint::Host(leader), Endpoint::Dcs),
            cut(Endpoint::Dcs, Endpoint::Host(leader)),
        ]);
        let lost = self.one_of([
            cut(Endpoint::Host(host), Endpoint::Host(leader)),
            cut(Endpoint::Host(leader), Endpoint::Host(host)),
            Fault::PowerOff(host),
            Fault::KillAgent(host),
            Fault::FreezeAgent(host),
        ]);
        let leases = *self.rng.pick(&[1.5, 3.0, 6.0]);
        let duration = Duration::from_secs_f64(self.ttl * leases);
        let later = self.rng.between(Duration::ZERO, Duration::from_secs_f64(self.ttl * 1.5));
        vec![PlannedFault::at_time(at, duration, outage), PlannedFault::at_time(at + later, duration, lost)]
    }

    /// Kills the guard and kills or freezes the agent, in either order, a moment apart.
    fn unguarded(&mut self, at: Duration, host: Host) -> Vec<PlannedFault> {
        let (duration, later) = (self.duration(), self.rng.between(Duration::ZERO, Duration::from_millis(30)));
        let agent = self.one_of([Fault::KillAgent(host), Fault::FreezeAgent(host)]);
        let (first, second) = match self.rng.ratio(1, 2) {
            true => (agent, Fault::KillGuard(host)),
            false => (Fault::KillGuard(host), agent),
        };
        vec![PlannedFault::at_time(at, duration, first), PlannedFault::at_time(at + later, duration, second)]
    }

    fn trigger(&mut self, host: Host) -> Trigger {
        let cue = *self.rng.pick(&[
            Cue::Starts(host),
            Cue::ReadsDcs(host),
            Cue::ReadsDcs(host),
            Cue::WinsLock(host),
            Cue::WinsLock(host),
            Cue::Promotes(host),
            Cue::Promotes(host),
            Cue::Stops(host),
            Cue::StartsJob(host),
        ]);
        Trigger::After(cue, self.short_delay())
    }

    /// A delay after a cue: none, about a network round trip, or long enough for the next action to begin.
    fn short_delay(&mut self) -> Duration {
        let most = *self.rng.pick(&[0, 3, 30, 30, 300]);
        self.rng.between(Duration::ZERO, Duration::from_millis(most))
    }

    fn triggered_fault(&mut self, host: Host) -> Fault {
        let slow = *self.rng.pick(&[Duration::from_millis(100), Duration::from_secs(2)]);
        let cut = |to| Rule { from: Some(Endpoint::Host(host)), to, traffic: None, fault: LinkFault::Cut };
        self.one_of([
            Fault::FreezeAgent(host),
            Fault::FreezeAgent(host),
            Fault::FreezeAgent(host),
            Fault::KillAgent(host),
            Fault::Suspend(host),
            Fault::PowerOff(host),
            Fault::KillPostgres(host),
            Fault::CrashBackend(host),
            Fault::Net(cut(Some(Endpoint::Dcs))),
            Fault::Net(cut(None)),
            Fault::DcsDown,
            Fault::DcsSlow(slow),
            Fault::DcsDropsReplies,
        ])
    }

    fn one_of<const N: usize>(&mut self, faults: [Fault; N]) -> Fault {
        self.rng.pick(&faults).clone()
    }

    fn postgres(&mut self, host: Host) -> Fault {
        let factor = *self.rng.pick(&[2, 10, 50]);
        self.one_of([
            Fault::KillPostgres(host),
            Fault::KillPostgres(host),
            Fault::CrashBackend(host),
            Fault::FreezePostgres(host),
            Fault::HangPostgres(host),
            Fault::SlowHost(host, factor),
            Fault::StartsFail(host),
            Fault::SlowShutdown(host),
            Fault::ReplayLag(host),
        ])
    }

    fn disks(&mut self, host: Host) -> Fault {
        self.one_of([
            Fault::FullDisk(host),
            Fault::ClonesFail(host),
            Fault::RewindsFail(host),
            Fault::LoseWal(host),
            Fault::LoseData(host),
        ])
    }

    fn endpoint(&mut self) -> Option<Endpoint> {
        match self.rng.below(6) {
            0 => None,
            1 | 2 => Some(Endpoint::Dcs),
            3 => Some(Endpoint::Clients),
            _ => Some(Endpoint::Host(self.host())),
        }
    }

    fn rule(&mut self) -> Rule {
        let host = Some(Endpoint::Host(self.host()));
        let other = self.endpoint();
        let (from, to) = if self.rng.ratio(1, 2) { (host, other) } else { (other, host) };
        let traffic = *self.rng.pick(&[None, None, Some(Traffic::Rest), Some(Traffic::Postgres), Some(Traffic::Dcs)]);
        let slow = *self.rng.pick(&[Duration::from_millis(50), Duration::from_secs(1), Duration::from_secs(20)]);
        let percent = 1 + self.rng.below(60);
        let faults = [
            LinkFault::Cut,
            LinkFault::Cut,
            LinkFault::Slow(slow),
            LinkFault::Lossy(percent),
            LinkFault::Duplicated(percent),
        ];
        Rule { from, to, traffic, fault: *self.rng.pick(&faults) }
    }

    fn dcs(&mut self) -> Fault {
        let slow = *self.rng.pick(&[Duration::from_millis(100), Duration::from_secs(2), Duration::from_secs(15)]);
        self.one_of([Fault::DcsDown, Fault::DcsDown, Fault::DcsSlow(slow), Fault::DcsDropsReplies, Fault::DcsElection])
    }

    fn operators(&mut self, host: Host) -> Fault {
        let to = Some(self.host()).filter(|_| self.rng.ratio(2, 3));
        let times = *self.rng.pick(&TIMES[..4]);
        let (ttl, loop_wait, retry_timeout) = (times.ttl as u64, times.loop_wait as u64, times.retry_timeout as u64);
        let nofailover = if self.rng.ratio(1, 2) { Switch::On } else { Switch::Off };
        Fault::Operator(
            self.rng
                .pick(&[
                    Operation::Switchover { to },
                    Operation::Switchover { to },
                    Operation::Switchover { to },
                    Operation::Failover { to: host },
                    Operation::Restart(host),
                    Operation::Reinitialize(host),
                    Operation::SetTtl { ttl, loop_wait, retry_timeout },
                    Operation::Tag { host, nofailover },
                ])
                .clone(),
        )
    }

    fn manual(&mut self, host: Host) -> Fault {
        Fault::Operator(self.rng.pick(&[Operation::PgCtlPromote(host), Operation::PgCtlStop(host)]).clone())
    }

    fn key(&mut self, host: Host) -> DeletedKey {
        *self.rng.pick(&[
            DeletedKey::Leader,
            DeletedKey::Initialize,
            DeletedKey::Config,
            DeletedKey::Status,
            DeletedKey::History,
            DeletedKey::Member(host),
        ])
    }
}
