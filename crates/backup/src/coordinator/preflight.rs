//! Verifies the repository before a job builds on it.

use repo::Preflight;
use repo::mirror::Damage;
use types::Job;

use super::{Coordinator, CoordinatorError};

/// A manifest lists every retained backup, in about 400 bytes each, and holds at most 64 MiB.
const BACKUPS_WARNING: usize = 100_000;

impl Coordinator {
    /// Fails if the new backup could not be restored. Otherwise returns warnings, the most serious first.
    pub(super) async fn preflight(&self, job: &Job) -> Result<Vec<String>, CoordinatorError> {
        // First, because the verification rewrites missing copies.
        repo::check_owner(&self.site, self.record.repository, self.record.generation).await?;
        let head = self.site_record().await?.state.head.map(|head| head.name);
        let (repository, policy) = (self.record.repository, &self.policy.spec.name);
        let preflight = Preflight::run(&self.site, repository, &self.keys, head.as_deref(), job.set);
        let (checked, found) = futures::join!(self.check_head(job, &self.site), preflight);
        checked?;
        let Preflight { mut damage, mut lost_runs, incomplete, backups } = found?;
        if let Some(run) = lost_runs.pop() {
            return Err(CoordinatorError::LostRun { run, policy: policy.clone() });
        }
        if let Some(&epoch) = incomplete.first() {
            return Err(CoordinatorError::LostObjects { epoch, policy: policy.clone() });
        }
        damage.sort_by_key(|damage| (damage.has_intact_copy, damage.is_repaired));
        let size = (backups >= BACKUPS_WARNING).then(|| {
            format!("the site holds {backups} backups and fails at about 150,000: give its policies retention rules")
        });
        Ok(size.into_iter().chain(damage.iter().map(warning)).collect())
    }
}

fn warning(damage: &Damage) -> String {
    let is_repairable = damage.has_intact_copy && !damage.is_repaired;
    let advice = if is_repairable { "; delete this copy and the next backup will rewrite it" } else { "" };
    format!("repository damage: {damage}{advice}")
}
