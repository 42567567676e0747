//! Implements the DCS trait of `tamada-dcs` on top of a client of the DCS model.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tamada_core::DcsWrite;
use tamada_dcs::{AuxiliaryKey, BoxFuture, Dcs, DcsError, Grant, LockResult, Renewal, WriteResult};
use tamada_model::{
    Cluster, DcsTimeouts, Document, FailoverRequest, HistoryEntry, KeyVersion, LostLock, MemberName, Mono,
    ShutdownPosition, Status, SyncState, SystemId, Takeover, Versioned, WriteOutcome,
};
use tamada_sim::dcs::{Changes, Client, NextStep, Request};
use tamada_wire::keys::{CONFIG, STATUS, SYNC, config_json, status_json};
use tokio::sync::watch;

use super::{Delivery, World, locked};

pub struct Member {
    world: Arc<World>,
    client: Mutex<Client>,
    notifier: OnceLock<watch::Sender<u64>>,
}

/// The result of an operation.
enum Ended {
    Cluster(Arc<Cluster>),
    Written(WriteResult),
}

impl Member {
    pub fn open(world: Arc<World>, name: &str, ttl: Duration, number: u64) -> Arc<Self> {
        let client = Mutex::new(Client::new(MemberName::new(name), ttl, number));
        let member = Arc::new(Self { world, client, notifier: OnceLock::new() });
        locked(&member.world.listeners).push(Arc::downgrade(&member));
        member
    }

    pub fn on_changes(&self, changes: Changes, renewal: Option<&str>) {
        if let Some(renewal) = renewal.filter(|_| self.notifier.get().is_some()) {
            locked(&self.client).on_watched(renewal, self.world.mono());
        }
        let leads = locked(&self.client).is_leading();
        if let Some(notifier) = self.notifier.get().filter(|_| changes.should_notify(leads)) {
            notifier.send_modify(|times| *times += 1);
        }
    }

    /// Exchanges messages until the operation has a result.
    async fn send(&self, mut request: Request) -> Ended {
        loop {
            let (asked, answer) = self.deliver(request).await;
            let mut client = locked(&self.client);
            match client.on_response(&asked, answer, self.world.mono()) {
                NextStep::Send(next) => request = next,
                NextStep::Untrusted => panic!("no check restores the DCS"),
                NextStep::Cluster(cluster) => return Ended::Cluster(cluster),
                NextStep::Written(outcome) => return Ended::Written(written(outcome, client.done_at())),
            }
        }
    }

    /// Returns the request as it was last sent, and its response.
    async fn deliver(&self, request: Request) -> (Request, tamada_sim::dcs::Response) {
        let world = &self.world;
        let handle = |request: &Request| world.with_dcs(|dcs, now| dcs.handle(request, now));
        world.travel().await;
        let mut asked = request;
        let mut answer = handle(&asked);
        match world.delivery {
            Delivery::Once => {}
            Delivery::Twice => {
                world.travel().await;
                handle(&asked);
            }
            Delivery::AnswerLost => {
                world.travel().await;
                asked = asked.retry();
                answer = handle(&asked);
            }
        }
        world.travel().await;
        (asked, answer)
    }

    /// `write` says what kind of request it is.
    fn lock<'a>(
        &'a self,
        write: DcsWrite,
        request: impl FnOnce(&mut Client, Mono) -> Request + Send + 'a,
    ) -> BoxFuture<'a, LockResult> {
        Box::pin(async move {
            if locked(&self.client).must_read(&write, self.world.mono()) {
                self.read(Duration::MAX).await.expect("the model always answers");
            }
            if locked(&self.client).refuses(&write, self.world.mono()) {
                return WriteResult::Conflict;
            }
            self.write(request).await.map(|version| Grant { version, ttl: locked(&self.client).granted_ttl() })
        })
    }

    fn write(&self, request: impl FnOnce(&mut Client, Mono) -> Request) -> BoxFuture<'_, WriteResult> {
        let request = request(&mut locked(&self.client), self.world.mono());
        Box::pin(async move {
            match self.send(request).await {
                Ended::Written(written) => written,
                Ended::Cluster(_) => panic!("a write was answered with a cluster"),
            }
        })
    }
}

fn written(outcome: WriteOutcome, at: u64) -> WriteResult {
    match outcome {
        WriteOutcome::Done => WriteResult::Done(KeyVersion::new(at.to_string())),
        WriteOutcome::Conflict => WriteResult::Conflict,
        WriteOutcome::Indeterminate(why) => WriteResult::Indeterminate(why),
        WriteOutcome::Failed(why) => WriteResult::Failed(DcsError::unreachable(why)),
    }
}

