//! Parses the description of a PostgreSQL instance in a text case: the local one as a probe sees it, or a peer as its
//! member key and REST API show it.

use tamada_model::{
    BootstrapMethod, ChangedValue, Control, ControlState, CopiedSlots, DataDir, DataDirInfo, Discarded, Live, Lsn, Me,
    Member, MemberName, MethodStatus, Mono, PeerResponse, PeerStatus, PgMajor, PgVersion, PostgresFacts, Probe,
    Process, RecoveryStatus, Role, Site, Slot, Standby, Standstill, State, StoppedRecovery, Stuck, SystemId, Tags,
    Timeline, TimelineFingerprint, WalReceiver, WalSource, Wall,
};

use super::parse;
use super::tokens::Tokens;

pub fn our_system_id() -> SystemId {
    SystemId::parse("7000000000000000001").expect("it has ten digits")
}

pub fn other_system_id() -> SystemId {
    SystemId::parse("7999999999999999999").expect("it has ten digits")
}

/// The default start time of the local postmaster.
pub fn started() -> Wall {
    Wall::from_micros(1_784_800_000_000_000)
}

/// The parsed description of the local PostgreSQL, from which `PostgresFacts` is built.
struct LocalPostgres {
    answers: Condition,
    role: Option<Role>,
    timeline: Option<Timeline>,
    at: Lsn,
    control: ControlState,
    control_timeline: Option<Timeline>,
    system_id: Option<SystemId>,
    data: Data,
    live: Extra,
    adopted: bool,
    history: Vec<tamada_model::WalPoint>,
    has_recovered: bool,
    former_name: Option<tamada_model::MemberName>,
    can_rewind: bool,
    pending_restart: bool,
    backup_label: bool,
    backup_start: Option<Lsn>,
    recovery_configured: bool,
    unfinished_rewind: bool,
    rewind_shows_no_write: bool,
    replaced: Option<tamada_model::Replaced>,
    control_error: Option<String>,
    unfinished_restore: bool,
    bootstrap_method: Option<MethodStatus>,
    recovery_stopped: bool,
    newest_timeline: Option<Timeline>,
    origin: Option<TimelineFingerprint>,
    received_origin: Option<TimelineFingerprint>,
    major: u32,
    started: Wall,
    state: Option<State>,
    copied_slots: Option<CopiedSlots>,
    overdue: Vec<tamada_model::Overdue>,
}

#[derive(Clone, Copy, PartialEq)]
enum Condition {
    Down,
    Starting,
    Unresponsive,
    Primary,
    Standby,
}

enum Data {
    Empty,
    Unreadable(String),
    Present,
}

#[derive(Default)]
struct Extra {
    streaming: Option<Option<Timeline>>,
    from_archive: bool,
    replay_paused: bool,
    torn_record_end: Option<Lsn>,
    waits_for_delay: bool,
    has_replay_conflict: bool,
    received: Option<Lsn>,
    standstill: Option<Standstill>,
    slots: Vec<Slot>,
    failover_slots: Vec<String>,
}

/// Parses the local PostgreSQL and this member's tags.
pub fn local_postgres(tokens: &mut Tokens<'_>, me: &mut Me) -> PostgresFacts {
    let mut ours = LocalPostgres {
        answers: Condition::Down,
        role: None,
        timeline: None,
        at: Lsn::ZERO,
        control: ControlState::ShutDown,
        control_timeline: None,
        system_id: Some(our_system_id()),
        data: Data::Present,
        live: Extra::default(),
        adopted: false,
        has_recovered: false,
        history: Vec::new(),
        former_name: None,
        can_rewind: false,
        pending_restart: false,
        backup_label: false,
        backup_start: None,
        recovery_configured: false,
        unfinished_rewind: false,
        rewind_shows_no_write: false,
        replaced: None,
        control_error: None,
        unfinished_restore: false,
        bootstrap_method: None,
        recovery_stopped: false,
        newest_timeline: None,
        origin: None,
        received_origin: None,
        major: 15,
        started: started(),
        state: None,
        copied_slots: None,
        overdue: Vec::new(),
    };
    while !tokens.is_empty() {
        if !(ours.process(tokens)
            || ours.position(tokens)
            || ours.standstill(tokens)
            || ours.files(tokens)
            || ours.misc(tokens)
            || tags(tokens, me))
        {
            tokens.unexpected();
        }
    }
    ours.facts()
}

