//! Checks both copies of the metadata: bootstrap, keys, owners, commits, manifests, runs and states.

use std::collections::BTreeMap;

use super::runs::Runs;
use super::{Check, CheckDepth};
use crate::error::unless_damaged;
use crate::names::{COMMITS_PREFIX, Name, TABLES_PREFIX};
use crate::repository::list::CommitName;
use crate::repository::verify::Verifier;
use crate::requests::try_all;
use crate::{Commit, ManifestReference, ParentReference, Result, mirror};

impl Check<'_> {
    /// Verifies everything but the runs.
    pub(super) async fn metadata(&mut self) -> Result<()> {
        let repository = self.repository;
        let verifier = Verifier::read_only(&repository.shared);
        verifier.headers().await?;
        let manifests = self.commits(verifier).await?;
        let states = repository.backups().iter().filter_map(|backup| backup.state);
        let objects = (manifests.into_iter().map(|manifest| (manifest.name(), manifest.hash)))
            .chain(states.map(|state| (Name::State(state.writer), state.hash)));
        let verify =
            |(name, hash): (Name, _)| async move { unless_damaged(verifier.hashed(name.to_string(), hash).await) };
        try_all(objects.map(verify).collect()).await?;
        self.report_damage();
        Ok(())
    }

    /// Verifies that the commits since the last prune form one chain, and returns their manifests. Older commits may
    /// have been deleted.
    async fn commits(&mut self, verifier: Verifier<'_>) -> Result<Vec<ManifestReference>> {
        let oldest = self.repository.manifest().pruned.unwrap_or(0);
        let listed = mirror::list(self.repository.site(), COMMITS_PREFIX).await?;
        let names: Vec<_> =
            listed.keys().filter_map(|name| CommitName::parse(name)).filter(|name| name.number >= oldest).collect();
        let verify = |name: String| async move { unless_damaged(verifier.commit(name).await) };
        let verifications: Vec<_> = names.iter().map(|name| name.name.clone()).map(verify).collect();
        let commits: BTreeMap<String, (Commit, ParentReference)> =
            try_all(verifications).await?.into_iter().flatten().map(|read| (read.0.name().to_string(), read)).collect();
        let authentic: Vec<_> = names.into_iter().filter(|name| commits.contains_key(&name.name)).collect();
        CommitName::check_no_fork(&authentic)?;

        for (name, (commit, _)) in commits.iter().filter(|(_, (commit, _))| commit.number > oldest.max(1)) {
            let Some(parent) = &commit.parent else {
                self.report.finding(name, "has no parent and may hide older backups: read them with --at-commit");
                continue;
            };
            let name = parent.name().to_string();
            match commits.get(&name) {
                Some((_, reference)) if reference != parent => {
                    self.report.finding(name, "hash does not match the next commit's parent reference");
                }
                None if !listed.contains_key(&name) => self.report.finding(name, "missing"),
                _ => {}
            }
        }
        Ok(commits.values().map(|(commit, _)| commit.manifest).collect())
    }

    /// Verifies the runs. Those with no intact copy are excluded, so that each is reported once and not for every row.
    pub(super) async fn runs(&mut self) -> Result<Runs> {
        let repository = self.repository;
        let shared = &repository.shared;
        let sizes = mirror::list(&shared.site, TABLES_PREFIX).await?;
        let mut runs = Runs::new(repository);
        for run in &repository.manifest().runs {
            self.report.runs += 1;
            let name = run.name().to_string();
            let mut verified = runs.set.reader(run).await.map(drop);
            if verified.is_ok() && (self.depth >= CheckDepth::Bytes || sizes.get(&name) != Some(&[Some(run.size); 2])) {
                self.report.bytes += 2 * run.size;
                verified = Verifier::read_only(shared).hashed(name, run.hash).await;
            }
            if unless_damaged(verified)?.is_none() {
                runs.damaged.push(*run);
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
