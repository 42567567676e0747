//! The coordinator's task that changes `pg_dist_node`. Each round reads the table, and does the most urgent thing: it
//! moves a primary, else serves a pause, else repeats a move that has failed, else adds and removes rows.
//!
//! A pause is an open transaction that has changed a primary's row, and so holds the locks of its shards. It also locks
//! the table against other changes, so there is one pause at a time.

use std::collections::BTreeMap;
use std::time::Duration;

use tamada_model::citus::{COORDINATOR, Group, Node, NodeChange};
use tamada_model::rough_duration;
use tamada_os::clock::Deadline;
use tamada_postgres::{CitusSession, PgError};
use tokio::sync::watch;

use crate::event::{Event, Ignored, Received};
use crate::formation::{Formation, Groups};
use crate::member::LocalMember;
use crate::plan::{self, Update};
use crate::status::Topic;

/// After a worker's failover, the transactions that hold its shards' locks wait for a server that is gone.
const FAILOVER_COOLDOWN: Duration = Duration::from_secs(1);
/// Citus creates every distributed object on a new primary.
const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(3600);
const SECONDARY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a change may go on when something more urgent waits. Terminating it can leave a prepared transaction on the
/// workers until Citus recovers that.
const YIELD_GRACE: Duration = Duration::from_secs(2);
/// How long a pause may delay the registration of another group's new primary. Most switchovers end within it.
const PAUSE_GRACE: Duration = Duration::from_secs(5);
/// By how much PostgreSQL's own limit of a pause is later than the agent's.
const IDLE_MARGIN: Duration = Duration::from_secs(2);

/// What follows a round.
enum Next {
    Repeat,
    /// The round has abandoned a statement or a transaction, which a new session ends.
    Reconnect,
    /// The observer starts the next round with each read of the DCS.
    Wait,
}

struct Registrar<'a> {
    member: &'a LocalMember,
    formation: &'a watch::Sender<Formation>,
    /// The changes that have failed recently. Each attempt locks the table, so they are not repeated in every round.
    failures: Vec<Failure>,
    /// The groups whose primary could not be moved, and when to try again. They hold up no other group.
    failed_moves: BTreeMap<Group, Deadline>,
}

struct Failure {
    change: NodeChange,
    error: String,
    retry: Deadline,
}

pub async fn run(member: &LocalMember, formation: &watch::Sender<Formation>) {
    let mut registrar = Registrar { member, formation, failures: Vec::new(), failed_moves: BTreeMap::new() };
    let mut changes = formation.subscribe();
    loop {
        let Err(error) = registrar.run_session(&mut changes).await else { continue };
        let error = error.with_causes();
        member.status.set(Topic::Metadata, Some(format!("pg_dist_node cannot be updated: {error}")));
        while let Some(request) = registrar.next_request() {
            // The worker may have disconnected.
            let _ = request.reply.send(Err(Ignored::Failed(error.clone())));
        }
        Deadline::after(member.loop_wait()).limit(changes.changed()).await;
    }
}

async fn commit(
    session: &mut CitusSession,
    group: Group,
    updates: &[Update],
    cooldown: Duration,
) -> Result<(), PgError> {
    for (id, address) in updates {
        session.update_node(*id, address, cooldown).await?;
    }
    session.commit().await?;
    if let Some((_, address)) = updates.last() {
        tracing::info!("queries to Citus group {group} now go to {address}");
    }
    Ok(())
}