impl Dcs for Member {
    fn read(&self, _timeout: Duration) -> BoxFuture<'_, Result<Cluster, DcsError>> {
        let request = locked(&self.client).read(self.world.mono());
        Box::pin(async move {
            match self.send(request).await {
                Ended::Cluster(cluster) => Ok((*cluster).clone()),
                Ended::Written(_) => panic!("a read was answered with an outcome"),
            }
        })
    }

    fn acquire_leader(&self, _timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.lock(DcsWrite::Acquire, |client, now| client.write(&DcsWrite::Acquire, now))
    }

    fn renew_leader(&self, renewal: Renewal, _timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.lock(DcsWrite::Renew { status: None, failsafe: None }, move |client, now| {
            client.renew(renewal.status.as_ref(), renewal.failsafe.as_ref(), now)
        })
    }

    fn take_leader(&self, _timeout: Duration) -> BoxFuture<'_, LockResult> {
        self.lock(DcsWrite::Take, |client, now| client.write(&DcsWrite::Take, now))
    }

    fn take_over(&self, takeover: Takeover, _timeout: Duration) -> BoxFuture<'_, LockResult> {
        let write = DcsWrite::TakeOver(Box::new(takeover));
        self.lock(write.clone(), move |client, now| client.write(&write, now))
    }

    fn dismiss_lost_lock(&self, lost: &LostLock) {
        locked(&self.client).dismiss(lost, self.world.mono());
    }

    fn give_up_lease(&self) {
        locked(&self.client).give_up_lease();
    }

    fn release_leader(&self, last: Option<ShutdownPosition>, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.write(&DcsWrite::Release { last }, now))
    }

    fn take_member(
        &self,
        record: &tamada_model::Member,
        previous: Option<tamada_model::AgentId>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let mut client = locked(&self.client);
        let request = client.take(&Arc::new(record.clone()), previous, self.world.mono());
        let known = client.done_at();
        drop(client);
        match request {
            Some(request) => self.write(|_, _| request),
            None => Box::pin(async move { written(WriteOutcome::Done, known) }),
        }
    }

    fn delete_member(&self, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(Client::delete_member)
    }

    fn begin_bootstrap(&self, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.write(&DcsWrite::BeginBootstrap, now))
    }

    fn set_initialize(
        &self,
        id: SystemId,
        expected_version: Option<&KeyVersion>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let expected_version = expected_version.cloned();
        self.write(|client, now| client.write(&DcsWrite::SetInitialize { id, expected_version }, now))
    }

    fn delete_initialize(&self, expected_version: &KeyVersion, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.write(&DcsWrite::DeleteInitialize(expected_version.clone()), now))
    }

    fn set_config(
        &self,
        config: &Document,
        expected_version: Option<&KeyVersion>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.put(CONFIG, &config_json(config), expected_version, now))
    }

    fn set_failover(
        &self,
        wanted: &FailoverRequest,
        expected_version: Option<&KeyVersion>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.set_failover(wanted, expected_version, now))
    }

    fn create_failover(&self, request: &FailoverRequest, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        let write = DcsWrite::SetFailover { request: request.clone(), expected_version: None };
        self.write(|client, now| client.write(&write, now))
    }

    fn set_sync(
        &self,
        sync: &SyncState,
        expected_version: Option<&KeyVersion>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| {
            client.write(&DcsWrite::SetSync { sync: sync.clone(), expected_version: expected_version.cloned() }, now)
        })
    }

    fn delete_sync(&self, expected_version: &KeyVersion, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.delete(SYNC, expected_version, now))
    }

    fn set_history(&self, history: &[HistoryEntry], _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.write(&DcsWrite::SetHistory(history.to_vec()), now))
    }

    fn set_status(&self, status: &Status, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(|client, now| client.put(STATUS, &status_json(status), None, now))
    }

    fn set_operation(
        &self,
        operation: &tamada_model::Operation,
        expected_version: Option<&KeyVersion>,
        _timeout: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        let (key, value) = tamada_wire::keys::operation_entry(operation);
        self.write(|client, now| client.compare_and_swap(key, &value, expected_version, now))
    }

    fn read_auxiliary(
        &self,
        _: AuxiliaryKey,
        _: Duration,
    ) -> BoxFuture<'_, Result<Option<Versioned<String>>, DcsError>> {
        panic!("auxiliary keys are not modelled")
    }

    fn set_auxiliary(
        &self,
        _: AuxiliaryKey,
        _: String,
        _: Option<&KeyVersion>,
        _: Duration,
    ) -> BoxFuture<'_, WriteResult> {
        panic!("auxiliary keys are not modelled")
    }

    fn delete_auxiliary(&self, _: AuxiliaryKey, _: &KeyVersion, _: Duration) -> BoxFuture<'_, WriteResult> {
        panic!("auxiliary keys are not modelled")
    }

    fn delete_cluster(&self, _timeout: Duration) -> BoxFuture<'_, WriteResult> {
        self.write(Client::delete_cluster)
    }

    /// The receiver is notified once at the start.
    fn changed(&self) -> watch::Receiver<u64> {
        let mut begun = None;
        let notifier = self.notifier.get_or_init(|| {
            let (notifier, receiver) = watch::channel(0);
            begun = Some(receiver);
            notifier.send_modify(|times| *times += 1);
            notifier
        });
        begun.unwrap_or_else(|| notifier.subscribe())
    }

    fn set_times(&self, times: DcsTimeouts) {
        locked(&self.client).set_times(times);
    }
}
