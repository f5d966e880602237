//! Checks both copies of the metadata: bootstrap, keys, owners, commits, runs and states.

use super::runs::Runs;
use super::{Check, CheckDepth};
use crate::error::unless_damaged;
use crate::metadata::commit::Commit;
use crate::names::{Name, TABLES_PREFIX};
use crate::repository::verify::Verifier;
use crate::requests::try_all;
use crate::{RepoError, mirror};

impl<'a> Check<'a> {
    /// Verifies everything but the runs.
    pub(super) async fn metadata(&mut self) -> Result<(), RepoError> {
        let repository = self.repository;
        let verifier = Verifier::read_only(&repository.shared);
        verifier.headers().await?;
        let commit = |name| async move { unless_damaged(verifier.commit(name).await).map(drop) };
        try_all(repository.state.names.iter().map(|listed| commit(listed.name.clone())).collect()).await?;
        let states = repository.backups().iter().filter_map(|backup| backup.state).map(|state| async move {
            unless_damaged(verifier.hashed(Name::State(state.writer).to_string(), state.hash).await)
        });
        try_all(states.collect()).await?;
        self.report_damage();
        Ok(())
    }

    /// Verifies the runs. Those with no intact copy are excluded, so that each is reported once and not for every row.
    pub(super) async fn runs(&mut self, head: &'a Commit) -> Result<Runs<'a>, RepoError> {
        let shared = &self.repository.shared;
        let sizes = mirror::list(&shared.site, TABLES_PREFIX).await?;
        let mut runs = Runs::new(self.repository, head);
        for run in &head.runs {
            self.report.runs += 1;
            let name = run.name().to_string();
            let mut verified = runs.open(run).await;
            if verified.is_ok() && (self.depth >= CheckDepth::Bytes || sizes.get(&name) != Some(&[Some(run.size); 2])) {
                self.report.bytes += 2 * run.size;
                verified = Verifier::read_only(shared).hashed(name, run.hash).await;
            }
            if unless_damaged(verified)?.is_none() {
                runs.exclude(*run);
            }
        }
        self.report_damage();
        Ok(runs)
    }

    /// Turns the damage recorded by reads into findings.
    pub(super) fn report_damage(&mut self) {
        self.report.damage(self.repository.take_damage());
    }
}
