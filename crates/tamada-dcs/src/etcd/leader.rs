//! The lock: the `leader` key with our name in it, under our lease (dcs-layout.md 8, column etcd v3).
//!
//! Its holder counts the ttl from the moment it asked. So every answer here that means "yours" comes after a grant or a
//! keep-alive that was itself sent after the question: a key created under a lease that was refreshed nine seconds ago
//! would end nine seconds before its holder expects.

use tamada_etcd::messages::{KeyValue, Operation, PutRequest};
use tamada_model::ShutdownPosition;
use tamada_wire::keys::{LEADER, STATUS, parse_status, status_json};
use tracing::{info, warn};

use super::client::Trouble;
use super::lease::{Assurance, LeaseId};
use super::ops::{
    Taken, delete, has_value, is_absent, is_at, is_created_at, look, put, put_under, range, stamp, taken, txn,
};
use super::sort::words;
use super::store::Etcd;
use super::writes::{before_the_write, done, is_ours, written};
use crate::clock::Deadline;
use crate::ours::News;
use crate::tree::Lock;
use crate::{Renewal, Written};

impl Lock for Etcd {
    async fn acquire(&self, deadline: Deadline) -> Written {
        self.locking(self.create_lock(deadline), deadline).await
    }

    async fn renew(&self, renewal: Renewal, deadline: Deadline) -> Written {
        self.locking(self.renew_lock(renewal, deadline), deadline).await
    }

    async fn take(&self, deadline: Deadline) -> Written {
        self.locking(self.overwrite_lock(deadline), deadline).await
    }

    /// `status` and the deletion in one transaction: whoever sees the key gone sees the last position. When the key is
    /// gone already and nobody else leads, the position is still worth telling.
    ///
    /// 1. A node is frozen with our request in its socket; we give up on it and another node deletes the key.
    /// 2. We lead again.
    /// 3. The node wakes up and carries out what it finds: the key that names us is deleted under a running primary.
    ///
    /// Therefore only the key of this reign is deleted, named by the revision of its creation.
    ///
    /// 1. The same, but b leads meanwhile, tells how far it has come, and is lost.
    /// 2. The node wakes up. The key is gone, and `status` says again how far we had come.
    ///
    /// Therefore, where the key is gone, `status` is written only over the one that we have read.
    async fn release(&self, last: Option<ShutdownPosition>, deadline: Deadline) -> Written {
        self.ours.leads(false);
        let key = self.ours.keys.key(LEADER);
        let reign = match self.client.call(range(key.clone()), deadline).await {
            Ok(heard) => heard.answer.kvs.first().filter(|kv| self.ours.is_me(&kv.value)).map(|kv| kv.create_revision),
            Err(trouble) => return written(before_the_write(trouble)),
        };
        let status = match last {
            Some(last) => self.status_with(last, deadline).await,
            None => None,
        };
        let write = || status.iter().map(|(write, _)| write.clone());
        let unchanged = status.iter().map(|(_, seen)| is_at(self.ours.keys.key(STATUS), *seen));
        let is_gone: Vec<_> = unchanged.chain([is_absent(key.clone())]).collect();
        let gone = txn(is_gone, write(), [look(key.clone())]);
        // No key is created at a negative revision: without a reign there is nothing to delete.
        let ours = [is_created_at(key.clone(), reign.unwrap_or(-1)), has_value(key.clone(), self.ours.name())];
        let request = txn(ours, write().chain([delete(key)]), [Operation::Txn(gone)]);
        match self.client.call(request, deadline).await {
            Ok(heard) => match taken(&heard.answer) {
                Taken::Deleted => done(heard.answer.header.as_ref()),
                Taken::Put | Taken::FoundNothing if heard.maybe_before => done(heard.answer.header.as_ref()),
                Taken::Put | Taken::FoundNothing | Taken::Found(_) => Written::Beaten,
            },
            Err(trouble) => written(trouble),
        }
    }
}

