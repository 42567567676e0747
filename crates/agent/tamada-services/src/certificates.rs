//! Shuts removed and replaced hosts out of the embedded store and the REST API.
//!
//! Each host records the certificates that it uses in the store. Any agent that finds a host gone revokes them there.
//! With another DCS this would protect nothing, because the host could still write to that DCS.

mod rules;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tamada_config::{CheckedConfig, VoterSettings};
use tamada_core::Event;
use tamada_dcs::Dcs;
use tamada_model::{AgentId, Mono};
use tamada_net::tls::{Fingerprint, Reloading};
use tamada_os::clock;
use tamada_raft::{
    Client, Compare, Consistency, Delete, Is, KeyValue, Keys, Op, Operand, Previous, Put, REVOKED_CERTIFICATES, Range,
    Txn, Update,
};
use tamada_wire::certificates::HostRecord;
use tokio::sync::{mpsc, watch};

use crate::Context;
use crate::dcs::EmbeddedNode;
use crate::service::{Input, Next, Round, Service};
use rules::{Host, Present};

/// It also covers [`REVOKED_CERTIFICATES`].
const ALL: &str = "tamada-store/certificates/";
/// Followed by a node ID, or without a node by the ID of the first agent. The value is a [`HostRecord`].
const HOSTS: &str = "tamada-store/certificates/hosts/";

const TIMEOUT: Duration = Duration::from_secs(5);
/// For a witness, and for an agent that cannot read the DCS.
const INTERVAL: Duration = Duration::from_secs(2);

/// The revoked certificates, for the REST API.
#[derive(Clone)]
pub struct Revoked {
    store: Client,
    /// As last read, for a member that has no node.
    read: watch::Receiver<BTreeSet<String>>,
}

impl Revoked {
    pub fn contains(&self, certificate: Fingerprint) -> bool {
        let key = format!("{REVOKED_CERTIFICATES}{certificate}");
        self.read.borrow().contains(&key) || !self.store.local_copy(Keys::One(key.into())).is_empty()
    }
}

/// Keeps this host's record up to date.
struct Recorder {
    store: Client,
    /// Without the node and the certificates.
    own: HostRecord,
    certificates: Reloading<Vec<Fingerprint>>,
}

impl Recorder {
    /// From this host's node if that takes part in the store, so that an idle host sends nothing.
    async fn read(&self) -> Result<Vec<KeyValue>, String> {
        let keys = Keys::prefix(ALL.as_bytes());
        if self.store.local_status().is_some() {
            return Ok(self.store.local_copy(keys));
        }
        let reply = self.store.read(vec![Range::of(keys)], Consistency::AtLeast(0), TIMEOUT).await.map_err(text)?;
        Ok(reply.ranges.into_iter().flatten().flat_map(|range| range.kvs).collect())
    }

    /// Returns whether the record was up to date.
    async fn record(&self, read: &[KeyValue]) -> Result<bool, String> {
        let certificates = self.certificates.get().await.map_err(text)?.iter().map(ToString::to_string).collect();
        let node = self.store.local_status().map(|own| own.node);
        let Some((id, record)) = rules::own_record(&hosts(read), HostRecord { node, certificates, ..self.own.clone() })
        else {
            return Ok(true);
        };
        self.write(read, vec![put(format!("{HOSTS}{id}"), json!(record).to_string())]).await;
        Ok(false)
    }

    /// Has no effect if a key was written since it was read. The next round finds out, and repeats it.
    async fn write(&self, read: &[KeyValue], then: Vec<Op>) {
        let next = read.iter().map(|key| key.modified).max().unwrap_or(0) + 1;
        let is_current = Compare { keys: Keys::prefix(ALL.as_bytes()), is: Is::Less, to: Operand::Modified(next) };
        self.store.submit(Txn { when: vec![is_current], then, ..Txn::default() }, TIMEOUT).await;
    }
}

