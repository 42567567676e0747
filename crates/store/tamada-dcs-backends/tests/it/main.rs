//! Tests of the DCS backends against real servers: the conformance suite, and individual failure modes.
//!
//! etcd v3 and the embedded store share the files at this level. The other backends have a folder each.

mod admin;
mod auth;
mod busy_machine;
mod conformance;
mod consul;
mod embedded;
mod endpoint;
mod etcd2;
mod etcd_proxies;
mod etcd_v2;
mod faults;
mod http;
mod kubernetes;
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
mod zookeeper;
