//! The member is `me`, the cluster's `ttl` is 30 s, and a record is for 29 s unless it says otherwise.

use tamada_model::{FastFailover, Initialize, SyncState};

use super::*;

const TTL: Duration = Duration::from_secs(30);

fn at(second: u64) -> Mono {
    Mono::new(Duration::from_secs(second))
}

fn record(holder: &str, sequence: u64, ttl: Option<u64>) -> Option<String> {
    Some(renewal_json(&RenewalRecord { holder: holder.into(), sequence, ttl: ttl.map(Duration::from_secs) }))
}

fn renewed(holder: &str, sequence: u64) -> Option<String> {
    record(holder, sequence, Some(29))
}

struct Client {
    known: KnownLock,
    reset: Reset,
    is_initialized: bool,
    /// The version of `/sync`, or empty if there is no such key.
    sync: &'static str,
    sync_state: SyncState,
}

impl Client {
    fn new() -> Self {
        Self {
            known: KnownLock::new("me".into()),
            reset: Reset::default(),
            is_initialized: true,
            sync: "1",
            sync_state: SyncState::default(),
        }
    }

    /// A client that has seen `a` as the leader, with this record, at second 100.
    fn following(renewal: Option<String>) -> Self {
        let mut client = Self::new();
        assert_eq!(client.read(100, "a", renewal), Recovery::Trust);
        client
    }

    /// `lock` is empty, or a name that may be followed by `@` and a version.
    fn read(&mut self, second: u64, lock: &str, renewal: Option<String>) -> Recovery {
        self.slow_read(second, second, lock, renewal)
    }

    fn slow_read(&mut self, from: u64, to: u64, lock: &str, renewal: Option<String>) -> Recovery {
        let (name, version) = lock.split_once('@').unwrap_or((lock, "1"));
        let version = KeyVersion::new(version);
        let initialize = Versioned { version: version.clone(), value: Initialize::InProgress };
        let cluster = Cluster {
            leader: (!name.is_empty()).then(|| Versioned { version, value: name.into() }),
            initialize: self.is_initialized.then_some(initialize),
            sync: (!self.sync.is_empty())
                .then(|| Versioned { version: KeyVersion::new(self.sync), value: self.sync_state.clone() }),
            ..Cluster::default()
        };
        let renewal = renewal.as_deref().map(str::as_bytes);
        self.known
            .on_read(Reading { cluster: &cluster, renewal, reset: self.reset, asked_at: at(from), ttl: TTL }, at(to))
    }

    fn restore(&mut self, second: u64) {
        self.reset = self.reset.next(at(second) + TTL);
    }

    /// The holder, or `?`, and the end of the wait.
    fn wait(&self, second: u64) -> Option<(String, Mono)> {
        let lost = self.known.lost(at(second));
        assert_eq!(self.known.may_acquire(at(second)), lost.is_none());
        lost.map(|lost| (lost.holder.map_or("?".to_owned(), |holder| holder.to_string()), lost.until))
    }
}

fn waits(holder: &str, until: u64) -> Option<(String, Mono)> {
    Some((holder.to_owned(), at(until)))
}

#[test]
fn a_lease_counts_from_when_its_record_was_first_seen() {
    let mut client = Client::following(renewed("a", 5));
    client.read(110, "", renewed("a", 5));
    assert_eq!((client.wait(110), client.wait(129)), (waits("a", 129), None));

    let mut client = Client::following(renewed("a", 5));
    client.read(110, "", renewed("a", 6));
    assert_eq!(client.wait(110), waits("a", 139));
}

#[test]
fn the_watch_dates_only_the_record_that_it_has_delivered() {
    for (watched, until) in [(7, 131), (6, 139)] {
        let mut client = Client::following(renewed("a", 5));
        client.known.on_watched(renewed("a", watched).unwrap().as_bytes(), at(102));
        client.read(110, "", renewed("a", 7));
        assert_eq!(client.wait(110), waits("a", until));
    }
}

#[test]
fn there_is_no_wait_after_a_release_for_the_holder_itself_or_without_records() {
    for (before, after) in [(renewed("a", 5), record("a", 6, None)), (None, renewed("me", 6)), (None, None)] {
        let mut client = Client::following(before);
        client.read(101, "", after);
        assert_eq!(client.wait(101), None);
    }
}

#[test]
fn a_record_in_this_members_name_counts_only_if_another_agent_is_seen_writing_it() {
    let mut client = Client::new();
    client.read(100, "", renewed("me", 5));
    assert_eq!(client.wait(100), None);
    let own = client.known.next_record(Some(TTL), 0);
    client.read(101, "", Some(own));
    assert_eq!(client.wait(101), None);
    client.read(102, "", renewed("me", 9));
    assert_eq!(client.wait(102), waits("me", 131));
}

#[test]
fn a_record_does_not_count_for_a_later_holder_that_writes_none() {
    let mut client = Client::following(renewed("earlier", 5));
    client.read(101, "", renewed("earlier", 5));
    assert_eq!(client.wait(101), None);
}

