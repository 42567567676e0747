//! The stores against real servers: the conformance suite on every version of etcd, then its troubles one by one.

mod admin;
mod auth;
mod busy_machine;
mod conformance;
mod embedded;
mod endpoint;
mod etcd_proxies;
mod lost_replies;
mod nodes;
mod proxy;
mod restore;
mod server;
mod space;
mod srv;
mod support;
mod timeouts;
mod tls;
mod tls_legacy;
mod voters;
mod watch;
