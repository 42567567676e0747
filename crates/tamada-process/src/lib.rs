//! Processes and threads on this host: runs a program or a file operation so that the wait for it ends, and reads what
//! other processes do from `/proc`.

pub mod activity;
pub mod child;
pub mod disk;
pub mod file_limit;
pub mod foreign_variables;
pub mod group;
pub mod installed;
pub mod pasteable;
mod secrets;
pub mod shell;
pub mod shell_words;
pub mod table;
pub mod watched;
