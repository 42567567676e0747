//! The state of the backend, and how it is opened.

use std::sync::Mutex;
use std::time::Duration;

use tamada_dcs::DcsError;
use tamada_dcs::backend::KvBackend;
use tamada_dcs::kv::KvDcs;
use tamada_dcs::local_state::LocalState;
use tamada_model::{DcsScope, ExhibitorConfig, ZooKeeperConfig, ZooKeeperSession};
use tamada_net::tls::{ClientOptions, Reloading, TlsClient, Verify};

use crate::zookeeper::data_loss::DataLossDetector;
use crate::zookeeper::servers::Servers;
use crate::zookeeper::session::Session;

/// One member's access to one cluster's nodes in ZooKeeper.
pub struct ZooKeeper {
    pub(super) local: LocalState,
    /// The path of the cluster's node, including the chroot.
    pub(super) base: String,
    pub(super) settings: ZooKeeperSession,
    pub(super) servers: Servers,
    pub(super) tls: Option<Reloading<TlsClient>>,
    pub(super) main: Session,
    pub(super) lease: Session,
    pub(super) data_loss: Mutex<DataLossDetector>,
    /// The members in the last read. The next read requests their keys without waiting for the list.
    pub(super) member_names: Mutex<Vec<String>>,
}

impl ZooKeeper {
    /// Sends no request yet. Fails only if the TLS files cannot be loaded.
    pub fn open(config: &ZooKeeperConfig, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        let chroot = config.chroot.as_deref().unwrap_or_default();
        Self::new("zookeeper", Servers::fixed(&config.hosts), chroot, &config.session, scope)
    }

    /// Like [`Self::open`], with the servers that Exhibitor lists.
    pub fn open_with_exhibitor(config: &ExhibitorConfig, scope: DcsScope) -> Result<KvDcs<Self>, DcsError> {
        Self::new("exhibitor", Servers::discovered(config), "", &config.session, scope)
    }

    fn new(
        section: &str,
        servers: Servers,
        chroot: &str,
        settings: &ZooKeeperSession,
        scope: DcsScope,
    ) -> Result<KvDcs<Self>, DcsError> {
        let tls = settings.use_ssl.then(|| Reloading::load(tls_options(settings))).transpose();
        let segments = chroot.split('/').chain(scope.base.split('/')).filter(|segment| !segment.is_empty());
        Ok(KvDcs::new(Self {
            base: segments.flat_map(|segment| ["/", segment]).collect(),
            local: LocalState::new(scope),
            settings: settings.clone(),
            servers,
            tls: tls.map_err(|reason| DcsError::refused(format!("{section}: {reason}")))?,
            main: Session::default(),
            lease: Session::default(),
            data_loss: Mutex::default(),
            member_names: Mutex::default(),
        }))
    }

    pub(super) fn path(&self, key: &str) -> String {
        format!("{}/{}", self.base, key.trim_end_matches('/'))
    }
}

impl KvBackend for ZooKeeper {
    const NAME: &'static str = "ZooKeeper";

    fn local(&self) -> &LocalState {
        &self.local
    }

    fn granted_ttl(&self) -> Option<Duration> {
        self.negotiated_timeout()
    }
}

/// As in Patroni, `verify` checks the certificate's chain and not its host name.
fn tls_options(settings: &ZooKeeperSession) -> ClientOptions {
    ClientOptions {
        verify: if settings.verify { Verify::Chain } else { Verify::None },
        ..ClientOptions::from_files(&settings.tls, settings.key_password.as_ref())
    }
}
