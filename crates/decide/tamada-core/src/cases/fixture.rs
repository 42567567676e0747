//! The input of a text case: a cluster, the local PostgreSQL and the agent's state, on which one decision is made.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tamada_model::{
    Cluster, ConfiguredUpstream, DataDir, Divergence, Document, FailoverRequest, FailsafeResponse, HistoryEntry,
    HistoryFile, Initialize, KeyVersion, Me, MemberName, Members, Mono, Now, PeerResponse, PostgresFacts, Probe,
    RecoveryMatch, RecoveryStatus, Schedule, Settings, Site, Tags, TimelineFingerprint, Upstream, Versioned, Wait,
    Waiting, WalSender, Wall, WriteOutcome,
};

use super::parse_postgres::{local_postgres, other_system_id, our_system_id, peer};
use super::tokens::Tokens;
use super::{parse, render};
use crate::agent::plan::plan;
use crate::rules::history;
use crate::situations::decide;
use crate::types::view::{DcsRead, Gathered, JobView, Observation, View};
use crate::{AgentState, CompareWith, Fact, FailsafeAcks, HeldLease, Reason, Step, Verdict};

pub struct Fixture {
    pub me: Me,
    pub settings: Settings,
    pub dynamic: Document,
    pub now: Now,
    pub cluster: Cluster,
    pub dcs_error: Option<String>,
    pub facts: PostgresFacts,
    pub answers: BTreeMap<MemberName, PeerResponse>,
    /// The members that existed while the cluster last had a leader.
    pub former: Members,
    pub former_leader: Option<MemberName>,
    /// `/status` showed a shutdown while the former leader still held the lock.
    pub ended_earlier: bool,
    /// During a switchover, a peer without a `sender` line streams from the local primary unless it is listed here.
    pub disconnected: Vec<MemberName>,
    pub recovery: Option<RecoveryMatch>,
    /// The local timeline's fingerprint. The outer `None` means that the case does not define it.
    pub origin: Option<Result<Option<TimelineFingerprint>, String>>,
    pub stopped_primary: Option<tamada_model::StoppedPrimary>,
    pub divergence: BTreeMap<CompareWith, Divergence>,
    pub history_file: Option<Option<HistoryFile>>,
    pub renewal: Option<WriteOutcome>,
    pub state: AgentState,
    pub job: JobView,
    /// When this member's lease was requested; `None` if it holds none.
    pub lease: Option<Mono>,
    /// See [`super::query`].
    pub query: Option<String>,
}

/// The time at which every case starts: 12:26:40 UTC, an hour and a half after boot.
pub fn start_time() -> Now {
    Now { mono: Mono::new(Duration::from_secs(5400)), wall: Wall::from_micros(1_784_809_600_000_000) }
}

impl Default for Fixture {
    fn default() -> Self {
        let me = Me {
            name: "me".into(),
            scope: "batman".into(),
            group: None,
            tags: Tags::default(),
            site: None,
            conn_url: String::new(),
            api_url: String::new(),
            proxy_url: None,
            may_bootstrap: true,
            has_leaderless_method: false,
            has_backups: false,
            is_voter: false,
        };
        let config: Document = [("ttl".to_owned(), 30.into())].into_iter().collect();
        let cluster = Cluster {
            initialize: Some(versioned(Initialize::Done(our_system_id()))),
            config: Some(versioned(config.clone().into())),
            ..Cluster::default()
        };
        let facts = local_postgres(&mut Tokens::new("down"), &mut me.clone());
        Self {
            me,
            settings: Settings::default(),
            dynamic: config,
            now: start_time(),
            cluster,
            dcs_error: None,
            facts,
            answers: BTreeMap::new(),
            former: Members::new(),
            former_leader: None,
            ended_earlier: false,
            disconnected: Vec::new(),
            recovery: None,
            origin: None,
            stopped_primary: None,
            divergence: BTreeMap::new(),
            history_file: None,
            renewal: None,
            state: AgentState::default(),
            job: JobView::Idle,
            lease: None,
            query: None,
        }
    }
}

