//! Test helpers that several crates share: certificates, race-free ports and scripts, a name with several addresses,
//! and skipping.

mod pki;
mod pool;
mod ports;
mod scripts;
mod skip;

pub use pki::Pki;
pub use pool::Pool;
pub use ports::free_port;
pub use scripts::write_script;
pub use skip::skip;
