//! A major upgrade of the whole cluster: the `upgrade` key, and the requests, jobs and facts that belong to it.
//! `docs/design/operations.md` describes the protocol.

use std::collections::BTreeMap;
use std::ops::Not;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::formats::spellings::{millis, utc_text};
use crate::formats::{or_absent, valid_entries, valid_items};
use crate::named::named_enum;
use crate::{Lsn, MemberName, PgMajor, SystemId, Wall};

/// The `upgrade` key: the cluster's latest upgrade or check. It is changed only by compare-and-swap, and never deleted.
/// The members write their reports into it, so a change of phase is conditional on the reports that led to it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Upgrade {
    #[serde(flatten)]
    pub plan: UpgradePlan,
    pub phase: UpgradePhase,
    /// When the phase began, by the clock of the member that wrote it. For display only.
    #[serde(default, serialize_with = "utc_text", deserialize_with = "or_absent")]
    pub since: Wall,
    /// When `stopping` and `finishing` began. See [`Self::pause`].
    #[serde(
        default,
        serialize_with = "utc_text",
        deserialize_with = "or_absent",
        skip_serializing_if = "Option::is_none"
    )]
    pub paused_at: Option<Wall>,
    #[serde(
        default,
        serialize_with = "utc_text",
        deserialize_with = "or_absent",
        skip_serializing_if = "Option::is_none"
    )]
    pub resumed_at: Option<Wall>,
    /// The member that runs `pg_upgrade`: the leader at the time of the request. A rollback records the last primary.
    pub leader: MemberName,
    /// The members that take part, including the leader: those that had a member key at the time of the request.
    pub members: BTreeMap<MemberName, UpgradeReport>,
    /// The standby that stays stopped with its old data, as the way back. See [`Self::held_reserve`].
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub reserve: Option<MemberName>,
    pub old_system_id: SystemId,
    /// Known from `linking` on.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub new_system_id: Option<SystemId>,
    /// The old primary's shutdown checkpoint. Known from `upgrading` on.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<Lsn>,
    /// Why an agent aborted the upgrade or gave up a rollback. Releases 0.4.0 to 0.6.0 also repeat a failed
    /// follow-up here.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The system IDs that earlier upgrades and rollbacks have left behind.
    #[serde(default, deserialize_with = "valid_items")]
    pub retired: Vec<SystemId>,
    /// What this upgrade or an earlier one has left to do. The primary repeats it while no phase is active.
    #[serde(default, deserialize_with = "valid_entries", skip_serializing_if = "BTreeMap::is_empty")]
    pub follow_ups: FollowUps,
}

/// For each follow-up that is not done, a sentence about what is left; empty until it has been tried.
pub type FollowUps = BTreeMap<FollowUp, String>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FollowUp {
    /// The agent analyzes the relations.
    Statistics,
    /// The agent updates the extensions, because the operator has asked for that.
    ExtensionUpdates,
    /// The operator has not asked, and extensions have a newer version.
    OldExtensions,
    /// The operator cures what `pg_upgrade` has warned of.
    Rebuilds,
}

impl FollowUp {
    pub const ALL: [Self; 4] = [Self::Statistics, Self::ExtensionUpdates, Self::OldExtensions, Self::Rebuilds];

    /// Its name in the key.
    pub fn name(self) -> &'static str {
        match self {
            Self::Statistics => "statistics",
            Self::ExtensionUpdates => "extension_updates",
            Self::OldExtensions => "old_extensions",
            Self::Rebuilds => "rebuilds",
        }
    }

    pub fn text(self) -> &'static str {
        match self {
            Self::Statistics => "the gathering of statistics",
            Self::ExtensionUpdates => "the update of the extensions",
            Self::OldExtensions => "the search for outdated extensions",
            Self::Rebuilds => "the search for objects to rebuild",
        }
    }
}

