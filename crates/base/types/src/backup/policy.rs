//! Backup policies: what is backed up, where to, and when.

use std::num::ParseIntError;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, JobId, Lin, PolicyId, Retention, Revision, ScheduleSpec, SetId, SiteId, SnapshotId, Timestamp};

/// A backup policy, and how far it has come at each of its sites.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// The revision that created it.
    pub id: PolicyId,
    /// What the administrator declared.
    pub spec: PolicySpec,
    /// The revision that last changed `spec`. An update must quote it.
    pub modified: Revision,
    /// One for each of [`PolicySpec::sites`], in that order.
    pub targets: Vec<Target>,
}

impl Policy {
    /// Returns a policy that the revision `id` has created, and that has no backup yet.
    pub fn new(id: PolicyId, spec: PolicySpec) -> Self {
        let targets = spec.sites.iter().map(|&site| Target::new(site, SetId(id.0))).collect();
        Self { id, spec, modified: Revision(id.0), targets }
    }

    /// Returns the target at a site.
    pub fn target(&self, site: SiteId) -> Option<&Target> {
        self.targets.iter().find(|target| target.site == site)
    }

    /// Returns the target at a site, to change it.
    pub fn target_mut(&mut self, site: SiteId) -> Option<&mut Target> {
        self.targets.iter_mut().find(|target| target.site == site)
    }

    /// Returns the policy as one of its sites sees it.
    pub fn at(&self, site: SiteId) -> Option<PolicyTarget> {
        let target = self.target(site)?.clone();
        Some(PolicyTarget { id: self.id, target, spec: self.spec.clone(), minimum: None, protected_after: None })
    }

    /// Returns the target with the newest backup; among equals, the preferred one.
    pub fn newest(&self) -> Option<&Target> {
        self.targets.iter().rev().max_by_key(|target| target.last_snapshot())
    }
}

/// The state of a policy at one site: the backup that its next job there builds on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    /// The site.
    pub site: SiteId,
    /// The backup set, which belongs to this policy alone.
    pub set: SetId,
    /// The last epoch that the policy committed at the site.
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
    /// A recovery also sets it for a continuous policy without a base, which the scheduler then backs up.
    pub needs_full: bool,
    /// The running job.
    pub open_job: Option<JobId>,
    /// Replaces `base_snapshot` once that has been deleted. Not sent to clients.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub released: Option<ReleasedBase>,
}

/// A base snapshot that was deleted to free its space (docs/protocols/protection-backups.md#base-snapshot).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleasedBase {
    /// The ID that it had.
    pub snapshot: SnapshotId,
    /// When it was taken.
    pub created: Timestamp,
    /// The set that the next backup starts, since it cannot tell which files were deleted.
    pub next_set: SetId,
}

impl Target {
    /// Returns a target that has no backup yet.
    pub fn new(site: SiteId, set: SetId) -> Self {
        Self { site, set, ..Self::default() }
    }

    /// Returns the ID of the last backup's snapshot, which may have been released.
    pub fn last_snapshot(&self) -> Option<SnapshotId> {
        self.base_snapshot.or(self.released.map(|released| released.snapshot))
    }

    /// Returns the set of the next backup, unless that is a full one.
    pub fn next_set(&self) -> SetId {
        self.released.map_or(self.set, |released| released.next_set)
    }
}

/// Identifies the target of a policy at a site. It is displayed as `POLICY-SITE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display)]
#[display("{policy}-{site}")]
pub struct TargetId {
    /// The policy.
    pub policy: PolicyId,
    /// The site.
    pub site: SiteId,
}

impl FromStr for TargetId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let (policy, site) = text.split_once('-').unwrap_or_default();
        Ok(Self { policy: policy.parse()?, site: site.parse()? })
    }
}

