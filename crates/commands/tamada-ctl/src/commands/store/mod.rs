//! `store`: administers the nodes of the embedded store. patronictl has no such commands.

mod members;
mod recover;
mod status;

pub use members::{add, promote, remove};
pub use recover::recover;
pub use status::status;