/// `flush for 30 s`
fn overdue(tokens: &mut Tokens<'_>) -> tamada_model::Overdue {
    use tamada_model::Awaited;
    let awaited = match tokens.word() {
        "flush" => Awaited::Flush("/data/pg_wal".into()),
        "connection" => Awaited::Connection,
        "checkpointer" => Awaited::Resumption { process: "checkpointer", pid: 4712 },
        "login" => Awaited::Login {
            error: None,
            restart_may_help: true,
            preload: None,
            is_one_database: false,
            since_last: Default::default(),
        },
        "catalog" => Awaited::Login {
            error: Some("could not open file".into()),
            restart_may_help: false,
            preload: None,
            is_one_database: false,
            since_last: Default::default(),
        },
        "library" => Awaited::Login {
            error: Some("could not access file \"typo\"".into()),
            restart_may_help: false,
            preload: Some(tamada_model::Preload {
                parameter: "session_preload_libraries".into(),
                set_by: "ALTER ROLE ALL".into(),
                is_in_catalog: true,
            }),
            is_one_database: false,
            since_last: Default::default(),
        },
        "uptime" => {
            let crashes = tokens.number() as u32;
            tokens.eat("crashes until");
            let since_last = tokens.seconds();
            tokens.eat("ago");
            Awaited::Uptime { crashes, since_last, cause: Some("PANIC: No space left on device".into()) }
        }
        "exit" => Awaited::Exit { pid: 4711 },
        other => panic!("nothing awaits {other}"),
    };
    tokens.eat("for");
    tamada_model::Overdue { awaited, waited: tokens.seconds() }
}

fn tags(tokens: &mut Tokens<'_>, me: &mut Me) -> bool {
    if tokens.eat("site") {
        me.site = Site::new(tokens.word());
        return true;
    }
    tag(tokens, &mut me.tags)
}

fn tag(tokens: &mut Tokens<'_>, tags: &mut Tags) -> bool {
    for plain in ["nofailover", "nosync", "clonefrom", "nostream", "noloadbalance"] {
        if tokens.eat(plain) {
            tags.0.insert(plain.into(), true.into());
            return true;
        }
    }
    if tokens.eat("sync_priority") {
        tags.0.insert("sync_priority".into(), tokens.number().into());
    } else if tokens.eat("priority") {
        tags.0.insert("failover_priority".into(), tokens.number().into());
    } else if tokens.eat("replicates from") {
        tags.0.insert("replicatefrom".into(), tokens.word().into());
    } else if tokens.eat("may fail over") {
        tags.0.insert("nofailover".into(), false.into());
    } else {
        return false;
    }
    true
}

impl LocalPostgres {
    fn process(&mut self, tokens: &mut Tokens<'_>) -> bool {
        let conditions = [
            ("primary", Condition::Primary),
            ("standby", Condition::Standby),
            ("starting", Condition::Starting),
            ("unreachable", Condition::Unresponsive),
            ("down", Condition::Down),
        ];
        for (word, condition) in conditions {
            if tokens.eat(word) {
                self.answers = condition;
                return true;
            }
        }
        let controls = [
            ("in production", ControlState::InProduction),
            ("shut down in recovery", ControlState::ShutDownInRecovery),
            ("shut down", ControlState::ShutDown),
            ("shutting down", ControlState::ShuttingDown),
            ("in crash recovery", ControlState::InCrashRecovery),
            ("in archive recovery", ControlState::InArchiveRecovery),
        ];
        for (phrase, control) in controls {
            if tokens.eat(phrase) {
                self.control = control;
                return true;
            }
        }
        false
    }

