//! Explanations for a data directory that is empty, unreadable or from another cluster, and for a bootstrap.

use std::time::Duration;

use tamada_model::{DataDir, MemberName, RemoteMember, Role, State, SystemId, rough_duration};

use crate::types::decision::{Missing, Reason};
use crate::types::view::View;

use super::{Text, ask, list, members_to_start, postgres, reinitialize, resume, why};

pub(super) fn explain(reason: &Reason, view: &View<'_>) -> Option<Text> {
    Some(match reason {
        Reason::InitializeLost => why("another member is bootstrapping the cluster; this member will clone from it"),
        Reason::InitializeWriteFailed { reason } => why(format!("the write of the initialize key failed: {reason}"))
            .hint("check that the DCS has a majority and lets this member write; the agent keeps trying"),
        Reason::WaitingForLeaderToBootstrap { missing, .. } => waiting(missing, view),
        Reason::EmptyDataWhileLeader => why("the data directory of the leader was emptied or unmounted")
            .hint("find out what removed it; this member clones the next leader unless its data is back by then"),
        Reason::UnreadableDataWhileLeader | Reason::DataUnreadable { .. } => unreadable(view),
        Reason::EmptyDataWhilePaused => {
            why("the cluster is paused, so this member does not bootstrap or clone").hint(resume(view))
        }
        Reason::InvalidSystemId if view.control_error().is_some() && view.present().is_some_and(|it| it.major.is_some()) => {
            why(format!("the system ID cannot be read: {}", view.control_error().unwrap_or_default())).hint(
                "check postgresql.data_dir, and that postgresql.bin_dir has working programs of the data's version. Only \
                 a damaged global/pg_control calls for a new copy of the data",
            )
        }
        Reason::InvalidSystemId => why(match view.present().and_then(|present| present.major) {
            Some(major) => format!(
                "pg_controldata cannot read the system ID from global/pg_control; the data is from PostgreSQL {major}"
            ),
            None => "the data directory has files, but no readable PG_VERSION or global/pg_control".into(),
        })
        .hint(format!(
            "check postgresql.data_dir, and that postgresql.bin_dir has the data's version. If the data is damaged, {}",
            reinitialize(view)
        )),
        Reason::ForeignSystemId { theirs, ours } => why(system_ids(*theirs, *ours, view))
            .hint(format!(
            "correct scope or postgresql.data_dir, or move the data directory away to clone the leader. After pg_upgrade, \
             remove the old cluster from the DCS first (an embedded store needs `tamada voter` in place of each agent \
             meanwhile): {}",
            view.me.ctl().command("remove")
        )),
        Reason::StoppedWithForeignSystemId { theirs, ours } => why(system_ids(*theirs, *ours, view)).hint(format!(
            "correct postgresql.data_dir, or move the data directory away to clone the leader; or to delete that data, \
             {}. After pg_upgrade, remove the old cluster from the DCS: {}",
            reinitialize(view),
            view.me.ctl().command("remove")
        )),
        Reason::ForeignSystemIdWhilePausedLeader => return changed_system_id(view),
        Reason::ReplicaInUninitializedCluster => why("only a primary can register an existing cluster in the DCS")
            .hint(match upstream_host(view) {
                Some(host) => format!("start the agent on the primary first; this replica streams from {host}"),
                None => "start the agent on the primary first; primary_conninfo on this replica names it".into(),
            }),
        Reason::ClaimingInitialize => why("no initialize key in the DCS: adopting the existing data directory"),
        Reason::BootstrapAbandoned => why("the member that began the bootstrap has not been seen for one ttl"),
        Reason::ClusterInitialized => {
            why("the cluster is already initialized with this member's system ID; joining it as a regular member")
        }
        Reason::BootstrapFailed => bootstrap_failed(view),
        _ => return None,
    })
}

fn waiting(missing: &Missing, view: &View<'_>) -> Text {
    let remove = view.me.ctl().command("remove");
    let start = || members_to_start(view).unwrap_or_else(|| "a member that has the data".into());
    match missing {
        // A backup is usually older than that member's data, so neither a restore nor a new cluster is offered.
        Missing::Leader if let Some(member) = running_member_with_data(view) => why(format!(
            "the data directory is empty, and there is no leader to clone from; {member} has data, but has not taken over"
        ))
        .hint(format!("this member clones the next leader. To see why {member} does not lead: {}", ask(member, view))),
        Missing::Leader if awaits_first_leader(view) => {
            why("another member has registered its data as this cluster, and has not taken the leader lock yet")
                .hint("this member clones the first leader. If this lasts, check the agent of the member with the data")
        }
        Missing::Leader => {
            let id = view.cluster().and_then(|cluster| cluster.system_id());
            let key = id.map_or("is invalid".into(), |id| format!("has system ID {}", with_age(id, view)));
            why(format!(
                "the data directory is empty, and the cluster exists but has no leader to clone from: the initialize key \
                 in the DCS {key}"
            ))
            .hint(format!(
                "(1) start {}; or (2) restore a backup with a create_replica_methods entry that has `no_leader: 1`; or \
                 (3) give up the old data and start a new cluster: {remove}",
                start()
            ))
        }
        Missing::Identity { known_to } => why(format!(
            "the initialize key is missing, but {known_to} has data, so this member does not bootstrap; it clones when \
             there is a leader"
        ))
        .hint(format!("start {known_to}, or see why it does not lead: {}", ask(known_to, view))),
        Missing::InitializeButStatusRemains { position } => why(format!(
            "the initialize key is missing, but /status shows WAL up to {position}, so this member does not bootstrap; it \
             clones when there is a leader"
        ))
        .hint(format!("start {}. If all data is lost, remove the cluster from the DCS: {remove}", start())),
        Missing::EndOfBootstrap if bootstrap_is_stale(view) => {
            why("the initialize key is empty, but no member is bootstrapping").hint(format!(
                "after one ttl the first member by name deletes the key, if it may bootstrap. Otherwise: {remove}"
            ))
        }
        Missing::EndOfBootstrap => why(format!(
            "{} is bootstrapping the cluster (the initialize key is empty); this member will clone from it",
            bootstrapping_member(view).unwrap_or_else(|| "another member".into())
        )),
        Missing::EndOfLease => {
            why("the leader lock of an earlier cluster has vanished without a release; the bootstrap begins when its lease has ended")
        }
        Missing::Address => match view.cluster().and_then(|cluster| cluster.leader_name()) {
            Some(leader) => why(format!("the leader {leader} has no member key with a usable conn_url"))
                .hint(format!("if this lasts, check postgresql.connect_address on {leader}")),
            None => why("the leader has not published its address yet"),
        },
        Missing::Cluster { obstacle } => {
            why(format!("the cluster does not exist yet, and this member cannot bootstrap it: {obstacle}")).hint(format!(
                "start a member that may bootstrap. If the cluster should exist, compare scope ({}), namespace and the \
                 DCS addresses with its members'. If all its data is lost, use `tamada init --restore`",
                view.me.scope
            ))
        }
    }
}

