//! Reads, and writes of all keys except the leader lock.

use tamada_dcs::kv::{Item, KeyOps, MemberOps, Precondition, after_lost_reply};
use tamada_dcs::local_state::Published;
use tamada_dcs::{DcsError, WriteResult};
use tamada_model::Member;
use tamada_os::clock::mono;
use tamada_os::locked;

use crate::etcd_shared::version;
use crate::etcd2::reply::Outcome;
use crate::etcd2::{Etcd2, request};
use crate::http::{Deadline, Request};

impl KeyOps for Etcd2 {
    async fn list(&self, deadline: Deadline) -> Result<Vec<Item>, DcsError> {
        let reply = self.client.call(request::list(&self.local.keys.key("")), deadline).await?;
        Ok(reply.outcome.items(&self.local.keys))
    }

    async fn get(&self, key: &str, deadline: Deadline) -> Result<Option<Item>, DcsError> {
        let reply = self.client.call(request::get(&self.local.keys.key(key)), deadline).await?;
        Ok(reply.outcome.items(&self.local.keys).into_iter().find(|item| item.key == key))
    }

    async fn write(
        &self,
        key: &'static str,
        wanted: Option<&str>,
        precondition: &Precondition,
        deadline: Deadline,
    ) -> WriteResult {
        let request = match wanted {
            Some(value) => request::put(&self.local.keys.key(key), value.as_bytes(), None, precondition.into()),
            None => request::delete(&self.local.keys.key(key), precondition.into()),
        };
        let reply = match self.client.call(request, deadline).await {
            Ok(reply) => reply,
            Err(error) => return error.into_result(),
        };
        match reply.outcome {
            Outcome::Event(_) => WriteResult::Done(version(reply.outcome.index())),
            Outcome::NoMatch | Outcome::HistoryCleared if !reply.maybe_applied_earlier => WriteResult::Conflict,
            Outcome::NoMatch | Outcome::HistoryCleared => match self.get(key, deadline).await {
                Ok(found) => after_lost_reply(key, precondition, wanted, found.as_ref()),
                Err(error) => WriteResult::Indeterminate(error.to_string()),
            },
        }
    }

    async fn delete_all(&self, deadline: Deadline) -> WriteResult {
        self.local.forget_published();
        self.write_unconditionally(request::delete_directory(&self.local.keys.key("")), deadline).await
    }

    async fn other_clusters(&self, deadline: Deadline) -> Result<Vec<String>, DcsError> {
        let namespace = self.local.keys.namespace();
        let reply = self.client.call(request::list(&namespace.key("")), deadline).await?;
        let mut keys: Vec<_> = reply.outcome.items(&namespace).iter().map(|item| namespace.key(&item.key)).collect();
        keys.sort();
        Ok(self.local.keys.other_clusters(keys.iter().map(Vec::as_slice)))
    }
}

impl MemberOps for Etcd2 {
    async fn touch(
        &self,
        _: &Member,
        value: &str,
        unchanged: Option<Published>,
        expected: Option<&Item>,
        deadline: Deadline,
    ) -> WriteResult<Published> {
        let (now, ttl, interval) = (mono(), self.ttl(), self.client.times().member_renewal_interval());
        let is_recent = locked(&self.member_written)
            .is_some_and(|(at, written_ttl)| written_ttl == ttl && now.since(at) < interval);
        if let Some(published) = unchanged.filter(|_| is_recent) {
            return WriteResult::Done(published);
        }
        let precondition = Precondition::unchanged(expected);
        let request = request::put(&self.local.member_key(), value.as_bytes(), Some(ttl), (&precondition).into());
        match self.client.call(request, deadline).await.map(|reply| reply.outcome) {
            Ok(outcome @ Outcome::Event(_)) => {
                *locked(&self.member_written) = Some((now, ttl));
                WriteResult::Done(Published { session: None, version: version(outcome.index()) })
            }
            Ok(Outcome::NoMatch | Outcome::HistoryCleared) => WriteResult::Conflict,
            Err(error) => error.into_result(),
        }
    }

    async fn delete_member(&self, deadline: Deadline) -> WriteResult {
        *locked(&self.member_written) = None;
        let request = request::delete(&self.local.member_key(), (&Precondition::None).into());
        self.write_unconditionally(request, deadline).await
    }
}

impl Etcd2 {
    /// Deleting a key that does not exist is a success.
    async fn write_unconditionally(&self, request: Request, deadline: Deadline) -> WriteResult {
        match self.client.call(request, deadline).await {
            Ok(reply) => WriteResult::Done(version(reply.outcome.index())),
            Err(error) => error.into_result(),
        }
    }
}
