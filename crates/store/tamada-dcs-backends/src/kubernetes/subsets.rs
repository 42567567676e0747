//! With `use_endpoints`: the leader's address in the Service's Endpoints, and the Service of the config object.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use tamada_model::KubernetesPort;
use tracing::{debug, warn};

use crate::http::{Deadline, Request};
use crate::kubernetes::api;
use crate::kubernetes::backend::Kubernetes;
use crate::kubernetes::names::Place;
use crate::kubernetes::object::Object;

/// What an Endpoints object says about the leader's pod.
#[derive(Clone, Debug)]
pub struct PodAddress {
    ip: Option<String>,
    /// The fields of the address other than `ip`.
    details: Value,
}

impl PodAddress {
    pub fn of(pod: &Value) -> Self {
        let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
        let mut details = json!({"targetRef": {"kind": "Pod"}});
        for field in ["namespace", "name", "uid", "resourceVersion"] {
            details["targetRef"][field] = metadata[field].clone();
        }
        for field in ["hostname", "nodeName"].into_iter().filter(|field| spec[field].is_string()) {
            details[field] = spec[field].clone();
        }
        Self { ip: pod["status"]["podIP"].as_str().map(str::to_owned), details }
    }
}

impl Kubernetes {
    /// Reads this member's pod, unless the response to a write of the member key has brought its address. The lock
    /// matters more, so this takes only a part of the time, and may fail.
    pub(super) async fn learn_own_address(&self, deadline: Deadline) {
        let is_known =
            self.state().own_pod.as_ref().is_some_and(|pod| pod.ip.is_some() || self.config.pod_ip.is_some());
        if is_known || !self.names.routes_to_leader {
            return;
        }
        let request = Request::get(self.names.path("pods", &self.me));
        match self.api.send(request, Deadline::after(deadline.left() / 3)).await {
            Ok(reply) => self.state().own_pod = Some(PodAddress::of(&reply.body)),
            Err(error) => debug!("could not read the pod {}: {}", self.me, error.error),
        }
    }

    /// The subsets that lead to this member; `None` if the leader object needs no change.
    pub(super) fn leader_subsets(
        &self,
        pod: Option<&PodAddress>,
        object: Option<&Object>,
        is_takeover: bool,
    ) -> Option<Vec<Value>> {
        if !self.names.routes_to_leader {
            return None;
        }
        let Some(ip) = self.config.pod_ip.as_ref().or(pod.and_then(|pod| pod.ip.as_ref())) else {
            // A takeover that fails is planned again in every HA cycle.
            if is_takeover && !self.missing_address_logged.swap(true, Ordering::Relaxed) {
                let (pod, service) = (&self.me, self.names.object(Place::Leader));
                warn!("the pod {pod} has no known address, so the Service {service} has none; set kubernetes.pod_ip");
            }
            // The former leader's address must not stay.
            return is_takeover.then(Vec::new);
        };
        self.missing_address_logged.store(false, Ordering::Relaxed);
        let mut address = pod.map_or_else(|| json!({}), |pod| pod.details.clone());
        address["ip"] = ip.as_str().into();
        let wanted = json!({"addresses": [address], "ports": self.config.ports.iter().map(port).collect::<Vec<_>>()});
        let is_current = matches!(object.map(|object| &object.subsets[..]), Some([only]) if is_same(only, &wanted));
        (!is_current).then(|| vec![wanted])
    }

    /// Patroni keeps kube-controller-manager from deleting the config object by giving it a headless Service.
    pub(super) async fn create_config_service(&self, deadline: Deadline) {
        let metadata = json!({"name": self.names.object(Place::Config), "labels": self.names.labels});
        let service = json!({"metadata": metadata, "spec": {"clusterIP": "None"}});
        let request = api::create(self.names.collection_path("services"), &service);
        let error = self.api.send(request, Deadline::after(deadline.left() / 2)).await.err();
        // Many installations create the Service themselves, and do not grant the permission.
        if let Some(error) = error.as_ref().filter(|error| error.status != Some(409)) {
            debug!("could not create the Service of the config object: {}", error.error);
        }
        self.needs_config_service.store(error.is_some_and(|error| error.status.is_none()), Ordering::Relaxed);
    }
}

fn port(port: &KubernetesPort) -> Value {
    let mut value = json!({"port": port.port, "protocol": port.protocol.as_deref().unwrap_or("TCP")});
    if let Some(name) = &port.name {
        value["name"] = name.as_str().into();
    }
    value
}

/// Compares the address, the pod that it belongs to, and the ports in any order.
fn is_same(stored: &Value, wanted: &Value) -> bool {
    let (Some([address]), Some(ports), Some(wanted_ports)) =
        (stored["addresses"].as_array().map(Vec::as_slice), stored["ports"].as_array(), wanted["ports"].as_array())
    else {
        return false;
    };
    let (wanted_address, uid) = (&wanted["addresses"][0], &wanted["addresses"][0]["targetRef"]["uid"]);
    address["ip"] == wanted_address["ip"]
        && (uid.is_null() || address["targetRef"]["uid"] == *uid)
        && ports.len() == wanted_ports.len()
        && wanted_ports.iter().all(|port| ports.contains(port))
}