/// This agent was started before the cluster existed, and has seen no leader since.
fn awaits_first_leader(view: &View<'_>) -> bool {
    let first = view.state.race.cluster_with_leader.as_ref().filter(|read| read.is_unlocked());
    first.is_some_and(|read| read.initialize.is_none()) && view.cluster().is_some_and(|now| now.system_id().is_some())
}

fn running_member_with_data<'a>(view: &View<'a>) -> Option<&'a MemberName> {
    let cluster = view.cluster()?;
    cluster.members.keys().find(|name| **name != view.me.name && cluster.data_state(name).can_be_promoted())
}

/// A member that has just begun a bootstrap shows it in its key only after a cycle.
pub(super) fn bootstrap_is_stale(view: &View<'_>) -> bool {
    view.state.bootstrap_abandoned_since.is_some_and(|since| view.now.mono.since(since) > view.settings.loop_wait)
}

fn bootstrapping_member(view: &View<'_>) -> Option<String> {
    let busy = view.cluster()?.members.iter().filter(|(name, member)| {
        let is_idle = member.role == Some(Role::Uninitialized) && member.is_in(State::Stopped);
        **name != view.me.name && !is_idle
    });
    Some(list(busy.map(|(name, _)| name))).filter(|names| !names.is_empty())
}

fn bootstrap_failed(view: &View<'_>) -> Text {
    let is_superseded = view.state.bootstrap.may_be_superseded
        || view.cluster().is_some_and(|cluster| !cluster.is_bootstrapping() && cluster.initialize.is_some());
    let cause = match &view.state.last_failure {
        Some(failure) => postgres::failure_text(failure),
        None if view.state.exit.shutting_down => "the agent was stopped during the bootstrap".into(),
        None if is_superseded => "another member may have bootstrapped the cluster in the meantime".into(),
        None => "PostgreSQL stopped during the bootstrap".into(),
    };
    let fix = match &view.settings.standby_cluster {
        Some(RemoteMember { host: Some(host), port, .. }) => {
            format!("check that the source {host}:{} accepts replication connections", port.unwrap_or(5432))
        }
        Some(_) | None => "correct the cause".into(),
    };
    why(cause).hint(format!(
        "{fix}, and start the agent again. Any data stays in place if it can be used again, and otherwise moves to a \
         directory named *.failed, which the next failure replaces"
    ))
}

fn unreadable(view: &View<'_>) -> Text {
    let error = match &view.postgres().data {
        DataDir::Unreadable(error) => format!(": {error}"),
        DataDir::Empty | DataDir::DataDirInfo(_) => String::new(),
    };
    why(format!("PostgreSQL is not started until the data directory can be read{error}"))
        .hint("check that the volume is mounted, and that the agent's user owns the directory with mode 0700 or 0750")
}

/// The cluster's system ID and the local one, if they differ.
pub(super) fn differing_system_ids(view: &View<'_>) -> Option<(SystemId, SystemId)> {
    view.cluster()?.system_id().zip(view.system_id()).filter(|(theirs, ours)| theirs != ours)
}

/// In pause, a system ID that differs does not end the agent.
pub(super) fn changed_system_id(view: &View<'_>) -> Option<Text> {
    let (theirs, ours) = differing_system_ids(view)?;
    Some(why(system_ids(theirs, ours, view)).hint(
        "the agent exits when the cluster is resumed. Put the cluster's data back, or after pg_upgrade follow the \
         manual's upgrade procedure",
    ))
}

fn system_ids(theirs: SystemId, ours: SystemId, view: &View<'_>) -> String {
    format!(
        "the cluster in the DCS has system ID {}, and the local data directory has {}, so they come from separate runs \
         of initdb or pg_upgrade",
        with_age(theirs, view),
        with_age(ours, view)
    )
}

fn with_age(id: SystemId, view: &View<'_>) -> String {
    match u64::try_from(view.now.wall.seconds() - id.created().seconds()) {
        Ok(age) => format!("{id} (created {} ago)", rough_duration(Duration::from_secs(age))),
        Err(_) => id.to_string(),
    }
}

fn upstream_host<'a>(view: &View<'a>) -> Option<&'a str> {
    let conninfo = &view.live()?.standby()?.receiver.as_ref()?.conninfo;
    conninfo.split_whitespace().find_map(|setting| setting.strip_prefix("host="))
}
