//! Rebuilding damaged runs from the footers of upload objects.
//!
//! A backup's runs are exactly its merged footers: tombstones are in the footers too, and object numbers follow from
//! the sorted object names (docs/protocols/protection-repository.md#table-rebuild). Rebuilding therefore needs only the
//! exact object list. That comes from the `objects` table or, if the table is damaged too, from a site listing whose
//! count and total size match the commit. The rebuilt runs must have the row counts that the commit records.
//!
//! The repository is not modified. Rebuilt runs are read from a local directory.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryStreamExt;
use runtime::{Files, Seed, blocking};
use site::{LIST_LIMIT_MAX, Site};
use types::{Epoch, ErrorKind};

use super::backup::{Access, RunSet};
use super::verify::Verifier;
use super::{Repository, Shared};
use crate::error::unless_damaged;
use crate::format::object::ObjectReader;
use crate::names::{Name, OBJECTS_PREFIX, Writer};
use crate::tables::rows::{ObjectRow, Table};
use crate::tables::run::RunReference;
use crate::write::checkpoint::Footers;
use crate::write::coalesce::{ObjectList, coalesce_list};
use crate::{CoalesceContext, CoalesceOptions, Head, ObjectSummary, RepoError, Result, requests};

/// Options for [`Repository::rebuild`] and [`Journals::replay`](crate::Journals::replay).
#[derive(Clone, Debug)]
pub struct RebuildOptions {
    /// Local file system.
    pub files: Files,
    /// Source of the runs' salts.
    pub seed: Seed,
    /// Directory for the rebuilt (encrypted) runs. It must exist for as long as the repository is read.
    pub dir: PathBuf,
}

impl RebuildOptions {
    /// Returns the resources for a merge in `repository` that spills to `dir`.
    pub fn context<'a>(&'a self, repository: &'a Repository, dir: &'a Path) -> CoalesceContext<'a> {
        self.context_in(&repository.shared, dir)
    }

    pub(crate) fn context_in<'a>(
        &'a self,
        Shared { site, id, keys, .. }: &'a Shared,
        dir: &'a Path,
    ) -> CoalesceContext<'a> {
        CoalesceContext { site, repository: *id, keys, seed: &self.seed, files: &self.files, dir }
    }
}

/// The outcome of rebuilding one backup's runs.
#[derive(Debug)]
pub struct Rebuilt {
    /// The backup.
    pub epoch: Epoch,
    /// The runs that are damaged or missing.
    pub runs: Vec<String>,
    /// The error, if the rebuild failed.
    pub failure: Option<RepoError>,
}

/// The head commit's run list, with rebuilt runs substituted.
#[derive(Debug)]
pub(crate) struct LocalRuns {
    /// All runs, including those at the site.
    pub(super) runs: Vec<RunReference>,
    site: Site,
    names: BTreeSet<Name>,
}

impl LocalRuns {
    /// Returns the local site if `run` was rebuilt.
    pub(super) fn site_of(&self, run: &RunReference) -> Option<&Site> {
        self.names.contains(&run.name()).then_some(&self.site)
    }
}

impl Repository {
    /// Verifies every run and rebuilds those of each backup that has a damaged one. The returned repository reads the
    /// rebuilt runs.
    ///
    /// # Errors
    /// A site request failed, or the directory is unusable. Unrecoverable runs are reported in [`Rebuilt::failure`].
    #[runtime::boxed]
    pub async fn rebuild(mut self, options: &RebuildOptions) -> Result<(Self, Vec<Rebuilt>)> {
        let Some(head) = self.state.head.clone() else { return Ok((self, Vec::new())) };
        let damaged = self.damaged_runs(&head).await?;
        let RebuildOptions { files, dir, .. } = options.clone();
        if damaged.is_empty() {
            return Ok((self, Vec::new()));
        }
        blocking(move || files.create_dirs(&dir)).await?;
        let site = Site::open(&format!("file://{}", options.dir.display()))?;
        let mut local = LocalRuns { runs: head.manifest.runs.clone(), site, names: BTreeSet::new() };
        let mut results = Vec::new();
        let epochs: BTreeSet<Epoch> = damaged.iter().map(|run| run.writer.epoch).collect();
        for epoch in epochs {
            let of_epoch = |run: &&RunReference| run.writer.epoch == epoch;
            let failure = match self.rebuild_one(&head, epoch, &damaged, &local.site, options).await {
                Ok(rebuilt) => {
                    local.runs.retain(|run| run.level > 0 || !of_epoch(&run));
                    local.names.extend(rebuilt.iter().map(RunReference::name));
                    local.runs.extend(rebuilt);
                    None
                }
                Err(error) if matches!(error.kind(), ErrorKind::Corrupt | ErrorKind::NotFound) => Some(error),
                Err(error) => return Err(error),
            };
            let runs = damaged.iter().filter(of_epoch).map(|run| run.name().to_string()).collect();
            results.push(Rebuilt { epoch, runs, failure });
        }
        self.state.local = Some(Arc::new(local));
        Ok((self, results))
    }

    /// Returns the runs that have no intact copy.
    async fn damaged_runs(&self, head: &Head) -> Result<Vec<RunReference>> {
        let mut damaged = Vec::new();
        for run in &head.manifest.runs {
            let verified = Verifier::read_only(&self.shared).hashed(run.name().to_string(), run.hash).await;
            if unless_damaged(verified)?.is_none() {
                damaged.push(*run);
            }
        }
        Ok(damaged)
    }