/// What the operator has asked for. It never changes during an upgrade.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct UpgradePlan {
    /// Counts the cluster's upgrades and checks from 1.
    pub id: u64,
    pub from: PgMajor,
    pub to: PgMajor,
    #[serde(flatten)]
    pub options: UpgradeOptions,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeOptions {
    /// End after `checking`, and leave nothing behind.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Not::not")]
    pub check_only: bool,
    /// The same members have just passed a check, so its trials are not repeated.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Not::not")]
    pub after_check: bool,
    /// Accept the loss of logical slots that `pg_upgrade` does not carry over.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Not::not")]
    pub drop_logical_slots: bool,
    /// Run `ALTER EXTENSION … UPDATE` in `finishing`.
    #[serde(deserialize_with = "or_absent", skip_serializing_if = "Not::not")]
    pub update_extensions: bool,
}

impl Upgrade {
    /// The reserve, from the commit until the upgrade is finalized or rolled back. Its PostgreSQL is stopped on
    /// purpose, and its slot retains WAL.
    pub fn held_reserve(&self) -> Option<&MemberName> {
        self.reserve.as_ref().filter(|_| self.phase.is_committed() && self.phase != UpgradePhase::Finalized)
    }

    /// How long writes were paused, roughly.
    pub fn pause(&self) -> Option<Duration> {
        Duration::try_from_secs_f64(self.resumed_at?.seconds_from(self.paused_at?)).ok()
    }

    /// `None` for a member that takes no part.
    pub fn step_of(&self, member: &MemberName) -> Option<UpgradeStep> {
        self.members.get(member).map(|report| report.step)
    }

    /// The system ID that this upgrade has left behind: the old one, or after a rollback the new one.
    pub fn replaced_system_id(&self) -> Option<SystemId> {
        match self.phase {
            UpgradePhase::RollingBack | UpgradePhase::RolledBack => self.new_system_id,
            phase => phase.is_committed().then_some(self.old_system_id),
        }
    }
}

named_enum! {
    /// The phases of an upgrade, in order.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum UpgradePhase {
        /// Every member runs [`UpgradeTask::Check`]. The cluster works as usual. A failed check leads to `Aborted`, after
        /// all members have reported.
        Checking = "checking",
        /// The end of a successful check with `check_only`.
        Checked = "checked",
        /// The primary stops, and keeps the leader lock.
        Stopping = "stopping",
        /// The leader runs `pg_upgrade`. Meanwhile the standbys replay the shutdown checkpoint, and stop.
        Upgrading = "upgrading",
        /// The standbys build their new directories. Only in this phase does the leader serve the manifest.
        Linking = "linking",
        /// The point of no return. The members exchange their directories, and the lock holder resets the other keys.
        Committed = "committed",
        /// The ordinary rules start the members. The phase ends when the lock holder is a primary and the linked standbys
        /// stream from it.
        Starting = "starting",
        /// The cluster works as usual, and its primary runs [`UpgradeTask::Finish`].
        Finishing = "finishing",
        /// The reserve and the old directories remain until the operator finalizes or rolls back.
        Completed = "completed",
        /// The reserve joins the others, and each member removes its old directory.
        Finalized = "finalized",
        /// Each member undoes its part, and the ordinary rules start the old version.
        Aborted = "aborted",
        /// The members stop for a rollback. If the reserve is lost meanwhile, the phase is `Completed` again.
        StoppingForRollback = "stopping for rollback",
        /// The reserve takes the lock, and resets the other keys. If it does not, the phase is `Committed` again.
        RollingBack = "rolling back",
        /// The ordinary rules promote the reserve's old data. The other members then clone it.
        RolledBack = "rolled back",
    }
}

impl UpgradePhase {
    /// Whether the agents will move on to another phase by themselves.
    pub fn is_active(self) -> bool {
        !matches!(self, Self::Checked | Self::Completed | Self::Finalized | Self::Aborted | Self::RolledBack)
    }

    /// Whether the upgrade is in progress, or waits to be finalized.
    pub fn is_unfinished(self) -> bool {
        self.is_active() || self == Self::Completed
    }

    /// Whether the cluster is without a primary on purpose.
    pub fn interrupts_writes(self) -> bool {
        self.is_active() && !matches!(self, Self::Checking | Self::Finishing)
    }

