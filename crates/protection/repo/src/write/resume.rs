//! Reuse of the objects that were uploaded in earlier epochs (docs/protocols/protection-repository.md#resumed-backups).

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use site::Site;
use types::ObjectReport;

use super::checkpoint::{Footer, Footers, Index, READS_MAX, StoredObject, read_all};
use super::coalesce::{ObjectList, coalesce_list, summaries};
use crate::names::{Name, Writer};
use crate::requests::try_all;
use crate::sort::{Sorted, Sorter, SpillDir};
use crate::{
    BlockRow, CoalesceContext, CoalesceOptions, Coalesced, Head, KeyedDigest, Location, ObjectNumber, ObjectSummary,
    Presence, RepoError, Repository,
};

/// Memory limit of the sort, in bytes.
const MEMORY: usize = 16 << 20;

/// Objects that no commit references, and that no sweep may delete before the next prune commit.
#[derive(Debug, Default)]
pub struct Resumable(pub(super) Vec<ObjectSummary>);

impl Resumable {
    /// Selects those objects that were written after the last prune commit of `head`, and that the site still lists.
    pub async fn new(site: &Site, reports: &[ObjectReport], head: Option<&Head>) -> Result<Self, RepoError> {
        let pruned = head.and_then(Head::last_prune).map(|prune| prune.writer);
        let mut objects = summaries(reports)?;
        objects.retain(|object| Some(object.writer) > pruned);
        let lost = unlisted(site, &objects).await?;
        objects.retain(|object| !lost.contains(&object.writer));
        Ok(Self(objects))
    }

    pub(super) fn oldest(&self) -> Option<Writer> {
        self.0.iter().map(|object| object.writer).min()
    }

    /// Returns the object that a location from [`Resumable::blocks`] is in.
    pub fn object(&self, location: &Location) -> Option<Writer> {
        self.0.get(usize::try_from(location.object.0).ok()?).map(|object| object.writer)
    }

    /// Reads the blocks of all objects from the checkpoints, or else from their footers unless those are damaged or archived.
    pub async fn blocks(&self, context: CoalesceContext<'_>) -> Result<Sorted<(KeyedDigest, Location)>, RepoError> {
        let mut blocks = Sorter::new(&SpillDir::cleared(context.files, context.dir).await?, MEMORY);
        let mut unread: BTreeMap<_, _> = self.0.iter().map(|object| object.writer).zip(0..).collect();
        let repository = Repository::with_keys(context.site, context.repository, context.keys);
        let mut checkpoints = read_all(&repository, self.oldest(), |_| !self.0.is_empty()).await?;
        while let Some((_, checkpoint)) = checkpoints.try_next().await? {
            add_blocks(&mut blocks, &mut unread, checkpoint.objects).await?;
        }
        let rest: Vec<_> = self.0.iter().filter(|object| unread.contains_key(&object.writer)).copied().collect();
        let copies = Footers::default();
        for batch in rest.chunks(READS_MAX) {
            let footers = try_all(batch.iter().map(|object| Footer::read(context, &copies, *object)).collect()).await?;
            let objects = footers.into_iter().flatten().map(|footer| footer.object).collect();
            add_blocks(&mut blocks, &mut unread, objects).await?;
        }
        Ok(blocks.finish())
    }

    /// Like [`coalesce`](crate::coalesce()), for a backup's `own` objects and those of these that they reference. It reads
    /// the footers that checkpoints have copied from there.
    ///
    /// # Errors
    /// [`RepoError::Missing`] if the site does not list one of those objects with its size, or as for `coalesce`.
    pub async fn coalesce(
        self,
        context: CoalesceContext<'_>,
        writer: Writer,
        own: &[ObjectReport],
    ) -> Result<Coalesced, RepoError> {
        let footers = Box::pin(Index::since(context, self.oldest().unwrap_or(writer))).await?.footers;
        let mut objects = summaries(own)?;
        if !self.0.is_empty() {
            let used = Box::pin(footers.references(context, &objects)).await?;
            objects.extend(self.0.into_iter().filter(|object| used.contains(&object.writer)));
        }
        let mut listed = ObjectList::new(writer.epoch, objects.clone())?;
        listed.footers = footers;
        let merged =
            Box::pin(coalesce_list(context, context.site, writer, 0, listed, CoalesceOptions::default())).await?;
        match unlisted(context.site, &objects).await?.pop_first() {
            Some(lost) => {
                Err(RepoError::Missing { name: Name::Object(lost).to_string(), needed_by: "the new backup".into() })
            }
            None => Ok(merged),
        }
    }
}

/// Adds the blocks of those `objects` that are still `unread`, under the numbers that they have there.
async fn add_blocks(
    blocks: &mut Sorter<(KeyedDigest, Location)>,
    unread: &mut BTreeMap<Writer, u64>,
    objects: Vec<StoredObject>,
) -> Result<(), RepoError> {
    for object in objects {
        let Some(number) = unread.remove(&object.summary.writer) else { continue };
        for BlockRow { digest, location } in object.blocks {
            blocks.push((digest, Location { object: ObjectNumber(number), ..location })).await?;
        }
    }
    Ok(())
}

/// Returns those of `objects` that a listing does not show with their size.
async fn unlisted(site: &Site, objects: &[ObjectSummary]) -> Result<BTreeSet<Writer>, RepoError> {
    let sizes = objects.iter().map(|object| (object.writer, object.size)).collect();
    Ok(Presence::of(site, sizes).await?.unlisted)
}
