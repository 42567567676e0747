//! The DCS backend for Kubernetes, on ConfigMaps or Endpoints.
//!
//! Keys are annotations, in Patroni's layout: a member key on the member's pod, and the others on four objects. Every
//! write to those objects is conditional on their `resourceVersion`, so a delayed request cannot undo a later one.
//! Nothing expires in Kubernetes; each client decides for itself when the leader lock has ended.

mod access;
pub mod annotations;
mod api;
mod backend;
mod bypass;
mod cache;
mod credentials;
mod exec;
pub mod expiry;
mod keys;
pub mod kubeconfig;
mod listing;
mod lock;
mod member;
mod names;
pub mod object;
mod subsets;
mod update;
mod watch;

pub use backend::Kubernetes;
pub use exec::await_logins;
