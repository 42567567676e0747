//! The names and labels of a cluster's objects, and their paths in the API.

use std::collections::BTreeMap;

use tamada_model::KubernetesConfig;

use crate::kubernetes::api::encoded;

/// The label of a Citus group.
pub const GROUP_LABEL: &str = "citus-group";

/// The objects that hold all keys except the members'.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    Leader,
    Config,
    Failover,
    Sync,
}

impl Place {
    pub const ALL: [Self; 4] = [Self::Leader, Self::Config, Self::Failover, Self::Sync];
}

pub struct Names {
    namespace: String,
    /// `configmaps` or `endpoints`
    pub resource: &'static str,
    /// The scope and the sub-scope, joined with hyphens.
    prefix: String,
    /// The labels of the cluster's objects and pods. The lock of a virtual IP has them too, and is removed with them.
    pub labels: BTreeMap<String, String>,
    /// False for the lock of a virtual IP.
    pub has_members: bool,
    /// The leader object is the Endpoints of the Service that leads to the primary.
    pub routes_to_leader: bool,
}

impl Names {
    /// `base` is `/<scope>`, `/<scope>/<Citus group>` or either with `/vip/<address>`.
    pub fn new(config: &KubernetesConfig, base: &str) -> Self {
        let base = base.trim_matches('/');
        let (scope, sub_scope) = base.split_once('/').unwrap_or((base, ""));
        let mut labels = config.labels.clone();
        labels.insert(config.scope_label.clone(), scope.to_owned());
        let group = sub_scope.split('/').next().filter(|group| group.parse::<u32>().is_ok());
        labels.extend(group.map(|group| (GROUP_LABEL.to_owned(), group.to_owned())));
        let has_members = sub_scope == group.unwrap_or_default();
        Self {
            namespace: config.namespace.clone(),
            resource: if config.use_endpoints { "endpoints" } else { "configmaps" },
            prefix: match sub_scope {
                "" => scope.to_owned(),
                sub_scope => format!("{scope}-{}", sub_scope.replace(['/', '.', ':'], "-")),
            },
            labels,
            has_members,
            routes_to_leader: config.use_endpoints && has_members,
        }
    }

    pub fn object(&self, place: Place) -> String {
        let suffix = match place {
            Place::Leader if self.routes_to_leader => "",
            Place::Leader => "-leader",
            Place::Config => "-config",
            Place::Failover => "-failover",
            Place::Sync => "-sync",
        };
        format!("{}{suffix}", self.prefix)
    }

    pub fn collection_path(&self, resource: &str) -> String {
        format!("/api/v1/namespaces/{}/{resource}", encoded(&self.namespace))
    }

    pub fn path(&self, resource: &str, name: &str) -> String {
        format!("{}/{}", self.collection_path(resource), encoded(name))
    }

    /// The path of the cluster's objects of one kind. It ends with a query.
    pub fn selection_path(&self, resource: &str) -> String {
        format!("{}?labelSelector={}", self.collection_path(resource), encoded(&selector(&self.labels)))
    }

    /// The same selection, of at most one object. The server reads one key of its etcd for it, and unlike a `GET` by
    /// name it reports its revision also if there is no such object.
    pub fn single_selection_path(&self, resource: &str, name: &str) -> String {
        format!("{}&fieldSelector={}", self.selection_path(resource), encoded(&format!("metadata.name={name}")))
    }
}

/// `application=patroni,cluster-name=main`
pub fn selector(labels: &BTreeMap<String, String>) -> String {
    labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_object_is_named_after_the_scope_and_the_sub_scope() {
        for (base, use_endpoints, name, labels) in [
            ("/db", false, "db-leader", "cluster-name=db"),
            ("/db", true, "db", "cluster-name=db"),
            ("/db/1", true, "db-1", "citus-group=1,cluster-name=db"),
            ("/db/1/vip/10.0.0.7", true, "db-1-vip-10-0-0-7-leader", "citus-group=1,cluster-name=db"),
            ("/db/vip/10.0.0.7", true, "db-vip-10-0-0-7-leader", "cluster-name=db"),
            ("/db/vip/fd00::", false, "db-vip-fd00---leader", "cluster-name=db"),
        ] {
            let names = Names::new(&KubernetesConfig { use_endpoints, ..KubernetesConfig::default() }, base);
            assert_eq!((names.object(Place::Leader).as_str(), selector(&names.labels).as_str()), (name, labels));
        }
    }
}
