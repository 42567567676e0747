//! The calls of the KV service.

use std::sync::Arc;

use tamada_etcd_proto::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use tamada_raft::{Consistency, Op, OpReply};
use tonic::Status;

use super::{REQUEST_TIMEOUT, Server, unavailable};
use crate::errors::{COMPACTED, Error, INCONSISTENT};
use crate::translate::{check, from_store, to_store};

impl Server {
    pub async fn range(self: Arc<Self>, request: RangeRequest) -> Result<RangeResponse, Status> {
        check::range(&request)?;
        let consistency = if request.serializable { Consistency::AtLeast(0) } else { Consistency::Linearizable };
        let read = self
            .store
            .read(vec![to_store::range(&request)], consistency, REQUEST_TIMEOUT)
            .await
            .map_err(unavailable)?;
        let [reply] = <[_; 1]>::try_from(read.ranges).map_err(|_| INCONSISTENT)?;
        Ok(from_store::range(&request, reply.map_err(Error::from)?, self.header(read.revision)))
    }

    pub async fn put(self: Arc<Self>, request: PutRequest) -> Result<PutResponse, Status> {
        check::put(&request)?;
        match self.submit_op(Op::Put(to_store::put(&request))).await? {
            (OpReply::Put { previous }, header) => Ok(from_store::put(previous, header)),
            _ => Err(INCONSISTENT.into()),
        }
    }

    pub async fn delete_range(self: Arc<Self>, request: DeleteRangeRequest) -> Result<DeleteRangeResponse, Status> {
        check::delete(&request)?;
        match self.submit_op(Op::Delete(to_store::delete(&request))).await? {
            (OpReply::Delete { count, previous }, header) => Ok(from_store::deleted(count, previous, header)),
            _ => Err(INCONSISTENT.into()),
        }
    }

    pub async fn txn(self: Arc<Self>, request: TxnRequest) -> Result<TxnResponse, Status> {
        check::txn(&request)?;
        let (reply, header) = self.submit(to_store::txn(&request)?).await?;
        Ok(from_store::txn(&request, reply, header)?)
    }

    pub async fn compact(self: Arc<Self>, request: CompactionRequest) -> Result<CompactionResponse, Status> {
        let before = u64::try_from(request.revision).map_err(|_| COMPACTED)?;
        let (_, header) = self.outcome(self.store.compact(before, REQUEST_TIMEOUT).await)?;
        Ok(CompactionResponse { header: Some(header) })
    }
}