    fn position(&mut self, tokens: &mut Tokens<'_>) -> bool {
        if tokens.eat("tl") {
            self.timeline = Some(tokens.timeline());
        } else if tokens.eat("at") {
            self.at = tokens.lsn();
        } else if tokens.eat("streaming on tl") {
            self.live.streaming = Some(Some(tokens.timeline()));
        } else if tokens.eat("streaming") {
            self.live.streaming = Some(None);
        } else if tokens.eat("from archive") {
            self.live.from_archive = true;
        } else if tokens.eat("unfinished restore") {
            self.unfinished_restore = true;
        } else if tokens.eat("torn record to") {
            self.live.torn_record_end = Some(tokens.lsn());
        } else if tokens.eat("replay paused") {
            self.live.replay_paused = true;
        } else if tokens.eat("replay delayed") {
            self.live.waits_for_delay = true;
        } else if tokens.eat("replay conflicts") {
            self.live.has_replay_conflict = true;
        } else if tokens.eat("has WAL to") {
            self.live.received = Some(tokens.lsn());
        } else if tokens.eat("checkpoint on tl") {
            self.control_timeline = Some(tokens.timeline());
        } else if tokens.eat("misses logical slot") {
            self.copied_slots.get_or_insert_default().to_copy.push(tokens.word().to_owned());
        } else if tokens.eat("has its logical slots") {
            self.copied_slots = Some(CopiedSlots::default());
        } else if tokens.eat("unproven logical slot") {
            self.copied_slots.get_or_insert_default().unverified.push(tokens.word().to_owned());
        } else if tokens.eat("slot") {
            let name = tokens.word().to_owned();
            let restart_lsn = tokens.eat("from").then(|| tokens.lsn());
            self.live.slots.push(Slot { name, restart_lsn, ..Slot::default() });
        } else if tokens.eat("by a client") {
            self.live.slots.last_mut().expect("this follows a slot").origin = tamada_model::SlotOrigin::Client;
        } else if tokens.eat("with a WAL limit") {
            self.live.slots.iter_mut().for_each(|slot| slot.has_wal_limit = true);
        } else if tokens.eat("failover slot") {
            self.live.failover_slots.push(tokens.word().to_owned());
        } else if tokens.eat("logical slot") {
            let name = tokens.word().to_owned();
            let (database, plugin) = (Some("shop".into()), Some("pgoutput".into()));
            let confirmed_flush_lsn = tokens.eat("from").then(|| tokens.lsn());
            self.live.slots.push(Slot {
                name,
                logical: true,
                confirmed_flush_lsn,
                database,
                plugin,
                ..Slot::default()
            });
        } else {
            return false;
        }
        true
    }

    fn standstill(&mut self, tokens: &mut Tokens<'_>) -> bool {
        const SEGMENT: &str = "000000040000000000000001";
        let waiting = |source| Standstill::Waiting { segment: SEGMENT.into(), source };
        let removed = format!("requested WAL segment {SEGMENT} has already been removed");
        let diverged = "requested starting point 0/5000 on timeline 4 is not in this server's history".into();
        let panic = "PANIC: could not locate a valid checkpoint record".into();
        let findings = [
            (
                "next WAL removed",
                Standstill::Stuck(Stuck::WalRemoved { error: removed, has_archive: self.live.from_archive }),
            ),
            ("not in upstream's history", Standstill::Stuck(Stuck::Diverged { error: diverged })),
            ("cannot recover", Standstill::Stuck(Stuck::CannotRecover { error: panic })),
            ("waits for restore_command", waiting(WalSource::Restoring)),
            ("waits without upstream", waiting(WalSource::NoUpstream)),
            (
                "waits with a wrong password",
                waiting(WalSource::Fails { error: "password authentication failed".into(), is_wrong_password: true }),
            ),
            (
                "waits for a refusing upstream",
                waiting(WalSource::Fails { error: "sorry, too many clients already".into(), is_wrong_password: false }),
            ),
            ("waits for a healthy upstream", waiting(WalSource::Available)),
        ];
        let Some((_, found)) = findings.into_iter().find(|(words, _)| tokens.eat(words)) else { return false };
        self.live.standstill = Some(found);
        true
    }

