//! Tests of the Kubernetes backend, on a real kube-apiserver and on a scripted one.

mod conformance;
mod credentials;
mod exec;
mod kubeconfig;
mod objects;
mod real_server;
mod responses;
mod scripted;
mod stored_formats;
mod support;
