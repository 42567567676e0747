//! An endpoint that serves etcd's v3 protocol from the embedded store. It knows nothing about PostgreSQL or about what
//! the keys mean.

mod auth;
mod connection;
mod endpoint;
mod errors;
mod grpc;
mod http1;
mod server;
mod translate;
mod txn_size;

pub use auth::Auth;
pub use connection::route;
pub use endpoint::{EndpointError, EtcdEndpoint, EtcdEndpointConfig};
pub use errors::INCONSISTENT;
pub use server::Server;
