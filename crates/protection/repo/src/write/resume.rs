//! Reuse of the objects that failed jobs have uploaded (docs/protocols/protection-repository.md#resumed-backups).

use std::collections::BTreeSet;

use futures::{StreamExt, stream};
use types::{ErrorKind, Generation, ObjectReport};

use crate::format::object::{Directory, FooterCursor, ObjectReader};
use crate::names::Writer;
use crate::requests::{REQUESTS_MAX, try_all};
use crate::sort::{Sorted, Sorter, SpillDir};
use crate::{BlockRow, CoalesceContext, Head, KeyedDigest, Location, ObjectNumber, ObjectSummary, RepoError};

/// Bytes fetched along with a trailer; enough for the footer of an object of large files.
const FOOTER_READ_AHEAD: u64 = 32 << 10;
/// Bytes per read of a larger footer.
const PAGES_READ_AHEAD: u64 = 1 << 20;
/// Memory limit of the sort, in bytes.
const MEMORY: usize = 16 << 20;

/// Objects that no commit references, and that no sweep may delete before the next prune commit.
#[derive(Debug)]
pub struct Resumable(Vec<(Writer, ObjectReport)>);

impl Resumable {
    /// Selects those objects of failed jobs that the owner `generation` wrote after the last prune commit of `head`.
    pub fn new(reports: Vec<ObjectReport>, generation: Generation, head: Option<&Head>) -> Self {
        let pruned = head.and_then(Head::last_prune).map(|prune| prune.writer);
        let select = |report: ObjectReport| {
            let writer = ObjectSummary::of(&report)?.writer;
            (writer.generation == generation && Some(writer) > pruned).then_some((writer, report))
        };
        Self(reports.into_iter().filter_map(select).collect())
    }

    /// Returns the object that a location from [`Resumable::blocks`] is in.
    pub fn object(&self, location: &Location) -> Option<Writer> {
        self.0.get(usize::try_from(location.object.0).ok()?).map(|(writer, _)| *writer)
    }

    /// Reads the blocks of all objects from their footers. Skips objects that are missing, damaged or archived.
    pub async fn blocks(&self, context: CoalesceContext<'_>) -> Result<Sorted<(KeyedDigest, Location)>, RepoError> {
        let mut blocks = Sorter::new(&SpillDir::cleared(context.files, context.dir).await?, MEMORY);
        let objects: Vec<_> = self.0.iter().map(|(writer, report)| (*writer, report.size)).collect();
        let opened = stream::iter(objects).map(|(writer, size)| footer(context, writer, size));
        let mut opened = opened.buffered(REQUESTS_MAX).enumerate().boxed();
        while let Some((position, footer)) = opened.next().await {
            let read = async {
                let (reader, directory) = footer?;
                let mut rows = FooterCursor::<BlockRow>::new(reader, context.keys, &directory, PAGES_READ_AHEAD);
                while let Some(BlockRow { digest, location }) = rows.next().await? {
                    blocks.push((digest, Location { object: ObjectNumber(position as u64), ..location })).await?;
                }
                Ok::<_, RepoError>(())
            };
            match read.await {
                Err(error) if error.is_damage() || error.kind() == ErrorKind::Conflict => {}
                result => result?,
            }
        }
        Ok(blocks.finish())
    }

    /// Returns the objects that the footers of a backup's `own` objects reference.
    pub async fn used_by(
        self,
        context: CoalesceContext<'_>,
        own: &[ObjectReport],
    ) -> Result<Vec<ObjectReport>, RepoError> {
        let own: Vec<_> = own.iter().filter_map(ObjectSummary::of).collect();
        let used = references(context, &own).await?;
        Ok(self.0.into_iter().filter(|(writer, _)| used.contains(writer)).map(|(_, report)| report).collect())
    }
}

/// Returns the objects of earlier epochs that the footers of `objects` reference.
pub(crate) async fn references(
    context: CoalesceContext<'_>,
    objects: &[ObjectSummary],
) -> Result<BTreeSet<Writer>, RepoError> {
    let mut references = BTreeSet::new();
    for batch in objects.chunks(REQUESTS_MAX) {
        let footers = try_all(batch.iter().map(|object| footer(context, object.writer, object.size)).collect()).await?;
        for (object, (_, directory)) in batch.iter().zip(footers) {
            references.extend(directory.references.into_iter().filter(|other| other.epoch < object.writer.epoch));
        }
    }
    Ok(references)
}

async fn footer(
    context: CoalesceContext<'_>,
    writer: Writer,
    size: u64,
) -> Result<(ObjectReader, Directory), RepoError> {
    let reader = ObjectReader::open_sized(context.site, writer, context.repository, size, FOOTER_READ_AHEAD).await?;
    let directory = reader.directory(context.keys).await?;
    Ok((reader, directory))
}
