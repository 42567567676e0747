//! Stores whose nodes all change their addresses at once, and copies of a whole store.

use crate::voters::{Voters, done, put, value};

async fn stopped_store() -> Voters {
    let mut voters = Voters::new(3).await;
    done(&voters.client(0), put("a", "1")).await;
    (0..3).for_each(|index| voters.stop(index));
    voters
}

fn copy_of(original: &Voters) -> Voters {
    let copy = Voters::prepared(3);
    for (from, to) in original.each.iter().zip(&copy.each) {
        let mut cp = std::process::Command::new("cp");
        assert!(cp.arg("-a").arg(&from.config.data_dir).arg(&to.config.data_dir).status().unwrap().success());
    }
    copy
}

#[tokio::test]
async fn a_majority_at_new_addresses_is_enough() {
    let mut moved = copy_of(&stopped_store().await);
    (0..2).for_each(|index| moved.start(index));
    assert_eq!(value(&moved.client(0), "a").await.as_deref(), Some("1"));
    moved.start(2);
    moved.until_members(2, &[0, 1, 2], &[]).await;
}

#[tokio::test]
async fn nodes_exchange_their_addresses() {
    let mut voters = stopped_store().await;
    let directories = [1, 2, 0].map(|index| voters.each[index].config.data_dir.clone());
    for (index, directory) in directories.into_iter().enumerate() {
        voters.each[index].config.data_dir = directory;
        voters.start(index);
    }
    for index in 0..3 {
        voters
            .until(index, "it has its new address", |status| {
                status.members.iter().any(|member| member.node == status.node && member.address == status.address)
            })
            .await;
    }
    voters.until_members(0, &[0, 1, 2], &[]).await;
}

#[tokio::test]
async fn a_copy_of_the_whole_store_is_refused_while_the_original_runs() {
    let mut original = stopped_store().await;
    let mut copy = copy_of(&original);
    (0..3).for_each(|index| original.start(index));
    (0..3).for_each(|index| copy.start(index));
    for index in 0..3 {
        copy.warning(index, "is a copy of that of").await;
    }
    done(&original.client(0), put("a", "2")).await;
    original.until_members(0, &[0, 1, 2], &[]).await;
}
