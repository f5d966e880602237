//! Changes to a repository other than backups: prunes, healing, rebuilds and adoption.
//!
//! Each operation runs on one node, and commits under the site's [lock](session). Jobs that start meanwhile wait; restores are not
//! affected.

mod error;
pub(crate) mod object_lock;
pub(crate) mod session;
pub(crate) mod tiered;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use namespace::{StoreError, View};
use parking_lot::Mutex;
use repo::ObjectOptions;
use types::{Job, PolicyTarget, SiteId};

pub use self::error::MaintenanceError;
pub(crate) use self::error::Result;
use crate::{Activity, BackupContext, Options};

/// Runs maintenance operations on one node.
#[derive(Clone)]
pub struct Maintainer {
    /// The node's services.
    pub context: BackupContext,
    pub(crate) options: Options,
    /// Numbers the objects that this process writes.
    pub(crate) sequence: Arc<AtomicU64>,
    /// The sites on which this process has an operation in progress.
    active: Arc<Mutex<BTreeSet<SiteId>>>,
    /// When to look again for each disk that was away.
    pub(super) away_until: Arc<Mutex<BTreeMap<SiteId, std::time::Instant>>>,
}

impl Maintainer {
    pub(crate) fn new(context: BackupContext, options: Options) -> Self {
        Self { context, options, sequence: Arc::default(), active: Arc::default(), away_until: Arc::default() }
    }

    /// See [`BackupContext::doing`].
    pub(crate) fn doing(self, activity: Activity) -> Self {
        Self { context: self.context.doing(activity), ..self }
    }

    /// Returns the options for objects that replace those of `policies`. Objects do not record their compression level, so
    /// these get the highest.
    pub(crate) fn object_options(&self, policies: &[PolicyTarget]) -> ObjectOptions {
        let level = policies.iter().filter_map(|policy| policy.spec.compression_level).max();
        self.options.objects.with_compression_level(level)
    }
}

/// Returns a site's open jobs. No prune may commit while one of them runs.
pub(crate) fn open_jobs_at(view: &View, site: SiteId) -> Result<Vec<Job>, StoreError> {
    let mut jobs = view.open_jobs()?;
    jobs.retain(|job| job.site == site && !runtime::host::fault_point("planted-swept-open-job"));
    Ok(jobs)
}

/// Returns the open jobs that are not waiting for the maintenance of their site.
pub(crate) fn runnable_jobs(view: &View) -> Result<Vec<Job>, StoreError> {
    let mut jobs = view.open_jobs()?;
    if !jobs.is_empty() {
        let sites = view.sites()?;
        jobs.retain(|job| !sites.iter().any(|site| site.id == job.site && site.state.is_queued(job.epoch)));
    }
    Ok(jobs)
}