    fn files(&mut self, tokens: &mut Tokens<'_>) -> bool {
        if tokens.eat("no data") {
            self.data = Data::Empty;
        } else if tokens.eat("unreadable data") {
            self.data = Data::Unreadable("Input/output error".into());
        } else if tokens.eat("of another cluster") {
            self.system_id = Some(other_system_id());
        } else if tokens.eat("of unknown cluster") {
            self.system_id = None;
        } else if tokens.eat("broken pg_controldata") {
            self.control_error = Some("/bin/pg_controldata printed no system identifier".into());
        } else if tokens.eat("marked as restored") {
            self.replaced = Some(tamada_model::Replaced::ByBackup);
        } else if tokens.eat("marked as cloned") {
            self.replaced = Some(tamada_model::Replaced::ByClone);
        } else if tokens.eat("backup_label") {
            self.backup_label = true;
        } else if tokens.eat("backup starts at") {
            self.backup_start = Some(tokens.lsn());
        } else if tokens.eat("recovery configured") {
            self.recovery_configured = true;
        } else if tokens.eat("interrupted rewind") {
            self.unfinished_rewind = true;
            self.rewind_shows_no_write = tokens.eat("without a write");
        } else if tokens.eat("method") {
            self.bootstrap_method = Some(method_status(tokens));
            self.recovery_stopped = tokens.eat("and stopped");
        } else if tokens.eat("history files up to tl") {
            self.newest_timeline = Some(tokens.timeline());
        } else if tokens.eat("received fingerprint") {
            self.received_origin = Some(parse::fingerprint(tokens));
        } else if tokens.eat("fingerprint") {
            self.origin = Some(parse::fingerprint(tokens));
        } else if tokens.eat("version") {
            self.major = tokens.number() as u32;
        } else {
            return false;
        }
        true
    }

    fn misc(&mut self, tokens: &mut Tokens<'_>) -> bool {
        if tokens.eat("role") {
            self.role = Some(tokens.role());
        } else if tokens.eat("awaits") {
            self.overdue.push(overdue(tokens));
        } else if tokens.eat("led as") {
            self.former_name = Some(tokens.member());
        } else if tokens.eat("just adopted") {
            self.adopted = true;
        } else if tokens.eat("can rewind") {
            self.can_rewind = true;
        } else if tokens.eat("pending restart") {
            self.pending_restart = true;
        } else if tokens.eat("after a backend's crash") {
            self.has_recovered = true;
        } else if tokens.eat("forked from tl") {
            let timeline = tokens.timeline();
            assert!(tokens.eat("at"), "a fork is `forked from tl 1 at 0/3000`");
            self.history.push((timeline, tokens.lsn()).into());
        } else if tokens.eat("restarted by hand") {
            self.started = Wall::from_micros(started().micros() + 60_000_000);
        } else {
            return false;
        }
        true
    }

    fn facts(self) -> PostgresFacts {
        let role = self.role.unwrap_or(match (&self.data, self.answers, self.control) {
            (Data::Empty, _, _) => Role::Uninitialized,
            (_, Condition::Primary, _) => Role::Primary,
            (_, Condition::Down, ControlState::InProduction | ControlState::ShutDown) => Role::Demoted,
            (_, _, _) => Role::Replica,
        });
        let process = match self.answers {
            Condition::Down => Process::Absent,
            Condition::Starting | Condition::Unresponsive | Condition::Primary | Condition::Standby => {
                Process::Running { pid: 4711, started: self.started }
            }
        };
        let state = match self.answers {
            Condition::Down => State::Stopped,
            Condition::Starting => State::Starting,
            Condition::Unresponsive | Condition::Primary | Condition::Standby => State::Running,
        };
        let changed = ChangedValue { old: "100".into(), new: "200".into() };
        PostgresFacts {
            observed_at: Mono::default(),
            queried_at: Mono::default(),
            process,
            probe: self.answers(),
            overdue: self.overdue.clone(),
            logged_in_at: None,
            databases: Default::default(),
            logins_fail: self.overdue.iter().any(|check| matches!(check.awaited, tamada_model::Awaited::Login { .. })),
            state: self.state.unwrap_or(state),
            role,
            pending_restart: self.pending_restart.then(|| ("max_connections".into(), changed)).into_iter().collect(),
            pending_configuration: Default::default(),
            waits: Vec::new(),
            callback_called: !self.adopted,
            discarded: None,
            can_rewind: self.can_rewind,
            standstill: self.live.standstill.clone(),
            copied_slots: self.copied_slots.clone(),
            former_name: self.former_name.clone(),
            upgrade: None,
            equivalence: None,
            stopped_recovery: self
                .recovery_stopped
                .then(|| StoppedRecovery { cause: "the target was reached".into(), hint: "promote it".into() }),
            data: self.data(),
        }
    }

