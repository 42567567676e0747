//! Under random actions the model stays consistent, and all its jobs end.

use tamada_model::OldData;

use super::*;
use crate::postgres::SyncNames;

/// Applies a random fault or command to a random host.
fn random_action(fixture: &mut Fixture, rng: &mut Rng) {
    let (host, other) = (*rng.pick(&HOSTS), *rng.pick(&HOSTS));
    let now = fixture.now;
    match rng.below(60) {
        0 => fixture.pg.kill_postmaster(host, now),
        1 => fixture.pg.crash_backend(host, now),
        2 => {
            fixture.pg.power_off(host, now);
            fixture.pg.power_on(host, now);
            fixture.pg.adopt(host, now);
        }
        3 => fixture.pg.freeze(host),
        4 | 5 | 21..=24 => fixture.pg.thaw(host, now),
        6 => fixture.pg.hang(host, now + Duration::from_secs(rng.below(20))),
        7 => fixture.pg.fence(host, now),
        8 => fixture.pg.promote_manually(host, now),
        9 => fixture.pg.start_manually(host, now),
        10 => fixture.pg.stop_manually(host, StopMode::Fast, now),
        11 => fixture.pg.replay_lag(host, Duration::from_secs(rng.below(10)), now),
        12 => fixture.isolate(host),
        13 | 14 | 25..=28 => fixture.reconnect_all(),
        15 => fixture.pg.set_sync_names(host, SyncNames::Any(1, HOSTS.to_vec()), now),
        16 => fixture.pg.set_sync_names(host, SyncNames::Nobody, now),
        17 => {
            if other != host {
                fixture.follow(host, other)
            }
        }
        18 => fixture.pg.disk_full(host, rng.ratio(1, 4)),
        19 => {
            fixture.pg.agent_dies(host, now);
            fixture.pg.adopt(host, now);
        }
        20 => fixture.command(host, Command::CheckpointAfterPromote),
        _ => start_random_job(fixture, host, rng),
    }
}

/// Starts a random job, whether or not it makes sense on this host.
fn start_random_job(fixture: &mut Fixture, host: Host, rng: &mut Rng) {
    if fixture.pg.node(host).work.is_some() {
        return;
    }
    let primary = HOSTS.into_iter().find(|other| *other != host && fixture.pg.is_writable(*other));
    let job = match (primary, fixture.pg.is_running(host)) {
        (None, false) if rng.ratio(1, 2) => start_as_primary(),
        (None, true) if rng.ratio(1, 2) => Job::Promote { wait: Duration::from_secs(10), is_handed_over: false },
        (None, _) => stop_fast(),
        (Some(primary), running) => {
            fixture.create_slots(primary);
            random_standby_job(primary, running, rng)
        }
    };
    fixture.begin(host, job);
}

fn random_standby_job(primary: Host, running: bool, rng: &mut Rng) -> Job {
    let reinitialize = Job::Reinitialize {
        source: source(primary),
        then_follow: member(primary),
        only_basebackup: false,
        old_data: OldData::Remove,
    };
    let jobs = [
        start_as_standby_of(primary),
        start_as_standby_of(primary),
        rewind_from(primary),
        Job::CrashRecovery,
        clone_from(primary),
        reinitialize,
        stop_fast(),
        stop(StopMode::Immediate, None),
        stop(StopMode::Fast, Some(Duration::from_secs(5))),
        Job::Restart { timeout: None },
        Job::Promote { wait: Duration::from_secs(10), is_handed_over: false },
    ];
    let usual = if running { &jobs[..] } else { &jobs[..6] };
    rng.pick(usual).clone()
}

fn check(fixture: &Fixture) {
    for host in HOSTS {
        let node = fixture.pg.node(host);
        let Some(end) = fixture.pg.data(host) else { continue };
        assert!(end.1 <= fixture.pg.wal().branch(end.0).end, "{host:?} has what was never written");
        let _ = fixture.facts(host);
        let Some(link) = node.connection() else { continue };
        let up = fixture.pg.node(link.upstream);
        let Some(remote) = up.point().filter(|_| up.incarnation == link.incarnation && link.confirmed.is_some()) else {
            continue;
        };
        assert!(link.confirmed <= Some(end.1), "{host:?} confirmed WAL that it does not have");
        let wal = fixture.pg.wal();
        let related = wal.is_ancestor(end, remote) || wal.is_ancestor(remote, end);
        let parting = fixture.queue.values().any(|step| step.host == host);
        assert!(related || parting, "{host:?} streams another history");
    }
}

fn check_what_was_acknowledged(fixture: &Fixture) {
    for event in &fixture.events {
        if let PgEvent::Acked { write, at, .. } = event {
            assert_eq!(fixture.pg.wal().find(*write), Some(*at));
        }
    }
}

#[test]
fn model_stays_consistent_under_random_actions() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let mut fixture = Fixture::cluster(seed);
        for _ in 0..300 {
            random_action(&mut fixture, &mut rng);
            for host in HOSTS.into_iter().filter(|host| fixture.pg.is_writable(*host)).collect::<Vec<_>>() {
                fixture.write(host);
            }
            fixture.advance_millis(rng.below(4000));
            check(&fixture);
        }
        check_what_was_acknowledged(&fixture);
        fixture.reconnect_all();
        for host in HOSTS {
            fixture.pg.heal(host, fixture.now);
        }
        fixture.advance(600);
        check(&fixture);
        assert!(HOSTS.iter().all(|host| fixture.pg.node(*host).work.is_none()), "seed {seed}: a job never ends");
        assert!(fixture.queue.len() < 30, "seed {seed}: {} steps are never done", fixture.queue.len());
    }
}
