//! Conformance checks for member names that need escaping.

use tamada_model::MemberName;

use super::{CheckResult, Fixture, TIMEOUT, done, expect_eq, member_record, read_cluster};

pub async fn a_name_with_special_characters_is_read_back(fixture: Fixture) -> CheckResult {
    let reader = fixture.open("reader");
    for name in ["db rack=3", " a,b ", "%2F+?x&y#z", "\"'\\:;*{}", "nöde..1"] {
        let (member, name) = (fixture.open(name), MemberName::new(name));
        done(member.touch_member(&member_record(1), TIMEOUT).await)?;
        done(member.acquire_leader(TIMEOUT).await)?;
        let cluster = read_cluster(&reader).await?;
        expect_eq("members", cluster.members.keys().collect(), vec![&name])?;
        expect_eq("leader", cluster.leader_name(), Some(&name))?;
        done(member.release_leader(None, TIMEOUT).await)?;
        done(member.delete_member(TIMEOUT).await)?;
    }
    Ok(())
}
