//! Checkpoints: what an unfinished backup has uploaded (docs/protocols/protection-repository.md#checkpoints).
//!
//! Each checkpoint extends its parent by the objects that are new since, with copies of their footers. Its job finishes
//! or resumes from those copies, and so reads no object. A restore merges them into local runs, as it does for a journal.

mod partial;
mod writer;

use std::collections::{BTreeMap, BTreeSet};

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use types::encoding;

pub use self::partial::Checkpoints;
pub use self::writer::CheckpointWriter;
pub(super) use self::writer::Footer;
use crate::error::unless_damaged;
use crate::format::metadata::sealed::Kind;
use crate::format::object::{Directory, FooterCopy, ObjectReader};
use crate::names::{CHECKPOINTS_PREFIX, Name, Writer};
use crate::requests::{REQUESTS_MAX, try_all};
use crate::{BackupInfo, BlockRow, CoalesceContext, EntryRow, InodeRow, ObjectSummary, RepoError, Repository, mirror};

const KIND: Kind = Kind { magic: b"HFcheck", version: 1, purpose: "holdfast repository checkpoint v1" };
/// Checkpoints or whole footers that are read at a time. Each may take several MiB.
pub(super) const READS_MAX: usize = 8;
/// Bytes fetched along with a trailer; enough for the directory of a footer.
const DIRECTORY_READ_AHEAD: u64 = 4 << 10;

/// How far a backup had come at a checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Frontier {
    /// The backup. `unreadable` has the inodes of which rows may be missing, and `number` is that of the site's head.
    pub backup: BackupInfo,
    /// The sorted rows of the directories that lead to uploaded files, but may not be uploaded themselves.
    pub inodes: Vec<InodeRow>,
    /// The sorted rows of their names.
    pub entries: Vec<EntryRow>,
    /// The planned bytes that are done.
    pub bytes_done: u64,
    /// The planned bytes that are not.
    pub bytes_left: u64,
}

/// The body of a checkpoint.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Stored {
    parent: Option<Writer>,
    /// The new objects, in the order of their footers' copies.
    pub(super) objects: Vec<StoredObject>,
    /// `None` if more objects follow in the next checkpoint.
    frontier: Option<Frontier>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StoredObject {
    pub(super) summary: ObjectSummary,
    /// The length of its footer and trailer, in bytes.
    footer_length: u64,
    /// Repeated from the footer, so that a resumption takes one request for each checkpoint rather than for each object.
    pub(super) blocks: Vec<BlockRow>,
}

/// Reads the intact checkpoints with wanted writers, from the epoch of `after` on, oldest first.
pub(super) async fn read_all<S>(
    repository: &Repository<S>,
    after: Option<Writer>,
    is_wanted: impl Fn(&Writer) -> bool,
) -> Result<BoxStream<'_, Result<(Writer, Stored), RepoError>>, RepoError> {
    let shared = &*repository.shared;
    let after = after.map(|after| format!("{CHECKPOINTS_PREFIX}{:016x}-{:016x}", after.generation.0, after.epoch.0));
    let names = mirror::list_after(&shared.site, CHECKPOINTS_PREFIX, after.as_deref()).await?;
    let writer_of = |name: &String| if let Ok(Name::Checkpoint(writer)) = name.parse() { Some(writer) } else { None };
    let writers: Vec<_> = names.keys().filter_map(writer_of).filter(is_wanted).collect();
    let read = move |writer: Writer| async move {
        let name = &Name::Checkpoint(writer).to_string();
        let read = |copy: String| async move {
            let plain = KIND.open(name, shared.id, &shared.keys, &mirror::get(&shared.site, &copy).await?)?;
            let stored = encoding::decode::<Stored>(&plain);
            Ok((writer, stored.map_err(|error| RepoError::undecodable(name, &error, "malformed checkpoint"))?))
        };
        unless_damaged(mirror::read_either(&shared.site, name, &shared.damage, read).await).transpose()
    };
    Ok(stream::iter(writers).map(read).buffered(READS_MAX).filter_map(std::future::ready).boxed())
}

