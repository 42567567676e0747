//! Whether a backup can be restored. The listing, the checks, the expiry and every plan take the answer from here.

use tamada_model::Lineage;

use crate::{Backup, Catalog};

/// What the repository has of a backup. `pgbackrest info` lists it whatever has become of its files.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum BackupFiles {
    /// The listing has only the names of the backups, or is from release 0.4.0.
    #[default]
    NotRead,
    /// The repository did not say. The text quotes pgBackRest.
    Unknown(String),
    /// pgBackRest reads the manifest, and the backups that it refers to exist.
    Present,
    /// The backup with this label has no files. It is the backup itself, or one that it refers to.
    Missing(String),
    /// The text says why pgBackRest cannot use the manifest.
    BadManifest(String),
}

/// The texts name the backup and the cause.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Restorability {
    Yes,
    No(String),
    Unknown(String),
}

impl Restorability {
    pub fn is_no(&self) -> bool {
        matches!(self, Self::No(_))
    }

    pub fn problem(self) -> Option<String> {
        match self {
            Self::Yes => None,
            Self::No(why) | Self::Unknown(why) => Some(why),
        }
    }
}

impl Backup {
    /// The part of [`Catalog::restorability`] that needs no listing of the archive.
    pub fn restorability_of_files(&self) -> Restorability {
        let label = &self.label;
        let unknown = |why: &str| format!("it is unknown whether backup {label} can be restored: {why}");
        match &self.files {
            BackupFiles::Present => Restorability::Yes,
            BackupFiles::NotRead => Restorability::Unknown(unknown("its files were not read")),
            BackupFiles::Unknown(why) => Restorability::Unknown(unknown(why)),
            BackupFiles::Missing(missing) if missing == label => {
                Restorability::No(format!("the files of backup {label} are missing"))
            }
            BackupFiles::Missing(base) => {
                Restorability::No(format!("the files of backup {base}, which {label} needs, are missing"))
            }
            BackupFiles::BadManifest(why) => {
                Restorability::No(format!("the manifest of backup {label} cannot be read ({why})"))
            }
        }
    }
}

impl Catalog {
    /// A backup can be restored if pgBackRest reads its manifest, and the backups and the WAL that it needs exist. How
    /// far a replay then gets depends on the timeline, and is a matter of [`Self::cover`].
    pub fn restorability(&self, backup: &Backup) -> Restorability {
        let files = backup.restorability_of_files();
        if files != Restorability::Yes {
            return files;
        }
        let alone = Lineage::new([], backup.timeline);
        let has_wal = |lineage: &Lineage| self.stretches(lineage).iter().any(|stretch| stretch.includes(backup));
        // After a failover, only the next timeline may have the backup's last segment.
        let mut later = self.branches.iter().map(|branch| self.lineage(branch.timeline));
        match has_wal(&alone) || later.any(|lineage| backup.is_in(&lineage) && has_wal(&lineage)) {
            true => Restorability::Yes,
            false => Restorability::No(format!(
                "the archive lacks WAL that was written during backup {}, which began in segment {}",
                backup.label,
                alone.segment_name(self.segment_size, backup.start_lsn)
            )),
        }
    }

    /// Takes "unknown" for "yes". After the loss of all hosts there is no data that a failed restore could overwrite.
    #[must_use]
    pub fn assuming_present(mut self) -> Self {
        for backup in &mut self.backups {
            if matches!(backup.restorability_of_files(), Restorability::Unknown(_)) {
                backup.files = BackupFiles::Present;
            }
        }
        self
    }
}
