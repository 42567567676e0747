//! Reads a password from standard input without showing it.

use std::io;

use rustix::termios::{self, LocalModes, OptionalActions, Termios};

/// Turns the terminal's echo off until it is dropped. It does nothing when standard input is not a terminal.
pub struct HiddenInput(Option<Termios>);

impl HiddenInput {
    pub fn begin() -> io::Result<Self> {
        let Ok(saved) = termios::tcgetattr(io::stdin()) else { return Ok(Self(None)) };
        let mut hidden = saved.clone();
        hidden.local_modes.remove(LocalModes::ECHO);
        termios::tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
        Ok(Self(Some(saved)))
    }
}

impl Drop for HiddenInput {
    fn drop(&mut self) {
        if let Some(saved) = &self.0 {
            // This fails only when the terminal is gone.
            let _ = termios::tcsetattr(io::stdin(), OptionalActions::Now, saved);
        }
    }
}
