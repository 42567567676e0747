//! Logical slots, their copies on standbys, and catalog vacuum.

use super::*;
use tamada_model::{LogicalSlot, SlotServerRole};

const SLOT: &str = "cdc";

impl Fixture {
    /// A cluster with a logical slot and autovacuum on `a`.
    fn with_logical_slot(seed: u64) -> Self {
        let mut fixture = Self::cluster(seed);
        fixture.pg.config.has_consumer = true;
        fixture.pg.vacuum_later(A);
        fixture.sync_logical_slot(A);
        fixture
    }

    fn sync_logical_slot(&mut self, host: Host) {
        let others = HOSTS.iter().filter(|other| **other != host);
        let Upstream::Member(leader) = member(A) else { unreachable!("member() returns a member") };
        let place = match host {
            A => SlotServerRole::Primary,
            _ => SlotServerRole::Standby { leader: Some(leader), feedback_slot: Some(host.name().to_owned()) },
        };
        let (wanted, logical) = (others.map(slot_of).collect(), vec![logical()]);
        let plan = SlotPlan { wanted, logical, place, feedback: true, ..SlotPlan::default() };
        self.command(host, Command::SyncSlots(plan.into()));
    }

    fn copy_slot(&mut self, host: Host) {
        let Upstream::Member(from) = member(A) else { unreachable!("member() returns a member") };
        assert_eq!(self.run_job(host, Job::CopySlots { from, slots: vec![logical()] }), JobEnd::Done);
        self.run_until(|fixture| fixture.streams(host));
    }

    fn write_for(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.write(A);
            self.advance(1);
        }
    }
}

fn logical() -> LogicalSlot {
    LogicalSlot { name: SLOT.into(), database: "shop".into(), plugin: "pgoutput".into(), lsn: Some(Default::default()) }
}

#[test]
fn consumer_gets_changes_since_its_last_read() {
    let mut fixture = Fixture::with_logical_slot(1);
    fixture.write(A);
    let first = fixture.pg.decode(A, SLOT).unwrap();
    fixture.write_for(60);
    let second = fixture.pg.decode(A, SLOT).unwrap();
    assert_eq!((second.from, second.catalog_rows_missing), (first.to.1, false), "vacuum spares what it needs");
    assert!(fixture.pg.decode(B, SLOT).is_none(), "a standby cannot decode");
}

#[test]
fn slot_copy_without_feedback_loses_catalog_rows() {
    let mut fixture = Fixture::with_logical_slot(2);
    fixture.copy_slot(B);
    for _ in 0..3 {
        fixture.write_for(5);
        fixture.pg.decode(A, SLOT).unwrap();
    }
    fixture.write_for(60);
    fixture.promote(B);
    assert!(fixture.pg.decode(B, SLOT).unwrap().catalog_rows_missing);
}

#[test]
fn slot_copy_with_feedback_is_verified_and_usable() {
    let mut fixture = Fixture::with_logical_slot(3);
    fixture.copy_slot(B);
    let unproven = |fixture: &Fixture| fixture.facts(B).copied_slots.map(|found| found.unverified);
    assert_eq!(unproven(&fixture), None, "the copies have not been checked since the restart");
    for _ in 0..3 {
        fixture.pg.probe(B, Now::default(), None);
        fixture.sync_logical_slot(B);
        fixture.write_for(12);
        fixture.pg.decode(A, SLOT).unwrap();
    }
    assert_eq!(unproven(&fixture), Some(Vec::new()));
    fixture.write_for(60);
    fixture.promote(B);
    assert!(!fixture.pg.decode(B, SLOT).unwrap().catalog_rows_missing);
}
