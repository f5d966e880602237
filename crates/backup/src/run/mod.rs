//! One run of a backup policy.
//!
//! A job is a state machine in the replicated state (crate `namespace`); this crate performs its I/O. The runner on
//! each node starts a [`coordinator`] for the jobs assigned to it, and a [`worker`] for every job.
//!
//! 1. **Start.** One Raft operation picks the coordinator, issues its fencing token, takes the snapshot, and finds the
//!    base: the last backup that the policy committed to the site.
//! 2. **Plan** ([`crate::plan`]). The change index yields the inodes that may differ, which are grouped into work units.
//! 3. **Pack** ([`worker`]). Workers pull units ([`crate::rpc`]), pack them into encrypted objects, and upload those.
//! 4. **Coalesce** ([`coordinator`]). The coordinator merges the objects' metadata into the backup's sorted runs.
//! 5. **Commit** (`coordinator/commit.rs`). The commit is prepared in Raft, then written once to the site.

pub(crate) mod bandwidth;
pub(crate) mod coordinator;
pub(crate) mod dedup;
pub(crate) mod worker;

use control::StateError;
use types::{Job, PolicyTarget, Site};

use crate::BackupContext;

/// Reads the records that a job refers to.
pub(crate) async fn policy_and_site(context: &BackupContext, job: &Job) -> Result<(PolicyTarget, Site), StateError> {
    let target = job.target();
    let site = job.site;
    context.state.read_local(move |view| Ok::<_, StateError>((view.policy_target(target)?, view.site(site)?))).await
}