    pub fn can_be_aborted(self) -> bool {
        matches!(self, Self::Checking | Self::Stopping | Self::Upgrading | Self::Linking)
    }

    /// Whether the new version's data is the cluster's.
    pub fn is_committed(self) -> bool {
        matches!(
            self,
            Self::Committed
                | Self::Starting
                | Self::Finishing
                | Self::Completed
                | Self::Finalized
                | Self::StoppingForRollback
        )
    }
}

/// What one member has reported.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct UpgradeReport {
    pub step: UpgradeStep,
    /// Why the member cannot reach the next step. After `checking`, it means that this standby will be cloned.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(flatten)]
    pub check: UpgradeCheck,
    /// It has stopped PostgreSQL for the rollback.
    #[serde(default, deserialize_with = "or_absent", skip_serializing_if = "Not::not")]
    pub stopped_for_rollback: bool,
}

named_enum! {
    /// The last step that a member has completed.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
    pub enum UpgradeStep {
        #[default]
        Pending = "pending",
        Checked = "checked",
        /// It has stopped exactly at the primary's shutdown checkpoint.
        Stopped = "stopped",
        /// Its new directory is complete: by `pg_upgrade` on the leader, from the manifest on a standby.
        Linked = "linked",
    }
}

/// The findings of a task that has succeeded.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeCheck {
    /// From the leader's check: how long `pg_upgrade` is expected to take.
    #[serde(rename = "estimate_ms", with = "millis::optional", skip_serializing_if = "Option::is_none")]
    pub estimate: Option<Duration>,
    /// A few sentences for the operator, such as the extensions that can be updated. They are stored in the DCS.
    #[serde(deserialize_with = "valid_items", skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// From [`UpgradeTask::Finish`], for [`Upgrade::follow_ups`].
    #[serde(skip)]
    pub follow_ups: FollowUps,
}

/// The body of `POST /tamada/upgrade`, which needs REST authentication (403 without). The response is the new key, or
/// a sentence with 400 (syntax), 409 (refused) or 503 (DCS). `GET` returns the key as last read, or 404.
///
/// `id` names the upgrade that the operator has seen. Repeating a request that has taken effect changes nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeRequest {
    /// `{"action": "start", "to": 18}`, sent to the leader. Optional: the flags `check_only`, `drop_logical_slots`,
    /// `update_extensions`, `after_check`, `without_backup` and `dry_run`; and `reserve`, a member's name or `false`.
    Start(UpgradeStart),
    /// `{"action": "abort", "id": 1}`, sent to any member before the commit. After the loss of the reserve, a member
    /// whose `data` is still the new version's also accepts it for a rollback.
    Abort { id: u64, data: Option<SystemId> },
    /// `{"action": "rollback", "id": 1}`, sent to any member while there is a reserve.
    Rollback { id: u64 },
    /// `{"action": "finalize", "id": 1}`, sent to any member in `completed`.
    Finalize { id: u64 },
    /// `{"action": "update_extensions", "id": 1}`, sent to any member while no phase is active.
    UpdateExtensions { id: u64 },
    /// `{"action": "keep_extensions", "id": 1}` withdraws the updates that have not succeeded yet.
    KeepExtensions { id: u64 },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UpgradeStart {
    /// The member that received the request, and the version of its data.
    pub member: MemberName,
    pub from: PgMajor,
    pub to: PgMajor,
    pub options: UpgradeOptions,
    pub reserve: ReserveChoice,
    /// There is no recent backup, and the request lacks `without_backup`.
    pub needs_reserve: bool,
    /// Only return the key that would be written.
    pub dry_run: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ReserveChoice {
    /// The standby that is needed least, if the cluster can spare one.
    Automatic,
    Member(MemberName),
    None,
}

/// This member's marker file, as [`crate::PostgresFacts::upgrade`]. It lies outside the data directory, is replaced
/// durably, and is reported whatever state the data directory is in. The first probe after a job or task shows what
/// that has left.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LocalUpgrade {
    /// [`UpgradePlan::id`]
    pub id: u64,
    pub stage: UpgradeStage,
    /// The new directory's system ID, from `Built` on.
    pub new_system_id: Option<SystemId>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UpgradeStage {
    /// Written before a check creates anything. The data directory is untouched, and may be in use.
    Preparing,
    /// Written before `pg_upgrade` or the linking begins. The probe does not report the servers that `pg_upgrade`
    /// starts: the process is absent, and the role stays as it is.
    Building,
    /// The new directory is complete and synced, and has never been started.
    Built,
    /// Written before the first change of an exchange. The data directory may be missing.
    Exchanging,
    /// The data directory is the new one, and the old one lies beside it.
    Exchanged,
}

impl UpgradeStage {
    /// Whether every job that would start PostgreSQL must refuse.
    pub fn forbids_start(self) -> bool {
        matches!(self, Self::Building | Self::Built | Self::Exchanging)
    }
}

/// The steps that need PostgreSQL stopped, as [`crate::Job::Upgrade`]. Each ends with `Done`, `Failed` or `Cancelled`,
/// leaves PostgreSQL stopped, fails instead of hanging, and may be killed at any point.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeJob {
    /// On the leader, after its check and a clean stop, possibly by an earlier agent process: `Building`,
    /// `pg_upgrade --link` into the directory that the check left, the manifest, `Built`. The
    /// result must be able to start as a hot standby. It is never repeated: `Undo` follows a failure.
    Run { plan: UpgradePlan },
    /// On a standby that has stopped at the shutdown checkpoint: `Building`, the new directory from the leader's
    /// manifest, `Built`. The old directory stays usable. A repetition starts
    /// afresh. `api_url` is the leader's, as in its member key. `Deferred` asks for another attempt.
    Link { plan: UpgradePlan, api_url: String, new_system_id: SystemId },
    /// From `Built` or `Exchanging`: disable the old `pg_control`, move the configuration files, exchange the
    /// directories, `Exchanged`. Whatever the agent has cached about the old data is dropped.
    Exchange,
    /// From `Building` or `Built`: end any process that `pg_upgrade` has left, restore `pg_control`, and remove the new
    /// directory, and the marker last. It refuses once an exchange has begun.
    Undo,
}

