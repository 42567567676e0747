//! The records with which clusters claim a stanza in the repository, and from which a restore takes its configuration.

use serde_json::json;
use tamada_config::restored::{self, Former, Source};
use tamada_config::value_at;
use tamada_services::readers::{self, Wait};
use tamada_wire::stanza::{ClusterRecord, Ownership};

use super::configuration::SAMPLE;
use super::dcs_values::response;

const MAX_RECORDS: usize = 4;

/// Each line is a record.
pub fn read(text: &str) -> bool {
    let lines = text.lines().take(MAX_RECORDS).filter(|line| response::<ClusterRecord>(line));
    let records: Vec<ClusterRecord> = lines.map(|line| serde_json::from_str(line).unwrap()).collect();
    let Some(owner) = ClusterRecord::owner(&records) else { return false };
    owner.lineage();
    claim(&records);
    restore(owner);
    true
}

/// A restored cluster writes nothing while it waits, and takes the stanza only with the highest term.
fn claim(records: &[ClusterRecord]) {
    let (id, repository) = ("new".to_owned(), "main /r".to_owned());
    let own = Ownership {
        id,
        repository,
        term: 0,
        withheld: true,
        rival: None,
        take_over: false,
        record_error: None,
        owner_error: None,
    };
    assert!([Wait::Running, Wait::ArchiveGrew].iter().all(|wait| readers::next(&own, records, *wait).withheld));
    let next = readers::next(&own, records, Wait::Over);
    assert!(next.withheld || records.iter().all(|record| record.term < next.term || next.term == u64::MAX));
    assert!(next.conflict().is_none_or(|message| !message.contains('\n')));

    let (member, earlier) = ("db1 at 10.0.0.1".to_owned(), Ownership { term: 1, ..own });
    let is_by_member = records.iter().any(|record| record.leader == member);
    let found = readers::recognize(earlier.clone(), records, &[member].into(), records[0].history.as_ref());
    assert!(is_by_member || found == Some(earlier), "another cluster's record is taken for this one's");
}

/// Whatever the former cluster had configured, a copy does not archive into its repository.
fn restore(record: &ClusterRecord) {
    for is_copy in [false, true] {
        let source = Source::parse(json!({"url": "/r", "copy": is_copy}).as_object().unwrap()).unwrap();
        let configuration = Some(record.configuration.clone());
        let former = Former { configuration, roles: record.roles.clone(), ..Former::default() };
        let new = restored::restore(SAMPLE.local.document(), &SAMPLE.dynamic, &source, "main", former).configuration;
        assert_eq!(value_at(&new, "pause").or(value_at(&new, "postgresql.parameters.archive_command")), None);
        assert!(!is_copy || restored::is_isolated(&new) && value_at(&new, "backup.repository").is_none());
    }
}

pub fn examples() -> Vec<String> {
    let rule = "hostssl all,replication a,b,c {members} md5 clientcert=verify-ca";
    let record = |id: &str, term: u64, superuser: Option<&str>| {
        let seen = if term == 1 { "cd" } else { "new" };
        json!({
            "id": id, "term": term, "seen": [seen], "cluster": "main",
            "leader": "db1 at 10.0.0.1", "history": {"timeline": 22, "ancestors": [[1, "0/3000060"]]},
            "roles": [superuser, "replicator", null], "written_at": "2030-01-01T02:00:00+00:00",
            "configuration": {
                "pause": true, "backup": {"repository": "/r"},
                "postgresql": {"parameters": {"archive_command": "cp"}, "pg_hba": [rule]},
            },
        })
    };
    vec![record("ab", 1, None).to_string(), format!("{}\n{}", record("ab", 1, None), record("cd", 2, Some("dba")))]
}
