//! Writing checkpoints.

use std::collections::{BTreeMap, BTreeSet};

use futures::FutureExt;
use types::{Lin, ObjectReport, encoding};

use super::{Checkpoint, Footers, KIND, READ_AHEAD, if_readable, read_last, rows};
use crate::names::{Name, Writer};
use crate::requests::try_all;
use crate::write::coalesce::summaries;
use crate::{CoalesceContext, ExtentRow, InodeRow, ObjectSummary, Result, Resumable, mirror};

/// Whole footers that are read at a time. Each may take several MiB.
const READS_MAX: usize = 8;

/// Writes the checkpoints of one epoch. A call that has failed or was dropped can be repeated.
#[derive(Debug, Default)]
pub struct CheckpointWriter {
    /// The inodes that the added rows describe. The caller removes those that are complete.
    pub touched: BTreeSet<Lin>,
    added: BTreeMap<Writer, ObjectSummary>,
}

impl CheckpointWriter {
    /// Continues after the last checkpoint in the epoch of `writer`, if that has only `own` objects. A cluster that was
    /// reverted may use an epoch again, for another snapshot.
    pub async fn open(
        context: CoalesceContext<'_>,
        writer: Writer,
        own: &[ObjectReport],
        resumable: Resumable,
    ) -> Result<Self> {
        let mut resumed = resumable.0;
        let oldest = resumed.iter().map(|object| object.writer).fold(writer, Writer::min);
        let mut earlier = Box::pin(read_last(&context.shared(), Some(oldest), |_| true)).await?;
        let last = earlier.remove(&writer.epoch).unwrap_or_default();
        let listed: BTreeSet<_> =
            earlier.into_values().flat_map(|other| other.objects).map(|object| object.hash).collect();
        resumed.retain(|object| !listed.contains(&object.hash));
        let mut new = Self::default();
        Box::pin(new.add_objects(context, &resumed)).await?;
        new.touched.clear();
        let own: BTreeSet<_> = own.iter().map(|object| object.hash).collect();
        if last.own_objects().all(|object| own.contains(&object.hash)) {
            new.added.extend(last.own_objects().map(|object| (object.writer, *object)));
            new.touched = last.backup.unreadable;
        }
        Ok(new)
    }

    /// Adds those of the epoch's objects that are new. Returns whether all could be read.
    pub async fn add(&mut self, context: CoalesceContext<'_>, own: &[ObjectReport]) -> Result<bool> {
        let mut new = summaries(own)?;
        new.retain(|object| !self.added.contains_key(&object.writer));
        self.add_objects(context, &new).await?;
        Ok(new.iter().all(|object| self.added.contains_key(&object.writer)))
    }

    /// Adds the objects whose footers are readable, and copies those that their workers have not.
    async fn add_objects(&mut self, context: CoalesceContext<'_>, objects: &[ObjectSummary]) -> Result<()> {
        let copies = &Footers::list(context.site, objects).await?;
        let read = |object: ObjectSummary| async move {
            let (mut reader, directory) = copies.open(context, object, READ_AHEAD).await?;
            let footer = reader.load_footer().await?;
            let inodes = rows::<InodeRow>(&reader, context.keys, &directory).await?;
            let extents = rows::<ExtentRow>(&reader, context.keys, &directory).await?;
            if !copies.0.contains_key(&object.writer) {
                context.site.put_same(&Name::Footer(object.writer).to_string(), footer).await?;
            }
            Ok((object, Vec::from_iter(inodes.iter().map(|row| row.lin).chain(extents.iter().map(|row| row.lin)))))
        };
        for batch in objects.chunks(READS_MAX) {
            let reads = batch.iter().map(|object| read(*object).map(if_readable)).collect();
            for (object, lins) in try_all(reads).await?.into_iter().flatten() {
                self.added.insert(object.writer, object);
                self.touched.extend(lins);
            }
        }
        Ok(())
    }

    /// Uploads a checkpoint with the added objects.
    pub async fn put(&self, context: CoalesceContext<'_>, writer: Writer, mut new: Checkpoint) -> Result<()> {
        let CoalesceContext { site, repository, keys, seed, .. } = context;
        new.backup.commit = Name::Checkpoint(writer).to_string();
        new.objects = self.added.values().copied().collect();
        let name = &new.backup.commit;
        Ok(mirror::put(site, name, KIND.seal(name, repository, keys, seed, &encoding::encode(&new))?).await?)
    }
}
