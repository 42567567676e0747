//! The calls of the Cluster, Maintenance and Auth services.

use std::sync::Arc;
use std::time::Duration;

use tamada_etcd_proto::{
    AlarmAction, AlarmRequest, AlarmResponse, AuthenticateRequest, AuthenticateResponse, EtcdMember, MemberListRequest,
    MemberListResponse, StatusRequest, StatusResponse,
};
use tamada_os::clock::unix_seconds;
use tamada_raft::{MemberStatus, StoreStatus};
use tonic::Status;
use tracing::warn;

use super::{Server, unavailable};
use crate::errors::{AUTH_FAILED, NO_LEADER};
use crate::translate::signed;

/// The etcd version that the endpoint reports. Clients read the major and minor number.
pub const ETCD_VERSION: &str = "3.5.0";
const VERSION: &str = concat!("3.5.0+tamada.", env!("CARGO_PKG_VERSION"));

/// Short, because a status is most needed when the store is unhealthy.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Slows down password guessing.
const WRONG_PASSWORD_DELAY: Duration = Duration::from_secs(1);

impl Server {
    /// Lists all members, with a client URL only for this one. The endpoints of the others are known only to their own
    /// configuration, and a guess would mislead clients that replace their endpoint list with this response.
    pub async fn member_list(self: Arc<Self>, _: MemberListRequest) -> Result<MemberListResponse, Status> {
        let status = self.store.status(STATUS_TIMEOUT).await.map_err(unavailable)?;
        let members = status.members.iter().map(|member| self.member(member)).collect();
        Ok(MemberListResponse { header: Some(self.header(status.revision)), members })
    }

    fn member(&self, member: &MemberStatus) -> EtcdMember {
        let is_local = self.store.local_status().is_some_and(|local| local.node == member.node);
        EtcdMember {
            id: member.node,
            name: member.address.clone(),
            peer_urls: vec![format!("tcp://{}", member.address)],
            client_urls: self.advertised.iter().filter(|_| is_local).cloned().collect(),
            is_learner: !member.voter,
        }
    }

    pub async fn status(self: Arc<Self>, _: StatusRequest) -> Result<StatusResponse, Status> {
        let status = self.store.status(STATUS_TIMEOUT).await.map_err(unavailable)?;
        let is_leader = |member: &&MemberStatus| status.leader.as_ref() == Some(&member.address);
        let leader = status.members.iter().find(is_leader).map_or(0, |member| member.node);
        let no_leader = (leader == 0).then(|| NO_LEADER.text.to_owned());
        let StoreStatus { node, term, revision, applied, disk_bytes, members, warnings, .. } = status;
        Ok(StatusResponse {
            header: Some(self.header(revision)),
            version: VERSION.to_owned(),
            db_size: signed(disk_bytes),
            leader,
            raft_index: applied,
            raft_term: term,
            raft_applied_index: applied,
            errors: no_leader.into_iter().chain(warnings).collect(),
            db_size_in_use: signed(disk_bytes),
            is_learner: members.iter().any(|member| member.node == node && !member.voter),
        })
    }

    /// There are never any alarms. Where etcd would raise one, the store rejects the write or stops.
    pub async fn alarm(self: Arc<Self>, request: AlarmRequest) -> Result<AlarmResponse, Status> {
        if request.action() == AlarmAction::Activate {
            return Err(Status::unimplemented("alarms cannot be activated: this is Tamada's embedded store"));
        }
        Ok(AlarmResponse { header: Some(self.local_header()) })
    }

    pub async fn authenticate(self: Arc<Self>, request: AuthenticateRequest) -> Result<AuthenticateResponse, Status> {
        let token = self.access.authenticate(&request.name, &request.password, unix_seconds());
        if token == Err(AUTH_FAILED) {
            warn!("etcd endpoint: a client sent a wrong password");
            tokio::time::sleep(WRONG_PASSWORD_DELAY).await;
        }
        Ok(AuthenticateResponse { header: Some(self.local_header()), token: token? })
    }
}
