//! Reads a `postgresql.conf` with its included files, without a server.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::entries;
use crate::error::Error;
use crate::files::read_regular;

/// Ends a cycle of includes.
const MAX_FILES: usize = 256;

#[derive(Default)]
pub struct Conf {
    /// Also those that cannot be read.
    paths: Vec<PathBuf>,
    /// The file, name and value of each setting, in the order in which they apply.
    settings: Vec<(PathBuf, String, String)>,
}

impl Conf {
    pub fn read(path: &Path) -> Self {
        let mut conf = Self::default();
        conf.include(path);
        conf
    }

    fn include(&mut self, path: &Path) {
        if self.paths.len() >= MAX_FILES {
            return;
        }
        self.paths.push(path.to_owned());
        for (name, value) in read_regular(path).unwrap_or_default().lines().filter_map(setting) {
            let included = path.with_file_name("").join(&value);
            match name.as_str() {
                "include" | "include_if_exists" => self.include(&included),
                "include_dir" => {
                    let is_hidden =
                        |file: &Path| file.file_name().is_some_and(|name| name.as_encoded_bytes()[0] == b'.');
                    let is_read = |file: &&PathBuf| file.extension().is_some_and(|it| it == "conf") && !is_hidden(file);
                    entries(&included).iter().filter(is_read).for_each(|file| self.include(file));
                }
                _ => self.settings.push((path.to_owned(), name, value)),
            }
        }
    }

    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        self.paths.iter().map(PathBuf::as_path)
    }

    pub fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.settings.iter().filter(move |(_, found, _)| found == name).map(|(.., value)| value.as_str())
    }

    pub fn comment_out(&self, name: &str) -> Result<(), Error> {
        let edit = |path: &Path| {
            let (path, mut edited) = (path.canonicalize()?, Vec::new());
            // Comments may be in any encoding.
            for line in fs::read(&path)?.split_inclusive(|byte| *byte == b'\n') {
                if setting(&String::from_utf8_lossy(line)).is_some_and(|(found, _)| found == name) {
                    edited.extend(b"# Hidden from pg_dropcluster by `tamada init migrate`: ");
                }
                edited.extend(line);
            }
            tamada_os::file::replace(&path, edited, path.metadata()?.mode() & 0o777)
        };
        let mut files = self.settings.iter().filter(|(_, found, _)| found == name);
        files.try_for_each(|(path, ..)| edit(path).map_err(Error::io("write", path)))
    }
}

/// The name in lower case, and the value.
pub fn setting(line: &str) -> Option<(String, String)> {
    let line = line.trim_start();
    let (name, rest) = line.split_at(line.find(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c))?);
    let rest = rest.trim_start_matches([' ', '\t', '=']);
    let value = match rest.strip_prefix('\'') {
        Some(quoted) => unquoted(quoted),
        None => rest.split([' ', '\t', '#']).next()?.to_owned(),
    };
    (!name.is_empty()).then(|| (name.to_ascii_lowercase(), value))
}

fn unquoted(text: &str) -> String {
    let (mut characters, mut value) = (text.chars().peekable(), String::new());
    while let Some(c) = characters.next() {
        match c {
            '\\' => value.extend(characters.next()),
            '\'' if characters.next_if_eq(&'\'').is_none() => break,
            c => value.push(c),
        }
    }
    value
}
