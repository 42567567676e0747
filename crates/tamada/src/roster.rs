//! Obeys the removals in the `roster` key. See `docs/operate/removing-a-member.md`.

pub mod removal;

use tamada_services::roster::{log_voter_hint, write};
