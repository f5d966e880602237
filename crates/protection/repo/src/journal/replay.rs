//! Replaying a journal: the footers of its objects are merged into runs, in which the newest row of each key wins.
//!
//! A reader writes those runs to a local directory and sees them as part of the anchor. A recovery writes them to the
//! site and commits them as a new backup.

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use runtime::{Files, blocking};
use site::Site;
use types::{Epoch, Incarnation, NodeId};

use super::{Chain, Journals};
use crate::names::{Interval, Writer};
use crate::write::checkpoint::EpochChoice;
use crate::write::coalesce::{ObjectList, coalesce_list};
use crate::{
    BackupInfo, CoalesceContext, CoalesceOptions, Coalesced, ObjectSummary, RebuildOptions, Repository, Result,
    RunReference,
};

/// The epoch in the numbers of an overlay's objects. No backup has it, and its rows win over those of the anchor.
pub(crate) const OVERLAY_EPOCH: Epoch = Epoch((1 << 39) - 1);

/// The level of a journal's runs. Level 0 would promise that they can be rebuilt from the objects in name order.
const LEVEL: u8 = 1;

impl crate::ObjectNumber {
    /// Returns whether the number is that of a journal's object during a replay. No committed table lists such an object.
    pub fn is_replayed(self) -> bool {
        self.epoch() == OVERLAY_EPOCH
    }
}

/// The runs of a replayed journal or of a checkpoint, in a local directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct Overlay {
    pub(crate) interval: Option<Interval>,
    pub(crate) runs: Vec<RunReference>,
    /// Superseded runs of `objects` at the site, with the objects that checkpoints reference and prunes have since dropped.
    pub(crate) former_objects: Vec<RunReference>,
    pub(crate) site: Site,
    /// The rows of checkpoints that count, once that has been determined from the runs.
    pub(crate) choice: OnceLock<Arc<EpochChoice>>,
    files: Files,
    dir: PathBuf,
}

impl Overlay {
    /// Creates the directory of an overlay that has no runs yet.
    pub(crate) async fn create(interval: Option<Interval>, options: &RebuildOptions) -> Result<Self> {
        let RebuildOptions { files, dir, .. } = options.clone();
        blocking(move || {
            files.create_dirs(&dir)?;
            let site = Site::open(&format!("file://{}", dir.display()))?;
            Ok(Self {
                interval,
                runs: Vec::new(),
                former_objects: Vec::new(),
                site,
                choice: OnceLock::new(),
                files,
                dir,
            })
        })
        .await
    }
}

impl Drop for Overlay {
    fn drop(&mut self) {
        // Best effort: it is scratch space.
        let _ = self.files.remove_dir_all(&self.dir);
    }
}

impl Journals {
    /// Returns a view of `repository` in which the anchor of `interval` has the contents as of that interval, and the
    /// verified chain. `options.dir` must not exist; it is removed with the last reader.
    ///
    /// # Errors
    /// [`JournalGap`](crate::RepoError::JournalGap), a site request failed, or the directory is unusable.
    pub async fn replay(
        &self,
        repository: &Repository,
        interval: Interval,
        options: &RebuildOptions,
    ) -> Result<(Repository, Chain)> {
        let chain = Box::pin(self.read(interval)).await?;
        let overlay = Box::pin(self.overlay(interval, &chain, &[], options)).await?;
        let info = self.describe(interval, &chain);
        Ok((repository.clone().with_overlay(Arc::new(overlay), info), chain))
    }

    /// Merges a chain into local runs. Of the objects in `earlier`, it takes only the blocks.
    pub(crate) async fn overlay(
        &self,
        interval: Interval,
        chain: &Chain,
        earlier: &[ObjectSummary],
        options: &RebuildOptions,
    ) -> Result<Overlay> {
        let mut overlay = Overlay::create(Some(interval), options).await?;
        let dir = options.dir.join("merge");
        let context = options.context_in(&self.shared, &dir);
        // Row groups are cached by the name of their run.
        let writer = interval.journal.writer(NodeId(0), Incarnation(options.seed.u64()));
        let listed = object_list(OVERLAY_EPOCH, chain, earlier)?;
        let merge = coalesce_list(context, &overlay.site, writer, LEVEL, listed, CoalesceOptions::default());
        overlay.runs = self.unless_gap(Box::pin(merge).await, chain, interval)?.runs;
        Ok(overlay)
    }

    /// Uploads runs that turn `interval` into the backup `writer.epoch`, and returns that backup for a commit. The anchor
    /// must be the last backup that its set ever had.
    ///
    /// # Errors
    /// [`JournalGap`](crate::RepoError::JournalGap), a site request failed, or the scratch directory is unusable.
    pub async fn promote(
        &self,
        context: CoalesceContext<'_>,
        writer: Writer,
        interval: Interval,
    ) -> Result<(BackupInfo, Vec<RunReference>, Chain)> {
        let chain = Box::pin(self.read(interval)).await?;
        let epoch = writer.epoch;
        let listed = object_list(epoch, &chain, &[])?;
        let merge = coalesce_list(context, context.site, writer, LEVEL, listed, CoalesceOptions::default());
        let Coalesced { runs, totals, .. } = self.unless_gap(Box::pin(merge).await, &chain, interval)?;
        let base = Some(interval.journal.anchor);
        Ok((BackupInfo { epoch, base, totals, held: false, ..self.describe(interval, &chain) }, runs, chain))
    }

    /// Turns damage to an object of `chain` into the gap that it leaves before `interval`.
    pub(super) fn unless_gap<T>(&self, result: Result<T>, chain: &Chain, interval: Interval) -> Result<T> {
        match result {
            Err(error) if error.is_damage() => {
                let name = error.finding().map(|(name, _)| name.to_owned());
                let damaged = chain.objects.iter().find(|(_, object)| Some(object.name().to_string()) == name);
                let number = damaged.or(chain.objects.first()).map_or(1, |(number, _)| *number);
                Err(self.gap_before(interval, number, error.to_string()))
            }
            result => result,
        }
    }

    /// Returns the anchor's summary as of an interval.
    pub(super) fn describe(&self, interval: Interval, Chain { last, .. }: &Chain) -> BackupInfo {
        BackupInfo {
            snapshot_time: interval.time,
            origin: None,
            definition_hash: crate::definition_hash(&last.definition),
            roots: last.roots.clone(),
            unreadable: last.unreadable.iter().map(|(lin, _)| *lin).collect(),
            ..self.anchor(interval.journal).cloned().unwrap_or_default()
        }
    }
}

/// Returns the objects from which a chain is merged, numbered within the epoch `numbers`.
fn object_list(numbers: Epoch, chain: &Chain, earlier: &[ObjectSummary]) -> Result<ObjectList> {
    let objects = earlier.iter().chain(chain.objects.iter().map(|(_, object)| object)).copied().collect();
    let mut listed = ObjectList::in_order(numbers, objects)?;
    listed.referenced = earlier.iter().map(|object| object.writer).collect();
    Ok(listed)
}
