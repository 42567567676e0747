//! Archives and keeps WAL where PostgreSQL's own archiver does not: before it would be lost, and while no server runs.

pub(crate) mod kept_wal;
pub(crate) mod old_wal;
