//! How messages name the configured DCS, and the command that shows its state.

use tamada_model::DcsConfig;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DcsKind {
    Consul,
    Embedded,
    Etcd2,
    #[default]
    Etcd3,
    Exhibitor,
    Kubernetes,
    ZooKeeper,
}

impl DcsKind {
    pub fn of(config: &DcsConfig) -> Self {
        match config {
            DcsConfig::Consul(_) => Self::Consul,
            DcsConfig::Etcd2(_) => Self::Etcd2,
            DcsConfig::Etcd3(_) => Self::Etcd3,
            DcsConfig::Exhibitor(_) => Self::Exhibitor,
            DcsConfig::Kubernetes(_) => Self::Kubernetes,
            DcsConfig::Raft(_) => Self::Embedded,
            DcsConfig::ZooKeeper(_) => Self::ZooKeeper,
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Consul => "Consul",
            Self::Embedded => "the embedded store",
            Self::Etcd2 => "etcd (v2 API)",
            Self::Etcd3 => "etcd",
            Self::Exhibitor => "ZooKeeper with Exhibitor",
            Self::Kubernetes => "Kubernetes",
            Self::ZooKeeper => "ZooKeeper",
        }
    }

    pub fn status_command(self) -> &'static str {
        match self {
            Self::Consul => "consul operator raft list-peers",
            Self::Embedded => "tamadactl store status",
            Self::Etcd2 => "ETCDCTL_API=2 etcdctl cluster-health",
            Self::Etcd3 => "etcdctl endpoint status --cluster",
            Self::Exhibitor | Self::ZooKeeper => "zkServer.sh status",
            Self::Kubernetes => "kubectl get --raw /readyz",
        }
    }
}
