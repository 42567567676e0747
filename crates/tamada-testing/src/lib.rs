//! What the tests of several crates need, where the obvious way fails now and then.

mod pki;
mod ports;
mod scripts;

pub use pki::Pki;
pub use ports::free_port;
pub use scripts::write_script;
