//! Removes the WAL files that a later timeline has replaced, after a rewind.
//!
//! A timeline's first segment repeats its parent's WAL up to the fork. pg_rewind leaves two more files for that segment:
//! the local one with the abandoned WAL, and the source's `.partial`. PostgreSQL keeps all three for as long as one, and
//! every later rewind would copy them.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;

use tamada_model::{Lineage, Timeline};

use crate::inspect::data_dir::has_backup_label;
use crate::inspect::wal_sample::SegmentPosition;
use crate::{PgError, wal};

pub(super) fn remove(data_dir: &Path, history: &Lineage, segment_size: u64) -> Result<(), PgError> {
    // Without the label, pg_rewind has found nothing to do.
    if !has_backup_label(data_dir) {
        return Ok(());
    }
    let directory = data_dir.join("pg_wal");
    let present = wal::segments(data_dir).map_err(PgError::file("looking for WAL in", data_dir))?;
    for name in superseded(&present, history, segment_size) {
        let path = directory.join(&name);
        if wal::if_found(fs::remove_file(&path)).map_err(PgError::file("removing", &path))?.is_some() {
            tracing::info!("removed {}: a later timeline replaces it", path.display());
            // PostgreSQL removes a status file only together with its segment.
            for status in [wal::ready_file(data_dir, &name), wal::done_file(data_dir, &name)] {
                wal::if_found(fs::remove_file(&status)).map_err(PgError::file("removing", &status))?;
            }
        }
    }
    File::open(directory).and_then(|it| it.sync_all()).map_err(PgError::file("syncing pg_wal in", data_dir))
}

/// The names to remove. Not all of them exist.
fn superseded(present: &BTreeSet<String>, history: &Lineage, segment_size: u64) -> BTreeSet<String> {
    // A history may have thousands of timelines, of which few still have files.
    let with_files: BTreeSet<Timeline> = present.iter().filter_map(|name| wal::timeline_of(name)).collect();
    let ancestors: Vec<Timeline> =
        history.spans().map(|span| span.timeline).filter(|it| with_files.contains(it)).collect();
    let mut found = BTreeSet::new();
    for (parent, child) in history.spans().zip(history.spans().skip(1)) {
        let Some(segment) = SegmentPosition::at(child.start(), segment_size) else { continue };
        let name = |timeline| segment.file_name(timeline);
        if present.contains(&name(child.timeline)) {
            found.insert(name(parent.timeline) + ".partial");
            // If the parent began here too, a walsender reads the end of the timeline before from its file.
            let began_in = SegmentPosition::at(parent.start(), segment_size).map(|it| it.file_name(parent.timeline));
            found.extend(Some(name(parent.timeline)).filter(|name| began_in.as_ref() != Some(name)));
        } else {
            // PostgreSQL would fall back to these, and replay abandoned WAL. An archive may have the child's file.
            let names = ancestors.iter().filter(|it| **it < child.timeline).map(|it| name(*it));
            found.extend(names.filter(|name| present.contains(name)));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use tamada_model::Lsn;

    use super::*;

    const SIZE: u64 = 16 << 20;

    fn timeline(number: u32) -> Timeline {
        Timeline::new(number).unwrap()
    }

    fn within(segment: u32) -> Lsn {
        Lsn::new(u64::from(segment) * SIZE + 100)
    }

    fn name((number, segment): (u32, u32)) -> String {
        SegmentPosition::at(within(segment), SIZE).unwrap().file_name(timeline(number))
    }

    #[test]
    fn the_end_of_a_timeline_goes_whether_or_not_its_child_has_a_file() {
        let history = Lineage::new((1..5000).map(|number| (timeline(number), within(number)).into()), timeline(5000));
        let present = [(4998, 4997), (4998, 4998), (4999, 4998), (4999, 4999), (5000, 5000)].map(name).into();
        let found = superseded(&present, &history, SIZE);
        assert_eq!(&found & &present, [(4998, 4998), (4999, 4999)].map(name).into());
        assert!(found.contains(&(name((4998, 4998)) + ".partial")));
    }

    #[test]
    fn a_timeline_that_begins_and_ends_in_one_segment_keeps_it() {
        let forks = [(timeline(1), within(7)).into(), (timeline(2), Lsn::new(7 * SIZE + 900)).into()];
        let present = [(1, 6), (1, 7), (2, 7), (3, 7)].map(name).into();
        let found = superseded(&present, &Lineage::new(forks, timeline(3)), SIZE);
        assert_eq!(&found & &present, [name((1, 7))].into());
    }
}