impl UpgradeJob {
    pub fn text(&self) -> String {
        match self {
            Self::Run { plan } => format!("pg_upgrade to version {}", plan.to),
            Self::Link { plan, .. } => format!("linking of the data for version {}", plan.to),
            Self::Exchange => "exchange of the data directories".into(),
            Self::Undo => "undoing of the upgrade".into(),
        }
    }
}

/// The steps that may take long while PostgreSQL serves clients. They are not jobs: the HA cycle and its jobs go on
/// meanwhile, so a task changes neither the member's state nor what the probe does. At most one runs at a time, and
/// never together with an [`UpgradeJob`]. Each can be cancelled and repeated, and fails instead of hanging.
///
/// `Postgres::run_upgrade_task(&self, &UpgradeTask, &JobHandle) -> Result<UpgradeCheck, PgError>` runs them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UpgradeTask {
    /// Checks this member's programs, libraries, parameters, directories, space and archiving; any obstacle is an
    /// error. The leader also runs `pg_upgrade` on a copy of the schema. Unless the plan is
    /// `check_only`, the leader leaves a fresh directory for [`UpgradeJob::Run`], and every member ends with a
    /// `CHECKPOINT`. The marker is absent or `Preparing`, before and afterwards.
    Check { plan: UpgradePlan, is_leader: bool },
    /// On the upgraded primary, which may be a former standby: the first attempt at each [`FollowUp`].
    Finish { plan: UpgradePlan },
    /// Removes what lies beside the data directory, and the marker last: from `Preparing` what a check has left, from
    /// `Exchanged` the old directory.
    Clean,
}

impl UpgradeTask {
    pub fn text(&self) -> String {
        match self {
            Self::Check { plan, .. } => format!("check of the upgrade to version {}", plan.to),
            Self::Finish { .. } => "gathering of statistics after the upgrade".into(),
            Self::Clean => "removal of the upgrade's directories".into(),
        }
    }
}
