//! Reads the DCS on behalf of routers that have no access to it.
//!
//! Anyone may ask, so requests share reads, and these have a client of their own: what the agent's client knows about the
//! leader lock must not depend on them.

use std::sync::Arc;
use std::time::Duration;

use tamada_api::server::TOPOLOGY_TIMEOUT;
use tamada_dcs::Dcs;
use tamada_model::{Cluster, DcsScope, MemberName, Report};
use tamada_net::liveness::{Host, HostWatch, Liveness};
use tokio::sync::{mpsc, oneshot};

use crate::Context;
use crate::dcs::Opener;

/// More than the REST server has connections.
const MAX_WAITING: usize = 512;
/// The pause after each read.
const MIN_INTERVAL: Duration = Duration::from_millis(10);
/// A read that takes longer may be waiting for a DCS node on the leader's host.
const SLOW_READ: Duration = Duration::from_millis(50);

type Waiter = oneshot::Sender<Arc<Cluster>>;

#[derive(Clone)]
pub struct RouterReads(mpsc::Sender<Waiter>);

impl RouterReads {
    /// The client is opened for the first request.
    pub fn start(context: &Context, opener: Opener) -> Self {
        let (requests, inbox) = mpsc::channel(MAX_WAITING);
        let state = (context.clone(), opener, inbox);
        context.runner.spawn("router-reads", state, |(context, opener, inbox)| Box::pin(serve(context, opener, inbox)));
        Self(requests)
    }

    /// The result of a read that begins after this call.
    pub async fn read(self) -> Option<Arc<Cluster>> {
        let (waiter, cluster) = oneshot::channel();
        self.0.try_send(waiter).ok()?;
        cluster.await.ok()
    }
}

async fn serve(context: &Context, opener: &Opener, inbox: &mut mpsc::Receiver<Waiter>) {
    let scope = DcsScope { name: MemberName::new(""), ..context.layers().checked.dcs_scope.clone() };
    let (mut dcs, mut waiting) = (None, Vec::new());
    while inbox.recv_many(&mut waiting, MAX_WAITING).await > 0 {
        dcs = dcs.or_else(|| opener.open(scope.clone()).ok());
        let Some(dcs) = &dcs else {
            waiting.clear();
            continue;
        };
        dcs.reconfigure(&context.layers().checked.dcs.clone().without_service());
        let report = context.report();
        let cluster = tokio::select! {
            cluster = dcs.read(TOPOLOGY_TIMEOUT) => cluster.ok().map(Arc::new),
            never = leave_silent_leader(&**dcs, &report) => match never {},
        };
        for waiter in waiting.drain(..) {
            // The request may have timed out.
            let _ = cluster.clone().map(|cluster| waiter.send(cluster));
        }
        tokio::time::sleep(MIN_INTERVAL).await;
    }
}

/// With `fast_failover`. A synchronous standby watches that host already, and so knows at once.
async fn leave_silent_leader(dcs: &dyn Dcs, report: &Report) -> std::convert::Infallible {
    tokio::time::sleep(SLOW_READ).await;
    let leader = report.cluster.as_ref().and_then(|cluster| cluster.watched_host(cluster.leader_name()?));
    let mut host = HostWatch::default();
    host.set(leader.as_ref().and_then(Host::of_member));
    loop {
        if let Liveness::Silent(names) = host.changed().await {
            dcs.leave_host(&names);
        }
    }
}
