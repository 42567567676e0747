//! Writes one of the cluster's objects: plan a change from the cached object, and send it on the condition that the
//! object is still the same. After a conflict, list the objects and plan again.

use std::sync::Arc;

use serde_json::{Value, json};
use tamada_dcs::{DcsError, WriteResult};

use crate::http::{ApiError, Deadline, Request};
use crate::kubernetes::annotations::Patch;
use crate::kubernetes::api;
use crate::kubernetes::backend::{Collection, Kubernetes, State, no_revision};
use crate::kubernetes::expiry::HOLDER;
use crate::kubernetes::names::{Place, selector};
use crate::kubernetes::object::Object;

/// At its start, kube-controller-manager deletes every Endpoints object that has neither a Service nor this annotation.
const KEEP_WITHOUT_SERVICE: &str = "control-plane.alpha.kubernetes.io/leader";

pub enum Plan {
    Write(Change),
    /// An earlier attempt has made the change.
    Applied,
    Conflict,
    /// The precondition does not hold any more, which an earlier attempt may have caused.
    Superseded,
}

#[derive(Default)]
pub struct Change {
    pub annotations: Patch,
    /// `None` leaves the subsets unchanged.
    pub subsets: Option<Vec<Value>>,
}

/// What a plan is made from.
pub struct Basis<'a> {
    pub state: &'a mut State,
    pub object: Option<&'a Object>,
    /// An earlier attempt of this update may have been applied.
    pub maybe_applied: bool,
}

impl Kubernetes {
    /// Returns the object as written, or `None` for a conflict.
    pub(super) async fn update(
        &self,
        place: Place,
        deadline: Deadline,
        mut plan: impl FnMut(Basis) -> Plan,
    ) -> Result<Option<Arc<Object>>, ApiError> {
        let name = self.names.object(place);
        let mut must_list = !self.state().objects.is_listed();
        let (mut maybe_applied, mut already_exists) = (false, false);
        loop {
            let is_listed = std::mem::replace(&mut must_list, true);
            if is_listed {
                self.refresh(Collection::Objects, deadline)
                    .await
                    .map_err(|error| ApiError::from(error).after_write(maybe_applied))?;
            }
            let (object, planned) = {
                let state = &mut *self.state();
                let object = state.objects.get(&name).cloned();
                let planned = plan(Basis { state, object: object.as_deref(), maybe_applied });
                (object, planned)
            };
            let change = match planned {
                Plan::Write(change) => change,
                // The cache may be out of date, and only a write would reveal that.
                Plan::Applied | Plan::Conflict | Plan::Superseded if !is_listed => continue,
                Plan::Applied => return Ok(object),
                Plan::Conflict => return Ok(None),
                Plan::Superseded => {
                    let reason = format!("{}/{name} has changed since a request got no response", self.names.resource);
                    return Err(ApiError::from(DcsError::unreachable(reason)).after_write(true));
                }
            };
            if std::mem::take(&mut already_exists) && object.is_none() {
                self.restore_labels(&name, deadline).await.map_err(|error| error.after_write(maybe_applied))?;
                continue;
            }
            match self.write_object(place, &name, object.as_deref(), change, deadline).await {
                Ok(written) => return Ok(Some(written)),
                Err(error) if is_outdated(&error, object.is_some()) => maybe_applied |= error.maybe_applied,
                Err(error) => return Err(error.after_write(maybe_applied)),
            }
            already_exists = object.is_none();
        }
    }

    async fn write_object(
        &self,
        place: Place,
        name: &str,
        object: Option<&Object>,
        Change { mut annotations, subsets }: Change,
        deadline: Deadline,
    ) -> Result<Arc<Object>, ApiError> {
        // The annotation would also keep the leader's address out of the Service's EndpointSlices.
        if self.config.use_endpoints && !(place == Place::Leader && self.names.routes_to_leader) {
            annotations.insert(KEEP_WITHOUT_SERVICE.to_owned(), "{}".into());
        }
        let mut body = json!({"metadata": {"name": name, "labels": self.names.labels}});
        if let Some(subsets) = subsets {
            body["subsets"] = subsets.into();
        }
        let request = match object {
            Some(object) => {
                body["metadata"]["annotations"] = annotations.into();
                self.conditional_patch(object, body)
            }
            None => {
                if place == Place::Config && self.names.routes_to_leader {
                    self.create_config_service(deadline).await;
                }
                annotations.retain(|_, value| !value.is_null());
                body["metadata"]["annotations"] = annotations.into();
                api::create(self.names.collection_path(self.names.resource), &body)
            }
        };
        let reply = self.api.send(request, deadline).await?;
        let written = Object::parse(&reply.body).ok_or(ApiError { maybe_applied: true, ..no_revision().into() })?;
        let written = Arc::new(written);
        self.change_cache(Collection::Objects, None, |cache| cache.apply_write(written.clone()));
        Ok(written)
    }

    /// The UID is part of the condition, because a server that has lost its data uses the revisions again.
    fn conditional_patch(&self, object: &Object, mut body: Value) -> Request {
        body["metadata"]["uid"] = object.uid.as_str().into();
        body["metadata"]["resourceVersion"] = object.revision.to_string().into();
        api::patch(self.names.path(self.names.resource, &object.name), &body)
    }

    /// For an object that exists, but is not listed. It may belong to another application, so it is labelled only if
    /// it is this member's lock.
    async fn restore_labels(&self, name: &str, deadline: Deadline) -> Result<(), ApiError> {
        let (resource, labels) = (self.names.resource, &self.names.labels);
        let object = match self.api.send(Request::get(self.names.path(resource, name)), deadline).await {
            Err(error) if error.status == Some(404) => return Ok(()),
            reply => Object::parse(&reply?.body).ok_or_else(no_revision)?,
        };
        if object.has_labels(labels) {
            return Ok(());
        }
        if name != self.names.object(Place::Leader) || object.annotation(HOLDER) != Some(&self.me) {
            let (labels, namespace) = (selector(labels).replace(',', " "), &self.config.namespace);
            return Err(ApiError::from(DcsError::refused(format!(
                "{resource}/{name} exists without this cluster's labels; if it belongs to this cluster, run: kubectl -n \
                 {namespace} label --overwrite {resource}/{name} {labels}"
            ))));
        }
        match self.api.send(self.conditional_patch(&object, json!({"metadata": {"labels": labels}})), deadline).await {
            Err(error) if !is_outdated(&error, true) => Err(error.error.into()),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Whether the server refused a write because the object is not the one that was planned with.
fn is_outdated(error: &ApiError, is_patch: bool) -> bool {
    match error.status {
        Some(409) => true,
        Some(404) => is_patch,
        Some(422) => is_patch && error.error.to_string().contains("metadata.uid"),
        Some(_) | None => false,
    }
}

/// The result of [`Kubernetes::update`] in the terms of the DCS interface.
pub fn write_result<T>(
    result: Result<Option<Arc<Object>>, ApiError>,
    done: impl FnOnce(&Object) -> T,
) -> WriteResult<T> {
    match result {
        Ok(Some(object)) => WriteResult::Done(done(&object)),
        Ok(None) => WriteResult::Conflict,
        Err(error) => error.into_result(),
    }
}