/// `wait Promotion: 40 s, idle 30 s, for startup (pid 7)`
fn waiting(name: &str, tokens: &mut Tokens<'_>) -> Waiting {
    let wait = *Wait::ALL.iter().find(|wait| format!("{wait:?}") == name).expect("the name of a wait");
    let elapsed = tokens.seconds();
    let idle = if tokens.eat("idle") { tokens.seconds() } else { Duration::ZERO };
    tokens.eat("for");
    let kept_in = (wait == Wait::KeptWal).then(|| "/data.unarchived/7".into());
    Waiting {
        wait,
        kept_in,
        waits_for: tokens.rest().to_owned(),
        elapsed,
        idle,
        limit: wait.limit(Duration::from_secs(60), 0),
    }
}

pub fn versioned<T>(value: T) -> Versioned<T> {
    Versioned { version: KeyVersion::new("1"), value }
}

impl Fixture {
    /// Applies one input line.
    pub fn apply(&mut self, line: &str) {
        let (key, rest) = line.split_once(':').unwrap_or((line, ""));
        let mut tokens = Tokens::new(rest);
        match key.split_once(' ').unwrap_or((key, "")) {
            ("me", name) => self.set_me(name, &mut tokens),
            ("leader", "") => self.set_leader(&mut tokens),
            ("peer", name) => self.set_peer(name, &mut tokens, true),
            ("member", name) => self.set_peer(name, &mut tokens, false),
            ("the", "DCS ends sessions early") => self.state.dcs_ends_sessions_early = true,
            ("initialize", "") => self.set_initialize(&mut tokens),
            ("request", "") => self.set_request(&mut tokens),
            ("fingerprint", "") => self.origin = Some(Ok(parse::fingerprint_or_none(&mut tokens))),
            ("fingerprint", "error") => self.origin = Some(Err(tokens.rest().to_owned())),
            // The WAL of a stopped primary with unlogged tables: `unlogged tables: 4 0/5078`.
            ("unlogged", "tables") => {
                let end = (tokens.timeline(), tokens.lsn()).into();
                let fingerprint = self.origin.clone().and_then(Result::ok).flatten();
                self.stopped_primary = Some(tamada_model::StoppedPrimary { end, history: Vec::new(), fingerprint });
            }
            ("published", "fingerprint") => {
                let origin = parse::fingerprint(&mut tokens);
                self.cluster.status.timeline = Some(origin.timeline);
                self.cluster.status.fingerprint = Some(origin);
            }
            ("published", "site") => self.cluster.status.current_site = Site::new(tokens.word()),
            ("published", "switchback") => self.cluster.status.switchback = Some(tokens.member()),
            ("published", "") => {
                self.cluster.status.optime = tokens.lsn();
                if tokens.eat("on tl") {
                    self.cluster.status.timeline = Some(tokens.timeline());
                }
                self.cluster.status.ended |= tokens.eat("ended");
                self.ended_earlier = tokens.eat("earlier");
                self.cluster.status.recovered = tokens.eat("before store recover");
            }
            ("slots", "") => {
                while !tokens.is_empty() {
                    let name = tokens.word().to_owned();
                    let at = if tokens.eat("at") { tokens.lsn() } else { tamada_model::Lsn::default() };
                    self.cluster.status.slots.insert(name, at);
                }
            }
            ("logical", "slots") => {
                self.cluster.status.logical_slots = tokens.rest().split(", ").map(Into::into).collect();
            }
            ("undeclared", kind @ ("physical" | "logical")) => {
                let slot = match kind {
                    "physical" => tamada_model::PermanentSlot::Physical { cluster_type: None },
                    _ => tamada_model::PermanentSlot::Logical { database: "shop".into(), plugin: "pgoutput".into() },
                };
                self.cluster.status.undeclared_slots.insert(tokens.word().into(), slot);
            }
            ("kept", "slots") => self.cluster.status.retain_slots = tokens.rest().split(", ").map(Into::into).collect(),
            ("roster", "") => self.cluster.roster = Some(versioned(parse::roster(&mut tokens))),
            ("sync", "") => self.cluster.sync = parse::sync(&mut tokens),
            ("commits", "") => parse::sync_parameter(&mut tokens, &mut self.facts),
            ("sender", name) => parse::sender(name, &mut tokens, &mut self.facts),
            ("disconnected", "") => self.disconnected = tokens.rest().split(", ").map(Into::into).collect(),
            ("wait", name) => self.facts.waits = vec![waiting(name, &mut tokens)],
            ("history", "") => self.set_history(&mut tokens),
            ("history", "file") => self.history_file = Some(parse::history_file(&mut tokens)),
            ("failsafe", "") => self.cluster.failsafe = parse::failsafe(&mut tokens),
            ("silent", "") => self.state.fast_failover.silent = [(tokens.member(), self.now.mono)].into(),
            ("detached", "") => self.set_detached(),
            ("config", "absent") => self.cluster.config = None,
            ("settings", "") => parse::settings(&mut tokens, &mut self.settings),
            ("configured", "") => parse::configured(&mut tokens, &mut self.me),
            ("lease", "") => self.set_lease(&mut tokens),
            ("renewal", "") => self.renewal = Some(parse::outcome(&mut tokens)),
            ("dcs", "") => self.dcs_error = (!tokens.eat("back")).then(|| tokens.rest().to_owned()),
            ("upstream", "") => self.recovery = Some(parse::recovery(&mut tokens)),
            ("divergence", "") => self.set_divergence(CompareWith::Leader, &mut tokens),
            ("divergence", "from source") => self.set_divergence(CompareWith::Source, &mut tokens),
            ("divergence", "from cascade upstream") => self.set_divergence(CompareWith::CascadeUpstream, &mut tokens),
            ("guard", "") => self.state.guard = parse::guard(&mut tokens),
            ("watchdog", "") => self.state.watchdog = parse::watchdog(&mut tokens),
            ("state", "") => parse::state(&mut tokens, &mut self.state, self.now),
            ("pitr", "") => super::pitr::parse(&mut tokens, self),
            ("upgrade", "") => super::upgrade::parse(rest, self),
            ("show", "") => self.query = Some(rest.to_owned()),
            ("marker", "") => self.facts.upgrade = Some(super::upgrade::marker(rest)),
            ("job", "") => self.job = parse::job(&mut tokens, self.now),
            _ => panic!("do not understand: {line}"),
        }
    }

