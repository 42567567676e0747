//! Reads of the cluster, and writes of all keys except the lock and the member keys.

use futures_util::future::join_all;
use tamada_dcs::kv::{Item, KeyOps, Precondition};
use tamada_dcs::local_state::NAMESPACE_SEARCH_LIMIT;
use tamada_dcs::{DcsError, WriteResult};
use tamada_os::clock::mono;
use tamada_wire::keys::{INITIALIZE, MEMBERS};

use crate::http::{ApiError, Deadline, Method, Repeat, Request};
use crate::kubernetes::annotations::{self, version_of};
use crate::kubernetes::api::{self, encoded};
use crate::kubernetes::backend::{Collection, Kubernetes};
use crate::kubernetes::member;
use crate::kubernetes::names::{GROUP_LABEL, selector};
use crate::kubernetes::object::Object;
use crate::kubernetes::update::{Basis, Change, Plan, write_result};

impl KeyOps for Kubernetes {
    /// Always reads the objects from the server, because a watch cannot show that it is up to date.
    ///
    /// A member sees the lock free only if it had expired before the read began. Otherwise the holder could have
    /// changed the synchronous standbys after the revision that was read, and a candidate would act on the old ones.
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        let started = mono();
        self.refresh_all(deadline).await?;
        // For other clients, a record that is too old expires at the moment at which it arrives.
        let at = if self.me.is_empty() { mono() } else { started };
        Ok(self.items(&self.state(), at))
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        if let Some(name) = key.strip_prefix(MEMBERS) {
            return self.get_member(name, deadline).await;
        }
        self.refresh(Collection::Objects, deadline).await?;
        Ok(self.item(&self.state(), key))
    }

    /// A deletion removes the annotations and keeps the object, as Patroni does. That needs no permission to delete.
    async fn write(
        &self,
        key: &'static str,
        value: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> WriteResult {
        let (id, patch) = (format!("{:08x}", fastrand::u32(..)), annotations::write(key, value));
        let is_applied = |object: &Object| {
            annotations::write_id(key, object).as_ref() == Some(&id)
                && patch.iter().all(|(name, value)| object.annotation(name) == value.as_str())
        };
        let plan = |Basis { object, maybe_applied, .. }: Basis| {
            let found = object.and_then(|object| annotations::read(key, object));
            let holds = match precondition {
                Precondition::None => true,
                Precondition::Absent => found.is_none(),
                Precondition::Version(version) => found.is_some_and(|found| found.version == *version),
            };
            match (holds, maybe_applied) {
                (_, true) if object.is_some_and(is_applied) => Plan::Applied,
                (true, _) => {
                    let annotations = annotations::with_write_id(patch.clone(), key, &id, object);
                    Plan::Write(Change { annotations, subsets: None })
                }
                (false, true) => Plan::Superseded,
                (false, false) => Plan::Conflict,
            }
        };
        let version =
            |object: &Object| annotations::read(key, object).map_or_else(|| version_of(()), |item| item.version);
        write_result(self.update(annotations::place(key), deadline, plan).await, version)
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        if let Err(error) = self.refresh(Collection::Pods, deadline).await {
            return WriteResult::Failed(error);
        }
        let path = self.names.selection_path(self.names.resource);
        if let Err(error) = self.api.send(Request::write(Method::DELETE, path, "", Repeat::Never), deadline).await {
            return error.into_result();
        }
        match self.finish_removal(deadline).await {
            Ok(()) => WriteResult::Done(version_of(())),
            Err(error) => WriteResult::Indeterminate(format!("the {} are deleted, but {error}", self.names.resource)),
        }
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let mut labels = self.names.labels.clone();
        let label = if labels.contains_key(GROUP_LABEL) { GROUP_LABEL } else { &self.config.scope_label };
        let own = labels.remove(label);
        let selector = encoded(format!("{label},{}", selector(&labels)).trim_end_matches(','));
        let collection = self.names.collection_path(self.names.resource);
        let path = format!("{collection}?labelSelector={selector}&limit={NAMESPACE_SEARCH_LIMIT}");
        let list = self.api.send(api::list_metadata(path), deadline).await?.body;
        let objects = list["items"].as_array().into_iter().flatten().filter_map(Object::parse);
        let initialized = objects.filter(|object| object.annotation(INITIALIZE).is_some());
        let mut scopes: Vec<_> = initialized.filter_map(|mut object| object.labels.remove(label)).collect();
        scopes.retain(|scope| Some(scope) != own.as_ref());
        scopes.sort();
        scopes.dedup();
        Ok(scopes)
    }
}

impl Kubernetes {
    /// Removes the member keys, which would otherwise stay for as long as the pods do.
    async fn finish_removal(&self, deadline: Deadline) -> Result<(), DcsError> {
        self.refresh(Collection::Objects, deadline).await?;
        let members: Vec<_> = {
            let state = self.state();
            state.pods.objects().filter(|pod| member::item(pod).is_some()).map(|pod| pod.name.clone()).collect()
        };
        let removals = members.iter().map(|name| self.patch_pod(name, None, deadline));
        let is_failure = |error: &ApiError| error.status != Some(404);
        join_all(removals).await.into_iter().filter_map(Result::err).find(is_failure).map_or(Ok(()), |e| Err(e.error))
    }
}