/// Records the witness's certificate for as long as it runs.
pub async fn record_witness(store: Client, settings: VoterSettings) {
    let Some(file) = settings.raft.tls.cert else { return std::future::pending().await };
    let name = settings.voter.name.unwrap_or(settings.voter.self_addr);
    let own = HostRecord { cluster: settings.voter.key_prefix, name, ..HostRecord::default() };
    let recorder = Recorder { store, own, certificates: Reloading::lazy(vec![file]) };
    loop {
        if recorder.store.local_status().is_some_and(|own| own.quorum)
            && let Err(error) = async { recorder.record(&recorder.read().await?).await }.await
        {
            tracing::debug!("recording this host's certificate: {error}");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

struct Revoker {
    recorder: Recorder,
    dcs: Arc<dyn Dcs>,
    revoked: watch::Sender<BTreeSet<String>>,
    events: mpsc::Sender<Event>,
    /// The read of the DCS that the last round used.
    read_at: Option<Mono>,
}

pub fn start(context: &Context, node: &EmbeddedNode, agent: AgentId, events: mpsc::Sender<Event>) -> Revoked {
    let (checked, store, (revoked, read)) = (&context.layers().checked, node.client(), watch::channel(BTreeSet::new()));
    let (cluster, name) = (Some(checked.dcs_scope.base.clone()), checked.me.name.to_string());
    let own = HostRecord { cluster, name, agent: Some(agent.to_string()), ..HostRecord::default() };
    let recorder = Recorder { store: store.clone(), own, certificates: Reloading::lazy(Vec::new()) };
    context.spawn(Revoker { recorder, dcs: context.dcs.clone(), revoked, events, read_at: None });
    Revoked { store, read }
}

impl Service for Revoker {
    const NAME: &'static str = "certificates";

    fn has_news(&mut self, Input { report, .. }: &Input) -> bool {
        std::mem::replace(&mut self.read_at, report.cluster_seen_at) != report.cluster_seen_at
    }

    async fn round(&mut self, input: &Input) -> Round {
        let files = certificate_files(&input.layers.checked);
        if files.is_empty() {
            return Round::default();
        }
        if *self.recorder.certificates.options() != files {
            self.recorder.certificates = Reloading::lazy(files);
        }
        let problem = self.converge(input).await.unwrap_or_else(|error| {
            // The HA cycle reports an unreachable DCS, and `doctor` a certificate that cannot be read.
            tracing::debug!("recording and revoking certificates: {error}");
            None
        });
        Round { problems: Vec::from_iter(problem), next: Next::Within(INTERVAL), ..Round::default() }
    }

    fn recover(&mut self) {}

    fn log(problem: &str) {
        tracing::warn!("{problem}");
    }
}

impl Revoker {
    /// Returns what a revocation waits for.
    async fn converge(&self, Input { report, layers, .. }: &Input) -> Result<Option<String>, String> {
        let (Recorder { store, own, .. }, checked) = (&self.recorder, &layers.checked);
        if !report.is_fresh(clock::mono()) && store.is_own_certificate_revoked().await {
            log_revocation(checked);
            return self.events.send(Event::Shutdown).await.map(|()| None).map_err(text);
        }
        let read = self.recorder.read().await?;
        let keys = read.iter().map(|found| String::from_utf8_lossy(&found.key).into_owned());
        self.revoked.send_modify(|known| known.extend(keys.filter(|key| key.starts_with(REVOKED_CERTIFICATES))));
        let (hosts, is_recorded) = (hosts(&read), self.recorder.record(&read).await?);
        let Some(cluster) = report.cluster.as_deref().filter(|_| is_recorded) else { return Ok(None) };
        let present = Present { prefix: &own.cluster, settings: &checked.settings, cluster, nodes: None };
        if present.gone(&hosts).is_empty() {
            return Ok(None);
        }
        // A host joins before it writes its record, so what is read after the records has each of their hosts.
        let cluster = self.dcs.read(TIMEOUT).await.map_err(text)?;
        let status = Some(store.status(TIMEOUT).await.map_err(text)?).filter(|status| status.quorum);
        let present = Present { cluster: &cluster, nodes: Some(status.as_ref().ok_or("no majority")?), ..present };
        let gone = present.gone(&hosts);
        let Some(first) = gone.first() else { return Ok(None) };
        if let Some(name) = present.unrecorded(&hosts) {
            return Ok(Some(format!(
                "the certificate of the former {} is not revoked yet, because {name} may use it too; {name} records \
                 its own once it runs this release of Tamada",
                first.record.name
            )));
        }
        let revoked = rules::revoked(&hosts, &gone).into_iter();
        let revoked =
            revoked.map(|(certificate, name)| put(format!("{REVOKED_CERTIFICATES}{certificate}"), name.into()));
        let delete = |host: &&Host| {
            Op::Delete(Delete { keys: Keys::One(format!("{HOSTS}{}", host.id).into()), previous: Previous::Omit })
        };
        self.recorder.write(&read, revoked.chain(gone.iter().map(delete)).collect()).await;
        Ok(None)
    }
}

/// For an agent that exits, because the store refuses it.
pub fn log_revocation(checked: &CheckedConfig) {
    let (name, scope, data_dir) = (&checked.me.name, &checked.me.scope, checked.postgres.data_dir.display());
    tracing::warn!(
        "this host was removed from the cluster {scope}, or another has replaced it as {name}, so the DCS refuses its \
         certificate; the agent exits, and keeps the data in {data_dir}"
    );
    crate::roster::log_voter_hint(format_args!("{data_dir} and raft.data_dir"));
}

fn certificate_files(checked: &CheckedConfig) -> Vec<PathBuf> {
    let sections = checked.dcs.raft().map(|raft| &raft.tls).into_iter().chain([&checked.ctl.tls, &checked.restapi.tls]);
    Vec::from_iter(sections.filter_map(|files| files.cert.clone()).collect::<BTreeSet<_>>())
}

/// A host whose record is malformed counts as one without a record.
fn hosts(read: &[KeyValue]) -> Vec<Host> {
    let host = |found: &KeyValue| {
        let id = str::from_utf8(&found.key).ok()?.strip_prefix(HOSTS)?.to_owned();
        Some(Host { id, created: found.created, record: serde_json::from_slice(&found.value).ok()? })
    };
    read.iter().filter_map(host).collect()
}

fn put(key: String, value: String) -> Op {
    Op::Put(Put { key: key.into(), value: Update::Set(value.into()), lease: Update::Set(0), previous: Previous::Omit })
}

fn text(error: impl ToString) -> String {
    error.to_string()
}
