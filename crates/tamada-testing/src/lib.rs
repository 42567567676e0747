//! Test helpers that several crates share: certificates, race-free ports and scripts, a name with several addresses,
//! member names, and skipping.

mod names;
mod pki;
mod pool;
mod ports;
mod scripts;
mod skip;

pub use names::odd_names;
pub use pki::Pki;
pub use pool::Pool;
pub use ports::free_port;
pub use scripts::write_script;
pub use skip::skip;
