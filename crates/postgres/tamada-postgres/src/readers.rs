//! The readers of files and of other programs' output, with their writers, for the properties in `tamada-fuzz`.

use std::collections::BTreeSet;

pub use crate::bootstrap_record::parse as bootstrap_record;
pub use crate::configure::{auto_conf, files, last_good, validate};
pub use crate::copy::wal_filter::WalFilter;
pub use crate::inspect::superusers::{filenode as pg_authid_filenode, in_heap as superusers};
pub use crate::inspect::trials::logged_options;
pub use crate::inspect::{control, history, recovery_log, replication_commands, timeline_fingerprint, wal_sample};
pub use crate::job::start_failure::{crash_message, fatal_message};
pub use crate::local_wal::waldump;
pub use crate::markers::process_group;
pub use crate::pgbackrest::backup_files::manifest_status;
pub use crate::pgbackrest::s3_error::summary as s3_error;
pub use crate::pgbackrest::{archive, info, manifest as backup_manifest, tail};
pub use crate::pgpass::{Server, lines as pgpass_lines};
pub use crate::process::{pid_file, tool_output};
pub use crate::recovered::parse as recovery_record;
pub use crate::setup::parse_version;
pub use crate::slots::{SlotRecord, slot_files};
pub use crate::storage::aside::Plan as SetAsidePlan;
pub use crate::storage::locations::Locations;
pub use crate::storage::{fstab, ownership};
pub use crate::upgrade::manifest::format as upgrade_manifest;
pub use crate::upgrade::marker::Marker as UpgradeMarker;
pub use crate::upgrade::notes::Notes as UpgradeNotes;
pub use crate::wal::{expand as expand_command, missing_segment};

/// The marker as it is saved again after it was read.
pub fn rewritten_layout(text: &str) -> Option<String> {
    crate::storage::Layout::parse(text, "/data".into()).map(|layout| layout.text())
}

pub fn start_problems(log: &str, memory: i64) -> Option<BTreeSet<String>> {
    crate::configure::trial::start_problems(log, Some(memory), None)
}