    fn set_detached(&mut self) {
        self.state.fast_failover.observe(&self.cluster, self.now.mono);
        let attempt = self.state.fast_failover.attempt.as_mut().expect("`leader:` and a marked `sync:` come first");
        attempt.detachment = crate::types::fast_failover::Detachment::Done(self.now.mono);
    }

    fn set_divergence(&mut self, beside: CompareWith, tokens: &mut Tokens<'_>) {
        self.divergence.insert(beside, parse::divergence(tokens));
    }

    fn set_me(&mut self, name: &str, tokens: &mut Tokens<'_>) {
        if !name.is_empty() {
            self.me.name = name.into();
            self.me.conn_url = format!("postgres://{name}:5432/postgres");
            self.me.api_url = format!("http://{name}:8008/patroni");
        }
        self.facts = local_postgres(tokens, &mut self.me);
    }

    fn set_leader(&mut self, tokens: &mut Tokens<'_>) {
        let leader = if tokens.eat("none") { None } else { Some(tokens.member()) };
        if tokens.eat("was") {
            self.former_leader = Some(tokens.member());
        }
        if leader.as_ref() == Some(&self.me.name) {
            self.lease = Some(self.now.mono - Duration::from_secs(1));
        }
        self.cluster.leader = leader.map(versioned);
        self.cluster.lost_lock = tokens.eat("lease ends in").then(|| {
            let until = self.now.mono + tokens.seconds();
            tamada_model::LostLock { holder: self.former_leader.clone(), until }
        });
    }

