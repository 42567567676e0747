//! The manifest's format, and the rules that both sides apply to files.
//!
//! After a header line, each entry is a line of JSON, the file's contents if it has any, and the CRC-32 of all entries
//! so far. Paths are relative to a data directory, and lead through its links.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use crc32fast::Hasher;

use crate::PgError;

const HEADER: &[u8] = b"tamada upgrade manifest 1\n";
const LINE_MAX: u64 = 16 * 1024;
pub(super) const BUFFER_BYTES: usize = 256 * 1024;
const PAGE_BYTES: usize = 8192;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Entry {
    Directory {
        path: String,
    },
    /// `path` is `pg_tblspc/OID/PG_18_…`, in the location to which the link `old` points.
    Tablespace {
        path: String,
        old: String,
    },
    Link {
        path: String,
        old: String,
        size: Size,
    },
    /// The first `size.used` bytes follow.
    File {
        path: String,
        size: Size,
    },
    End,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    pub total: u64,
    /// Without the pages of zeros at the end.
    pub used: u64,
}

impl Size {
    pub fn of(file: &File) -> io::Result<Self> {
        let total = file.metadata()?.len();
        let (mut used, mut page) = (total, [0; PAGE_BYTES]);
        while let Some(start) = used.checked_sub(PAGE_BYTES as u64) {
            file.read_exact_at(&mut page, start)?;
            if page != [0; PAGE_BYTES] {
                break;
            }
            used = start;
        }
        Ok(Self { total, used })
    }
}

/// A file such as `base/5/16384_vm.1`.
pub struct RelationFile<'p> {
    pub number: &'p str,
    /// Empty for the main fork.
    pub fork: &'p str,
    pub is_first_segment: bool,
}

impl<'p> RelationFile<'p> {
    pub fn parse(path: &'p str) -> Option<Self> {
        let name = path.rsplit('/').next()?;
        let stem = name.split('.').next()?;
        let (number, fork) = stem.split_once('_').unwrap_or((stem, ""));
        let is_relation =
            (path.starts_with("base/") || path.starts_with("pg_tblspc/")) && number.parse::<u32>().is_ok();
        is_relation.then_some(Self { number, fork, is_first_segment: stem == name })
    }

    /// The free space map or the visibility map, whose size may differ on a standby.
    pub fn is_map(&self) -> bool {
        matches!(self.fork, "fsm" | "vm")
    }
}

/// Whether a manifest may have this entry at the top of the data directory.
pub(super) fn is_transferred(name: &str) -> bool {
    crate::storage::is_cluster_data(name) || name == "pg_stat_tmp"
}

/// How this cluster's subdirectory of a tablespace location begins: `PG_18_`.
pub(super) fn tablespace_prefix(data_dir: &Path) -> Result<String, PgError> {
    let path = data_dir.join("PG_VERSION");
    Ok(format!("PG_{}_", fs::read_to_string(&path).map_err(PgError::file("reading", &path))?.trim()))
}

pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

fn truncated() -> io::Error {
    invalid("the manifest is incomplete")
}

/// The running checksum, with a buffer for the contents that pass through it.
struct Checksum(Hasher, Vec<u8>);

impl Checksum {
    fn new() -> Self {
        Self(Hasher::new(), vec![0; BUFFER_BYTES])
    }

    fn copy(&mut self, mut from: impl Read, mut to: impl Write, mut bytes: u64) -> io::Result<[u8; 4]> {
        while bytes > 0 {
            let part = &mut self.1[..bytes.min(BUFFER_BYTES as u64) as usize];
            let length = from.read(part)?;
            if length == 0 {
                return Err(truncated());
            }
            self.0.update(&part[..length]);
            to.write_all(&part[..length])?;
            bytes -= length as u64;
        }
        Ok(self.0.clone().finalize().to_be_bytes())
    }
}

pub struct Writer<W>(W, Checksum);

impl<W: Write> Writer<W> {
    pub fn new(mut output: W) -> io::Result<Self> {
        output.write_all(HEADER)?;
        Ok(Self(output, Checksum::new()))
    }

    /// `contents` is read only for an [`Entry::File`].
    pub fn add(&mut self, entry: &Entry, contents: impl Read) -> io::Result<()> {
        let (kind, path, old, size): (_, &str, &str, _) = match entry {
            Entry::Directory { path } => ("directory", path, "", Size::default()),
            Entry::Tablespace { path, old } => ("tablespace", path, old, Size::default()),
            Entry::Link { path, old, size } => ("link", path, old, *size),
            Entry::File { path, size } => ("file", path, "", *size),
            Entry::End => ("end", "", "", Size::default()),
        };
        let line = serde_json::to_string(&(kind, path, old, size.total, size.used))? + "\n";
        let length = line.len() as u64 + if matches!(entry, Entry::File { .. }) { size.used } else { 0 };
        let checksum = self.1.copy(line.as_bytes().chain(contents), &mut self.0, length)?;
        self.0.write_all(&checksum)
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.add(&Entry::End, io::empty())?;
        self.0.flush()
    }
}

pub struct Reader<R>(BufReader<R>, Checksum);

impl<R: Read> Reader<R> {
    pub fn new(input: R) -> io::Result<Self> {
        let mut reader = Self(BufReader::new(input), Checksum::new());
        match reader.line()? == HEADER {
            true => Ok(reader),
            false => Err(invalid("the manifest has an unknown format; do all members run the same Tamada?")),
        }
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.0).take(LINE_MAX).read_until(b'\n', &mut line)?;
        if line.ends_with(b"\n") { Ok(line) } else { Err(truncated()) }
    }

    /// After an [`Entry::File`], the caller reads its [`Self::contents`].
    pub fn entry(&mut self) -> io::Result<Entry> {
        let line = self.line()?;
        self.1.0.update(&line);
        let (kind, path, old, total, used): (String, String, String, u64, u64) = serde_json::from_slice(&line)?;
        let size = Size { total, used };
        let entry = match kind.as_str() {
            "file" if used <= total => return Ok(Entry::File { path, size }),
            "directory" => Entry::Directory { path },
            "tablespace" => Entry::Tablespace { path, old },
            "link" => Entry::Link { path, old, size },
            "end" => Entry::End,
            _ => return Err(invalid(format!("the manifest has an invalid entry for {path:?}"))),
        };
        self.contents(io::sink(), 0).map(|()| entry)
    }

    pub fn contents(&mut self, to: impl Write, bytes: u64) -> io::Result<()> {
        let (computed, mut stored) = (self.1.copy(&mut self.0, to, bytes)?, [0; 4]);
        self.0.read_exact(&mut stored).map_err(|_| truncated())?;
        if computed == stored { Ok(()) } else { Err(invalid("the checksum in the manifest does not match")) }
    }
}
