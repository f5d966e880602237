//! The job that prunes a repository. The site's maintenance lock keeps the commits of its attempts apart.

use std::time::Duration;

use control::job::{JobError, JobKind, Progress};
use serde::{Deserialize, Serialize};
use types::{Action, Site, SiteId};
use wire::v1;

use super::{Pruned, Purpose};
use crate::Maintainer;

/// Applies retention, repacks, and deletes what has been unused for a grace period.
#[derive(Debug, Serialize, Deserialize)]
pub struct Prune {
    site: SiteId,
    site_name: String,
    grace: Duration,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Mode {
    Manual,
    DryRun,
    /// Rewrites the tables only if that frees enough space.
    Automatic,
}

impl Prune {
    /// Describes a prune that an administrator has asked for.
    pub fn manual(site: &Site, grace: Duration, dry_run: bool) -> Self {
        Self { mode: if dry_run { Mode::DryRun } else { Mode::Manual }, ..Self::automatic(site, grace) }
    }

    pub(crate) fn automatic(site: &Site, grace: Duration) -> Self {
        Self { site: site.id, site_name: site.name.clone(), grace, mode: Mode::Automatic }
    }

    fn report(&self, Pruned { decisions, objects, sweep, soft_delete }: Pruned) -> v1::PruneReport {
        let amount = |repo::Amount { objects, bytes }| Some(v1::ObjectAmount { objects, bytes });
        v1::PruneReport {
            backups: decisions.into_iter().map(Into::into).collect(),
            bytes_live: objects.bytes_live,
            unused: amount(objects.unused),
            repacked: amount(objects.repacked),
            bytes_uploaded: objects.bytes_uploaded,
            bytes_downloaded: objects.bytes_downloaded,
            deleted: amount(sweep.deleted),
            waiting: amount(sweep.waiting),
            deferred: amount(sweep.deferred),
            deferral: sweep.deferral,
            versioned: sweep.is_versioned,
            dry_run: self.mode == Mode::DryRun,
            grace: self.grace.try_into().ok(),
            soft_deleted: soft_delete.backups.len() as u64,
            next_purge_time: soft_delete.next_purge_time().map(Into::into),
        }
    }
}

impl JobKind for Prune {
    const NAME: &'static str = "prune";
    const ACTION: Action = Action::PruneRepository;

    type Context = Maintainer;
    type Report = v1::PruneReport;

    /// A dry run has a subject of its own, so that its success does not hide the failure of a real prune.
    fn subject(&self) -> String {
        if self.mode == Mode::DryRun { format!("{} (dry run)", self.site_name) } else { self.site_name.clone() }
    }

    async fn run(&self, maintainer: &Maintainer, progress: &Progress) -> Result<v1::PruneReport, JobError> {
        let pruned = if self.mode == Mode::DryRun {
            progress.begin("marking");
            maintainer.prune_dry_run(self.site, self.grace).await?
        } else {
            control::hold::require_none(&*maintainer.context.state, "prunes").await?;
            let purpose = if self.mode == Mode::Manual { Purpose::ManualPrune } else { Purpose::AutomaticPrune };
            maintainer.prune_for(purpose, self.site, self.grace, progress).await?
        };
        if let Some(reason) = &pruned.sweep.deferral {
            tracing::warn!(site = %self.site_name, %reason, "unused objects remain at the site");
        }
        Ok(self.report(pruned))
    }
}