    fn set_peer(&mut self, name: &str, tokens: &mut Tokens<'_>, answers: bool) {
        let name = MemberName::new(name);
        let other = peer(&name, tokens);
        let record = Arc::new(other.record);
        self.former.insert(name.clone(), record.clone());
        match other.gone {
            true => self.cluster.members.remove(&name),
            false => self.cluster.members.insert(name.clone(), record),
        };
        if answers {
            self.answers.insert(name, other.answer);
        }
    }

    fn set_initialize(&mut self, tokens: &mut Tokens<'_>) {
        let value = match tokens.rest() {
            "absent" => None,
            "in progress" => Some(Initialize::InProgress),
            "invalid" => Some(Initialize::Invalid("x".into())),
            "another cluster" => Some(Initialize::Done(other_system_id())),
            "ours" => Some(Initialize::Done(our_system_id())),
            other => panic!("initialize cannot be {other}"),
        };
        self.cluster.initialize = value.map(versioned);
    }

    fn set_request(&mut self, tokens: &mut Tokens<'_>) {
        if tokens.eat("none") {
            self.cluster.failover = None;
            return;
        }
        if tokens.eat("cleared") {
            (self.cluster.failover, self.cluster.cleared_failover) = (None, Some(KeyVersion::new("6")));
            return;
        }
        let mut request = FailoverRequest::default();
        let mut version = "7";
        assert!(tokens.eat("switchover") || tokens.eat("manual failover"), "switchover or manual failover?");
        while !tokens.is_empty() {
            if tokens.eat("from") {
                request.leader = Some(tokens.member());
            } else if tokens.eat("to site") {
                request.site = Site::new(tokens.word());
            } else if tokens.eat("to") {
                request.candidate = Some(tokens.member());
            } else if tokens.eat("again") {
                version = "8";
            } else {
                request.scheduled_at = Some(parse::schedule(tokens, self.now));
            }
        }
        self.cluster.failover = Some(Versioned { version: KeyVersion::new(version), value: request });
    }

    /// `1 at 0/300, 2 at 0/400 incomplete`
    fn set_history(&mut self, tokens: &mut Tokens<'_>) {
        if tokens.eat("none") {
            self.cluster.history = None;
            return;
        }
        let mut entries = Vec::new();
        tokens.eat("empty");
        while !tokens.is_empty() {
            let timeline = tokens.number() as u32;
            assert!(tokens.eat("at"), "a history entry is `1 at 0/300`");
            let lsn = tokens.lsn();
            let known = !tokens.eat("incomplete");
            let by_another = tokens.eat("by another");
            entries.push(HistoryEntry {
                timeline,
                lsn,
                reason: "no recovery target specified".into(),
                loss: None,
                at: known.then(|| "2026-07-20T10:00:00+00:00".into()),
                new_leader: known
                    .then(|| if tokens.is_empty() && !by_another { self.me.name.clone() } else { "x".into() }),
            });
        }
        self.cluster.history = Some(versioned(entries));
    }

    fn set_lease(&mut self, tokens: &mut Tokens<'_>) {
        self.lease = match tokens.eat("none") {
            true => None,
            false => {
                assert!(tokens.eat("asked"), "a lease is `none`, or `asked 5 s ago`");
                let ago = tokens.seconds();
                tokens.eat("ago");
                Some(self.now.mono - ago)
            }
        };
    }

