//! Backup policies: what is backed up, where to, and when.

use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Epoch, Lin, PolicyId, Retention, ScheduleSpec, SetId, SiteId, SnapshotId};

/// A backup policy at one site, and the backup that its next job there builds on.
///
/// A policy with several sites has one such record for each. Their settings differ only in [`PolicySpec::site`].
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

    /// Returns whether this is the record of the policy's first site, whose ID also identifies the policy's schedule.
    pub fn is_primary(&self) -> bool {
        self.spec.copies.sites.first().is_none_or(|&first| first == self.spec.site)
    }
}

/// The settings of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicySpec {
    /// Unique in the cluster; at most 128 bytes.
    pub name: String,
    /// Where this record's backups go.
    pub site: SiteId,
    /// How many copies of each snapshot are made, and where.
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
}

impl PolicySpec {
    /// Returns a policy that backs up everything below `paths`, on demand and without limits.
    pub fn new(name: &str, site: SiteId, paths: &[&str]) -> Self {
        let paths = paths.iter().map(|&path| path.to_owned()).collect();
        let definition = SetDefinition { paths, ..SetDefinition::default() };
        Self { name: name.to_owned(), site, definition, ..Self::default() }
    }

    /// Returns all sites of the policy, the preferred one first.
    pub fn sites(&self) -> Vec<SiteId> {
        if self.copies.sites.is_empty() { vec![self.site] } else { self.copies.sites.clone() }
    }

    /// Replaces the sites of the policy, the preferred one first.
    pub fn set_sites(&mut self, sites: Vec<SiteId>) {
        self.site = sites.first().copied().unwrap_or(self.site);
        self.copies.sites = if sites.len() > 1 { sites } else { Vec::new() };
    }

    /// Returns the number of sites that must receive a copy of each snapshot.
    pub fn required_copies(&self) -> usize {
        self.copies.count.map_or_else(|| self.copies.sites.len().max(1), usize::from)
    }

    /// Returns those of the former paths that are no longer backed up, and whose backups will therefore expire.
    /// Retention does not distinguish backups by their paths.
    pub fn expiring_paths<'a>(&self, former: &'a [String]) -> Vec<&'a String> {
        let is_covered = |path: &str| self.definition.paths.iter().any(|root| Path::new(path).starts_with(root));
        former.iter().filter(|path| !is_covered(path) && self.retention != Retention::default()).collect()
    }
}

/// Where the copies of a snapshot go (docs/protocols.md#independent-copies).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copies {
    /// The sites to choose from, the preferred one first. Empty if [`PolicySpec::site`] is the only one.
    pub sites: Vec<SiteId>,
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
