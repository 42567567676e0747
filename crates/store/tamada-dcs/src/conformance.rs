//! The conformance suite: the behaviour that every implementation of [`Dcs`] must have.
//!
//! The backends' tests run it against real servers, and the simulator's tests run it against the simulated DCS, so that
//! the model guarantees no more than a real DCS does. Each check uses its own scope, so all can run concurrently on one
//! server.

mod faults;
mod guarantees;
mod keys;
mod late;
mod lock;
mod log;
mod member;
mod names;
mod notify;
mod proxy;
mod server;
mod takeover;
mod vanish;

use std::sync::Arc;
use std::time::Duration;

use tamada_model::{Cluster, DcsTimeouts, Lsn, Member, MemberName, State};
use tamada_os::clock::{Deadline, mono};

use crate::{BoxFuture, Dcs, DcsError, WriteResult};

pub use guarantees::{Expiry, Guarantees};
use late::Late;
pub use log::with_warnings;
pub use server::{Fault, Server};

/// The DCS under test, and its clock.
pub trait Backend: Send + Sync + 'static {
    fn guarantees(&self) -> Guarantees;
    /// Opens a client, as a newly started agent would. Dropping the client is equivalent to a crash of that agent.
    fn open(&self, scope: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs>;
    /// The shortest ttl that the DCS supports.
    fn shortest_ttl(&self) -> Duration;
    /// How long after its ttl a lease may still exist.
    fn expiry_delay(&self) -> Duration;
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(time))
    }
    /// The time since a fixed instant.
    fn now(&self) -> Duration {
        mono().since_boot()
    }
    /// Deletes the leader key, and nothing else, as an operator would. Called only by [`CHECKS`].
    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        panic!("cannot delete the lock of {scope}: the backend does not implement `delete_lock`")
    }
    /// Ends the `session` of a member. Called only if the DCS declares [`Guarantees::sessions`].
    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        panic!("cannot end session {session}: the backend declares sessions, and does not implement `end_session`")
    }
}

/// Runs all [`CHECKS`] that apply to the backend, concurrently, and panics if any fails.
pub async fn run(backend: Arc<impl Backend>) {
    run_except(backend, &[]).await;
}

pub async fn run_except(backend: Arc<impl Backend>, except: &[&str]) {
    let checks = applicable(backend.guarantees()).filter(|check| !except.contains(&check.name));
    let running: Vec<_> = checks.map(|check| (check.name, tokio::spawn(check.run(backend.clone())))).collect();
    let mut results = Vec::new();
    for (name, check) in running {
        results.push((name.to_owned(), check.await.unwrap_or_else(|panic| Err(panic.to_string()))));
    }
    assert_all(results);
}

/// Runs the whole suite: [`run`], [`run_late_writes`] and [`run_faults`].
pub async fn run_on_server(server: Arc<impl Server>) {
    run(server.clone()).await;
    run_late_writes(server.clone()).await;
    run_faults(server, &Fault::ALL).await;
}

pub async fn run_late_writes(server: Arc<impl Server>) {
    let checks = Late::ALL.map(async |late| (late, late.check(server.clone()).await));
    let results = futures_util::future::join_all(checks).await;
    assert_all(results.into_iter().map(|(late, result)| (format!("late {late:?}"), result)).collect());
}

/// Causes one fault after the other.
pub async fn run_faults(server: Arc<impl Server>, faults: &[Fault]) {
    let mut results = Vec::new();
    for fault in faults {
        results.push((format!("{fault:?}"), fault.check(&*server).await));
    }
    assert_all(results);
}

fn assert_all(results: Vec<(String, CheckResult)>) {
    let count = results.len();
    let failed: Vec<_> =
        results.into_iter().filter_map(|(name, result)| Some(format!("{name}: {}", result.err()?))).collect();
    assert!(failed.is_empty(), "{} of {count} checks failed:\n{}", failed.len(), failed.join("\n"));
}

/// The checks that a DCS with these guarantees must pass.
fn applicable(guarantees: Guarantees) -> impl Iterator<Item = Check> {
    CHECKS.iter().copied().filter(move |check| (check.applies)(&guarantees))
}

/// The timeouts for a lock with this ttl.
pub fn times(ttl: Duration) -> DcsTimeouts {
    DcsTimeouts { ttl, lock_ttl: ttl, retry_timeout: ttl / 3 }
}

/// The error describes what the check observed.
pub type CheckResult = Result<(), String>;

/// One guarantee of [`Dcs`].
#[derive(Clone, Copy)]
pub struct Check {
    pub name: &'static str,
    applies: fn(&Guarantees) -> bool,
    run: fn(Fixture) -> BoxFuture<'static, CheckResult>,
}

impl Check {
    pub fn run(&self, backend: Arc<dyn Backend>) -> BoxFuture<'static, CheckResult> {
        (self.run)(Fixture { backend, scope: self.name })
    }
}

/// Builds the list of checks from their function names. A condition on the guarantees may follow a name in brackets.
macro_rules! checks {
    ($($module:ident: $($name:ident $([$applies:expr])?)*;)*) => {
        &[$($(Check {
            name: stringify!($name),
            applies: |_guarantees| true $(&& $applies(_guarantees))?,
            run: |fixture| Box::pin($module::$name(fixture)),
        }),*),*]
    };
}

fn has_sessions(guarantees: &Guarantees) -> bool {
    guarantees.sessions
}

fn expires_keys(guarantees: &Guarantees) -> bool {
    guarantees.expiry == Expiry::ByServer
}

fn has_versions_per_key(guarantees: &Guarantees) -> bool {
    guarantees.versions_per_key
}

fn takes_over(guarantees: &Guarantees) -> bool {
    guarantees.takeover
}