    /// Returns the decision, or the facts that the core asks for and the fixture does not define.
    pub fn run(mut self) -> Vec<String> {
        self.state.divergence.was_standby_cluster |= self.settings.standby_cluster.is_some();
        // A primary is assumed to have verified `/history` against its history file already.
        if let Some(RecoveryStatus::Primary { timeline, .. }) = self.facts.probe.live().map(|live| &live.recovery) {
            self.state.leader.history_verified =
                self.state.leader.history_verified.or(history::recorded_start(&self.cluster, *timeline));
        }
        self.state.lease = self.lease.map(|asked_at| HeldLease::from_dcs(asked_at, self.settings.lock_ttl()));
        self.state.race.cluster_with_leader = self.cluster_with_leader();
        let request = || self.cluster.failover.as_ref().map(|request| request.version.clone());
        self.state.leaderless.first_request.get_or_insert_with(request);
        self.state.failsafe.members.learn(&self.cluster, &self.me, self.settings.ttl, false, self.now.mono);
        self.state.fast_failover.observe(&self.cluster, self.now.mono);
        // The core relies on a `synchronous_standby_names` value only after two probes have shown it.
        for _ in 0..2 {
            self.facts.probe.live().into_iter().for_each(|live| self.state.sync.proof.observe(live));
        }
        let cluster = match &self.dcs_error {
            Some(reason) => DcsRead::Unreachable { since: self.now.mono, error: reason.clone() },
            None => DcsRead::Fresh { at: self.now.mono, fact: Arc::new(self.cluster.clone()) },
        };
        let postgres = Arc::new(self.postgres());
        let mut seen = Observation { cluster, postgres, job: self.job.clone(), gathered: Gathered::default() };
        // A decision needs at most facts, a renewal, and facts again. More rounds mean an endless loop.
        for _ in 0..8 {
            let view = View {
                me: &self.me,
                settings: &self.settings,
                dynamic: &self.dynamic,
                observed: &seen,
                state: &self.state,
                now: self.now,
            };
            if let Some(query) = &self.query {
                return vec![super::query::answer(query, &view, &self.cluster)];
            }
            match decide(&view) {
                Step::Gather(facts) => match self.answer(&facts, &mut seen.gathered) {
                    Ok(()) => {}
                    Err(unanswered) => return unanswered,
                },
                // A case shows the decision that follows the write of `/status`; `scenarios/status.txt` shows the
                // write.
                Step::Decided(decision) if decision.reason == Reason::StatusChanged => {
                    seen.gathered.renewal = Some(WriteOutcome::Done);
                }
                Step::Decided(decision) => match (&decision.verdict, self.renewal.take()) {
                    (Verdict::Renew, Some(outcome)) => self.renewed(outcome, &mut seen.gathered),
                    (_, _) => return render::decision(&decision, &plan(&decision, &view), &view),
                },
            }
        }
        vec!["gathers facts forever".to_owned()]
    }

    /// The local PostgreSQL's facts, with the timeline history taken from the fixture's history file.
    pub fn postgres(&self) -> PostgresFacts {
        let mut facts = PostgresFacts { observed_at: self.now.mono, queried_at: self.now.mono, ..self.facts.clone() };
        if let (DataDir::DataDirInfo(present), Some(Some(file))) = (&mut facts.data, &self.history_file) {
            present.history = file.lineage().switch_points().to_vec();
        }
        if let (Probe::Live(live), Some(_)) = (&mut facts.probe, &self.cluster.failover) {
            let has_sender =
                |name: &MemberName| live.replication.iter().any(|sender| name.is_application(&sender.application_name));
            let implied = self
                .answers
                .keys()
                .filter(|name| live.is_primary() && !has_sender(name) && !self.disconnected.contains(name));
            let sender = |name: &MemberName| WalSender {
                application_name: name.to_string(),
                state: "catchup".into(),
                ..WalSender::default()
            };
            let implied: Vec<WalSender> = implied.map(sender).collect();
            live.replication.extend(implied);
        }
        facts
    }

    fn cluster_with_leader(&self) -> Option<Arc<Cluster>> {
        let mut former = self.cluster.clone();
        if former.is_unlocked() {
            former.members = self.former.clone();
            former.status.ended &= self.ended_earlier;
            former.leader = Some(versioned(self.former_leader.clone()?));
        }
        Some(Arc::new(former))
    }

