//! Tests of the endpoint from the client's side: against a real etcd, with etcdctl, and under failures.

mod auth;
mod caller;
mod differential;
mod etcd;
mod etcdctl;
mod failures;
mod store;
mod watch;
