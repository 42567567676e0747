//! Writes whose reply is lost: the result is `Done` or `Conflict` only if that is certain, and otherwise
//! `Indeterminate`.

use std::sync::Arc;
use std::time::Duration;

use tamada_dcs::{Change, Dcs, UpdateError, WriteResult, key, update};
use tamada_model::{Cluster, Document};
use tamada_os::clock::Deadline;

use crate::proxy::{Mode, Proxy};
use crate::server::{Server, newest};
use crate::support::{TIMEOUT, done, fixed, open, open_a, record};

const BRIEF: Duration = Duration::from_secs(2);
/// The first half is spent waiting for the lost reply, and the second half on the retry.
const TWO_ATTEMPTS: Duration = Duration::from_secs(10);

/// A client behind a proxy, with a live lease, and a client with a direct connection.
struct Fixture {
    _server: Server,
    proxy: Proxy,
    dcs: Arc<dyn Dcs>,
    observer: Arc<dyn Dcs>,
}

async fn new_fixture() -> Fixture {
    let server = Server::alone(newest()).await;
    let proxy = Proxy::to(server.spec.port).await;
    let dcs = open_a(&fixed(&[proxy.port]), "unclear");
    done(dcs.touch_member(&record(1), TIMEOUT).await);
    let observer = open(&server.config(), "unclear", "witness", Duration::from_secs(30));
    Fixture { _server: server, proxy, dcs, observer }
}

impl Fixture {
    async fn leader(&self) -> Option<String> {
        let cluster = self.observer.read(TIMEOUT).await.expect("the observer reads");
        cluster.leader_name().map(ToString::to_string)
    }
}

#[tokio::test]
async fn an_acquire_whose_reply_was_lost_is_done() {
    let fixture = new_fixture().await;
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/leader"));
    let version = done(fixture.dcs.acquire_leader(TWO_ATTEMPTS).await).version;
    let cluster = fixture.observer.read(TIMEOUT).await.expect("the observer reads");
    assert_eq!(cluster.leader.map(|leader| leader.version), Some(version));
}

#[tokio::test]
async fn an_acquire_without_any_reply_is_indeterminate() {
    let fixture = new_fixture().await;
    fixture.proxy.set(Mode::DropReplyTo("unclear/leader"));
    let reply = fixture.dcs.acquire_leader(BRIEF).await;
    assert!(matches!(reply, WriteResult::Indeterminate(_)), "{reply:?}");
    assert_eq!(fixture.leader().await.as_deref(), Some("a"));
    fixture.proxy.set(Mode::Open);
    done(fixture.dcs.acquire_leader(TIMEOUT).await);
}

#[tokio::test]
async fn an_acquire_of_a_held_lock_conflicts_after_a_lost_reply() {
    let fixture = new_fixture().await;
    done(fixture.observer.acquire_leader(TIMEOUT).await);
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/leader"));
    assert_eq!(fixture.dcs.acquire_leader(TWO_ATTEMPTS).await, WriteResult::Conflict);
}

#[tokio::test]
async fn a_release_whose_reply_was_lost_is_done() {
    let fixture = new_fixture().await;
    done(fixture.dcs.acquire_leader(TIMEOUT).await);
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/leader"));
    done(fixture.dcs.release_leader(None, TWO_ATTEMPTS).await);
    assert_eq!(fixture.leader().await, None);
}

#[tokio::test]
async fn a_swap_whose_reply_was_lost_is_done() {
    let fixture = new_fixture().await;
    let first = done(fixture.observer.set_config(&Document::new(), None, TIMEOUT).await);
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/config"));
    let document: Document = [("ttl".to_owned(), 30.into())].into_iter().collect();
    let version = done(fixture.dcs.set_config(&document, Some(&first), TWO_ATTEMPTS).await);
    let config = fixture.observer.read(TIMEOUT).await.expect("the observer reads").config;
    assert_eq!(config.map(|read| (read.value, read.version)), Some((document.into(), version)));
}

