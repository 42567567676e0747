//! The coordinator's task that reads the groups' keys and takes in the workers' events. It never waits for PostgreSQL.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tamada_dcs::{Dcs, DcsError};
use tamada_model::citus::{COORDINATOR, Group};
use tamada_os::clock::Deadline;
use tokio::sync::{mpsc, watch};

use crate::event::Received;
use crate::formation::Formation;
use crate::member::{DCS_TIMEOUT, LocalMember};
use crate::status::Topic;

/// How often the groups are read for one `ttl` after an event, in case the next event is lost.
const FAST_INTERVAL: Duration = Duration::from_secs(1);

struct Observer<'a> {
    member: &'a LocalMember,
    formation: &'a watch::Sender<Formation>,
    clients: BTreeMap<Group, Arc<dyn Dcs>>,
}

pub async fn run(member: &LocalMember, inbox: &mut mpsc::Receiver<Received>, formation: &watch::Sender<Formation>) {
    let mut observer = Observer { member, formation, clients: BTreeMap::new() };
    let mut fast_until = Deadline::after(member.timeouts().ttl);
    loop {
        let error = observer.read_all().await.err();
        member
            .status
            .set(Topic::Groups, error.map(|error| format!("the Citus groups cannot be read from the DCS: {error}")));
        let mut next_read = Deadline::after(if fast_until.has_passed() { member.loop_wait() } else { FAST_INTERVAL });
        while let Some(received) = next_read.limit(inbox.recv()).await {
            let Some(received) = received else { return std::future::pending().await };
            // Without the DCS no leader can change, so the last known state decides.
            let _ = observer.read(&[received.event.group].into()).await;
            formation.send_modify(|formation| formation.apply(received));
            fast_until = Deadline::after(member.timeouts().ttl);
            next_read = next_read.min(Deadline::after(FAST_INTERVAL));
        }
    }
}

impl Observer<'_> {
    fn client(&mut self, group: Group) -> Result<Arc<dyn Dcs>, DcsError> {
        let client = self.clients.get(&group).cloned().map_or_else(|| self.member.open(group), Ok)?;
        self.member.reconfigure(&*client);
        self.clients.insert(group, client.clone());
        Ok(client)
    }

    async fn read_all(&mut self) -> Result<(), DcsError> {
        let coordinator = self.client(COORDINATOR)?;
        let groups = tamada_dcs::citus_groups(&*coordinator, DCS_TIMEOUT).await?;
        self.clients.retain(|group, _| groups.contains(group));
        self.formation.send_if_modified(|formation| {
            formation.groups.retain(|group, _| groups.contains(group));
            false
        });
        self.read(&groups).await
    }

    /// A group that cannot be read keeps its state.
    async fn read(&mut self, groups: &BTreeSet<Group>) -> Result<(), DcsError> {
        let clients = groups.iter().map(|group| self.client(*group)).collect::<Result<Vec<_>, _>>()?;
        let reads = join_all(clients.iter().map(|client| client.read(DCS_TIMEOUT))).await;
        self.formation.send_modify(|formation| {
            for (group, cluster) in
                groups.iter().zip(&reads).filter_map(|(group, read)| Some((*group, read.as_ref().ok()?)))
            {
                let state = formation.groups.entry(group).or_default();
                state.update(cluster);
                if group == COORDINATOR && state.leader == Some(self.member.name()) {
                    state.confirm_primary();
                }
            }
        });
        reads.into_iter().try_for_each(|read| read.map(drop))
    }
}
