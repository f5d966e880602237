//! Backs up a set of files and directories to a repository, using workers on all nodes.
//!
//! A job is a state machine in the replicated state (crate `namespace`); this crate performs its I/O. The [`Runner`] on
//! each node starts a [`coordinator`] for the jobs assigned to it, and a [`worker`] for every job.
//!
//! 1. **Start.** One Raft operation picks the coordinator, issues its fencing token, takes the snapshot, and finds the
//!    base: the last backup that the policy committed to the site.
//! 2. **Plan** ([`plan`]). The change index yields the inodes that may differ, which are grouped into work units.
//! 3. **Pack** ([`worker`]). Workers pull units ([`rpc`]), pack them into encrypted objects, and upload those.
//! 4. **Coalesce** ([`coordinator`]). The coordinator merges the objects' metadata into the backup's sorted runs.
//! 5. **Commit** (`coordinator/commit.rs`). The commit is prepared in Raft, then written once to the site.
//!
//! [`prune`] expires backups and reclaims their space. [`verify`] finds and heals damage. Both run as [`jobs`].
//! [`continuous`] uploads the changes between backups, and [`exposure`] measures those that have not reached a site.
//! [`tier`] lets blocks give up their replicas once a repository has them.

mod bandwidth;
mod catalog;
mod configuration;
mod context;
mod continuous;
mod exposure;
#[cfg(test)]
mod fixture;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod jobs;
mod metrics;
mod options;
mod prune;
mod run;
mod runner;
mod site_access;
mod storage_system;
pub mod tier;
pub mod verify;

pub use catalog::CatalogService;
pub use configuration::{Configuration, SavedQuota, SavedRecord};
pub use context::{BackupContext, BlockReadError, BlockSource, Keys, Peers, Sites};
pub use exclude::{ExcludeError, validate as validate_excludes};
pub use exposure::exposures;
pub use run::coordinator::{Dispatcher, Dispatchers};

pub use metrics::BackupMetrics;
pub use options::Options;
pub use prune::{Decision, Edit, Maintainer, MaintenanceError, Pruned, Reason, RebuildEvent};
pub use run::plan::{Item, PlanError, PlanTotals, SpoolPosition, SpoolReader, Unit, UnitName, UnitOptions, UnitSpool};
pub use run::rpc::{
    PeerError, PullRequest, PullResponse, Report, Reservation, Work, WorkClient, WorkService, WorkerId,
};
pub use runner::Runner;