/// The retry cannot tell this from a swap that never applied.
#[tokio::test]
async fn a_swap_that_was_overwritten_after_a_lost_reply_is_indeterminate() {
    let fixture = new_fixture().await;
    let first = done(fixture.observer.set_config(&Document::new(), None, TIMEOUT).await);
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/config"));
    let overwrite = async {
        let read = async || fixture.observer.read(TIMEOUT).await.expect("the observer reads");
        while read().await.config.is_some_and(|config| config.version == first) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        done(fixture.observer.set_config(&Document::new(), None, TIMEOUT).await);
    };
    let document: Document = [("ttl".to_owned(), 30.into())].into_iter().collect();
    let swap = fixture.dcs.set_config(&document, Some(&first), TWO_ATTEMPTS);
    let (reply, overwritten) = tokio::join!(swap, tokio::time::timeout(TIMEOUT, overwrite));
    overwritten.expect("the first attempt is applied");
    assert!(matches!(reply, WriteResult::Indeterminate(_)), "{reply:?}");
}

fn counter(cluster: &Cluster) -> u64 {
    cluster.config.as_ref().and_then(|config| config.value.get("counter")?.as_u64()).unwrap_or(0)
}

fn incremented(cluster: &Cluster) -> Document {
    [("counter".to_owned(), (counter(cluster) + 1).into())].into_iter().collect()
}

#[tokio::test]
async fn an_update_is_repeated_after_a_conflict_but_not_after_a_lost_reply() {
    let Fixture { proxy, dcs, observer, .. } = &new_fixture().await;
    done(observer.set_config(&Document::new(), None, TIMEOUT).await);
    let stored = async || counter(&observer.read(TIMEOUT).await.expect("the observer reads"));

    let overtaken_once = update(&**dcs, key::Config, Deadline::after(TIMEOUT), |cluster| async move {
        if counter(&cluster) == 0 {
            done(observer.set_config(&incremented(&cluster), None, TIMEOUT).await);
        }
        Ok::<_, ()>(Change::Write(incremented(&cluster), counter(&cluster)))
    });
    assert_eq!((overtaken_once.await, stored().await), (Ok(1), 2));

    let always_overtaken = update(&**dcs, key::Config, Deadline::after(TIMEOUT), |cluster| async move {
        done(observer.set_config(&cluster.config.as_ref().expect("it was written").value, None, TIMEOUT).await);
        Ok::<_, ()>(Change::Write(incremented(&cluster), ()))
    });
    assert_eq!((always_overtaken.await, stored().await), (Err(UpdateError::Contended), 2));

    // Another writer builds on the write whose reply is lost, so that nothing in the key shows that write.
    proxy.set_for_existing(Mode::DropReplyTo("unclear/config"));
    let unconfirmed = update(&**dcs, key::Config, Deadline::after(TWO_ATTEMPTS), |cluster| async move {
        Ok::<_, ()>(Change::Write(incremented(&cluster), ()))
    });
    let overwrite = async {
        while stored().await == 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let cluster = observer.read(TIMEOUT).await.expect("the observer reads");
        done(observer.set_config(&incremented(&cluster), None, TIMEOUT).await);
    };
    let (result, overwritten) = tokio::join!(unconfirmed, tokio::time::timeout(TIMEOUT, overwrite));
    overwritten.expect("the first attempt is applied");
    assert!(matches!(result, Err(UpdateError::Indeterminate(_))), "{result:?}");
    assert_eq!(stored().await, 4);
}

/// Every member writes the same value, so the writer cannot be identified.
#[tokio::test]
async fn a_bootstrap_whose_reply_was_lost_is_indeterminate() {
    let fixture = new_fixture().await;
    fixture.proxy.set_for_existing(Mode::DropReplyTo("unclear/initialize"));
    let reply = fixture.dcs.begin_bootstrap(TWO_ATTEMPTS).await;
    assert!(matches!(reply, WriteResult::Indeterminate(_)), "{reply:?}");
    let cluster = fixture.observer.read(TIMEOUT).await.expect("the observer reads");
    assert!(cluster.is_bootstrapping());
}