    fn answers(&self) -> Probe {
        let timeline = self.timeline.unwrap_or(Timeline::FIRST);
        let standing = match self.answers {
            Condition::Down => return Probe::Skipped,
            Condition::Starting => return Probe::Rejecting,
            Condition::Unresponsive => return Probe::Failed { error: "timeout".into() },
            Condition::Primary => RecoveryStatus::Primary { timeline, flushed: self.at },
            Condition::Standby => RecoveryStatus::Standby(Box::new(self.standby(timeline))),
        };
        Probe::Live(Box::new(Live {
            server_version: PgVersion::from_number(self.major * 10_000 + 4),
            postmaster_start_time: self.started,
            recovery: standing,
            replication: Vec::new(),
            slots: self.live.slots.clone(),
            failover_slots: self.live.failover_slots.clone(),
            synchronous: tamada_model::Synchronous {
                checkpointer_idle: true,
                checkpointer_started: Some(Wall::from_micros(self.started.micros() + i64::from(self.has_recovered))),
                ..Default::default()
            },
            restore_command: if self.live.from_archive { "cp /archive/%f %p".into() } else { String::new() },
        }))
    }

    fn standby(&self, timeline: Timeline) -> Standby {
        let receiver = self.live.streaming.map(|on| WalReceiver {
            status: "streaming".into(),
            timeline: Some(on.unwrap_or(timeline)),
            ..WalReceiver::default()
        });
        Standby {
            received: self.live.received.or(Some(self.at)),
            replayed: Some(self.at),
            replay_paused: self.live.replay_paused,
            torn_record_end: self.live.torn_record_end,
            waits_for_delay: self.live.waits_for_delay,
            replay_conflict: self.live.has_replay_conflict.then(|| "RecoveryConflictSnapshot".to_owned()),
            stuck: match &self.live.standstill {
                Some(Standstill::Stuck(stuck)) => Some(stuck.clone()),
                Some(Standstill::Waiting { .. }) | None => None,
            },
            receiver,
            timeline: self.timeline,
            ..Standby::default()
        }
    }

    fn data(self) -> DataDir {
        match self.data {
            Data::Empty => return DataDir::Empty,
            Data::Unreadable(why) => return DataDir::Unreadable(why),
            Data::Present => {}
        }
        let control = Control {
            state: self.control,
            checkpoint: self.at,
            checkpoint_timeline: self.control_timeline,
            min_recovery_end: self.at,
            min_recovery_end_timeline: self.timeline.or(Some(Timeline::FIRST)),
            wal_log_hints: self.can_rewind,
            checksums: false,
            lines: std::iter::once(("Database cluster state".into(), format!("{:?}", self.control)))
                .chain(self.backup_start.map(|lsn| ("Backup start location".into(), lsn.to_string())))
                .collect(),
        };
        let newest_timeline = self.newest_timeline.or(control.timeline());
        DataDir::DataDirInfo(Box::new(DataDirInfo {
            major: Some(PgMajor::of(self.major)),
            system_id: self.system_id,
            control: Some(control),
            control_error: self.control_error,
            backup_label: self.backup_label,
            recovery_configured: self.recovery_configured,
            unfinished_rewind: self.unfinished_rewind,
            rewind_shows_no_write: self.rewind_shows_no_write,
            unfinished_restore: self.unfinished_restore,
            replaced: self.replaced,
            bootstrap_method: self.bootstrap_method.map(|status| BootstrapMethod { name: "restore".into(), status }),
            newest_timeline,
            fingerprint: self.origin,
            is_newest_archived: false,
            received_fingerprint: self.received_origin,
            history: self.history.clone(),
        }))
    }
}