/// The copies of footers, by object.
#[derive(Clone, Debug, Default)]
pub(crate) struct Footers(pub(super) BTreeMap<Writer, (ObjectSummary, FooterCopy)>);

impl Footers {
    /// Opens the footer of an object, from its copy if that is intact.
    pub(super) async fn open(
        &self,
        context: CoalesceContext<'_>,
        ObjectSummary { writer, size, .. }: ObjectSummary,
        read_ahead: u64,
    ) -> Result<(ObjectReader, Directory), RepoError> {
        let CoalesceContext { site, repository, keys, .. } = context;
        let mut copied = None;
        if let Some(&(_, copy)) = self.0.get(&writer) {
            let open = ObjectReader::open_once(site, writer, repository, size, read_ahead, Some(copy));
            copied = unless_damaged(Box::pin(open).await)?;
        }
        let reader = match copied {
            Some(reader) => reader,
            None => ObjectReader::open_sized(site, writer, repository, size, read_ahead).await?,
        };
        let directory = Box::pin(reader.directory(keys)).await?;
        Ok((reader, directory))
    }

    /// Returns the objects of earlier epochs that the footers of `objects` reference.
    pub(crate) async fn references(
        &self,
        context: CoalesceContext<'_>,
        objects: &[ObjectSummary],
    ) -> Result<BTreeSet<Writer>, RepoError> {
        let mut references = BTreeSet::new();
        for batch in objects.chunks(REQUESTS_MAX) {
            let footers =
                try_all(batch.iter().map(|object| self.open(context, *object, DIRECTORY_READ_AHEAD)).collect()).await?;
            for (object, (_, directory)) in batch.iter().zip(footers) {
                references.extend(directory.references.into_iter().filter(|other| other.epoch < object.writer.epoch));
            }
        }
        Ok(references)
    }
}

/// What a series of checkpoints records, without the blocks.
#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) footers: Footers,
    /// The parent and the new objects of each checkpoint whose ancestors are all intact.
    links: BTreeMap<Writer, (Option<Writer>, Vec<ObjectSummary>)>,
    /// The last frontier of each epoch, oldest first.
    frontiers: Vec<(Writer, Frontier)>,
}

impl Index {
    /// Reads the checkpoints that may have copied the footer of `oldest`, or of any later object.
    pub(super) async fn since(context: CoalesceContext<'_>, oldest: Writer) -> Result<Self, RepoError> {
        let repository = Repository::with_keys(context.site, context.repository, context.keys);
        Self::of(read_all(&repository, Some(oldest), |_| true).await?).await
    }

    async fn of(mut checkpoints: BoxStream<'_, Result<(Writer, Stored), RepoError>>) -> Result<Self, RepoError> {
        let mut index = Self::default();
        while let Some((checkpoint, Stored { parent, objects, frontier })) = checkpoints.try_next().await? {
            let mut offset = 0_u64;
            for &StoredObject { summary, footer_length, .. } in &objects {
                let copy = FooterCopy { checkpoint, offset, original: summary.size.saturating_sub(footer_length) };
                index.footers.0.insert(summary.writer, (summary, copy));
                offset = offset.saturating_add(footer_length);
            }
            // The rows of a lost ancestor would be taken for holes.
            if parent.is_none_or(|parent| index.links.contains_key(&parent)) {
                index.links.insert(checkpoint, (parent, objects.iter().map(|object| object.summary).collect()));
                if let Some(frontier) = frontier {
                    index.frontiers.pop_if(|(last, _)| last.backup() == checkpoint.backup());
                    index.frontiers.push((checkpoint, frontier));
                }
            }
        }
        Ok(index)
    }

    /// Returns the objects whose rows a checkpoint has: those of its epoch that it and its ancestors list.
    fn objects_of(&self, checkpoint: Writer) -> Vec<ObjectSummary> {
        let chain = std::iter::successors(self.links.get(&checkpoint), |(parent, _)| self.links.get(parent.as_ref()?));
        let objects = chain.flat_map(|(_, objects)| objects);
        objects.filter(|object| object.writer.backup() == checkpoint.backup()).copied().collect()
    }
}
