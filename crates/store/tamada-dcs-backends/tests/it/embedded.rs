//! The conformance suite on the embedded store: through a Raft follower, through the Raft leader, and through a remote
//! client.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::conformance::{Backend, Guarantees};
use tamada_dcs::{BoxFuture, Dcs};
use tamada_dcs_backends::embedded::Embedded;
use tamada_raft::{Client, Op, Txn};

use crate::busy_machine::conforms;
use crate::support::scope;
use crate::voters::{Voters, delete_lock, done, security};

struct EmbeddedBackend(Client);

impl Backend for EmbeddedBackend {
    fn guarantees(&self) -> Guarantees {
        Guarantees::ALL
    }

    fn open(&self, name: &str, member: &str, ttl: Duration) -> Arc<dyn Dcs> {
        Arc::new(Embedded::open(self.0.clone(), scope(name, member, ttl)))
    }

    /// The minimum of `ttl`.
    fn shortest_ttl(&self) -> Duration {
        Duration::from_millis(500)
    }

    /// The Raft leader notices the expiry at once, but must commit it to the log.
    fn expiry_delay(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn delete_lock<'a>(&'a self, scope: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(delete_lock(&self.0, scope))
    }

    fn end_session(&self, session: &str) -> BoxFuture<'_, ()> {
        let id = session.parse().expect("a lease id");
        Box::pin(async move {
            let ended = done(&self.0, Txn { then: vec![Op::Revoke(id)], ..Txn::default() }).await;
            ended.result.expect("the lease is there");
        })
    }
}

async fn conforms_through(client: Client) {
    conforms(Arc::new(EmbeddedBackend(client.clone())), client).await;
}

#[tokio::test]
async fn a_voter_conforms() {
    let voters = Voters::three().await;
    let leader = voters.leader().await;
    conforms_through(voters.client((leader + 1) % 3)).await;
}

#[tokio::test]
async fn the_raft_leader_conforms() {
    let voters = Voters::three().await;
    let leader = voters.leader().await;
    conforms_through(voters.client(leader)).await;
}

#[tokio::test]
async fn a_remote_client_conforms() {
    let voters = Voters::three().await;
    conforms_through(Client::remote(voters.addresses().to_vec(), security())).await;
}
