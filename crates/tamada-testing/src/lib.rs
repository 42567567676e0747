//! Test helpers that several crates share: certificates, and race-free ports and scripts.

mod pki;
mod ports;
mod scripts;

pub use pki::Pki;
pub use ports::free_port;
pub use scripts::write_script;
