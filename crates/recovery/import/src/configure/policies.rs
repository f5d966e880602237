//! The policies that the primary has created since the backup which a standby has, and those that go on without a command
//! (docs/protocols/protection-standby.md#policies).

use backup::Configuration;
use types::{ImportStep, Policy, PolicySpec, Site, SiteId, Target, Timestamp};

use super::Configurer;
use crate::Result;
use crate::context::import;

/// Adds the policies that only `later` has to `saved`, with their sites. They are paused and have no base.
pub fn add_later_policies(saved: &mut Configuration, later: &Configuration) {
    for policy in &later.policies {
        if saved.policies.iter().any(|known| known.spec.name == policy.spec.name) {
            continue;
        }
        let sites = policy.spec.sites.iter().filter_map(|id| later.sites.iter().find(|site| site.id == *id));
        let mut spec = PolicySpec { sites: sites.map(|site| site_id(saved, site)).collect(), ..policy.spec.clone() };
        spec.schedule.paused = true;
        saved.policies.push(Policy::new(policy.id, spec));
    }
}

/// Returns the ID of a site in `saved`, and adds the site if it is missing. Each cluster numbers its own.
fn site_id(saved: &mut Configuration, site: &Site) -> SiteId {
    if let Some(known) = saved.sites.iter().find(|known| known.repository == site.repository) {
        return known.id;
    }
    let id = SiteId(saved.sites.iter().map(|known| known.id.0.saturating_add(1)).max().unwrap_or(1));
    saved.sites.push(Site { id, ..site.clone() });
    id
}

impl Configurer<'_> {
    /// Returns whether a policy backs up at once where it has no base, as a continuous one must. That runs retention, so it is left to the admin
    /// if the files are older than the backups, lack something, or may be an intruder's.
    pub(super) fn restarts_journal_of(&self, policy: &PolicySpec) -> bool {
        let job = &*self.job;
        let is_complete = job.report.failed == 0 && job.omissions.is_empty() && job.scope.until().is_none();
        let is_running = policy.continuous.is_some() && !policy.schedule.paused;
        is_running && self.is_final() && is_complete && !job.scope.has_new_authority()
    }

    /// Has the scheduler start the backups without which the journals of the restored policies cannot go on. At a site that
    /// awaits adoption, it does so after that.
    pub(super) async fn restart_journals(&self) -> Result<()> {
        let state = &self.context.state;
        let mut policies = state.read(|view| view.policies()).await?;
        policies.retain(|policy| self.restarts_journal_of(&policy.spec));
        for Policy { id, targets, .. } in policies {
            for target in targets.into_iter().filter(|target| target.base.is_none()) {
                let target = Box::new(Target { needs_full: true, ..target });
                let step = ImportStep::SetBase { policy: id, target, taken: Timestamp::default() };
                state.propose(import(self.job, step)).await?;
            }
        }
        Ok(())
    }
}