    async fn rebuild_one(
        &self,
        head: &Head,
        epoch: Epoch,
        damaged: &[RunReference],
        to: &Site,
        options: &RebuildOptions,
    ) -> Result<Vec<RunReference>> {
        if let Some(run) = damaged.iter().find(|run| run.writer.epoch == epoch && run.level > 0) {
            return Err(RepoError::damaged(run.name(), "a run merged from several backups cannot be rebuilt"));
        }
        let all = &head.manifest.runs;
        let runs: Vec<_> = all.iter().filter(|run| run.writer.epoch == epoch && run.level == 0).copied().collect();
        let Some(writer) = runs.iter().map(|run| run.writer).max() else { return Ok(Vec::new()) };
        let is_lost = damaged.iter().any(|run| lists_objects(run, epoch));
        let dir = options.dir.join("merge");
        let context = options.context(self, &dir);
        let objects = if is_lost {
            self.objects_from_listing(context, writer).await?
        } else {
            self.objects_from_table(all, epoch).await?
        };
        self.verify_object_list(epoch, &objects, is_lost)?;
        let writer = writer.with_sequence(writer.sequence + 1);
        let objects = ObjectList::new(writer.epoch, objects)?;
        let mut rebuilt = coalesce_list(context, to, writer, 0, objects, CoalesceOptions::default()).await?.runs;
        // The backup's rows of the other tables have been merged since.
        rebuilt.retain(|new| runs.iter().any(|run| run.table == new.table));
        for table in Table::ALL {
            let rows =
                |of: &[RunReference]| of.iter().filter(|run| run.table == table).map(|run| run.rows).sum::<u64>();
            if rows(&runs) != rows(&rebuilt) {
                let reason = "rebuilt runs do not have the recorded row counts";
                return Err(RepoError::damaged(head.commit.name(), reason));
            }
        }
        Ok(rebuilt)
    }

    /// Returns a backup's objects according to its `objects` table.
    async fn objects_from_table(&self, runs: &[RunReference], epoch: Epoch) -> Result<Vec<ObjectSummary>> {
        let runs = RunSet::new(&self.shared, runs.to_vec());
        let is_wanted = |run: &RunReference| lists_objects(run, epoch);
        let mut rows = runs.merge::<ObjectRow>(&[], Access::Scan, &is_wanted).await?;
        let mut objects = Vec::new();
        while let Some(row) = rows.next().await? {
            objects.extend((row.number.epoch() == epoch).then(|| summary(row.writer, row.size, row.hash)));
        }
        Ok(objects)
    }

    /// Returns a backup's objects according to a site listing, and those that it resumed. Each is read in full to
    /// compute its hash.
    async fn objects_from_listing(&self, context: CoalesceContext<'_>, writer: Writer) -> Result<Vec<ObjectSummary>> {
        let prefix = format!("{OBJECTS_PREFIX}{:016x}-{:016x}-", writer.generation.0, writer.epoch.0);
        let mut objects = Vec::new();
        let mut listed = requests::list_all(&self.shared.site, prefix, LIST_LIMIT_MAX);
        while let Some(object) = listed.try_next().await? {
            let Ok(Name::Object(writer)) = object.name.parse() else { continue };
            if writer.is_journal() {
                continue;
            }
            let reader = ObjectReader::open_sized(&self.shared.site, writer, self.shared.id, object.size, 0).await?;
            objects.push(summary(writer, object.size, reader.check().await?));
        }
        for writer in Box::pin(Footers::default().references(context, &objects)).await? {
            let reader = ObjectReader::open(&self.shared.site, writer, self.shared.id).await?;
            objects.push(summary(writer, reader.trailer.length, reader.check().await?));
        }
        Ok(objects)
    }

    /// Fails unless `objects` is provably the backup's exact object list. A coordinator failover can leave unreferenced
    /// objects at the site.
    fn verify_object_list(&self, epoch: Epoch, objects: &[ObjectSummary], is_listed: bool) -> Result<()> {
        let count = objects.len() as u64;
        let bytes = objects.iter().map(|object| object.size).sum::<u64>();
        match self.backups().iter().find(|backup| backup.epoch == epoch) {
            Some(backup) if (backup.totals.objects, backup.totals.bytes_uploaded) == (count, bytes) => Ok(()),
            Some(backup) => {
                Err(RepoError::damaged(&backup.commit, "the backup's objects do not match the recorded count and size"))
            }
            // The backup has expired, but the `objects` table is authoritative.
            None if !is_listed => Ok(()),
            None => Err(RepoError::damaged(OBJECTS_PREFIX, "cannot determine which objects belong to the backup")),
        }
    }
}

/// Returns whether a run may list objects of an epoch.
fn lists_objects(run: &RunReference, epoch: Epoch) -> bool {
    run.table == Table::Objects && (run.epochs.0..=run.epochs.1).contains(&epoch)
}

/// A rebuild does not recompute the uncompressed size, which only the commit records.
const fn summary(writer: Writer, size: u64, hash: [u8; 32]) -> ObjectSummary {
    ObjectSummary { writer, size, hash, bytes_plain: 0 }
}
