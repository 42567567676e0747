//! Reads the names of the superusers from the file of `pg_authid`, for data to which the agent cannot log in yet.
//!
//! The result is a list of names to try: it includes dead row versions, and lacks changes that are only in the WAL.

use std::fs;
use std::path::Path;

const PG_AUTHID: u32 = 1260;
/// The bootstrap superuser comes first, so the others are rarely needed.
const MAX_NAMES: usize = 16;

// Offsets in `PageHeaderData`, `HeapTupleHeaderData` and `FormData_pg_authid`.
const PD_LOWER: usize = 12;
const PD_PAGESIZE_VERSION: usize = 18;
const PD_LINP: usize = 24;
const T_HOFF: usize = 22;
const ROLNAME: usize = 4;
const ROLSUPER: usize = 68;
const ROLCANLOGIN: usize = 72;
const LP_NORMAL: u32 = 1;

/// The superusers that may log in, oldest first. Empty if the files cannot be read.
pub(crate) fn read(data_dir: &Path) -> Vec<String> {
    let global = data_dir.join("global");
    let map = fs::read(global.join("pg_filenode.map")).unwrap_or_default();
    in_heap(&fs::read(global.join(filenode(&map).unwrap_or(PG_AUTHID).to_string())).unwrap_or_default())
}

pub fn in_heap(heap: &[u8]) -> Vec<String> {
    let page_size = usize::from(u16_at(heap, PD_PAGESIZE_VERSION).unwrap_or_default() & 0xFF00).max(1024);
    let mut found: Vec<_> = heap.chunks(page_size).flat_map(rows).filter_map(superuser).collect();
    found.sort();
    found.dedup();
    found.into_iter().map(|(_, name)| name).take(MAX_NAMES).collect()
}

/// The map is a magic number, a count, and pairs of an OID and its file. `VACUUM FULL` changes the file.
pub fn filenode(map: &[u8]) -> Option<u32> {
    let mut pairs = map.chunks_exact(8).skip(1).take(u32_at(map, 4)? as usize);
    u32_at(pairs.find(|pair| u32_at(pair, 0) == Some(PG_AUTHID))?, 4)
}

/// The columns of each row version in a page.
fn rows(page: &[u8]) -> impl Iterator<Item = &[u8]> {
    let end = usize::from(u16_at(page, PD_LOWER).unwrap_or_default());
    page.get(PD_LINP..end).unwrap_or_default().chunks_exact(4).filter_map(move |pointer| {
        let pointer = u32_at(pointer, 0).filter(|pointer| (pointer >> 15) & 3 == LP_NORMAL)?;
        let tuple = page.get((pointer & 0x7FFF) as usize..)?;
        tuple.get(usize::from(*tuple.get(T_HOFF)?)..)
    })
}

fn superuser(row: &[u8]) -> Option<(u32, String)> {
    let name = row.get(ROLNAME..ROLSUPER)?.split(|byte| *byte == 0).next()?;
    let is_usable = row.get(ROLSUPER) == Some(&1) && row.get(ROLCANLOGIN) == Some(&1);
    u32_at(row, 0).zip(String::from_utf8(name.to_vec()).ok()).filter(|_| is_usable)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    bytes.get(at..)?.first_chunk().copied().map(u16::from_ne_bytes)
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..)?.first_chunk().copied().map(u32::from_ne_bytes)
}
