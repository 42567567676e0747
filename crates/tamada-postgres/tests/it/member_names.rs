//! A member whose name PostgreSQL would alter can be a synchronous standby.

use tamada_model::*;

use crate::node::Node;

#[tokio::test]
async fn a_standby_with_a_long_non_ascii_name_becomes_synchronous() {
    let primary = Node::primary_with("a", |config, _| config.synchronous_mode = SynchronousMode::On).await;
    let name = MemberName::new(format!("nöde,{}", "x".repeat(70)));
    let _standby = Node::standby_with(&primary, "b", |config, _| config.name = name.clone()).await;
    let names = SyncNames::new(SyncMethod::Priority, 1, [name.clone()].into());
    primary.postgres.set_sync_names(names.clone()).await.unwrap();
    let is_synchronous = |live: &Live| {
        let is_its = |sender: &WalSender| name.is_application(&sender.application_name) && sender.sync_state == "sync";
        live.replication.iter().any(is_its) && live.synchronous.names == names && !live.synchronous.may_change()
    };
    primary.until("it is synchronous", |facts| facts.probe.live().is_some_and(is_synchronous)).await;
}
