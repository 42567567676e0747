//! Routes client connections to the primary or to a replica.

pub mod proxy;