impl Etcd {
    /// Create-only. A repeated try that finds our own name under our own lease has found its predecessor's success.
    async fn create_lock(&self, deadline: Deadline) -> Written {
        let key = self.ours.keys.key(LEADER);
        let request = |lease| {
            txn([is_absent(key.clone())], [put_under(lease, key.clone(), self.ours.name())], [look(key.clone())])
        };
        let term = self.client.seen().raft_term;
        match self.under_lease(Assurance::Now, deadline, request).await {
            Ok((lease, heard)) => {
                let written = match taken(&heard.answer) {
                    Taken::Put => done(heard.answer.header.as_ref()),
                    Taken::Found(kv) if self.holds(&kv, lease) => Written::Done(stamp(kv.mod_revision)),
                    Taken::Found(_) | Taken::FoundNothing | Taken::Deleted => Written::Beaten,
                };
                let written = self.in_one_term(written, term, lease, deadline).await;
                self.judge_acquired(&written);
                written
            }
            Err(trouble) => written(trouble),
        }
    }

    /// The lease is kept alive, and at the same time we look (by the majority) whether the key is ours under it, and with the
    /// look write what is to be written along: usually one keep-alive and one read, which cost etcd no disk write.
    ///
    /// Either may be carried out first. A lease that lives after the look has lived at the look; and an etcd that has elected a
    /// leader after we asked grants it a whole ttl anew.
    async fn renew_lock(&self, renewal: Renewal, deadline: Deadline) -> Written {
        let term = self.client.seen().raft_term;
        let mut news = self.ours.news(&renewal);
        let (lease, confirmed) = match self.renew_both(&mut news, deadline).await {
            Ok(renewed) => renewed,
            Err(trouble) => return written(trouble),
        };
        let written = match confirmed {
            Ok(Confirmed::Ours(kv)) => {
                self.in_one_term(Written::Done(stamp(kv.mod_revision)), term, lease, deadline).await
            }
            Ok(Confirmed::Anothers) => Written::Beaten,
            Ok(Confirmed::NotUnderLease) => self.take_back(&news, deadline).await,
            Err(trouble) => written(trouble),
        };
        match &written {
            Written::Done(_) => {
                self.ours.leads(true);
                self.ours.remember(&news);
            }
            Written::Beaten => self.ours.leads(false),
            Written::Unclear(_) | Written::Failed(_) => {}
        }
        written
    }

    async fn overwrite_lock(&self, deadline: Deadline) -> Written {
        let key = self.ours.keys.key(LEADER);
        let request = |lease: LeaseId| PutRequest {
            key: key.clone(),
            value: self.ours.name(),
            lease: lease.0,
            ..PutRequest::default()
        };
        match self.under_lease(Assurance::Now, deadline, request).await {
            Ok((_, heard)) => {
                self.ours.leads(true);
                done(heard.answer.header.as_ref())
            }
            Err(trouble) => written(trouble),
        }
    }

    fn judge_acquired(&self, written: &Written) {
        match written {
            Written::Done(_) => self.ours.leads(true),
            Written::Beaten => {
                info!("Could not take out TTL lock");
                self.ours.leads(false);
            }
            Written::Unclear(_) | Written::Failed(_) => {}
        }
    }

    /// The second answer is about the lease that the first one is about.
    async fn renew_both(
        &self,
        news: &mut News,
        deadline: Deadline,
    ) -> Result<(LeaseId, Result<Confirmed, Trouble>), Trouble> {
        let kept = self.lease.ensure(&self.client, Assurance::Now, deadline);
        let Some(known) = self.lease.known(&self.client) else {
            let lease = kept.await?;
            return Ok((lease, self.confirm(lease, news, deadline).await));
        };
        let (kept, confirmed) = tokio::join!(kept, self.confirm(known, news, deadline));
        if let Ok(Confirmed::Anothers) = confirmed {
            return Ok((known, confirmed));
        }
        let lease = kept?;
        Ok((lease, if lease == known { confirmed } else { self.confirm(lease, news, deadline).await }))
    }

