//! A member's configuration for the unit tests.

use std::sync::Arc;

use tamada_config::{Environment, Layers};

const CONFIGURATION: &str = "{scope: main, name: a, etcd3: {host: '127.0.0.1:1'}, \
    restapi: {listen: '127.0.0.1:8008', connect_address: 'a:8008'}, \
    postgresql: {listen: '127.0.0.1:5432', connect_address: 'a:5432', data_dir: /nonexistent, \
    pgpass: /nonexistent.pgpass, \
    authentication: {superuser: {username: postgres}, replication: {username: replicator}}}}";

pub fn layers() -> Arc<Layers> {
    let environment = Environment::new([("PATRONI_CONFIGURATION".to_owned(), CONFIGURATION.to_owned())]);
    let local = tamada_config::load(None, environment).unwrap();
    let checked = tamada_config::check(&local, None).unwrap();
    Arc::new(Layers { local, dynamic: Default::default(), checked })
}
