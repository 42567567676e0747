//! What any client of a PostgreSQL server needs, whether or not the server runs on this host: the wire protocol,
//! connection strings, the syntax of `pg_hba.conf`, and the SQL that lets poolers look users up.

mod client;
mod conninfo;
pub mod dsn;
mod error;
pub mod hba;
mod keywords;
mod os_user;
mod password;
pub mod pooler;

pub use client::{CONNECT_TIMEOUT, Client, Host, Row, Rows, SslOptions, Target, connect_tcp, defaults, passfile};
pub use client::{Replication, ResultColumn, ResultSet, Session, TlsResponse, key_refused_by_libpq, request_tls};
pub use conninfo::{ConnInfo, ConnInfoError};
pub use error::{ClientError, INVALID_PASSWORD};
pub use os_user::os_user_name;
pub use password::{password_verifier, stored_password};