    async fn confirm(&self, lease: LeaseId, news: &mut News, deadline: Deadline) -> Result<Confirmed, Trouble> {
        let key = self.ours.keys.key(LEADER);
        if !news.is_empty() {
            let operations = self.told(news).chain([look(key.clone())]);
            let request = txn(is_ours(&self.ours.name(), key.clone(), lease), operations, [look(key.clone())]);
            match self.client.call(request, deadline).await {
                Ok(heard) => return Ok(self.confirmed(taken(&heard.answer), lease)),
                // Writing may be refused (no space left); whether we lead is another question.
                Err(Trouble::Said(status, _)) => {
                    warn!("could not write status: {}", words(&status));
                    *news = News::default();
                }
                Err(trouble) => return Err(trouble),
            }
        }
        let answer = self.client.call(range(key), deadline).await?.answer;
        let found = answer.kvs.into_iter().next().map_or(Taken::FoundNothing, Taken::Found);
        Ok(self.confirmed(found, lease))
    }

    fn confirmed(&self, found: Taken, lease: LeaseId) -> Confirmed {
        match found {
            Taken::Found(kv) if self.holds(&kv, lease) => Confirmed::Ours(kv),
            Taken::Found(kv) if self.ours.is_me(&kv.value) => {
                // After a change of the ttl this is expected, after a restart it is worth a line.
                if !self.ours.is_leading() {
                    warn!("I am the leader but not owner of the lease");
                }
                Confirmed::NotUnderLease
            }
            Taken::Found(_) => Confirmed::Anothers,
            Taken::FoundNothing | Taken::Put | Taken::Deleted => Confirmed::NotUnderLease,
        }
    }

    /// The key names us under another lease, or vanished: put it under ours, unless somebody was faster.
    async fn take_back(&self, news: &News, deadline: Deadline) -> Written {
        let key = self.ours.keys.key(LEADER);
        let request = |lease| {
            let write = || self.told(news).chain([put_under(lease, key.clone(), self.ours.name())]);
            let create = txn([is_absent(key.clone())], write(), [look(key.clone())]);
            txn([has_value(key.clone(), self.ours.name())], write(), [Operation::Txn(create)])
        };
        let term = self.client.seen().raft_term;
        match self.under_lease(Assurance::Now, deadline, request).await {
            Ok((lease, heard)) => {
                let written = match taken(&heard.answer) {
                    Taken::Put => done(heard.answer.header.as_ref()),
                    Taken::Found(kv) if self.holds(&kv, lease) => Written::Done(stamp(kv.mod_revision)),
                    Taken::Found(_) | Taken::FoundNothing | Taken::Deleted => Written::Beaten,
                };
                self.in_one_term(written, term, lease, deadline).await
            }
            Err(trouble) => written(trouble),
        }
    }

    /// 1. The node that leads etcd's raft group is frozen; another takes its place and counts our lease anew.
    /// 2. It wakes up and answers our keep-alive before it hears of its successor.
    /// 3. We count a whole ttl from our question; the store has counted since before.
    ///
    /// Therefore, when the term has changed since before the keep-alive, the lease is kept alive once more.
    async fn in_one_term(&self, written: Written, term: u64, lease: LeaseId, deadline: Deadline) -> Written {
        let (Written::Done(_), true) = (&written, self.client.seen().raft_term != term) else { return written };
        match self.lease.ensure(&self.client, Assurance::Now, deadline).await {
            Ok(same) if same == lease => written,
            Ok(_) => Written::Unclear("our lease ended with the last leader of etcd's raft group".to_owned()),
            Err(trouble) => Written::Unclear(trouble.into_error().to_string()),
        }
    }

    /// The write of `status` as it is, but with this position, and the revision of what it replaces; nothing if `status`
    /// cannot be read.
    async fn status_with(&self, last: ShutdownPosition, deadline: Deadline) -> Option<(Operation, i64)> {
        let answer = self.client.call(range(self.ours.keys.key(STATUS)), deadline).await.ok()?.answer;
        let present = answer.kvs.first().map(|kv| (parse_status(&kv.value), kv.mod_revision));
        let (present, seen) = present.unwrap_or_default();
        Some((put(self.ours.keys.key(STATUS), status_json(&present.ended(last))), seen))
    }

    fn told<'a>(&'a self, news: &'a News) -> impl Iterator<Item = Operation> + 'a {
        news.values().map(|(key, value)| put(self.ours.keys.key(key), value))
    }

    fn holds(&self, kv: &KeyValue, lease: LeaseId) -> bool {
        self.ours.is_me(&kv.value) && kv.lease == lease.0
    }
}

enum Confirmed {
    Ours(KeyValue),
    Anothers,
    NotUnderLease,
}
