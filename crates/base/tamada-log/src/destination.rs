//! Writes log lines to standard error, to standard output, or to `patroni.log` in `log.dir` with size-based rotation.
//! `patroni.log.1` is the newest rotated file.
//!
//! A line that cannot be written to the file goes to standard error, because the log matters most when the disk is
//! full.

use std::ffi::OsString;
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tamada_model::LogConfig;

use super::LogError;

const FILE_NAME: &str = "patroni.log";

/// The configured destination.
pub enum Target {
    StandardError,
    StandardOutput,
    File(FileTarget),
}

pub struct FileTarget {
    path: PathBuf,
    mode: Option<u32>,
    /// The file is not rotated if this or `backups` is 0.
    size_max: u64,
    backups: u32,
}

impl Target {
    /// Whether the file could be opened for writing, or created.
    pub fn check(&self) -> Result<(), LogError> {
        let Self::File(FileTarget { path, .. }) = self else { return Ok(()) };
        // The `.` makes the call fail if the directory is a file.
        let existing = if path.exists() { path.clone() } else { path.with_file_name(".") };
        rustix::fs::access(&existing, rustix::fs::Access::WRITE_OK)
            .map_err(|error| LogError::File { path: path.clone(), source: error.into() })
    }

    pub fn of(config: &LogConfig) -> Self {
        match &config.dir {
            None => Self::StandardError,
            Some(dir) => Self::File(FileTarget {
                path: dir.join(FILE_NAME),
                mode: config.mode,
                size_max: config.file_size,
                backups: config.file_num,
            }),
        }
    }
}

/// An open destination.
pub enum Destination {
    StandardError,
    StandardOutput,
    File(LogFile),
}

impl Destination {
    pub fn open(target: Target) -> Result<Self, LogError> {
        match target {
            Target::StandardError => Ok(Self::StandardError),
            Target::StandardOutput => Ok(Self::StandardOutput),
            Target::File(target) => match LogFile::open(&target) {
                Ok((file, size)) => Ok(Self::File(LogFile { target, file, size })),
                Err(source) => Err(LogError::File { path: target.path, source }),
            },
        }
    }

    /// Uses one write per line, so that the lines of several processes do not interleave.
    pub fn write(&mut self, line: &str) {
        let written = match self {
            Self::StandardError => Err(()),
            Self::StandardOutput => io::stdout().write_all(line.as_bytes()).map_err(drop),
            Self::File(file) => file.write(line).map_err(drop),
        };
        if written.is_err() {
            // There is nowhere left to report a failure.
            let _ = io::stderr().write_all(line.as_bytes());
        }
    }
}

pub struct LogFile {
    target: FileTarget,
    file: File,
    size: u64,
}

impl LogFile {
    fn open(target: &FileTarget) -> io::Result<(File, u64)> {
        let file = OpenOptions::new().append(true).create(true).open(&target.path)?;
        if let Some(mode) = target.mode {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        let size = file.metadata()?.len();
        Ok((file, size))
    }

    fn write(&mut self, line: &str) -> io::Result<()> {
        if self.is_full_with(line) {
            // If rotation fails, the file keeps growing.
            let _ = self.rotate();
        }
        self.file.write_all(line.as_bytes())?;
        self.size += line.len() as u64;
        Ok(())
    }

    /// An empty file accepts a line of any length.
    fn is_full_with(&self, line: &str) -> bool {
        let FileTarget { size_max, backups, .. } = self.target;
        size_max > 0 && backups > 0 && self.size > 0 && self.size + line.len() as u64 >= size_max
    }

    /// If an earlier attempt failed after renaming the file, this only creates the new one.
    fn rotate(&mut self) -> io::Result<()> {
        let path = &self.target.path;
        if path.exists() {
            for number in (1..self.target.backups).rev() {
                move_if_there(&numbered(path, number), &numbered(path, number + 1))?;
            }
            std::fs::rename(path, numbered(path, 1))?;
        }
        (self.file, self.size) = Self::open(&self.target)?;
        Ok(())
    }
}

fn move_if_there(from: &Path, to: &Path) -> io::Result<()> {
    match std::fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(format!(".{number}"));
    name.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TempDir;

    fn open(folder: &TempDir, file_size: u64, file_num: u32, mode: Option<u32>) -> Destination {
        let dir = Some(folder.path().to_owned());
        let config = LogConfig { dir, file_size, file_num, mode, ..LogConfig::default() };
        Destination::open(Target::of(&config)).expect("the directory is writable")
    }

    #[test]
    fn a_full_file_is_rotated() {
        let folder = TempDir::new("rotate");
        let mut log = open(&folder, 10, 2, None);
        for line in ["one\n", "two\n", "three\n", "four\n", "longer than a whole file\n", "six\n"] {
            log.write(line);
        }
        assert_eq!(folder.names(), ["patroni.log", "patroni.log.1", "patroni.log.2"]);
        assert_eq!(folder.read("patroni.log"), "six\n");
        assert_eq!(folder.read("patroni.log.1"), "longer than a whole file\n");
        assert_eq!(folder.read("patroni.log.2"), "four\n");
    }

    #[test]
    fn an_existing_file_counts_towards_the_size() {
        let folder = TempDir::new("append");
        open(&folder, 10, 1, None).write("one\n");
        open(&folder, 10, 1, None).write("two\n");
        assert_eq!(folder.read("patroni.log"), "one\ntwo\n");
        open(&folder, 10, 1, None).write("three\n");
        assert_eq!(folder.read("patroni.log"), "three\n");
        assert_eq!(folder.names(), ["patroni.log", "patroni.log.1"]);
    }

    #[test]
    fn zero_size_or_count_disables_rotation() {
        for (size, number) in [(0, 4), (1, 0)] {
            let folder = TempDir::new("grow");
            let mut log = open(&folder, size, number, None);
            ["one\n", "two\n"].into_iter().for_each(|line| log.write(line));
            assert_eq!(folder.names(), ["patroni.log"], "{size} {number}");
        }
    }

    #[test]
    fn the_mode_is_as_configured_for_new_files_too() {
        let folder = TempDir::new("mode");
        let mut log = open(&folder, 5, 1, Some(0o640));
        ["one\n", "two\n"].into_iter().for_each(|line| log.write(line));
        for name in folder.names() {
            let mode = std::fs::metadata(folder.path().join(name)).expect("was listed").permissions().mode();
            assert_eq!(mode & 0o777, 0o640);
        }
    }

    #[test]
    fn a_missing_directory_is_reported_at_once() {
        let config = LogConfig { dir: Some("/nowhere/at/all".into()), ..LogConfig::default() };
        let error = Destination::open(Target::of(&config)).err().expect("there is no such folder");
        assert_eq!(
            error.to_string(),
            "log.dir: cannot write to /nowhere/at/all/patroni.log: No such file or directory (os error 2)"
        );
    }
}
