//! Selects members by role.

use tamada_model::{Cluster, Member, MemberName, Role};

use crate::cli::{Args, MEMBER, ROLE};
use crate::failure::Failure;

/// The values of `--role`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleFilter {
    Leader,
    Primary,
    StandbyLeader,
    /// Also spelled `standby`.
    Replica,
    Any,
}

impl RoleFilter {
    /// The value of `--role`, which the parser has validated.
    pub fn from_args(args: &Args) -> Option<Self> {
        Some(match args.text(ROLE)? {
            "leader" => RoleFilter::Leader,
            "primary" => RoleFilter::Primary,
            "standby-leader" => RoleFilter::StandbyLeader,
            "replica" | "standby" => RoleFilter::Replica,
            _ => RoleFilter::Any,
        })
    }

    fn matches(self, cluster: &Cluster, name: &MemberName, member: &Member) -> bool {
        let is_leader = cluster.leader_name() == Some(name);
        match self {
            RoleFilter::Leader => is_leader,
            RoleFilter::Primary => is_leader && member.role != Some(Role::StandbyLeader),
            RoleFilter::StandbyLeader => is_leader && member.role != Some(Role::Primary),
            RoleFilter::Replica => !is_leader,
            RoleFilter::Any => true,
        }
    }
}

pub fn refuse_role_with_member(args: &Args) -> Result<(), Failure> {
    if args.flag(ROLE) && args.flag(MEMBER) {
        return Err(Failure::command("--role and --member are mutually exclusive options"));
    }
    Ok(())
}

/// Sorted by name.
pub fn members_with(cluster: &Cluster, filter: RoleFilter) -> Vec<MemberName> {
    let matching = cluster.members.iter().filter(|(name, member)| filter.matches(cluster, name, member));
    matching.map(|(name, _)| name.clone()).collect()
}
