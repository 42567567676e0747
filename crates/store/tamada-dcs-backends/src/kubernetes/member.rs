//! The member key, which is the annotation `status` of the member's pod, and the pod's role labels.
//!
//! The key lasts as long as the pod. Each HA cycle compares the pod with what it should have, and repairs it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::json;
use tamada_dcs::kv::{Item, MemberOps};
use tamada_dcs::local_state::Published;
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::{KubernetesConfig, Member, Role, State};
use tamada_os::clock::mono;
use tamada_wire::keys::MEMBERS;

use crate::http::{ApiError, Deadline, Request};
use crate::kubernetes::annotations::version_of;
use crate::kubernetes::api;
use crate::kubernetes::backend::{Collection, Kubernetes, no_revision};
use crate::kubernetes::names::selector;
use crate::kubernetes::object::Object;
use crate::kubernetes::subsets::PodAddress;

const ANNOTATION: &str = "status";

const BOOTSTRAP_STATES: [State; 4] =
    [State::InitDb, State::CustomBootstrap, State::BootstrapStarting, State::CreatingReplica];

/// Labels to set, and with `None` those to remove.
type Labels<'a> = BTreeMap<&'a str, Option<&'a str>>;

/// A member key with the labels that belong to it.
pub struct Publication<'a> {
    value: &'a str,
    labels: Labels<'a>,
    /// The `resourceVersion` that the pod must still have.
    revision: u64,
}

/// The pod's member key. A pod whose agent has not started yet has none.
pub fn item(pod: &Object) -> Option<Item> {
    let value = pod.annotation(ANNOTATION)?;
    let key = format!("{MEMBERS}{}", pod.name);
    Some(Item { key, value: value.into(), version: version_of(value), session: None })
}

impl MemberOps for Kubernetes {
    async fn touch(
        &self,
        member: &Member,
        value: &str,
        _: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        let (labels, pod) = {
            let state = self.state();
            let is_leader = state.lock.held(mono()).is_some_and(|lock| lock.record.holder == self.me);
            (labels(&self.config, member, is_leader), state.pods.get(&self.me).cloned())
        };
        // The cache has only the pods with the cluster's labels, and none before the first read.
        let pod = match pod {
            Some(pod) => pod,
            None => match self.get_pod(&self.me, deadline).await {
                Ok(pod) => pod,
                Err(error) => return WriteResult::Failed(self.explain(error).error),
            },
        };
        if pod.annotation(ANNOTATION).map(str::as_bytes) != expected.map(|item| &item.value[..]) {
            return WriteResult::Conflict;
        }
        let is_current = pod.annotation(ANNOTATION) == Some(value)
            && pod.has_labels(&self.names.labels)
            && labels.iter().all(|(name, value)| pod.labels.get(*name).map(String::as_str) == *value);
        if !is_current {
            let publication = Publication { value, labels, revision: pod.revision };
            match self.patch_pod(&self.me, Some(publication), deadline).await {
                Ok(()) => {}
                Err(error) if error.status == Some(409) => return WriteResult::Conflict,
                Err(error) => return self.explain(error).into_result(),
            }
        }
        if self.needs_config_service.load(Ordering::Relaxed) {
            self.create_config_service(deadline).await;
        }
        WriteResult::Done(Published { session: None, version: version_of(value) })
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        match self.patch_pod(&self.me, None, deadline).await {
            Err(error) if error.status != Some(404) => error.into_result(),
            Ok(()) | Err(_) => WriteResult::Done(version_of(())),
        }
    }
}

impl Kubernetes {
    /// A consistent read of one member key.
    pub(super) async fn get_member(&self, name: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        Ok(item(&*self.get_pod(name, deadline).await.map_err(|error| self.explain(error))?))
    }

    async fn get_pod(&self, name: &str, deadline: Deadline) -> Result<Arc<Object>, ApiError> {
        let reply = self.api.send(Request::get(self.names.path("pods", name)), deadline).await?;
        let pod = Arc::new(Object::parse(&reply.body).ok_or_else(no_revision)?);
        if pod.has_labels(&self.names.labels) || self.state().pods.get(name).is_some() {
            self.change_cache(Collection::Pods, None, |cache| cache.apply_write(pod.clone()));
        }
        Ok(pod)
    }

