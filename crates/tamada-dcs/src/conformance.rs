//! What every store must do, as named checks over the port: run against real servers by this crate's tests, and
//! against the model store by the simulator's, so that the model cannot be kinder than the world.
//!
//! A check gets its own scope, so all of them may run at once on one server.

mod keys;
mod lock;
mod member;
mod notify;

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, DcsTimeouts, KeyVersion, Lsn, Member, MemberName, State};

use crate::{BoxFuture, Dcs, DcsError, Freshness, WriteResult};

/// The world around the stores under test.
pub trait Backend: Send + Sync {
    /// A store object as a new process of this member would have it. Dropping it is the death of that process.
    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs>;
    /// The shortest ttl that the store can keep, in whole seconds.
    fn shortest_ttl(&self) -> Duration;
    /// By how much a store may end a lease late.
    fn expiry_delay(&self) -> Duration;
    /// Lets time pass.
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()>;
    /// Time passed since some fixed instant.
    fn now(&self) -> Duration;
    /// Ends a session from outside, by the name under which members show it.
    fn end_session(&self, session: &str) -> BoxFuture<'_, ()>;
}

/// Of a member whose lock lasts for so long.
pub fn times(ttl: Duration) -> DcsTimeouts {
    DcsTimeouts { ttl, lock_ttl: ttl, retry_timeout: ttl / 3 }
}

/// How a check ended; the error is what was seen.
pub type CheckResult = Result<(), String>;

/// One promise of the port.
#[derive(Clone, Copy)]
pub struct Check {
    pub name: &'static str,
    run: fn(Fixture) -> BoxFuture<'static, CheckResult>,
}

impl Check {
    pub fn run(&self, backend: Arc<dyn Backend>) -> BoxFuture<'static, CheckResult> {
        (self.run)(Fixture { backend, scope: self.name })
    }
}

/// Makes the list of checks from the functions that do them.
macro_rules! checks {
    ($($module:ident: $($name:ident)*;)*) => {
        &[$($(Check { name: stringify!($name), run: |scene| Box::pin($module::$name(scene)) }),*),*]
    };
}

pub const CHECKS: &[Check] = checks! {
    lock:
        only_one_acquires
        of_many_at_once_only_one_acquires
        renewing_and_acquiring_at_once_have_one_winner
        acquiring_twice_succeeds
        another_process_with_the_same_name_does_not_acquire
        renewing_keeps_the_lock_beyond_its_ttl
        an_unrenewed_lock_expires_after_its_ttl_and_not_before
        renewing_never_overwrites_another_holder
        renewing_recreates_a_lock_that_vanished
        a_restarted_holder_keeps_its_lock
        taking_overwrites
        releasing_frees_the_lock_and_publishes_the_last_position
        releasing_another_members_lock_changes_nothing
        renewing_also_writes_status_and_failsafe
        status_is_written_again_after_reacquiring
        a_new_ttl_holds_from_the_next_renewal
        a_lock_survives_the_loss_of_its_session;
    member:
        touching_publishes_the_record
        touching_again_changes_nothing
        a_dead_members_key_disappears
        a_deleted_member_is_gone
        a_member_key_survives_the_loss_of_its_session
        a_member_key_deleted_by_hand_comes_back;
    keys:
        a_new_cluster_is_empty
        a_bootstrap_begins_once
        initialize_is_compared_and_swapped
        config_is_compared_and_swapped
        failover_is_compared_and_swapped_and_cleared
        sync_is_compared_swapped_and_deleted
        of_many_swaps_at_once_only_one_wins
        history_and_status_are_overwritten
        deleting_a_cluster_spares_one_with_a_longer_name
        reads_never_go_back
        a_linearizable_read_sees_all_acknowledged_writes;
    notify:
        relevant_changes_are_notified
        the_leaders_own_status_is_not_notified
        an_expired_lock_is_notified;
};

/// One check's part of the store.
struct Fixture {
    backend: Arc<dyn Backend>,
    scope: &'static str,
}

/// Enough for any single operation on a living store, however busy the machine.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A ttl for checks in which nothing shall expire.
const LONG_TTL: Duration = Duration::from_secs(60);

impl Fixture {
    fn open(&self, member: &str) -> Arc<dyn Dcs> {
        self.backend.open(self.scope, member, LONG_TTL)
    }

    fn open_with_short_ttl(&self, member: &str) -> Arc<dyn Dcs> {
        self.backend.open(self.scope, member, self.backend.shortest_ttl())
    }

    async fn sleep(&self, time: Duration) {
        self.backend.sleep(time).await;
    }

    /// Lets as much time pass as a lease of the shortest ttl that was renewed just now may last.
    async fn wait_for_expiry(&self) {
        self.sleep(self.backend.shortest_ttl() + self.backend.expiry_delay()).await;
    }

    /// Looks until it is so, which needs no more than the end of a lease of the shortest ttl.
    async fn wait_until(
        &self,
        what: &str,
        dcs: &Arc<dyn Dcs>,
        condition: impl Fn(&Cluster) -> bool,
    ) -> Result<(), String> {
        let latest = self.backend.now() + self.backend.shortest_ttl() + self.backend.expiry_delay() + TIMEOUT;
        while !condition(&read_cluster(dcs).await?) {
            expect(what, self.backend.now() < latest)?;
            self.sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }
}

fn done(result: WriteResult) -> Result<KeyVersion, String> {
    match result {
        WriteResult::Done(version) => Ok(version),
        other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
            Err(format!("not done: {other:?}"))
        }
    }
}

fn conflict(result: WriteResult) -> CheckResult {
    match result {
        WriteResult::Conflict => Ok(()),
        other @ (WriteResult::Done(_) | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
            Err(format!("not beaten: {other:?}"))
        }
    }
}

fn expect_eq<T: PartialEq + std::fmt::Debug>(what: &str, seen: T, expected: T) -> CheckResult {
    if seen == expected { Ok(()) } else { Err(format!("{what}: saw {seen:?}, expected {expected:?}")) }
}

fn expect(what: &str, condition: bool) -> CheckResult {
    if condition { Ok(()) } else { Err(format!("not so: {what}")) }
}

async fn read_cluster(dcs: &Arc<dyn Dcs>) -> Result<Cluster, String> {
    dcs.read(Freshness::Linearizable, TIMEOUT).await.map_err(|e: DcsError| e.to_string())
}

async fn leader(dcs: &Arc<dyn Dcs>) -> Result<Option<String>, String> {
    Ok(read_cluster(dcs).await?.leader_name().map(MemberName::to_string))
}

fn member_record(position: u64) -> Member {
    Member {
        conn_url: Some("postgres://10.0.0.1:5432/postgres".into()),
        api_url: Some("http://10.0.0.1:8008/patroni".into()),
        state: Some(State::Running.text().into()),
        version: Some("4.1.4".into()),
        xlog_location: Some(Lsn::new(position)),
        ..Member::default()
    }
}