impl Registrar<'_> {
    async fn run_session(&mut self, changes: &mut watch::Receiver<Formation>) -> Result<(), PgError> {
        let inputs = &self.member.inputs;
        let mut session = inputs.postgres.citus_session(&inputs.config.database).await?;
        loop {
            changes.mark_unchanged();
            match self.round(&mut session).await? {
                Next::Repeat => {}
                Next::Reconnect => return Ok(()),
                Next::Wait => drop(changes.changed().await),
            }
        }
    }

    async fn round(&mut self, session: &mut CitusSession) -> Result<Next, PgError> {
        let nodes = session.nodes().await?;
        let groups = self.formation.borrow().groups.clone();
        self.failed_moves.retain(|group, _| plan::move_primary(&nodes, &groups, *group).is_some());
        if let Some(group) = self.new_move(&nodes, &groups) {
            return Ok(self.move_primary(session, &nodes, &groups, group).await);
        }
        if let Some(request) = self.next_request() {
            return self.pause(session, &nodes, request).await;
        }
        Ok(match self.failed_moves.iter().map(|(group, retry)| (*retry, *group)).min() {
            Some((retry, group)) if retry.has_passed() => self.move_primary(session, &nodes, &groups, group).await,
            Some(_) => Next::Wait,
            None => self.add_or_remove(session, &nodes, &groups).await,
        })
    }

    /// The first group whose primary has moved, and for which no attempt has failed.
    fn new_move(&self, nodes: &[Node], groups: &Groups) -> Option<Group> {
        let mut untried = groups.keys().copied().filter(|group| !self.failed_moves.contains_key(group));
        untried.find(|group| plan::move_primary(nodes, groups, *group).is_some())
    }

    async fn move_primary(
        &mut self,
        session: &mut CitusSession,
        nodes: &[Node],
        groups: &Groups,
        group: Group,
    ) -> Next {
        let (status, timeouts) = (&self.member.status, self.member.timeouts());
        let cooldown = if group == COORDINATOR { timeouts.retry_timeout } else { FAILOVER_COOLDOWN };
        let step = format!("registering the new primary of Citus group {group}");
        let _shown = status.during(Topic::Change, &step);
        let moved = async {
            session.begin(timeouts.ttl).await?;
            commit(session, group, &plan::move_primary(nodes, groups, group).unwrap_or_default(), cooldown).await
        };
        let Err(error) = moved.await else { return Next::Repeat };
        status.set(Topic::Metadata, Some(format!("{step} fails: {}", error.with_causes())));
        self.failed_moves.insert(group, Deadline::after(cooldown));
        Next::Reconnect
    }

    /// Skips the requests whose workers have stopped waiting.
    fn next_request(&self) -> Option<Received> {
        let mut next = None;
        self.formation.send_if_modified(|formation| {
            formation.requests.retain(|request| !request.reply.is_closed());
            next = formation.requests.pop_front();
            false
        });
        next
    }

    async fn until(&self, condition: impl Fn(&Formation) -> bool) {
        // This task has the sender, so the channel is open.
        let _ = self.formation.subscribe().wait_for(condition).await;
    }

    async fn pause(&self, session: &mut CitusSession, nodes: &[Node], request: Received) -> Result<Next, PgError> {
        let Received { event: Event { group, leader, timeout, cooldown, .. }, reply } = request;
        let Some(row) = plan::primary_row(nodes, group) else {
            // No query goes to a group that is not registered.
            let _ = reply.send(Ok(()));
            return Ok(Next::Repeat);
        };
        let limit = rough_duration(timeout);
        let message =
            format!("writes to Citus group {group} are paused for up to {limit}, while its leader {leader} stops");
        let _shown = self.member.status.during(Topic::Pause, &message);
        let (id, parked) = plan::demote(row);
        let locked = async {
            session.begin(timeout + IDLE_MARGIN).await?;
            session.update_node(id, &parked, cooldown).await
        };
        let locked = locked.await;
        let _ = reply.send(locked.as_ref().copied().map_err(|error| Ignored::Failed(error.with_causes())));
        locked?;
        // A further request means that the group has had a primary meanwhile.
        let has_ended = |formation: &Formation| {
            formation.is_serving(group) || formation.requests.iter().any(|request| request.event.group == group)
        };
        let yielded = async {
            self.until(|formation| self.new_move(nodes, &formation.groups).is_some_and(|moved| moved != group)).await;
            tokio::time::sleep(PAUSE_GRACE).await;
        };
        let abandoned = tokio::select! {
            () = self.until(has_ended) => None,
            () = tokio::time::sleep(timeout) => Some(format!("it has reported no primary within {limit}")),
            () = yielded => Some("another group's new primary must be registered".to_owned()),
        };
        if let Some(cause) = abandoned {
            tracing::warn!("writes to Citus group {group} are no longer paused, because {cause}");
            return Ok(Next::Reconnect);
        }
        let updates = plan::move_primary(nodes, &self.formation.borrow().groups, group);
        commit(session, group, &updates.unwrap_or_else(|| vec![(id, row.address.clone())]), cooldown).await?;
        Ok(Next::Repeat)
    }

    async fn add_or_remove(&mut self, session: &mut CitusSession, nodes: &[Node], groups: &Groups) -> Next {
        let status = &self.member.status;
        if let Some(obstacle) = plan::obstacle(nodes, groups) {
            status.note(Topic::Metadata, &obstacle.to_string());
            return Next::Wait;
        }
        let changes = plan::changes(nodes, groups);
        self.failures.retain(|failure| changes.contains(&failure.change));
        let failed = self.failures.first().map(|Failure { change, error, .. }| format!("{change} fails: {error}"));
        status.set(
            Topic::Metadata,
            failed.or(plan::address_conflict(nodes, groups).map(|conflict| conflict.to_string())),
        );
        let retry = |change: &NodeChange| Some(self.failures.iter().find(|failure| failure.change == *change)?.retry);
        let due = changes.into_iter().min_by_key(retry).filter(|change| retry(change).is_none_or(Deadline::has_passed));
        let Some(change) = due else { return Next::Wait };
        let timeout = match change {
            NodeChange::AddPrimary(..) => ACTIVATION_TIMEOUT,
            NodeChange::AddSecondary(..) | NodeChange::RemoveSecondary(..) => SECONDARY_TIMEOUT,
        };
        let _shown = status.during(Topic::Change, &change.to_string());
        // The statement hangs if a primary is lost meanwhile, and must not delay the registration of its successor.
        let must_yield = |Formation { groups, requests }: &Formation| {
            !requests.is_empty()
                || self.new_move(nodes, groups).is_some()
                || !plan::changes(nodes, groups).contains(&change)
        };
        let yielded = async {
            self.until(must_yield).await;
            tokio::time::sleep(YIELD_GRACE).await;
        };
        let result = tokio::select! {
            result = session.change(&change, timeout) => result,
            () = yielded => return Next::Reconnect,
        };
        let Err(error) = result else { return Next::Repeat };
        self.failures.retain(|failure| failure.change != change);
        self.failures.push(Failure {
            change,
            error: error.with_causes(),
            retry: Deadline::after(self.member.loop_wait()),
        });
        Next::Reconnect
    }
}