    fn renewed(&mut self, outcome: WriteOutcome, asked: &mut Gathered) {
        match outcome {
            WriteOutcome::Done => {
                self.state.lease = Some(HeldLease::from_dcs(self.now.mono, self.settings.lock_ttl()));
            }
            WriteOutcome::Conflict => self.state.lease = None,
            WriteOutcome::Indeterminate(_) | WriteOutcome::Failed(_) => {}
        }
        asked.renewal = Some(outcome);
    }

    /// `Err` lists the requested facts that the fixture does not define.
    pub fn answer(&self, facts: &std::collections::BTreeSet<Fact>, asked: &mut Gathered) -> Result<(), Vec<String>> {
        let mut unanswered = Vec::new();
        for fact in facts {
            if !self.answer_one(fact, asked) {
                unanswered.push(format!("Ask {}", render::fact(fact)));
            }
        }
        if unanswered.is_empty() { Ok(()) } else { Err(unanswered) }
    }

    fn answer_one(&self, fact: &Fact, asked: &mut Gathered) -> bool {
        match fact {
            Fact::Peers(questions) => {
                let answers = questions.iter().map(|question| {
                    let answer = self.answers.get(&question.name)?;
                    Some((question.name.clone(), answer.clone()))
                });
                asked.peers = answers.collect();
                asked.peers.is_some()
            }
            Fact::RecoveryMatch(upstream) => {
                let found = self.recovery.map(|found| match (found, upstream) {
                    (RecoveryMatch::Reload(ConfiguredUpstream::None), Upstream::None) => RecoveryMatch::Same,
                    // A configuration that matches some upstream does not also match "no upstream".
                    (RecoveryMatch::Same, Upstream::None) if asked.recovery_match.is_some() => {
                        RecoveryMatch::Reload(ConfiguredUpstream::Another)
                    }
                    (found, _) => found,
                });
                asked.recovery_match = found.map(|found| (upstream.clone(), found));
                asked.recovery_match.is_some()
            }
            Fact::Divergence(beside, _) => {
                let found = self.divergence.get(beside).map(|found| (*beside, found.clone()));
                asked.divergence.extend(found);
                asked.divergence.contains_key(beside)
            }
            Fact::HistoryFile(_) => {
                asked.history_file = self.history_file.clone();
                asked.history_file.is_some()
            }
            Fact::TimelineFingerprint(_) => {
                asked.fingerprint = self.origin.clone();
                asked.fingerprint.is_some()
            }
            Fact::StoppedPrimary => {
                asked.stopped_primary = Some(self.stopped_primary.clone());
                true
            }
            Fact::Failsafe(question) => {
                let answers = question.members.keys().map(|name| (name.clone(), self.failsafe_reply(name))).collect();
                asked.failsafe_acks = Some(Box::new(FailsafeAcks { query: (**question).clone(), answers }));
                true
            }
        }
    }
}

impl Fixture {
    /// A peer acknowledges a failsafe request if it is reachable and is not a primary.
    fn failsafe_reply(&self, name: &MemberName) -> FailsafeResponse {
        let reason = match self.answers.get(name) {
            Some(PeerResponse::Answered(status)) if status.in_recovery => {
                return FailsafeResponse::Accepted { position: Some(status.position) };
            }
            Some(PeerResponse::Starting) => return FailsafeResponse::Accepted { position: None },
            Some(PeerResponse::Answered(_)) => "Running as a leader".to_owned(),
            Some(PeerResponse::Unreachable { error: reason } | PeerResponse::WithoutWal { error: reason, .. }) => {
                reason.clone()
            }
            None => "no answer".to_owned(),
        };
        FailsafeResponse::Refused { reason }
    }
}

/// A schedule relative to `now`, with its timestamp text.
pub fn schedule_at(now: Now, seconds: i64) -> Schedule {
    let at = Wall::from_micros(now.wall.micros() + seconds * 1_000_000);
    let of_day = at.seconds().rem_euclid(86_400);
    let text = format!("2026-07-23T{:02}:{:02}:{:02}+00:00", of_day / 3600, of_day / 60 % 60, of_day % 60);
    Schedule { text, at: Some(at) }
}
