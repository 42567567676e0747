//! Reads a logical slot's files from the leader and installs them in a stopped standby.
//!
//! `pg_replslot/<slot>/state` is copied together with the slot's snapshot in `pg_logical/snapshots`, which lists the
//! transactions that were running at `restart_lsn`. Without the snapshot, decoding after a promotion would wait for
//! those transactions to end, and the consumer would never see what was committed meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use postgres_protocol::escape::escape_literal;
use tamada_model::{LogicalSlot, Lsn, PgMajor};
use tamada_pg_client::{Client, Row};

use crate::inspect::{control, wal_sample};
use crate::{PgError, wal};

pub(crate) struct SlotFiles {
    pub name: String,
    state: Vec<u8>,
    /// The snapshot's file name and content. `None` if decoding starts where the slot was created, and needs none.
    snapshot: Option<(String, Vec<u8>)>,
}

/// Reads the slots from a primary. A slot that does not match the configuration is skipped, and so is one that
/// PostgreSQL has to copy.
pub(crate) async fn read(
    client: &mut Client,
    slots: &[LogicalSlot],
    has_native_sync: bool,
) -> Result<Vec<SlotFiles>, PgError> {
    let names: Vec<String> = slots.iter().map(|slot| escape_literal(&slot.name)).collect();
    let is_ours = match (client.version.major() >= PgMajor::of(17), has_native_sync) {
        (true, true) => "NOT failover",
        (true, false) => "NOT synced",
        (false, _) => "true",
    };
    let sql = format!(
        "SELECT slot_name, database, plugin, encode(pg_read_binary_file('pg_replslot/' || slot_name || '/state'), 'hex') \
         FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT pg_is_in_recovery() AND {is_ours} AND slot_name IN ({})",
        names.join(", ")
    );
    let rows = client.query(&sql).await?.into_iter().flatten().collect::<Vec<Row>>();
    let mut copies = Vec::new();
    for row in rows.iter().filter(|row| matches_configuration(row, slots)) {
        let Some(state) = bytes(row.get(3)) else { continue };
        let snapshot = match restart_lsn(&state) {
            Some(restart_lsn) => snapshot(client, &row.text(0), restart_lsn).await?,
            None => None,
        };
        copies.push(SlotFiles { name: row.text(0), state, snapshot });
    }
    Ok(copies)
}

fn matches_configuration(row: &Row, slots: &[LogicalSlot]) -> bool {
    let (name, database, plugin) = (row.text(0), row.text(1), row.text(2));
    let wanted = slots.iter().find(|slot| slot.name == name);
    let fits = wanted.is_some_and(|wanted| wanted.database == database && wanted.plugin == plugin);
    if !fits {
        tracing::warn!(
            "Will not copy the logical slot \"{name}\" due to the configuration mismatch: it is for {plugin} in {database}"
        );
    }
    fits
}

/// Fails if the slot has advanced since its state was read. A checkpoint may then have removed the snapshot, and the
/// slot would be mistaken for one that needs none.
async fn snapshot(client: &mut Client, slot: &str, restart_lsn: Lsn) -> Result<Option<(String, Vec<u8>)>, PgError> {
    let file = format!("{}.snap", restart_lsn.to_string().replace('/', "-"));
    let path = escape_literal(&format!("pg_logical/snapshots/{file}"));
    let sql = format!("SELECT encode(pg_read_binary_file({path}, 0, (pg_stat_file({path}, true)).size, true), 'hex')");
    let content = client.query_row(&sql).await?;
    let sql = format!("SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = {}", escape_literal(slot));
    if client.query_row(&sql).await?.lsn(0) != Some(restart_lsn) {
        return Err(PgError::SlotMoved(slot.to_owned()));
    }
    Ok(bytes(content.get(0)).map(|content| (file, content)))
}

pub fn bytes(hex: Option<&str>) -> Option<Vec<u8>> {
    let digits = hex?.as_bytes();
    digits.chunks(2).map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok()).collect()
}

/// `restart_lsn` as saved in the state file; the value in the server's memory may be newer. In every release it follows
/// four 32-bit fields, the name, and four more such fields.
pub fn restart_lsn(state: &[u8]) -> Option<Lsn> {
    let lsn = state.get(96..104)?.try_into().ok().map(u64::from_ne_bytes)?;
    (lsn != 0).then(|| Lsn::new(lsn))
}

/// The server must be stopped. A slot is installed atomically: PostgreSQL removes `*.tmp` at startup.
pub(crate) fn install(data_dir: &Path, copy: &SlotFiles) -> io::Result<()> {
    if let Some((name, content)) = &copy.snapshot {
        let snapshots = data_dir.join("pg_logical/snapshots");
        let new = snapshots.join(format!("{name}.0.tmp"));
        write(&new, content)?;
        fs::rename(&new, snapshots.join(name))?;
        sync(&snapshots)?;
    }
    let slots = data_dir.join("pg_replslot");
    let (place, new) = (slots.join(&copy.name), slots.join(format!("{}.tmp", copy.name)));
    if new.exists() {
        fs::remove_dir_all(&new)?;
    }
    DirBuilder::new().mode(0o700).create(&new)?;
    write(&new.join("state"), &copy.state)?;
    sync(&new)?;
    if place.exists() {
        fs::rename(&place, slots.join(format!("{}.old.tmp", copy.name)))?;
    }
    fs::rename(&new, &place)?;
    sync(&slots)
}

/// Every slot that PostgreSQL may count at startup, including synchronized and temporary ones.
pub(crate) fn names(data_dir: &Path) -> io::Result<BTreeSet<String>> {
    let files = fs::read_dir(data_dir.join("pg_replslot"))?;
    let names = files.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.filter(|name| !name.as_ref().is_ok_and(|name| name.ends_with(".tmp"))).collect()
}

/// The saved `restart_lsn` of each slot that has one. The slot needs no older WAL.
pub(crate) fn positions(data_dir: &Path) -> io::Result<BTreeMap<String, Lsn>> {
    let mut positions = BTreeMap::new();
    for name in names(data_dir)? {
        let state = crate::wal::if_found(fs::read(data_dir.join("pg_replslot").join(&name).join("state")))?;
        positions.extend(state.as_deref().and_then(restart_lsn).map(|lsn| (name, lsn)));
    }
    Ok(positions)
}

fn write(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Whether `pg_wal` has every segment from this position to the last checkpoint's redo point, on any timeline. No later
/// segment is ever removed.
pub(crate) fn has_wal(data_dir: &Path, from: Lsn, segment_size: Option<u64>) -> bool {
    let size = segment_size.filter(|size| *size > 0);
    let (Some(size), Ok(names), Ok(redo)) = (size, wal::segments(data_dir), control::read_redo(data_dir)) else {
        return false;
    };
    let number = |lsn: Lsn| lsn.bytes() / size;
    let present: BTreeSet<_> = names.iter().filter_map(|name| wal_sample::start_of(name, size)).map(number).collect();
    (number(from)..=number(redo.max(from))).all(|segment| present.contains(&segment))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_text_is_decoded() {
        assert_eq!(bytes(Some("00ff10")), Some(vec![0, 255, 16]));
        assert_eq!((bytes(None), bytes(Some("0g"))), (None, None));
    }

    #[test]
    fn restart_lsn_is_read_from_the_state_file() {
        let mut state = vec![0; 200];
        assert_eq!(restart_lsn(&state), None);
        state[96..104].copy_from_slice(&0x152_D680_u64.to_ne_bytes());
        assert_eq!(restart_lsn(&state), Some(Lsn::new(0x152_D680)));
        assert_eq!(restart_lsn(&state[..100]), None);
    }
}
