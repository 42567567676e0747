//! Writes that need no leader lock: the member key, creates and compare-and-swaps.

use std::sync::Arc;

use tamada_model::{AgentId, Member, WriteOutcome};
use tamada_wire::keys::parse_member;

use super::client::{Client, NextStep, WriteReply};
use super::own_keys::Published;
use super::request::{Attempt, EarlierAttempt, LeasedOp};
use tamada_dcs_lock::txn::LeaseId;

impl Client {
    pub(super) fn touched(&mut self, lease: LeaseId, record: &Arc<Member>, response: WriteReply<'_>) -> NextStep {
        let at = response.reply.found().map_or(response.revision, |found| found.modified);
        self.own_keys.member_at = at;
        self.own_keys.publish(Some(Published { lease, record: record.clone(), at }));
        self.done(at)
    }

    /// The member key was not at the expected revision. It is written if it is absent, or belongs to one of `owners`.
    pub(super) fn touch_again(
        &mut self,
        touch: &LeasedOp,
        owners: [Option<AgentId>; 2],
        response: WriteReply<'_>,
    ) -> NextStep {
        let found = response.reply.found();
        self.own_keys.publish(None);
        if found.is_some_and(|found| !owners.contains(&parse_member(found.value.as_bytes()).agent)) {
            return NextStep::conflict();
        }
        self.own_keys.member_at = found.map_or(0, |found| found.modified);
        NextStep::Send(self.under_lease(touch.clone(), Attempt::First, response.now))
    }

    /// If an earlier attempt may have succeeded and the key has the wanted value, the result is indeterminate: another
    /// member writes the same value.
    pub(super) fn created(&mut self, value: &Arc<str>, response: WriteReply<'_>) -> NextStep {
        match (response.reply.found(), response.earlier_attempt) {
            (None, _) if response.reply.succeeded => self.done(response.revision),
            (Some(found), EarlierAttempt::MaybeDone) if found.value == *value => {
                let why = "the key exists now, and an earlier attempt may have created it";
                NextStep::Written(WriteOutcome::Indeterminate(why.to_owned()))
            }
            (Some(_) | None, EarlierAttempt::MaybeDone | EarlierAttempt::Nothing) => NextStep::conflict(),
        }
    }

    /// If the comparison fails after an unanswered attempt and the key has the wanted value, that attempt succeeded.
    pub(super) fn swapped(&mut self, wanted: Option<&Arc<str>>, response: WriteReply<'_>) -> NextStep {
        if response.reply.succeeded {
            return self.done(response.revision);
        }
        match (response.earlier_attempt, response.reply.found(), wanted) {
            (EarlierAttempt::MaybeDone, Some(found), Some(wanted)) if found.value == *wanted => {
                self.done(found.modified)
            }
            (EarlierAttempt::MaybeDone, None, None) => self.done(response.revision),
            (EarlierAttempt::MaybeDone | EarlierAttempt::Nothing, Some(_) | None, _) => NextStep::conflict(),
        }
    }
}
