//! The roles as which poolers look users up.

use std::sync::Arc;

use tamada_model::Secret;
use tamada_pg_client::pooler::PoolerAccess;

use crate::node::Node;

/// An interrupted removal leaves such a role.
#[tokio::test]
async fn a_role_that_has_left_the_group_joins_it_again() {
    let node = Node::primary("a").await;
    let mut access = PoolerAccess::new(Arc::new(node.postgres.clone()));
    let passwords = [("app1".to_owned(), Secret::new("secret"))].into();
    access.converge_roles(&passwords).await.unwrap();
    let group = "SELECT roleid::regrole FROM pg_auth_members WHERE member = 'tamada_pooler_app1'::regrole";
    let name = node.sql(group).await.expect("the role is in the group");

    let verifier = "SELECT rolpassword FROM pg_authid WHERE rolname = 'tamada_pooler_app1'";
    let before = node.sql(verifier).await;
    access.converge_roles(&passwords).await.unwrap();
    assert_eq!(node.sql(verifier).await, before, "a complete role is left alone");

    node.sql(&format!("REVOKE {name} FROM tamada_pooler_app1")).await;
    access.converge_roles(&passwords).await.unwrap();
    assert_eq!(node.sql(group).await, Some(name));
}
