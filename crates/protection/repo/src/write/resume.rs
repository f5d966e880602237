//! Reuse of the objects that an unfinished backup has uploaded (docs/protocols/protection-repository.md#resumed-backups).

use std::collections::BTreeSet;

use futures::FutureExt;
use site::Site;
use types::ObjectReport;

use super::checkpoint::{Footers, READ_AHEAD, if_readable, rows};
use super::coalesce::{ObjectList, coalesce_list, summaries};
use crate::names::{Name, Writer};
use crate::requests::{REQUESTS_MAX, try_all};
use crate::sort::{Sorted, Sorter, SpillDir};
use crate::{
    BlockRow, CoalesceContext, CoalesceOptions, Coalesced, Head, KeyedDigest, Location, ObjectNumber, ObjectSummary,
    Presence, RepoError, Result,
};

/// Memory limit of the sort, in bytes.
const MEMORY: usize = 16 << 20;

/// Objects that no commit references, and that no sweep may delete before the next prune commit.
#[derive(Debug, Default)]
pub struct Resumable(pub(super) Vec<ObjectSummary>);

impl Resumable {
    /// Selects those objects that were written after the last prune commit of `head`, and that the site still lists.
    pub async fn new(site: &Site, reports: &[ObjectReport], head: Option<&Head>) -> Result<Self> {
        let pruned = head.and_then(Head::last_prune).map(|prune| prune.writer);
        let mut objects = summaries(reports)?;
        objects.retain(|object| Some(object.writer) > pruned);
        let lost = unlisted(site, &objects).await?;
        objects.retain(|object| !lost.contains(&object.writer));
        Ok(Self(objects))
    }

    /// Returns the object that a location from [`Resumable::blocks`] is in.
    pub fn object(&self, location: &Location) -> Option<Writer> {
        self.0.get(usize::try_from(location.object.0).ok()?).map(|object| object.writer)
    }

    /// Reads the blocks of all objects whose footers are readable.
    pub async fn blocks(&self, context: CoalesceContext<'_>) -> Result<Sorted<(KeyedDigest, Location)>> {
        let mut blocks = Sorter::new(&SpillDir::cleared(context.files, context.dir).await?, MEMORY);
        let copies = &Footers::list(context.site, &self.0).await?;
        let read = |object: ObjectSummary| async move {
            let (reader, directory) = copies.open(context, object, READ_AHEAD).await?;
            rows::<BlockRow>(&reader, context.keys, &directory).await
        };
        let mut numbers = 0..;
        for batch in self.0.chunks(REQUESTS_MAX) {
            let reads = batch.iter().map(|object| read(*object).map(if_readable)).collect();
            for (rows, number) in try_all(reads).await?.into_iter().zip(&mut numbers) {
                for BlockRow { digest, location } in rows.unwrap_or_default() {
                    blocks.push((digest, Location { object: ObjectNumber(number), ..location })).await?;
                }
            }
        }
        Ok(blocks.finish())
    }

    /// Like [`coalesce`](crate::coalesce()), for a backup's `own` objects and those of these that they reference. It reads
    /// the copies of footers where there are any.
    ///
    /// # Errors
    /// [`RepoError::Missing`] if the site does not list one of those objects with its size, or as for `coalesce`.
    pub async fn coalesce(
        self,
        context: CoalesceContext<'_>,
        writer: Writer,
        own: &[ObjectReport],
    ) -> Result<Coalesced> {
        let mut objects = summaries(own)?;
        let footers = Footers::list(context.site, &[self.0.as_slice(), objects.as_slice()].concat()).await?;
        if !self.0.is_empty() {
            let used = Box::pin(footers.references(context, &objects)).await?;
            objects.extend(self.0.into_iter().filter(|object| used.contains(&object.writer)));
        }
        let mut listed = ObjectList::new(writer.epoch, objects.clone())?;
        // The merge reads the others.
        objects.retain(|object| footers.0.contains_key(&object.writer));
        listed.footers = footers;
        let merged =
            Box::pin(coalesce_list(context, context.site, writer, 0, listed, CoalesceOptions::default())).await?;
        let Some(lost) = unlisted(context.site, &objects).await?.pop_first() else { return Ok(merged) };
        Err(RepoError::Missing { name: Name::Object(lost).to_string(), needed_by: "the new backup".into() })
    }
}

/// Returns those of `objects` that a listing does not show with their size.
async fn unlisted(site: &Site, objects: &[ObjectSummary]) -> Result<BTreeSet<Writer>> {
    let sizes = objects.iter().map(|object| (object.writer, object.size)).collect();
    Ok(Presence::of(site, sizes).await?.unlisted)
}
