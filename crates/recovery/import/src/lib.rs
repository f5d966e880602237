//! Restores from a repository into the cluster, as a job on all nodes: one path, or everything after a disaster
//! (docs/protocols/protection-repository.md#repository-owner).
//!
//! A restore is a [shared job](control::job::shared), and has no coordinator. Each of its stages consists of work units, which
//! nodes claim by updating its value ([`job`]). Every unit can be repeated, so any node takes over from one that is lost.
//!
//! 1. **Prepare** and **adopt** ([`prepare`]). Check the [`space`], take over the repository, choose the newest backup of each policy, and reserve their LINs.
//! 2. **Copy**, for each backup, newest first. Every node computes the same [`plan`] and runs a share of it ([`copy`]).
//! 3. **Snapshot**, after each backup. It becomes the base of the policy's next backup.
//! 4. **Configure** ([`configure`]). Add the site, policies, schedules, quotas and exports.
//! 5. **Recall** ([`recall`]), only in an instant recovery (docs/protocols/protection-backups.md#instant-recovery). Its
//!    copy stage imports blocks as tiered instead of downloading them, and this stage downloads them while the cluster
//!    is in use.
//!
//! The restore of a path consists of stage 2 alone, with new LINs. To [`overwrite`] files, it first compares them.
//! To [`repeat`] a recovery that has left files out, a further job runs stages 2 and 5.
//! A [`standby`] follows the repository after stage 2, and runs the adoption and stage 4 when it is promoted.

// Proving that the future of a restore job is `Send` exceeds the default.
#![recursion_limit = "256"]

mod cleanup;
mod configure;
mod context;
pub mod conversion;
mod copy;
mod download;
mod error;
mod grant;
pub mod in_place;
mod job;
mod journal;
mod overwrite;
mod parents;
pub mod permissions;
mod plan;
mod prepare;
mod recall;
mod repeat;
mod requests;
mod runner;
mod settings;
mod space;
mod standby;
#[cfg(test)]
mod tests;
mod unreadable;

pub use cleanup::Cleanup;
pub use configure::{FirstId, WithdrawnTokens};
pub use context::{Host, ImportContext};
pub use error::ImportError;
use error::Result;
pub use job::{alerts, describe, is_recovered, is_recovering};
pub use runner::Restorer;
pub use settings::{Provenance, RestoredTree, orphaned_exports};
pub use standby::{awaiting_policies, role};
pub use unreadable::Unreadable;