/// Another member: its member key, and its REST response.
pub struct Peer {
    pub record: Member,
    pub answer: PeerResponse,
    /// Its member key has expired.
    pub gone: bool,
}

pub fn peer(name: &MemberName, tokens: &mut Tokens<'_>) -> Peer {
    let mut record = Member {
        conn_url: Some(format!("postgres://{name}:5432/postgres")),
        api_url: Some(format!("http://{name}:8008/patroni")),
        state: Some("running".into()),
        role: Some(Role::Replica),
        version: Some("4.1.4".into()),
        ..Member::default()
    };
    let mut status = PeerStatus { in_recovery: true, ..PeerStatus::default() };
    let (mut unreachable, mut starting, mut gone) = (false, false, false);
    while !tokens.is_empty() {
        if tokens.eat("primary") {
            (record.role, status.in_recovery) = (Some(Role::Primary), false);
        } else if tokens.eat("standby") {
        } else if tokens.eat("unreachable") {
            unreachable = true;
        } else if tokens.eat("starting") {
            starting = true;
        } else if tokens.eat("gone") {
            gone = true;
        } else if tokens.eat("distrusts sync version") {
            record.outdated_sync = Some(tamada_model::KeyVersion::new(tokens.word()));
        } else if tokens.eat("stopped for recovery") {
            record.stopped_for_pitr = Some(tokens.number());
        } else if tokens.eat("stopped") {
            record.state = Some(State::Stopped.text().into());
        } else if tokens.eat("stalled") {
            (status.stalled, status.logins_fail) = (true, tokens.eat("by logins"));
        } else if tokens.eat("logged in") {
            status.login_age = Some(tokens.seconds());
            tokens.eat("ago");
        } else if tokens.eat("watchdog failed") {
            (status.watchdog_failed, record.watchdog_failed) = (true, true);
        } else if tokens.eat("failsafe active") {
            status.failsafe_active = true;
        } else if tokens.eat("replayed to") {
            status.replayed = tokens.lsn();
        } else if tokens.eat("has replayed") {
            record.replay_lsn = Some(tokens.lsn());
            assert!(tokens.eat("of"), "a peer has replayed `0/4000 of 0/5000`");
            record.receive_lsn = Some(tokens.lsn());
        } else if tokens.eat("supports quorum failsafe") {
            record.supports_quorum_failsafe = true;
        } else if tokens.eat("replay held") {
            status.is_replay_held = true;
        } else if tokens.eat("replays local WAL") {
            status.replays_local_wal = true;
        } else if tokens.eat("position age") {
            status.position_age = tokens.seconds();
        } else if tokens.eat("restored a backup") {
            status.restored = true;
        } else if tokens.eat("copy of slot") {
            status.logical_slots.get_or_insert_default().push(tokens.word().to_owned());
        } else if tokens.eat("without a lease") {
            status.has_no_lease = true;
        } else if tokens.eat("failsafe unknown") {
            status.failsafe_unknown = true;
        } else if tokens.eat("fingerprint") {
            status.fingerprint = Some(parse::fingerprint(tokens));
            record.fingerprint = status.fingerprint;
        } else if tokens.eat("left tl") {
            let timeline = tokens.timeline();
            assert!(tokens.eat("at"), "a timeline is left `at 0/3000`");
            status.history.push((timeline, tokens.lsn()).into());
        } else if tokens.eat("streaming") {
            record.replication_state = Some("streaming".into());
        } else if !(position(tokens, &mut record, &mut status) || member_fields(tokens, &mut record)) {
            tokens.unexpected();
        }
    }
    status.tags = record.tags.clone();
    let answer = match (unreachable, starting) {
        (true, _) => PeerResponse::Unreachable { error: "connection refused".into() },
        (false, true) => PeerResponse::Starting,
        (false, false) if record.is_in(State::Stopped) => {
            PeerResponse::WithoutWal { error: "PostgreSQL is stopped".into(), role: record.role }
        }
        (false, false) => PeerResponse::Answered(Box::new(status)),
    };
    Peer { record, answer, gone }
}

