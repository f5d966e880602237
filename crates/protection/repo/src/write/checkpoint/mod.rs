//! Checkpoints: what an unfinished backup has uploaded (docs/protocols/protection-repository.md#checkpoints).
//!
//! A checkpoint lists the objects that its epoch has uploaded so far. Their footers have copies, from which a job finishes
//! or resumes without reading any object. A restore merges them into local runs, as it does for a journal.

mod partial;
mod writer;

use std::collections::{BTreeMap, BTreeSet};

use futures::TryStreamExt;
use serde::{Deserialize, Serialize};
use site::Site;
use types::{Epoch, encoding};

pub(crate) use self::partial::EpochChoice;
pub use self::writer::CheckpointWriter;
use crate::error::unless_damaged;
use crate::format::metadata::sealed::Kind;
use crate::format::object::{Directory, FooterCursor, ObjectReader};
use crate::names::{CHECKPOINTS_PREFIX, FOOTERS_PREFIX, Name, Writer};
use crate::repository::Shared;
use crate::requests::{REQUESTS_MAX, list_after, try_all};
use crate::{
    BackupInfo, CoalesceContext, EntryRow, InodeRow, ObjectSummary, RepoError, Result, Row, WriterKeys, mirror,
};

const KIND: Kind = Kind { magic: b"HFcheck", version: 1, purpose: "holdfast repository checkpoint v1" };
/// Bytes fetched along with a trailer; enough for the footer of an object with large files.
pub(super) const READ_AHEAD: u64 = 16 << 10;

/// How far an epoch of a backup has come.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The backup. `unreadable` has the inodes of which rows may be missing, and `number` is that of the site's head.
    pub backup: BackupInfo,
    /// The sorted rows of the directories that lead to uploaded files, but may not be uploaded themselves.
    pub inodes: Vec<InodeRow>,
    /// The sorted rows of their names.
    pub entries: Vec<EntryRow>,
    /// The objects of the epoch, and the resumed ones that no checkpoint of an earlier epoch lists.
    pub objects: Vec<ObjectSummary>,
}

impl Checkpoint {
    /// Returns the objects whose rows count.
    fn own_objects(&self) -> impl Iterator<Item = &ObjectSummary> {
        self.objects.iter().filter(|object| object.writer.epoch == self.backup.epoch)
    }
}

/// Returns a name that sorts just before those of a writer's epoch under `prefix`.
fn before_epoch(prefix: &str, writer: Writer) -> String {
    format!("{prefix}{:016x}-{:016x}", writer.generation.0, writer.epoch.0)
}

/// Reads the last intact checkpoint of each epoch from that of `oldest` on, among those with wanted writers.
async fn read_last(
    shared: &Shared,
    oldest: Option<Writer>,
    is_wanted: impl Fn(Writer) -> bool,
) -> Result<BTreeMap<Epoch, Checkpoint>> {
    let after = oldest.map(|oldest| before_epoch(CHECKPOINTS_PREFIX, oldest));
    let mut found = BTreeMap::new();
    for name in mirror::list_after(&shared.site, CHECKPOINTS_PREFIX, after.as_deref()).await?.keys().rev() {
        let read = |copy: String| async move {
            let plain = KIND.open(name, shared.id, &shared.keys, &mirror::get(&shared.site, &copy).await?)?;
            encoding::decode::<Checkpoint>(&plain)
                .map_err(|error| RepoError::undecodable(name, &error, "malformed body"))
        };
        if matches!(name.parse(), Ok(Name::Checkpoint(writer)) if is_wanted(writer) && !found.contains_key(&writer.epoch))
        {
            let intact = unless_damaged(mirror::read_either(&shared.site, name, &shared.damage, read).await)?;
            found.extend(intact.map(|checkpoint| (checkpoint.backup.epoch, checkpoint)));
        }
    }
    Ok(found)
}

/// The lengths in bytes of the copies of footers, by object.
#[derive(Debug, Default)]
pub(crate) struct Footers(pub(super) BTreeMap<Writer, u64>);

impl Footers {
    /// Lists the copies that `objects` and any later ones have.
    pub(super) async fn list(site: &Site, objects: &[ObjectSummary]) -> Result<Self> {
        let mut copies = Self::default();
        let Some(oldest) = objects.iter().map(|object| object.writer).min() else { return Ok(copies) };
        let after = before_epoch(FOOTERS_PREFIX, oldest);
        let mut listed = list_after(site, FOOTERS_PREFIX.to_owned(), Some(after), site.page_max());
        while let Some(copy) = listed.try_next().await? {
            copies.0.extend(Name::of_copy(&copy.name).and_then(|name| Some((name.writer()?, copy.size))));
        }
        Ok(copies)
    }

    /// Opens the footer of an object, from its copy if that is intact.
    pub(super) async fn open(
        &self,
        context: CoalesceContext<'_>,
        ObjectSummary { writer, size, .. }: ObjectSummary,
        read_ahead: u64,
    ) -> Result<(ObjectReader, Directory)> {
        let CoalesceContext { site, repository, keys, .. } = context;
        let mut copied = None;
        if let Some(copy) = self.0.get(&writer).and_then(|length| size.checked_sub(*length)) {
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
    ) -> Result<BTreeSet<Writer>> {
        let mut references = BTreeSet::new();
        for batch in objects.chunks(REQUESTS_MAX) {
            let footers = try_all(batch.iter().map(|object| self.open(context, *object, READ_AHEAD)).collect()).await?;
            for (object, (_, directory)) in batch.iter().zip(footers) {
                references.extend(directory.references.into_iter().filter(|other| other.epoch < object.writer.epoch));
            }
        }
        Ok(references)
    }
}

/// Reads the rows of one table in a footer.
pub(super) async fn rows<R: Row>(reader: &ObjectReader, keys: &WriterKeys, directory: &Directory) -> Result<Vec<R>> {
    let mut cursor = FooterCursor::new(reader.clone(), keys, directory, 1 << 20);
    let mut rows = Vec::new();
    while let Some(row) = cursor.next().await? {
        rows.push(row);
    }
    Ok(rows)
}

/// Returns `None` if a footer is missing, damaged or archived.
pub(super) fn if_readable<T>(result: Result<T>) -> Result<Option<T>> {
    let is_archived = result.as_ref().is_err_and(|error| error.archived_object().is_some());
    if is_archived { Ok(None) } else { unless_damaged(result) }
}
