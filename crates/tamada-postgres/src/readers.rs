//! The readers of files and of other programs' output, with their writers, for the properties in `tamada-fuzz`.

pub use crate::configure::{auto_conf, files, last_good, validate};
pub use crate::copy::wal_filter::WalFilter;
pub use crate::inspect::trials::logged_options;
pub use crate::inspect::{
    control, history, recovery_log, replication_commands, timeline_fingerprint, wal_sample, waldump,
};
pub use crate::job::start_failure::fatal_message;
pub use crate::pgbackrest::{archive, info, manifest as backup_manifest, tail};
pub use crate::pgpass::{Server, lines as pgpass_lines};
pub use crate::process::{pid_file, tool_output};
pub use crate::setup::parse_version;
pub use crate::slots::{SlotRecord, slot_files};
pub use crate::storage::{fstab, ownership};
pub use crate::upgrade::manifest::format as upgrade_manifest;
pub use crate::upgrade::marker::Marker as UpgradeMarker;
pub use crate::wal::{expand as expand_command, missing_segment};