pub const CHECKS: &[Check] = checks! {
    lock:
        only_one_acquires
        of_many_at_once_only_one_acquires
        renewing_and_acquiring_at_once_have_one_winner
        acquiring_twice_succeeds
        another_process_with_the_same_name_does_not_acquire [has_sessions]
        renewing_keeps_the_lock_beyond_its_ttl
        an_unrenewed_lock_expires_after_its_ttl_and_not_before
        a_renewed_lock_expires_after_its_ttl_and_not_before
        a_taken_lock_expires_after_its_ttl_and_not_before
        renewing_never_overwrites_another_holder
        renewing_recreates_a_lock_that_vanished
        a_restarted_holder_keeps_its_lock
        taking_overwrites
        releasing_frees_the_lock_and_publishes_the_last_position
        releasing_another_members_lock_changes_nothing
        renewing_also_writes_status_and_failsafe
        status_is_written_again_after_reacquiring
        a_new_ttl_holds_from_the_next_renewal
        a_lock_survives_the_loss_of_its_session [has_sessions];
    takeover:
        after_a_takeover_the_former_leader_changes_nothing [takes_over]
        a_takeover_outlasts_the_former_leaders_session [takes_over]
        a_takeover_needs_every_key_unchanged [takes_over]
        of_takeovers_and_a_cancellation_only_one_wins [takes_over]
        a_repeated_takeover_keeps_a_later_sync [takes_over];
    vanish:
        a_deleted_lock_is_not_taken_during_its_lease
        the_lock_of_an_ended_session_is_not_taken_during_its_lease [has_sessions]
        the_lock_of_a_deleted_cluster_is_not_taken_during_its_lease
        a_new_client_waits_for_a_vanished_lock_until_that_is_dismissed
        a_former_leader_does_not_create_its_successors_vanished_lock
        a_lock_that_came_and_vanished_unseen_is_not_created [takes_over]
        a_candidate_reads_again_after_a_release_or_a_loss_of_data [takes_over]
        the_holder_retakes_a_vanished_lock_and_releases_it
        the_watch_dates_a_renewal_without_a_notification;
    member:
        touching_publishes_the_record
        touching_again_changes_nothing
        of_many_agents_with_one_name_only_one_gets_the_key
        a_member_key_is_taken_only_from_the_named_agent
        a_dead_members_key_disappears [expires_keys]
        a_deleted_member_is_gone
        a_member_key_survives_the_loss_of_its_session [has_sessions]
        a_member_key_deleted_by_hand_comes_back;
    keys:
        a_new_cluster_is_empty
        a_bootstrap_begins_once
        initialize_is_compared_and_swapped
        config_is_compared_and_swapped
        failover_is_compared_and_swapped_and_cleared
        failover_is_created_once
        one_of_two_commands_gets_the_claim
        sync_is_compared_swapped_and_deleted
        rewriting_a_value_changes_its_version
        writing_a_key_leaves_other_versions_alone [has_versions_per_key]
        of_many_swaps_at_once_only_one_wins
        history_and_status_are_overwritten
        deleting_a_cluster_spares_one_with_a_longer_name
        a_linearizable_read_sees_all_acknowledged_writes;
    names:
        a_name_with_special_characters_is_read_back [expires_keys];
    notify:
        relevant_changes_are_notified
        the_leaders_own_status_is_not_notified
        an_expired_lock_is_notified
        an_auxiliary_key_is_compared_swapped_and_notified
        each_operation_is_read_back_and_notified;
};

/// The backend and the scope of one check.
struct Fixture {
    backend: Arc<dyn Backend>,
    scope: &'static str,
}

/// Long enough for any single operation on a healthy DCS, even on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);
/// A ttl for checks in which no lease may expire.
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

    /// Sleeps until a lease with the shortest ttl that was renewed just now has certainly expired.
    async fn wait_for_expiry(&self) {
        self.sleep(self.backend.shortest_ttl() + self.backend.expiry_delay()).await;
    }

    /// Polls the cluster until the condition holds. Allows enough time for a lease with the shortest ttl to expire.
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

/// Repeats `attempt` until it returns true.
async fn eventually(what: &str, timeout: Duration, mut attempt: impl AsyncFnMut() -> bool) -> CheckResult {
    let deadline = Deadline::after(timeout);
    while !attempt().await {
        expect(what, !deadline.has_passed())?;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// No member holds the lock, and no lease on it can be running.
fn is_free(cluster: &Cluster) -> bool {
    cluster.leader.is_none() && cluster.lost_lock.is_none()
}

fn done<T: std::fmt::Debug>(result: WriteResult<T>) -> Result<T, String> {
    match result {
        WriteResult::Done(value) => Ok(value),
        other @ (WriteResult::Conflict | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
            Err(format!("expected success: {other:?}"))
        }
    }
}

fn conflict<T: std::fmt::Debug>(result: WriteResult<T>) -> CheckResult {
    match result {
        WriteResult::Conflict => Ok(()),
        other @ (WriteResult::Done(_) | WriteResult::Indeterminate(_) | WriteResult::Failed(_)) => {
            Err(format!("expected a conflict: {other:?}"))
        }
    }
}

fn expect_eq<T: PartialEq + std::fmt::Debug>(what: &str, seen: T, expected: T) -> CheckResult {
    if seen == expected { Ok(()) } else { Err(format!("{what}: saw {seen:?}, expected {expected:?}")) }
}

fn expect(what: &str, condition: bool) -> CheckResult {
    if condition { Ok(()) } else { Err(format!("condition not met: {what}")) }
}

async fn read_cluster(dcs: &Arc<dyn Dcs>) -> Result<Cluster, String> {
    dcs.read(TIMEOUT).await.map_err(|e: DcsError| e.to_string())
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
