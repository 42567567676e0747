//! Test helpers that several crates share: certificates, race-free ports and scripts, a name with several addresses,
//! member names, generated pages, skipping, waiting, and real DCS servers.

mod clock;
mod generated;
mod names;
mod pki;
mod pool;
mod ports;
mod pressure;
mod scripts;
pub mod servers;
mod skip;
mod wait;

pub use generated::{assert_generated, repository_file};
pub use names::odd_names;
pub use pki::Pki;
pub use pool::Pool;
pub use ports::free_port;
pub use pressure::{pressure, print_pressure_if_failing};
pub use scripts::write_script;
pub use skip::{majors, skip};
pub use wait::{poll_for, poll_for_async, timed_out, wait_until, wait_until_async};
