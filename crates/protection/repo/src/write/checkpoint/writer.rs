//! Writing checkpoints.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::future::join_all;
use types::{Lin, ObjectReport, encoding};

use super::{DIRECTORY_READ_AHEAD, Footers, Frontier, Index, KIND, READS_MAX, Stored, StoredObject};
use crate::format::object::{Directory, FooterCursor, ObjectReader};
use crate::names::{Name, Writer};
use crate::write::coalesce::summaries;
use crate::{CoalesceContext, ExtentRow, InodeRow, ObjectSummary, RepoError, Resumable, Row, WriterKeys, mirror};

/// A checkpoint is closed at this many bytes of footers, which keeps its body within the format's limit.
const FOOTERS_LENGTH: usize = 8 << 20;

/// Writes the checkpoints of one epoch. A call that has failed or was dropped can be repeated.
#[derive(Debug, Default)]
pub struct CheckpointWriter {
    /// The inodes that the added rows describe. The caller removes those that are complete.
    pub touched: BTreeSet<Lin>,
    earlier: Footers,
    /// The resumed objects whose footers have no copy yet.
    resumed: Vec<ObjectSummary>,
    added: BTreeSet<Writer>,
    next: Stored,
    footers: Vec<u8>,
}

/// What a checkpoint takes from an object.
pub(crate) struct Footer {
    pub(in crate::write) object: StoredObject,
    bytes: Bytes,
    touched: BTreeSet<Lin>,
}

impl CheckpointWriter {
    /// Continues after the last checkpoint in the epoch of `writer`, if that has only `own` objects. A cluster that was
    /// reverted may use an epoch again, for another snapshot.
    pub async fn open(
        context: CoalesceContext<'_>,
        writer: Writer,
        own: &[ObjectReport],
        resumable: Resumable,
    ) -> Result<Self, RepoError> {
        let index = Box::pin(Index::since(context, resumable.oldest().unwrap_or(writer))).await?;
        let mut new = Self { resumed: resumable.0, ..Self::default() };
        new.resumed.retain(|object| !index.footers.0.contains_key(&object.writer));
        let own: BTreeSet<_> = own.iter().map(|object| object.hash).collect();
        if let Some((last, frontier)) = index.frontiers.iter().find(|(last, _)| last.backup() == writer.backup())
            && index.objects_of(*last).iter().all(|object| own.contains(&object.hash))
        {
            new.added = index.objects_of(*last).iter().map(|object| object.writer).collect();
            new.touched.clone_from(&frontier.backup.unreadable);
            new.next.parent = Some(*last);
        }
        Ok(Self { earlier: index.footers, ..new })
    }

    /// Adds those of the epoch's objects that are new. `name` returns unused names. Returns whether all could be read.
    pub async fn add(
        &mut self,
        context: CoalesceContext<'_>,
        own: &[ObjectReport],
        name: &(dyn Fn() -> Writer + Sync),
    ) -> Result<bool, RepoError> {
        let own = summaries(own)?;
        let epoch = own.first().map(|object| object.writer.epoch);
        let mut new = [self.resumed.as_slice(), own.as_slice()].concat();
        new.retain(|object| !self.added.contains(&object.writer));
        for batch in new.chunks(READS_MAX) {
            let reads: Vec<_> = batch.iter().map(|object| Footer::read(context, &self.earlier, *object)).collect();
            let footers = join_all(reads).await;
            for footer in footers {
                let Some(Footer { object, bytes, touched }) = footer? else { continue };
                if self.footers.len() >= FOOTERS_LENGTH {
                    Box::pin(self.put(context, name(), None)).await?;
                }
                if Some(object.summary.writer.epoch) == epoch {
                    self.touched.extend(touched);
                }
                self.added.insert(object.summary.writer);
                self.next.objects.push(object);
                self.footers.extend_from_slice(&bytes);
            }
        }
        self.resumed.clear();
        Ok(own.iter().all(|object| self.added.contains(&object.writer)))
    }

    /// Uploads a checkpoint with the added objects. Only one with a `frontier` can be restored.
    pub async fn put(
        &mut self,
        context: CoalesceContext<'_>,
        writer: Writer,
        frontier: Option<Frontier>,
    ) -> Result<(), RepoError> {
        let CoalesceContext { site, repository, keys, seed, .. } = context;
        let name = Name::Checkpoint(writer).to_string();
        self.next.frontier = frontier;
        let sealed = KIND.seal(&name, repository, keys, seed, &encoding::encode(&self.next))?;
        if !self.footers.is_empty() {
            site.put_same(&Name::Footers(writer).to_string(), Bytes::copy_from_slice(&self.footers)).await?;
        }
        mirror::put(site, &name, sealed).await?;
        (self.next, self.footers) = (Stored { parent: Some(writer), ..Stored::default() }, Vec::new());
        Ok(())
    }
}

impl Footer {
    /// Reads an object's whole footer. Returns `None` if it is missing, damaged or archived.
    pub(crate) async fn read(
        context: CoalesceContext<'_>,
        copies: &Footers,
        summary: ObjectSummary,
    ) -> Result<Option<Self>, RepoError> {
        let read = async {
            let keys = context.keys;
            let (mut reader, directory) = copies.open(context, summary, DIRECTORY_READ_AHEAD).await?;
            let bytes = reader.load_footer().await?;
            let mut touched = BTreeSet::new();
            let mut blocks = Vec::new();
            visit(&reader, keys, &directory, |row: InodeRow| touched.extend([row.lin])).await?;
            visit(&reader, keys, &directory, |row: ExtentRow| touched.extend([row.lin])).await?;
            visit(&reader, keys, &directory, |row: crate::BlockRow| blocks.push(row)).await?;
            let object = StoredObject { summary, footer_length: bytes.len() as u64, blocks };
            Ok::<_, RepoError>(Self { object, bytes, touched })
        };
        match Box::pin(read).await {
            Err(error) if error.is_damage() || error.archived_object().is_some() => Ok(None),
            result => result.map(Some),
        }
    }
}

async fn visit<R: Row>(
    reader: &ObjectReader,
    keys: &WriterKeys,
    directory: &Directory,
    mut each: impl FnMut(R),
) -> Result<(), RepoError> {
    let mut rows = FooterCursor::new(reader.clone(), keys, directory, 0);
    while let Some(row) = rows.next().await? {
        each(row);
    }
    Ok(())
}
