//! The endpoint as clients see it: beside a real etcd, with etcd's own tools, and in trouble.

mod auth;
mod caller;
mod differential;
mod etcd;
mod etcdctl;
mod failures;
mod store;
mod watch;
