//! Conformance checks for member keys.

use tamada_model::{AgentId, Member, MemberName};

use super::{CheckResult, Fixture, TIMEOUT, done, expect, expect_eq, member_record, read_cluster};
use crate::{Dcs, WriteResult};
use std::sync::Arc;

/// The record of member a, without the session that the DCS adds.
async fn published(dcs: &Arc<dyn Dcs>) -> Result<Option<Member>, String> {
    let member = read_cluster(dcs).await?.members.remove(&MemberName::from("a"));
    Ok(member.map(|member| Member { session: None, ..(*member).clone() }))
}

pub async fn touching_publishes_the_record(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("member a", published(&b).await?, Some(member_record(1)))?;
    done(a.touch_member(&member_record(2), TIMEOUT).await)?;
    expect_eq("member a", published(&b).await?, Some(member_record(2)))
}

pub async fn touching_again_changes_nothing(fixture: Fixture) -> CheckResult {
    let a = fixture.open("a");
    let first = done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("version", done(a.touch_member(&member_record(1), TIMEOUT).await)?, first)
}

fn record_of(process: u64, position: u64) -> Member {
    Member { agent: Some(AgentId { instance: 1, process }), ..member_record(position) }
}

pub async fn of_many_agents_with_one_name_only_one_gets_the_key(fixture: Fixture) -> CheckResult {
    let agents: Vec<_> = (1..=4).map(|process| (fixture.open("a"), record_of(process, 1))).collect();
    let touches = agents.iter().map(|(dcs, record)| dcs.touch_member(record, TIMEOUT));
    let results = futures_util::future::join_all(touches).await;
    let winners = agents.iter().zip(&results).filter(|(_, result)| **result != WriteResult::Conflict);
    let winners: Vec<_> = winners.map(|((_, record), _)| record.clone()).collect();
    expect_eq("winners", winners, Vec::from_iter(published(&agents[0].0).await?))
}

pub async fn a_member_key_is_taken_only_from_the_named_agent(fixture: Fixture) -> CheckResult {
    let [patroni, first, second] = ["a"; 3].map(|name| fixture.open(name));
    done(patroni.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("touch", first.touch_member(&record_of(1, 1), TIMEOUT).await, WriteResult::Conflict)?;
    done(first.take_member(&record_of(1, 1), None, TIMEOUT).await)?;
    expect_eq("second take", second.take_member(&record_of(2, 1), None, TIMEOUT).await, WriteResult::Conflict)?;
    done(second.take_member(&record_of(2, 1), record_of(1, 1).agent, TIMEOUT).await)?;
    expect_eq("former owner", first.touch_member(&record_of(1, 2), TIMEOUT).await, WriteResult::Conflict)?;
    expect_eq("member a", published(&fixture.open("b")).await?, Some(record_of(2, 1)))
}

pub async fn a_dead_members_key_disappears(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open_with_short_ttl("a"), fixture.open("b"));
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    drop(a);
    fixture.wait_until("member a is gone", &b, |cluster| cluster.members.is_empty()).await
}

pub async fn a_deleted_member_is_gone(fixture: Fixture) -> CheckResult {
    let (a, b) = (fixture.open("a"), fixture.open("b"));
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    done(a.delete_member(TIMEOUT).await)?;
    expect_eq("member a", published(&b).await?, None)?;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect("member a is back", published(&b).await?.is_some())
}

/// The client notices the lost lease at its next keepalive, which is sent with a renewal or a later touch.
pub async fn a_member_key_survives_the_loss_of_its_session(fixture: Fixture) -> CheckResult {
    let a = fixture.open_with_short_ttl("a");
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    let session = read_cluster(&a).await?.members.into_values().find_map(|member| member.session.clone());
    fixture.backend.end_session(&session.ok_or("a member shows no session")?).await;
    fixture.sleep(fixture.backend.shortest_ttl() / 3).await;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("member a", published(&a).await?, Some(member_record(1)))
}

pub async fn a_member_key_deleted_by_hand_comes_back(fixture: Fixture) -> CheckResult {
    let (a, operator) = (fixture.open("a"), fixture.open("a"));
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    done(operator.delete_member(TIMEOUT).await)?;
    expect_eq("member a", published(&a).await?, None)?;
    done(a.touch_member(&member_record(1), TIMEOUT).await)?;
    expect_eq("member a", published(&a).await?, Some(member_record(1)))
}
