//! Tests of bootstrap, membership changes and recovery.

use std::time::Duration;

use tamada_raft::{MemberChange, StoreError, StoreStatus, Voter};

use crate::voters::{TIMEOUT, Voters, done, put, value};

fn refused(answer: Result<String, StoreError>) -> String {
    match answer {
        Err(StoreError::Refused(reason)) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn bootstrap_waits_for_all_partners() {
    let mut voters = Voters::prepared(3);
    voters.start(0);
    voters.start(1);
    voters.warning(0, &format!("waiting for {}", voters.address(2))).await;
    voters.start(2);
    voters.until(0, "the store is bootstrapped", |status| status.cluster != 0 && status.warnings.is_empty()).await;
}

#[tokio::test]
async fn voter_with_lost_disk_rejoins_under_a_new_id() {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    let address = voters.address(2);
    let number = |status: &StoreStatus| {
        status.members.iter().find(|member| member.address == address && member.voter).map(|member| member.node)
    };
    let before = number(&voters.until(0, "all are members", |status| status.members.len() == 3).await);
    voters.stop(2);
    voters.lose_disk(2);
    voters.start(2);
    let is_back = |status: &StoreStatus| {
        assert!(!status.warnings.concat().contains("two nodes"), "{:?}", status.warnings);
        status.members.len() == 3 && number(status).is_some_and(|node| Some(node) != before)
    };
    voters.until(2, "it has its new node ID", is_back).await;
    voters.until(0, "its new node ID has replaced the old one", is_back).await;
    voters.stop(1);
    assert_eq!(value(&voters.client(2), "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn new_node_joins_as_learner_and_is_promoted() {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    let new = voters.newcomer();
    let address = voters.address(new);
    voters.start(new);
    voters.warning(new, "store add").await;
    assert!(voters.client(new).is_refused() && !voters.client(0).is_refused());
    voters.client(0).change(MemberChange::Add { address: address.clone() }, TIMEOUT).await.expect("it may come");
    let is_learner = |status: &StoreStatus| {
        status.members.iter().any(|member| member.address == address && !member.voter && member.behind == Some(0))
    };
    voters.until(0, "it is a learner", is_learner).await;
    assert_eq!(value(&voters.client(new), "a").await.as_deref(), Some("1"));
    let promote = MemberChange::Promote { address: address.clone() };
    let message = voters.client(1).change(promote, TIMEOUT).await.expect("it votes");
    assert!(message.contains("loses 2 of its 4 voters"), "{message}");
    voters.until(new, "it votes", |status| status.members.iter().filter(|member| member.voter).count() == 4).await;
}

#[tokio::test]
async fn a_dead_voter_is_removed_by_the_rest() {
    let mut voters = Voters::new(3).await;
    voters.stop(2);
    let address = voters.address(2);
    voters.client(0).change(MemberChange::Remove { address: address.clone() }, TIMEOUT).await.expect("it goes");
    voters.until(0, "two are left", |status| status.members.len() == 2).await;
    let reason = refused(voters.client(0).change(MemberChange::Remove { address }, TIMEOUT).await);
    assert!(reason.contains("not a member"), "{reason}");
}

#[tokio::test]
async fn removal_that_loses_quorum_is_refused() {
    let mut voters = Voters::new(3).await;
    voters.stop(2);
    let dead = voters.address(2);
    let is_unreachable = |status: &StoreStatus| {
        let member = status.members.iter().find(|member| member.address == dead);
        status.leader.as_ref().is_some_and(|leader| *leader != dead)
            && member.is_some_and(|member| member.last_contact().is_none_or(|heard| heard.as_secs() >= 2))
    };
    voters.until(0, "one voter is unreachable", is_unreachable).await;
    let remove = MemberChange::Remove { address: voters.address(1) };
    let reason = refused(voters.client(0).change(remove, TIMEOUT).await);
    assert!(reason.contains("no quorum") && reason.contains(&dead), "{reason}");
    let alone = Voters::new(1).await;
    let reason = refused(alone.client(0).change(MemberChange::Remove { address: alone.address(0) }, TIMEOUT).await);
    assert!(reason.contains("last voter"), "{reason}");
}

#[tokio::test]
async fn removed_voter_reports_its_removal() {
    let mut voters = Voters::new(3).await;
    let leader = voters.leader(0).await;
    let other = (leader + 1) % 3;
    voters.stop(other);
    let address = voters.address(other);
    voters.client(leader).change(MemberChange::Remove { address }, TIMEOUT).await.expect("it goes");
    voters.start(other);
    voters.warning(other, "not a member").await;
}

/// The removed voter gets no more heartbeats, and learns the reason when it asks to join.
#[tokio::test]
async fn voter_removed_while_running_forwards_requests() {
    let voters = Voters::new(3).await;
    let leader = voters.leader(0).await;
    let other = (leader + 1) % 3;
    let address = voters.address(other);
    voters.client(leader).change(MemberChange::Remove { address }, TIMEOUT).await.expect("it goes");
    voters.warning(other, "not a member").await;
    done(&voters.client(other), put("a", "1")).await;
    assert_eq!(value(&voters.client(other), "a").await.as_deref(), Some("1"));
}

#[tokio::test]
async fn the_leader_may_be_removed_too() {
    let voters = Voters::new(3).await;
    let leader = voters.leader(0).await;
    let address = voters.address(leader);
    let rest = (leader + 1) % 3;
    let remove = MemberChange::Remove { address: address.clone() };
    voters.client(rest).change(remove, TIMEOUT).await.expect("it goes");
    done(&voters.client(rest), put("a", "1")).await;
    let another_leads = |status: &StoreStatus| {
        status.members.len() == 2 && status.leader.as_ref().is_some_and(|leader| *leader != address)
    };
    voters.until(rest, "another node is the leader", another_leads).await;
}

/// The removed leader steps down up to a second later, and must not have a write in flight then.
#[tokio::test]
async fn a_removed_leader_accepts_no_writes() {
    let voters = Voters::new(3).await;
    let leader = voters.leader(0).await;
    let client = voters.client((leader + 1) % 3);
    let term = voters.client(leader).status(TIMEOUT).await.expect("a status").term;
    client.change(MemberChange::Remove { address: voters.address(leader) }, TIMEOUT).await.expect("it goes");
    done(&client, put("a", "1")).await;
    assert!(client.status(TIMEOUT).await.expect("a status").term > term, "the removed leader took the write");
}

#[tokio::test]
async fn duplicate_self_addr_is_reported() {
    let mut voters = Voters::prepared(3);
    let duplicate = voters.address(0);
    voters.each[1].config.bind_addr = Some(voters.address(1));
    voters.each[1].config.self_addr = duplicate;
    (0..3).for_each(|index| voters.start(index));
    voters.warning(0, "use the address").await;
}

#[tokio::test]
async fn differing_partner_lists_block_bootstrap() {
    let mut voters = Voters::prepared(3);
    voters.each[0].config.partner_addrs = vec![voters.address(1)];
    (0..3).for_each(|index| voters.start(index));
    voters.warning(0, "would bootstrap a DCS of").await;
    assert_eq!(voters.until(0, "it answers", |_| true).await.cluster, 0);
}

#[tokio::test]
async fn a_node_of_another_store_is_refused() {
    let voters = Voters::new(3).await;
    let mut foreign = Voters::new(1).await;
    foreign.stop(0);
    // This node is the only voter of its own cluster, and is now configured as a fourth member of the other.
    foreign.each[0].config.partner_addrs = (0..3).map(|index| voters.address(index)).collect();
    foreign.start(0);
    foreign.warning(0, "belongs to the DCS").await;
}

#[tokio::test]
async fn data_dir_serves_one_node() {
    let mut voters = Voters::prepared(1);
    voters.start(0);
    let mut config = voters.each[0].config.clone();
    config.bind_addr = Some(format!("127.0.0.1:{}", tamada_testing::free_port()));
    let reason = Voter::start(config).err().expect("it is in use").to_string();
    assert!(reason.contains("another process"), "{reason}");
}

#[tokio::test]
async fn recover_makes_the_survivor_the_only_voter() {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    value(&voters.client(2), "a").await;
    let before = voters.until(2, "it knows the store", |status| status.cluster != 0).await.cluster;
    let running = tamada_raft::recover(&voters.each[2].config.data_dir, &voters.address(2), |_, _| None);
    assert!(running.expect_err("it runs").to_string().contains("another process"));
    (0..3).for_each(|index| voters.stop(index));
    let folder = voters.each[2].config.data_dir.clone();
    let own = voters.address(2);
    let message = blocking(move || tamada_raft::recover(&folder, &own, |_, _| None)).await.expect("it has the store");
    assert!(message.contains(&voters.address(0)) && message.contains("store promote"), "{message}");
    voters.start(2);
    let alone = voters.until(2, "it leads", |status| status.leader.is_some() && status.quorum).await;
    assert_ne!(alone.cluster, before);
    assert_eq!(value(&voters.client(2), "a").await.as_deref(), Some("1"));
    // A node of the old cluster is refused until its data is removed.
    assert_superseded(&voters, 0);
    let address = voters.address(0);
    let warning = voters.warning(2, &format!("{address} has not joined since")).await;
    for old in [0, 1] {
        voters.lose_disk(old);
        voters.start(old);
    }
    voters.until_members(2, &[2], &[0, 1]).await;
    voters.until(2, "the warning ends", |status| !status.warnings.contains(&warning)).await;
    let promoted = voters.client(2).change(MemberChange::Promote { address }, TIMEOUT).await.expect("it is a learner");
    assert!(promoted.ends_with(&format!("store promote {}`.", voters.address(1))), "{promoted}");
}

pub async fn recover(voters: &Voters, index: usize) {
    let (folder, own) = (voters.each[index].config.data_dir.clone(), voters.address(index));
    blocking(move || tamada_raft::recover(&folder, &own, |_, _| None)).await.expect("it has the store");
}

fn assert_superseded(voters: &Voters, index: usize) {
    let reason = Voter::start(voters.each[index].config.clone()).err().expect("it must not start").to_string();
    assert!(reason.contains("no longer votes, because `tamadactl store recover` on"), "{reason}");
}

#[tokio::test]
async fn an_old_majority_stops_for_good_when_it_reaches_the_recovered_node() {
    let mut voters = Voters::new(3).await;
    voters.stop(2);
    // The first recovery still counts after another.
    recover(&voters, 2).await;
    recover(&voters, 2).await;
    done(&voters.client(0), put("a", "old store")).await;
    voters.start(2);
    for old in [0, 1] {
        let mut ended = voters.ended(old);
        tokio::time::timeout(TIMEOUT, ended.wait_for(Option::is_some)).await.expect("it stops").expect("by itself");
    }
    voters.until(2, "it leads", |status| status.leader.is_some() && status.quorum).await;
    assert_eq!(value(&voters.client(0), "a").await, None, "its client uses the new store");

    (0..3).for_each(|index| voters.stop(index));
    (0..2).for_each(|index| assert_superseded(&voters, index));
    recover(&voters, 0).await;
    voters.start(0);
    assert_eq!(value(&voters.client(0), "a").await.as_deref(), Some("old store"));
}

#[tokio::test]
async fn a_recovered_node_stops_no_store_unless_it_was_the_voter_at_that_address() {
    let (mut voters, mut foreign) = (Voters::new(3).await, Voters::new(1).await);
    // A seed is a recovered copy of a voter, and that voter's address has a recovered node of another store.
    let copy = voters.newcomer();
    (0..3).for_each(|index| voters.stop(index));
    std::fs::rename(&voters.each[2].config.data_dir, &voters.each[copy].config.data_dir).expect("it is writable");
    recover(&voters, copy).await;
    voters.start(copy);
    foreign.stop(0);
    foreign.each[0].config.self_addr = voters.address(2);
    recover(&foreign, 0).await;
    foreign.start(0);
    for index in [0, 1] {
        let seed = voters.address(copy);
        voters.each[index].config.partner_addrs.push(seed);
        voters.start(index);
    }
    for index in [0, 1] {
        voters.until(index, "it has a leader", |status| status.leader.is_some() && status.quorum).await;
    }
    let mut ended = voters.ended(voters.leader(0).await);
    assert!(tokio::time::timeout(Duration::from_secs(3), ended.changed()).await.is_err());
}

/// The node cannot tell this from the recovery of a present voter. The manual gives this way out.
#[tokio::test]
async fn a_node_that_missed_the_removal_of_a_recovered_voter_rejoins_without_its_data() {
    let mut voters = Voters::new(4).await;
    let leader = voters.leader(0).await;
    let [other, lagging, removed] = [1, 2, 3].map(|offset| (leader + offset) % 4);
    voters.stop(lagging);
    done(&voters.client(leader), put("a", "before")).await;
    let remove = MemberChange::Remove { address: voters.address(removed) };
    voters.client(leader).change(remove, TIMEOUT).await.expect("a majority remains");
    voters.stop(removed);
    recover(&voters, removed).await;
    voters.start(removed);
    assert_superseded(&voters, lagging);
    done(&voters.client(leader), put("a", "after")).await;

    voters.stop(removed);
    voters.lose_disk(lagging);
    voters.start(lagging);
    let votes = |status: &StoreStatus| {
        status.members.len() == 3 && status.members.iter().any(|member| member.node == status.node && member.voter)
    };
    voters.until(lagging, "it votes again", votes).await;
    voters.stop(other);
    assert_eq!(value(&voters.client(lagging), "a").await.as_deref(), Some("after"));
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work).await.expect("it does not panic")
}

/// Nothing is written, so only heartbeats keep the followers from an election and renew the leader's contacts.
#[tokio::test]
async fn an_idle_leader_keeps_its_quorum() {
    let voters = Voters::new(3).await;
    let oldest_reply = |status: &StoreStatus| status.members.iter().map(|member| member.last_contact()).max().flatten();
    let two_heartbeats = Duration::from_millis(300);
    let term = voters.until(0, "there is a quorum", |status| status.quorum).await.term;
    for _ in 0..5 {
        voters.until(0, "heartbeats go without a reply", |status| oldest_reply(status) > Some(two_heartbeats)).await;
        let is_renewed = |status: &StoreStatus| oldest_reply(status).is_some_and(|age| age < two_heartbeats);
        let status = voters.until(0, "a heartbeat has replies", is_renewed).await;
        assert_eq!((status.term, status.quorum), (term, true));
    }
}

#[tokio::test]
async fn a_copy_of_a_voter_takes_its_place_only_when_the_voter_is_gone() {
    let mut voters = Voters::new(3).await;
    let (original, copy) = (2, voters.newcomer());
    voters.stop(original);
    let mut cp = std::process::Command::new("cp");
    cp.arg("-a").arg(&voters.each[original].config.data_dir).arg(&voters.each[copy].config.data_dir);
    assert!(cp.status().expect("cp is installed").success());
    voters.start(original);
    voters.start(copy);
    let (old, new) = (voters.address(original), voters.address(copy));
    voters.warning(copy, &format!("{new} is a copy of that of {old}")).await;
    let status = voters.until(0, "it has a leader", |status| status.leader.is_some()).await;
    assert!(status.members.iter().all(|member| member.address != new), "{status:?}");

    voters.stop(original);
    voters.until(0, "the voter has moved", |status| status.members.iter().any(|member| member.address == new)).await;
}