#[test]
fn a_client_that_never_saw_the_lock_counts_from_its_first_read() {
    let mut client = Client::new();
    client.read(500, "", renewed("a", 5));
    assert_eq!(client.wait(500), waits("a", 529));
}

#[test]
fn after_a_loss_of_records_any_member_may_hold_the_longest_known_lease() {
    for (found, holder) in [(None, "?"), (record("b", 4, None), "?"), (record("a", 4, Some(2)), "a")] {
        let mut client = Client::following(record("a", 5, Some(60)));
        assert_eq!(client.read(110, "", found), Recovery::Trust);
        assert_eq!(client.wait(110), waits(holder, 170));
    }
}

#[test]
fn the_loss_of_the_lock_together_with_initialize_is_a_wipe() {
    let mut client = Client::following(None);
    client.is_initialized = false;
    client.read(110, "", None);
    assert_eq!(client.wait(110), waits("?", 140));
    client.read(111, "a", None);
    client.read(112, "a@2", None);
    client.read(113, "", None);
    assert_eq!(client.wait(113), None, "the leader has written its lock again, and released it");
}

#[test]
fn only_the_former_leader_ends_the_wait_after_a_loss() {
    for (releaser, expected) in [("b", waits("?", 140)), ("a", None)] {
        let mut client = Client::following(renewed("a", 5));
        client.read(110, "b", renewed("b", 2));
        client.read(111, "", record(releaser, 9, None));
        assert_eq!(client.wait(111), expected);
    }
}

#[test]
fn a_read_that_was_overtaken_is_no_loss() {
    let mut client = Client::following(renewed("a", 5));
    client.read(102, "", record("a", 6, None));
    client.slow_read(101, 103, "a", renewed("a", 5));
    assert_eq!(client.wait(103), None);
}

#[test]
fn after_a_reset_only_the_known_leaders_lock_is_trusted_early() {
    let wait = Recovery::Wait { until: at(140) };
    for (found, during, after) in [
        ("a", Recovery::Trust, Recovery::Trust),
        ("b", wait, Recovery::Trust),
        ("", wait, Recovery::Trust),
        ("me", wait, Recovery::DeleteOwnKey),
    ] {
        let mut client = Client::following(None);
        client.restore(110);
        assert!(client.known.must_read(client.reset, at(110)));
        assert_eq!((client.read(139, found, None), client.read(140, found, None)), (during, after), "{found}");
    }
}

#[test]
fn a_lock_that_another_agent_has_reclaimed_in_this_members_name_is_not_deleted() {
    let mut client = Client::new();
    client.read(100, "me", renewed("me", 5));
    client.restore(110);
    assert_eq!(client.read(110, "me", renewed("me", 2)), Recovery::Wait { until: at(140) });
    assert_eq!(client.read(111, "me@2", renewed("me", 9)), Recovery::Trust);
}

#[test]
fn a_restored_lock_that_ends_early_is_not_taken() {
    let mut client = Client::following(None);
    client.restore(110);
    client.read(110, "a", None);
    assert_eq!(client.read(112, "", None), Recovery::Trust);
    assert_eq!(client.wait(112), waits("?", 140));
    assert!(!client.known.may_take(at(112)));
}

#[test]
fn a_lock_that_a_standby_has_taken_over_is_not_reclaimed() {
    let reclaim = Recovery::Reclaim { until: at(120) };
    for (is_enabled, holder, sequence, expected) in
        [(true, "b", 6, Recovery::Trust), (true, "b", 4, reclaim), (true, "c", 6, reclaim), (false, "b", 6, reclaim)]
    {
        let mut client = Client::new();
        let fast_failover = FastFailover { config: is_enabled.then(|| KeyVersion::new("1")), ..Default::default() };
        client.sync_state = SyncState { standbys: vec!["b".into()], fast_failover, ..Default::default() };
        client.known.on_granted(KeyVersion::new("1"), at(120), client.reset, at(91));
        client.read(100, "me", renewed("me", 5));
        client.restore(110);
        assert_eq!(client.read(112, holder, renewed(holder, sequence)), expected, "{holder}, record {sequence}");
    }
}

#[test]
fn only_a_running_lease_is_reclaimed() {
    for (second, expected) in [(119, Recovery::Reclaim { until: at(120) }), (120, Recovery::Wait { until: at(140) })] {
        let mut client = Client::new();
        client.known.on_granted(KeyVersion::new("1"), at(120), client.reset, at(91));
        client.restore(110);
        assert_eq!(client.read(second, "b", renewed("b", 1)), expected);
    }
}

#[test]
fn a_dismissal_does_not_cover_a_later_renewal() {
    let mut client = Client::following(renewed("a", 5));
    client.read(101, "", renewed("a", 5));
    let lost = client.known.lost(at(101)).unwrap();
    client.read(102, "", renewed("a", 6));
    client.known.dismiss(&lost, at(102));
    let lost = client.known.lost(at(102)).unwrap();
    client.known.dismiss(&lost, at(102));
    assert_eq!((client.wait(102), client.known.must_read(client.reset, at(102))), (None, false));
    client.known.on_watched(renewed("a", 7).unwrap().as_bytes(), at(103));
    assert!(client.known.must_read(client.reset, at(103)));
}

