//! A leader that runs, and lacks what a database in use needs. The agents start no failover for that.

use tamada_model::{Cluster, Code, Ctl, Equivalence, MemberName, shell_word};

use super::Problem;

pub fn find(ctl: Ctl<'_>, cluster: &Cluster) -> Option<Problem> {
    let (leader, lacks) = (cluster.leader_name()?, &cluster.leader_member()?.equivalence.as_ref()?.fatal);
    let cause = format!("a database in use does not work: the leader {leader} {}", lacks.first()?);
    let can_run = |name: &&MemberName| {
        let member = cluster.member(name).filter(|it| it.is_running() && it.is_streaming() && !it.tags.nofailover());
        // An older agent publishes only the differences.
        let has_it = |it: &Equivalence| it.fatal.is_empty() && !it.differences.iter().any(|text| lacks.contains(text));
        member.and_then(|member| member.equivalence.as_deref()).is_some_and(has_it)
    };
    let mut hint = format!("{} doctor {} names the database and the cure", ctl.program, ctl.scope);
    if let Some(name) = cluster.members.keys().find(can_run) {
        hint +=
            &format!(". {name} can run it: {} --candidate {}", ctl.command("switchover"), shell_word(name.as_str()));
    }
    Some(Problem { code: Code::DatabaseUnusable, cause, hint })
}
