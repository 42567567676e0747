//! Runs the conformance suite of the real DCS backends on the DCS model.
//!
//! The tests use tokio's paused clock, so they do not depend on the machine's speed.

mod member;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use tamada_dcs::conformance::{self, Backend, Guarantees};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_model::Mono;
use tamada_sim::dcs::Changes;
use tamada_sim::{Moment, Rng};
use tokio::sync::Notify;
use tokio::time::Instant;

use member::Member;

/// How requests reach the DCS.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Delivery {
    Once,
    /// Each request arrives again before the first response is delivered.
    Twice,
    /// The first response is lost, and the client retries.
    AnswerLost,
}

/// One DCS per scope. Each keeps expiring leases until the test ends.
struct Model {
    delivery: Delivery,
    worlds: Mutex<BTreeMap<String, Arc<World>>>,
    members: AtomicU64,
    begun: Instant,
}

/// One scope's DCS, and the members that watch it.
struct World {
    dcs: Mutex<tamada_sim::dcs::DcsModel>,
    rng: Mutex<Rng>,
    delivery: Delivery,
    listeners: Mutex<Vec<Weak<Member>>>,
    handled: Notify,
    begun: Instant,
}

impl World {
    fn now(&self) -> Moment {
        Moment::new(self.begun.elapsed())
    }

    fn mono(&self) -> Mono {
        Mono::new(self.begun.elapsed())
    }

    /// Waits for a one-way network delay.
    async fn travel(&self) {
        let (least, most) = (Duration::from_micros(100), Duration::from_millis(3));
        let time = locked(&self.rng).between(least, most);
        tokio::time::sleep(time).await;
    }

    fn with_dcs<T>(&self, act: impl FnOnce(&mut tamada_sim::dcs::DcsModel, Moment) -> T) -> T {
        let (answer, changes) = {
            let mut dcs = locked(&self.dcs);
            let answer = act(&mut dcs, self.now());
            (answer, dcs.take_changes())
        };
        self.handled.notify_one();
        self.notify(changes);
        answer
    }

    fn notify(&self, changes: Changes) {
        let listeners: Vec<_> = locked(&self.listeners).iter().filter_map(Weak::upgrade).collect();
        let renewal = locked(&self.dcs).renewal();
        for member in listeners {
            member.on_changes(changes, renewal.as_deref());
        }
    }

    /// Expires leases slightly late, as a real DCS does.
    async fn keep_leases(self: Arc<Self>) {
        loop {
            let next = locked(&self.dcs).next_expiry();
            let due = async {
                match next {
                    Some(end) => {
                        tokio::time::sleep_until(self.begun + Duration::from_nanos(end.nanos()) + EXPIRY_DELAY).await
                    }
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => self.with_dcs(|dcs, now| dcs.expire(now)),
                () = self.handled.notified() => {}
            }
        }
    }
}

const EXPIRY_DELAY: Duration = Duration::from_millis(100);

impl Model {
    fn new(delivery: Delivery) -> Arc<Self> {
        let begun = Instant::now();
        Arc::new(Self { delivery, worlds: Mutex::default(), members: AtomicU64::new(1), begun })
    }

    fn world(&self, scope: &str) -> Arc<World> {
        let mut worlds = locked(&self.worlds);
        let number = worlds.len() as u64;
        let begin = || {
            let world = Arc::new(World {
                dcs: Mutex::default(),
                rng: Mutex::new(Rng::new(number)),
                delivery: self.delivery,
                listeners: Mutex::default(),
                handled: Notify::new(),
                begun: self.begun,
            });
            tokio::spawn(world.clone().keep_leases());
            world
        };
        worlds.entry(scope.to_owned()).or_insert_with(begin).clone()
    }
}

impl Backend for Model {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        let number = self.members.fetch_add(1, Ordering::Relaxed);
        Member::open(self.world(scope), member, ttl, number)
    }

    fn shortest_ttl(&self) -> Duration {
        Duration::from_secs(1)
    }

    fn expiry_delay(&self) -> Duration {
        EXPIRY_DELAY
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(async move { self.world(scope).with_dcs(|dcs, now| dcs.delete_raw("leader", now)) })
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let session = session.to_owned();
        Box::pin(async move {
            for world in locked(&self.worlds).values() {
                world.with_dcs(|dcs, now| dcs.end_session(&session, now));
            }
        })
    }
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn conforms(model: Arc<Model>, except: &[&str]) {
    // The client has no request for an auxiliary key, which the simulator writes directly. There is no key of a recovery or an upgrade, which no
    // simulated operator requests.
    let not_modelled = [
        "an_auxiliary_key_is_compared_swapped_and_notified",
        "one_of_two_commands_gets_the_claim",
        "each_operation_is_read_back_and_notified",
    ];
    conformance::run_except(model, &[except, &not_modelled].concat()).await;
}

#[tokio::test(start_paused = true)]
async fn dcs_model_conforms() {
    conforms(Model::new(Delivery::Once), &[]).await;
}

/// Skips the checks that use the version of an unconditional write. A write that is applied twice gets a second
/// version, in a real DCS too.
#[tokio::test(start_paused = true)]
async fn dcs_model_conforms_with_duplicated_requests() {
    let uses_write_version = [
        "config_is_compared_and_swapped",
        "failover_is_compared_and_swapped_and_cleared",
        "sync_is_compared_swapped_and_deleted",
        "of_many_swaps_at_once_only_one_wins",
        "writing_a_key_leaves_other_versions_alone",
    ];
    conforms(Model::new(Delivery::Twice), &uses_write_version).await;
}

/// Skips the checks that create `initialize`, `failover` or `sync`, because a retry cannot tell which client created
/// the key. Also skips those that compare the lock's version, which changes when the lease is replaced after an
/// indeterminate acquire. The embedded store behaves the same way.
#[tokio::test(start_paused = true)]
async fn dcs_model_conforms_with_lost_replies() {
    let creates_a_key = [
        "a_bootstrap_begins_once",
        "failover_is_created_once",
        "sync_is_compared_swapped_and_deleted",
        "initialize_is_compared_and_swapped",
        "relevant_changes_are_notified",
        "rewriting_a_value_changes_its_version",
        "writing_a_key_leaves_other_versions_alone",
    ];
    let compares_lock_version = ["acquiring_twice_succeeds", "the_leaders_own_status_is_not_notified"];
    conforms(Model::new(Delivery::AnswerLost), &[&creates_a_key[..], &compares_lock_version].concat()).await;
}