/// The part of a [`Policy`] that work at one site needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyTarget {
    /// The policy's ID.
    pub id: PolicyId,
    /// Its settings.
    pub spec: PolicySpec,
    /// Its state at the site.
    pub target: Target,
    /// The minimum retention that is in force, which may be a former one. Views fill it in.
    pub minimum: Option<Duration>,
    /// Backups that are dated after this time are within the minimum retention. Views fill it in.
    pub protected_after: Option<Timestamp>,
}

impl PolicyTarget {
    /// Returns the ID of the target.
    pub const fn target_id(&self) -> TargetId {
        TargetId { policy: self.id, site: self.target.site }
    }
}

/// The settings of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicySpec {
    /// Unique in the cluster; at most 128 bytes.
    pub name: String,
    /// The sites to choose from, the preferred one first.
    pub sites: Vec<SiteId>,
    /// How many copies of each snapshot are made, and how they must differ.
    pub copies: Copies,
    /// What is backed up.
    pub definition: SetDefinition,
    /// The upload rate of a job in bytes per second, summed over all nodes; `None` is unlimited.
    pub bandwidth_limit: Option<u64>,
    /// When backups start.
    pub schedule: ScheduleSpec,
    /// Which backups are kept. Periods are in the time zone of the schedule.
    pub retention: Retention,
    /// How often changes are sent to the site between backups; `None` sends none.
    pub continuous: Option<Duration>,
    /// How far before the newest backup those changes are kept; `None` is one day.
    pub keep_journal: Option<Duration>,
    /// How long after its last access backed-up data gives up its local replicas; `None` is never.
    pub tier_after: Option<Duration>,
    /// The percentage of the cluster's capacity in use above which backed-up data gives up its local replicas.
    pub tier_watermark: Option<u8>,
    /// The minimum retention: how long a backup can neither expire nor be deleted
    /// (docs/protocols/protection-backups.md#minimum-retention).
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub keep_within: Option<Duration>,
    /// The zstd level at which backups compress file data again; `None` uploads blocks as they are stored.
    #[serde(default, skip_serializing_if = "crate::encoding::is_default")]
    pub compression_level: Option<u8>,
}

impl PolicySpec {
    /// Returns whether the policy tiers its files.
    pub const fn tiers(&self) -> bool {
        self.tier_after.is_some() || self.tier_watermark.is_some()
    }

    /// Returns a policy that backs up everything below `paths`, on demand and without limits.
    pub fn new(name: &str, site: SiteId, paths: &[&str]) -> Self {
        let paths = paths.iter().map(|&path| path.to_owned()).collect();
        let definition = SetDefinition { paths, ..SetDefinition::default() };
        Self { name: name.to_owned(), sites: vec![site], definition, ..Self::default() }
    }

    /// Returns the number of sites that must receive a copy of each snapshot.
    pub fn required_copies(&self) -> usize {
        self.copies.count.map_or(self.sites.len(), usize::from)
    }

    /// Returns those of the former paths that are no longer backed up, and whose backups will therefore expire.
    /// Retention does not distinguish backups by their paths.
    pub fn expiring_paths<'a>(&self, former: &'a [String]) -> Vec<&'a String> {
        let is_covered = |path: &str| self.definition.paths.iter().any(|root| Path::new(path).starts_with(root));
        former.iter().filter(|path| !is_covered(path) && self.has_retention_rules()).collect()
    }

    /// Returns whether backups expire at all.
    pub fn has_retention_rules(&self) -> bool {
        self.retention != Retention::default() || self.keep_within.is_some()
    }
}

/// The requirements on the copies of a snapshot (docs/protocols/protection-backups.md#independent-copies).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    /// The number of copies; `None` is one at each site.
    pub count: Option<u8>,
    /// The labels in which the sites of the copies must differ from the cluster and from each other.
    pub distinct: Distinct,
}

impl Copies {
    /// Maximum number of sites per policy. Choosing among them takes exponential time in the worst case.
    pub const SITES_MAX: usize = 8;
}

/// A selection of the labels that sites and nodes have in common.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Distinct {
    /// The operator.
    pub organization: bool,
    /// The physical location.
    pub location: bool,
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
