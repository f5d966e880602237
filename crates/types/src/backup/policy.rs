//! Backup policies: what is backed up, where to, and when.

use serde::{Deserialize, Serialize};

use crate::{Epoch, Lin, PolicyId, Retention, ScheduleSpec, SetId, SiteId, SnapshotId};

/// A backup policy and the backup that its next job builds on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The revision that created it.
    pub id: PolicyId,
    /// What the administrator declared.
    pub spec: PolicySpec,
    /// The backup set, which belongs to this policy alone.
    pub set: SetId,
    /// The last epoch that this policy committed at its site.
    pub base: Option<Epoch>,
    /// The snapshot of that epoch, pinned so that the next job can compare with it.
    pub base_snapshot: Option<SnapshotId>,
    /// The definition of the set at that epoch.
    pub base_definition: Option<SetDefinition>,
    /// Inodes in the set at that epoch, to detect a set that has shrunk.
    pub base_lins: u64,
    /// Extents that the base lacks, by file and offset; the next job retries them. Not sent to clients.
    pub base_unreadable: Vec<(Lin, u64)>,
    /// Whether a full backup has failed. The next job is then full too, since the base may be what it was to replace.
    pub needs_full: bool,
}

impl Policy {
    /// Returns a policy that has no backup yet.
    #[must_use]
    pub const fn new(id: PolicyId, set: SetId, spec: PolicySpec) -> Self {
        Self {
            id,
            spec,
            set,
            base: None,
            base_snapshot: None,
            base_definition: None,
            base_lins: 0,
            base_unreadable: Vec::new(),
            needs_full: false,
        }
    }
}

/// The settings of a policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicySpec {
    /// Unique in the cluster; at most 128 bytes.
    pub name: String,
    /// Where the backups go.
    pub site: SiteId,
    /// What is backed up.
    pub definition: SetDefinition,
    /// The upload rate of a job in bytes per second, summed over all nodes; `None` is unlimited.
    pub bandwidth_limit: Option<u64>,
    /// When backups start.
    pub schedule: ScheduleSpec,
    /// Which backups are kept. Periods are in the time zone of the schedule.
    pub retention: Retention,
}

impl PolicySpec {
    /// Returns a policy that backs up everything below `paths`, on demand and without limits.
    #[must_use]
    pub fn new(name: &str, site: SiteId, paths: &[&str]) -> Self {
        let paths = paths.iter().map(|&path| path.to_owned()).collect();
        let definition = SetDefinition { paths, ..SetDefinition::default() };
        let (schedule, retention) = (ScheduleSpec::default(), Retention::default());
        Self { name: name.to_owned(), site, definition, bandwidth_limit: None, schedule, retention }
    }
}

/// Selects the files of a backup set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetDefinition {
    /// The roots: absolute paths without `.` or `..`, resolved in each job's snapshot.
    pub paths: Vec<String>,
    /// Patterns in the syntax of gitignore(5), in order.
    pub excludes: Vec<String>,
    /// Excludes regular files of more than this many bytes.
    pub exclude_larger_than: Option<u64>,
    /// Excludes the contents of directories with a `CACHEDIR.TAG` (<https://bford.info/cachedir/>).
    pub exclude_caches: bool,
}
