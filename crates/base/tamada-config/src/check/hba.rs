//! Detects edits that discard the members' `pg_hba` rules by accident. A list always replaces another one whole.

use tamada_model::{Ctl, Document};

use super::member::is_joining;
use super::required::error_at;
use crate::error::ValidationError;
use crate::local::LocalConfig;
use crate::path::{file_lines, text};
use crate::rows::key;

const LIST: &str = key!("postgresql.pg_hba");
/// The superuser that `tamada init --adopt` creates.
const ADOPTED_SUPERUSER: &str = "tamada_superuser";
const MEMBERS: &str = "{members}";

/// Whether the list has one of these words outside its comments. `None` if there is no list.
fn mentions(document: &Document, words: &[&str]) -> Option<bool> {
    let entries = file_lines(document, LIST)?;
    let mut rules = entries.iter().flat_map(|entry| entry.lines()).filter_map(|line| line.split('#').next());
    Some(rules.any(|rule| words.iter().any(|word| rule.contains(word))))
}

/// Whether the file leaves the rules to the cluster. `/config` is not consulted, because no value there may prevent a
/// start. An adopted cluster has no `bootstrap`, and `secrets` tells its file from an older one with the same user.
fn has_shared_rules(file: &Document, bootstrap_dcs: &Document) -> bool {
    let superuser = text(file, key!("postgresql.authentication.superuser.username"));
    let is_adopted = superuser.as_deref() == Some(ADOPTED_SUPERUSER) && file.contains_key("secrets");
    mentions(bootstrap_dcs, &[MEMBERS]).unwrap_or(is_adopted || is_joining(file))
}

/// Refuses a list that only adds clients, and would replace the shared rules.
pub fn partial_list(local: &LocalConfig, bootstrap_dcs: &Document) -> Option<ValidationError> {
    let may_admit_members = mentions(local.document(), &["replication", "include", "@"])?;
    let problem = format!(
        "replaces all of the cluster's rules and has none for replication, so it would lock the members out; remove \
         it, and use `{}`",
        Ctl::in_group(super::citus_group(local), "hba add")
    );
    (has_shared_rules(local.document(), bootstrap_dcs) && !may_admit_members).then(|| error_at(local, LIST, problem))
}

/// The warning for a change of `/config` after which no rule follows the membership.
pub fn lost_member_rule(before: &Document, after: &Document) -> Option<String> {
    let effect = match (mentions(before, &[MEMBERS])?, mentions(after, &[MEMBERS])) {
        (false, _) | (true, Some(true)) => return None,
        (true, Some(false)) => "the new list replaces all rules, and locks the members out unless it admits them",
        (true, None) => "pg_hba.conf stays as it is, so it will refuse new members and admit removed ones",
    };
    Some(format!("dynamic configuration: {LIST} loses its rule for {MEMBERS}; {effect}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::dynamic::review_change;
    use crate::{Environment, check, load};

    const SHARED: &str = "host all,replication u {members} md5";
    const CLIENT: &str = "host app app all md5 # no replication";

    #[test]
    fn a_list_of_clients_alone_does_not_replace_the_shared_rules() {
        for (shared, own, is_refused) in
            [(SHARED, CLIENT, true), (SHARED, "host replication u all md5", false), (CLIENT, CLIENT, false)]
        {
            let file = json!({
                "scope": "main", "name": "a", "etcd3": {"host": "h:1"}, "restapi": {"listen": "h:2"},
                "bootstrap": {"dcs": {"postgresql": {"pg_hba": [shared]}}},
                "postgresql": {
                    "listen": "h:3", "data_dir": "/d", "pgpass": "/p", "pg_hba": [own],
                    "authentication": {"superuser": {"username": "s"}, "replication": {"username": "u"}},
                },
            });
            let local = load(None, Environment::new([("PATRONI_CONFIGURATION".to_owned(), format!("{file:#}"))]));
            let errors = check(&local.ok().unwrap(), None).err().unwrap_or_default();
            let paths: Vec<_> = errors.iter().map(|error| error.path.as_str()).collect();
            assert_eq!(paths, Vec::from_iter(is_refused.then_some("postgresql.pg_hba")), "{own}");
        }
    }

    #[test]
    fn a_change_that_drops_the_rule_for_the_members_gets_a_warning() {
        let list = |rules: &[&str]| json!({"postgresql": {"pg_hba": rules}}).as_object().cloned().unwrap();
        let warnings = |before, after| review_change(&list(&[before]), &after, "etcd3", None).warnings.concat();
        assert!(warnings(SHARED, Default::default()).contains("will refuse new members"));
        assert!(warnings(SHARED, list(&[CLIENT])).contains("locks the members out"));
        assert_eq!([warnings(SHARED, list(&[CLIENT, SHARED])), warnings(CLIENT, Default::default())], ["", ""]);
    }
}
