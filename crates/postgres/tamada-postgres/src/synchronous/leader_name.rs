//! Records under which member name the running primary leads, so that an agent with a new name recognizes the old one
//! in the DCS as its own.
//!
//! The record names the postmaster. It does not apply to a copy of the host's files, which may lack later commits.

use tamada_model::{Cluster, MemberName, Role};
use tamada_process::table;

use super::SyncStandbys;
use crate::markers::Marker;

#[derive(Clone, PartialEq, Debug)]
pub(crate) struct LeaderName {
    postmaster: String,
    name: MemberName,
}

impl SyncStandbys {
    pub(crate) async fn load_leader_name(&self) {
        let markers = self.markers.clone();
        let text = self.files.run_quick(move |_| Ok(markers.read(Marker::LeaderName))).await.ok().flatten();
        let parts = text.as_deref().and_then(|text| text.split_once('\n'));
        let record =
            parts.map(|(postmaster, name)| LeaderName { postmaster: postmaster.to_owned(), name: name.into() });
        self.server.with(|server| server.leader_name = record);
    }

    /// The former name is kept until the lock and `/sync` both have the new one.
    pub(crate) fn record_leader_name(&self, cluster: &Cluster) {
        let name = self.config.get().name.clone();
        let sync_leader = cluster.sync.as_ref().and_then(|sync| sync.value.leader.as_ref());
        let leads = cluster.leader_name() == Some(&name) && sync_leader.is_none_or(|leader| *leader == name);
        let Some(postmaster) = self.postmaster_identity().filter(|_| leads && self.lifecycle.role() == Role::Primary)
        else {
            return;
        };
        let text = format!("{postmaster}\n{name}");
        let record = LeaderName { postmaster, name };
        if self.server.with(|server| server.leader_name.replace(record.clone())) == Some(record) {
            return;
        }
        let markers = self.markers.clone();
        tokio::task::spawn_blocking(move || {
            if let Err(error) = markers.write_text(Marker::LeaderName, &text) {
                tracing::warn!("cannot record the leader's name, which a rename in synchronous mode needs: {error}");
            }
        });
    }

    pub(crate) fn former_name(&self) -> Option<MemberName> {
        let record = self
            .server
            .with(|server| server.leader_name.clone())
            .filter(|record| record.name != self.config.get().name)?;
        (Some(record.postmaster) == self.postmaster_identity()).then_some(record.name)
    }

    fn postmaster_identity(&self) -> Option<String> {
        let postmaster = self.connector.postmaster()?;
        Some(format!("{} {} {}", table::boot_id(), postmaster.pid, postmaster.started.seconds()))
    }
}
