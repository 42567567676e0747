//! Tests of the DCS backends against real servers: the conformance suite, and individual failure modes.

mod admin;
mod auth;
mod busy_machine;
mod conformance;
mod embedded;
mod endpoint;
mod etcd_proxies;
mod etcd_v2;
mod faults;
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