#[test]
fn a_new_record_is_numbered_above_the_last_one_whatever_the_clock_shows() {
    let mut client = Client::following(renewed("a", 500));
    let mut next = |clock| parse_renewal(client.known.next_record(None, clock).as_bytes()).unwrap().sequence;
    assert_eq!([next(7), next(900), next(8)], [501, 900, 901]);
}

/// The revision rises with such a restore, so only the record shows it.
#[test]
fn a_backup_from_before_a_wipe_is_recognized_even_if_the_new_leaders_clock_is_behind() {
    let mut leader = Client::following(renewed("a", 500));
    leader.read(110, "", None);
    let sequence = parse_renewal(leader.known.next_record(Some(TTL), 7).as_bytes()).unwrap().sequence;
    let mut other = Client::new();
    other.read(200, "b", renewed("b", sequence));
    other.read(201, "a", renewed("a", 400));
    assert!(!other.known.may_take(at(202)));
}

#[test]
fn sync_is_outdated_from_a_loss_of_data_until_it_is_written_or_a_leader_has_lasted() {
    let mut client = Client::following(renewed("a", 9));
    client.sync = "2";
    client.read(101, "a", renewed("a", 10));
    assert_eq!(client.known.outdated_sync(), None);

    // A delayed write of the record.
    client.read(102, "a", renewed("a", 8));
    assert_eq!(client.known.outdated_sync(), None);

    client.sync = "1";
    client.read(103, "a", renewed("a", 3));
    client.read(500, "", renewed("a", 3));
    client.read(501, "b", renewed("b", 11));
    assert_eq!(client.known.outdated_sync(), Some(KeyVersion::new("1")));
    client.sync = "3";
    client.read(501, "b", renewed("b", 11));
    assert_eq!(client.known.outdated_sync(), None);

    client.restore(510);
    client.read(510, "b", renewed("b", 11));
    client.read(569, "b@2", renewed("b", 12));
    assert_eq!(client.known.outdated_sync(), Some(KeyVersion::new("3")));
    client.read(570, "b@3", renewed("b", 13));
    assert_eq!(client.known.outdated_sync(), None);
}

#[test]
fn sync_stays_outdated_while_the_keys_are_deleted_and_restored_one_at_a_time() {
    let mut client = Client::following(renewed("a", 9));
    client.read(101, "", None);
    client.sync = "";
    client.read(102, "", None);
    assert_eq!(client.known.outdated_sync(), Some(KeyVersion::new("")));

    client.read(300, "a", renewed("a", 3));
    client.sync = "2";
    client.read(301, "a", renewed("a", 3));
    assert_eq!(client.known.outdated_sync(), Some(KeyVersion::new("2")));

    client.sync = "3";
    client.read(340, "b", renewed("b", 10));
    assert_eq!(client.known.outdated_sync(), None);
}

/// A client of the embedded store that has seen `a` as the leader at second 100, and the lock free at second 110.
fn after_extensible_lock(before: Option<String>, after: Option<String>) -> Client {
    let mut client = Client { known: KnownLock::new("me".into()).with_extensions(true), ..Client::new() };
    client.read(100, "a", before);
    client.read(110, "", after);
    client
}

#[test]
fn an_extension_is_awaited_from_when_the_lock_was_first_seen_free() {
    let mut client = after_extensible_lock(renewed("a", 5), renewed("a", 5));
    client.read(120, "", renewed("a", 5));
    assert_eq!([120, 129, 139].map(|second| client.wait(second)), [waits("a", 129), waits("a", 139), None]);
    assert!(client.known.must_read(client.reset, at(129)));

    assert_eq!(after_extensible_lock(None, None).wait(110), waits("a", 140), "the record was deleted earlier");
    assert_eq!(after_extensible_lock(renewed("a", 5), record("a", 6, None)).wait(110), None, "a release");
}

#[test]
fn the_voters_rule_an_extension_out_only_after_the_recorded_lease() {
    let mut client = after_extensible_lock(renewed("a", 5), renewed("a", 5));
    assert_eq!(client.known.extension_in_doubt(at(128)), None);
    let asked = client.known.extension_in_doubt(at(129)).unwrap();
    client.known.on_extension_ruled_out(&asked);
    client.read(130, "", renewed("a", 5));
    assert_eq!(client.wait(130), None);

    client.read(131, "", renewed("b", 6));
    client.known.on_extension_ruled_out(&asked);
    assert!(client.known.extension.is_some(), "the answer was about the former holder");
}

#[test]
fn only_a_running_lease_is_extended() {
    let mut known = Client::new().known;
    known.on_granted(KeyVersion::new("1"), at(129), Reset::default(), at(100));
    assert!(known.on_extended(at(150), at(128)));
    assert!(!known.on_extended(at(170), at(150)));
    assert_eq!(known.own_lease(at(150)), None);
    assert!(!known.must_read(Reset::default(), at(149)) && known.must_read(Reset::default(), at(150)));
}
