//! Test helpers that several crates share: certificates, race-free ports and scripts, a name with several addresses,
//! member names, generated pages, skipping, and real DCS servers.

mod clock;
mod generated;
mod names;
mod pki;
mod pool;
mod ports;
mod scripts;
pub mod servers;
mod skip;

pub use generated::{assert_generated, repository_file};
pub use names::odd_names;
pub use pki::Pki;
pub use pool::Pool;
pub use ports::free_port;
pub use scripts::write_script;
pub use skip::{majors, skip};
