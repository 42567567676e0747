//! Rewrites the keys of older Patroni versions to the current ones.

use serde_json::Value;
use tamada_model::Document;

use crate::path::section_mut;

/// Rewrites an effective configuration in place.
pub fn rewrite(document: &mut Document) {
    exhibitor(document);
    authentication(section_mut(document, "postgresql"));
    if !document.contains_key("name")
        && let Some(name) = document.get("postgresql").and_then(|postgresql| postgresql.get("name")).cloned()
    {
        document.insert("name".to_owned(), name);
    }
    for section in ["etcd", "etcd3"] {
        rename(document, section, "discovery_srv", "srv");
        rename(document, section, "srv_domain", "srv");
    }
    rename(document, "postgresql", "create_replica_method", "create_replica_methods");
    rename(document, "bootstrap", "post_init", "post_bootstrap");
}

/// `zookeeper.exhibitor` is now the top-level section `exhibitor`.
fn exhibitor(document: &mut Document) {
    let Some(Value::Object(zookeeper)) = document.get_mut("zookeeper") else { return };
    if let Some(exhibitor) = zookeeper.shift_remove("exhibitor") {
        document.shift_remove("zookeeper");
        document.insert("exhibitor".to_owned(), exhibitor);
    }
}

/// The users were once directly under `postgresql`, and `pg_rewind` both named the superuser and enabled pg_rewind.
fn authentication(postgresql: &mut Document) {
    if !postgresql.contains_key("authentication") {
        if postgresql.contains_key("pg_rewind") {
            postgresql.insert("use_pg_rewind".to_owned(), Value::Bool(true));
        }
        let users = ["replication", "superuser"];
        let old: Document =
            users.iter().filter_map(|user| Some(((*user).to_owned(), postgresql.get(*user)?.clone()))).collect();
        postgresql.insert("authentication".to_owned(), Value::Object(old));
    }
    let superuser = postgresql.get("pg_rewind").cloned();
    if let (Some(Value::Object(users)), Some(superuser)) = (postgresql.get_mut("authentication"), superuser) {
        users.entry("superuser").or_insert(superuser);
    }
}

/// If both keys are present, the new one wins unless it is empty.
fn rename(document: &mut Document, section: &str, old: &str, new: &str) {
    let Some(Value::Object(section)) = document.get_mut(section) else { return };
    let Some(value) = section.shift_remove(old) else { return };
    if !section.get(new).is_some_and(tamada_model::document::truthy) {
        section.insert(new.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn check(before: Value, after: Value) {
        let Value::Object(mut document) = before else { panic!("not an object") };
        rewrite(&mut document);
        assert_eq!(Value::Object(document), after);
    }

    #[test]
    fn old_keys_are_rewritten() {
        check(
            json!({"zookeeper": {"hosts": "h", "exhibitor": {"port": 1}}, "postgresql": {"authentication": {}}}),
            json!({"postgresql": {"authentication": {}}, "exhibitor": {"port": 1}}),
        );
        check(
            json!({"postgresql": {"name": "a", "replication": {"username": "r"}, "pg_rewind": {"username": "s"}}}),
            json!({
                "postgresql": {
                    "name": "a",
                    "replication": {"username": "r"},
                    "pg_rewind": {"username": "s"},
                    "use_pg_rewind": true,
                    "authentication": {"replication": {"username": "r"}, "superuser": {"username": "s"}}
                },
                "name": "a"
            }),
        );
        check(
            json!({
                "postgresql": {"authentication": {}, "create_replica_method": ["x"]},
                "etcd3": {"discovery_srv": "d"},
                "bootstrap": {"post_init": "p", "post_bootstrap": ""}
            }),
            json!({
                "postgresql": {"authentication": {}, "create_replica_methods": ["x"]},
                "etcd3": {"srv": "d"},
                "bootstrap": {"post_bootstrap": "p"}
            }),
        );
    }
}