fn position(tokens: &mut Tokens<'_>, record: &mut Member, status: &mut PeerStatus) -> bool {
    if tokens.eat("tl") {
        record.timeline = Some(tokens.timeline());
        (status.timeline, status.newest_timeline) = (record.timeline, record.timeline);
    } else if tokens.eat("detached at") {
        status.detached_at = Some(tamada_model::KeyVersion::new(tokens.word()));
    } else if tokens.eat("newest tl") {
        status.newest_timeline = (!tokens.eat("unknown")).then(|| tokens.timeline());
    } else if tokens.eat("at") {
        record.xlog_location = Some(tokens.lsn());
        status.position = if status.in_recovery { record.xlog_location.unwrap_or_default() } else { Lsn::ZERO };
    } else {
        return false;
    }
    true
}

fn member_fields(tokens: &mut Tokens<'_>, record: &mut Member) -> bool {
    if tokens.eat("stopped") {
        record.state = Some("stopped".into());
    } else if tokens.eat("start failed") {
        record.state = Some("start failed".into());
    } else if tokens.eat("data") {
        record.data = tamada_model::DataState::ALL.into_iter().find(|state| tokens.eat(state.text()));
    } else if tokens.eat("logins fail") {
        (record.state, record.logins_fail) = (Some(tamada_model::STALLED_STATE.into()), true);
    } else if tokens.eat("publishes a stall") {
        record.stalled = Some("a write".into());
    } else if tokens.eat("ends on tl") {
        record.stopped_at = Some((tokens.timeline(), tokens.lsn()).into());
    } else if tokens.eat("role") {
        record.role = Some(tokens.role());
    } else if tokens.eat("without address") {
        record.conn_url = None;
    } else if tokens.eat("a voter") {
        record.waits_for_extensions = true;
    } else if tokens.eat("fast") {
        record.supports_fast_failover = true;
    } else if tokens.eat("site") {
        record.site = Site::new(tokens.word());
    } else if tokens.eat("switchback") {
        record.supports_switchback = true;
    } else if tokens.eat("tamada") {
        let agent = tamada_model::AgentId { instance: 1, process: 1 };
        record.agent = Some(if tokens.eat("exited") { agent.exited() } else { agent });
    } else if tokens.eat("equivalent") {
        record.equivalence = Some(Default::default());
    } else if tokens.eat("lacks library") {
        let equivalence = std::sync::Arc::make_mut(record.equivalence.get_or_insert_default());
        equivalence.differences.push(format!("lacks the library {}", tokens.word()));
    } else if tokens.eat("copies_slots") {
        record.copies_slots = true;
    } else if tokens.eat("held_slots") {
        record.supports_held_slots = true;
    } else if tokens.eat("without api") {
        record.api_url = None;
    } else if tokens.eat("checkpoint pending") {
        record.checkpoint_after_promote = Some(false);
    } else if tokens.eat("version") {
        record.version = Some(tokens.word().to_owned());
    } else if tokens.eat("discarded") {
        record.discarded = Some(discarded(tokens));
    } else if tokens.eat("streams") {
        record.replication_state = Some("streaming".into());
    } else {
        return tag(tokens, &mut record.tags);
    }
    true
}

/// `3 transactions on tl 1 from 0/3000 to 0/4000`
fn discarded(tokens: &mut Tokens<'_>) -> Discarded {
    let transactions = Some(tokens.number());
    assert!(tokens.eat("transactions on tl"), "`3 transactions on tl 1 from 0/3000 to 0/4000`");
    let timeline = tokens.timeline();
    tokens.eat("from");
    let from = tokens.lsn();
    tokens.eat("to");
    Discarded { timeline, from, to: tokens.lsn(), transactions }
}

fn method_status(tokens: &mut Tokens<'_>) -> MethodStatus {
    let statuses = [
        ("due", MethodStatus::Due),
        ("unfinished", MethodStatus::Unfinished),
        ("has run", MethodStatus::AlreadyRun),
        ("needs an empty directory", MethodStatus::NeedsEmptyDirectory),
    ];
    statuses.into_iter().find(|(words, _)| tokens.eat(words)).expect("the status of a bootstrap method").1
}