    /// Writes a member key and its labels. `None` removes them.
    pub(super) async fn patch_pod(
        &self,
        name: &str,
        publication: Option<Publication<'_>>,
        deadline: Deadline,
    ) -> Result<(), ApiError> {
        let metadata = match publication {
            Some(Publication { value, labels, revision }) => {
                json!({"resourceVersion": revision.to_string(), "labels": labels, "annotations": {ANNOTATION: value}})
            }
            None => {
                json!({"labels": labels(&self.config, &Member::default(), false), "annotations": {ANNOTATION: null}})
            }
        };
        let patch = json!({"metadata": metadata});
        let reply = self.api.send(api::patch(self.names.path("pods", name), &patch), deadline).await?;
        let applied = |error: DcsError| ApiError { maybe_applied: true, ..error.into() };
        let pod = Object::parse(&reply.body).ok_or_else(|| applied(no_revision()))?;
        if name == self.me {
            self.state().own_pod = Some(PodAddress::of(&reply.body));
        }
        if !pod.has_labels(&self.names.labels) {
            let labels = selector(&self.names.labels);
            let reason = format!("the other members do not see the pod {name}, because it lacks the labels {labels}");
            return Err(applied(DcsError::refused(reason)));
        }
        self.change_cache(Collection::Pods, None, |cache| cache.apply_write(pod.into()));
        Ok(())
    }

    fn explain(&self, error: ApiError) -> ApiError {
        if error.status != Some(404) {
            return error;
        }
        let (name, namespace) = (&self.me, &self.config.namespace);
        let reason =
            format!("there is no pod {name} in the namespace {namespace}; `name` must be the name of this pod");
        ApiError { error: DcsError::refused(reason), ..error }
    }
}

/// Services select pods by these labels, so a primary without the lock and a stopped replica have no role.
fn labels<'a>(config: &'a KubernetesConfig, member: &Member, is_leader: bool) -> Labels<'a> {
    let (role, tmp_role) = match (is_leader, member.role.filter(|_| is_leader || member.is_running())) {
        (true, Some(Role::StandbyLeader)) => (Some(config.standby_leader_label_value.as_str()), Some(Role::Primary)),
        (true, _) => (Some(config.leader_label_value.as_str()), Some(Role::Primary)),
        (false, Some(Role::Replica)) => (Some(config.follower_label_value.as_str()), Some(Role::Replica)),
        (false, Some(role @ (Role::StandbyLeader | Role::Promoted | Role::Demoted | Role::Uninitialized))) => {
            (Some(role.text()), Some(role))
        }
        (false, Some(Role::Primary) | None) => (None, None),
    };
    let is_bootstrapping = BOOTSTRAP_STATES.iter().any(|state| member.state.as_deref() == Some(state.text()));
    let mut labels = Labels::from([(config.role_label.as_str(), role)]);
    labels.extend(config.tmp_role_label.as_deref().map(|label| (label, tmp_role.map(Role::text))));
    let bootstrap_labels = config.bootstrap_labels.iter();
    labels.extend(bootstrap_labels.map(|(name, value)| (name.as_str(), is_bootstrapping.then_some(value.as_str()))));
    labels
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_follow_the_lock_the_role_and_the_state() {
        let config = KubernetesConfig {
            leader_label_value: "master".into(),
            follower_label_value: "follower".into(),
            standby_leader_label_value: "standby".into(),
            tmp_role_label: Some("tmp".into()),
            bootstrap_labels: [("busy".into(), "yes".into())].into(),
            ..KubernetesConfig::default()
        };
        for (is_leader, role, state, expected) in [
            (true, Role::Primary, State::Running, [Some("master"), Some("primary"), None]),
            (true, Role::Primary, State::Restarting, [Some("master"), Some("primary"), None]),
            (true, Role::StandbyLeader, State::Running, [Some("standby"), Some("primary"), None]),
            (false, Role::Primary, State::Running, [None, None, None]),
            (false, Role::Replica, State::Running, [Some("follower"), Some("replica"), None]),
            (false, Role::Replica, State::Stopped, [None, None, None]),
            (false, Role::Demoted, State::Running, [Some("demoted"), Some("demoted"), None]),
            (false, Role::Uninitialized, State::CreatingReplica, [None, None, Some("yes")]),
        ] {
            let member = Member { role: Some(role), state: Some(state.text().into()), ..Member::default() };
            let labels = labels(&config, &member, is_leader);
            assert_eq!([labels["role"], labels["tmp"], labels["busy"]], expected, "{is_leader} {role:?} {state:?}");
        }
    }
}
