//! Chooses the sample of a drill, and compares each path in it with the snapshot.

use std::ops::Range;
use std::sync::Arc;

use client::{Client, FilePath, Inode, LastLink, Parts};
use repo::{Backup, BackupInfo, InodeRecord, Listed, Repository};
use restore::browse::{BlockCache, Diff, Difference, FileReader};
use restore::{Plan, RelativePath, Selection, Source};
use runtime::{Files, Seed};
use types::{ErrorKind, FileKind, Lin, SnapshotId};

use crate::commands::repo::spool::Spool;
use crate::error::CliError;

/// Bytes compared at a time.
const CHUNK: u32 = 8 << 20;

/// A path in the sample.
pub struct Item {
    pub path: RelativePath,
    inode: InodeRecord,
    /// The part of a regular file to restore; empty for other types.
    pub range: Range<u64>,
}

/// Chooses up to `count` paths uniformly, by reservoir sampling, and shares `bytes_max` fairly among them.
pub async fn choose(
    repository: &Repository<Listed>,
    info: &BackupInfo,
    count: usize,
    mut bytes_max: u64,
) -> Result<Vec<Item>, CliError> {
    let spool = Spool::new();
    let seed = Seed::from_os();
    let source = Source { repository: repository.clone(), set: info.set, epoch: info.epoch };
    let plan = Plan::build(&source, &Selection::Everything, &Files::real(), spool.options("names")).await?;
    let Some(mut listing) = Diff::new(None, Some(&plan)).await? else { return Ok(Vec::new()) };
    let mut sample = Vec::new();
    let mut seen = 0;
    while let Some(Difference { path, inode, .. }) = listing.next().await? {
        let size = if inode.kind == FileKind::File { inode.size } else { 0 };
        let item = Item { path, inode, range: 0..size };
        seen += 1;
        if sample.len() < count {
            sample.push(item);
        } else if let Some(replaced) = usize::try_from(seed.below(seen)).ok().and_then(|index| sample.get_mut(index)) {
            *replaced = item;
        }
    }
    sample.sort_by_key(|item| item.range.end);
    let mut left = sample.len() as u64;
    for Item { range, .. } in &mut sample {
        let length = range.end.min(bytes_max.div_ceil(left));
        let start = seed.below((range.end - length).saturating_add(1));
        (*range, bytes_max, left) = (start..start + length, bytes_max - length, left - 1);
    }
    // Neighbouring small files share a request.
    sample.sort_by(|first, second| first.path.cmp(&second.path));
    Ok(sample)
}

/// Restores paths of one backup.
pub struct Checker {
    pub backup: Backup,
    pub cache: Arc<BlockCache>,
    pub client: Client,
    /// What to compare them with.
    pub snapshot: Option<SnapshotId>,
}

impl Checker {
    /// Restores an item, and describes how it differs from the snapshot, if it does.
    pub async fn check(&self, item: &Item) -> Result<Option<&'static str>, CliError> {
        let Some(entry) = self.backup.lookup(item.path.components().collect()).await? else {
            return Ok(Some("it is listed but cannot be looked up"));
        };
        let original = match self.original(item).await {
            Err(CliError::Client(error)) if error.kind() == ErrorKind::NotFound => {
                return Ok(Some("the snapshot has no such path"));
            }
            original => original?,
        };
        if original.as_ref().is_some_and(|original| !has_same_metadata(&item.inode, original)) {
            return Ok(Some("its metadata differs from the snapshot"));
        }
        let original = original.map(|original| original.attributes);
        match item.inode.kind {
            FileKind::File => self.check_content(item, entry.lin, original.map(|original| original.lin)).await,
            // If the policy may exclude entries, their number says nothing.
            FileKind::Directory if item.inode.nlink != InodeRecord::UNCOUNTED => {
                let mut entries = self.backup.directory(entry.lin).await?;
                let mut count = 0;
                while entries.next().await?.is_some() {
                    count += 1;
                }
                let expected = original.map_or(item.inode.size, |original| original.size);
                Ok((count != expected).then_some("its entries differ from the snapshot"))
            }
            _ => Ok(None),
        }
    }

    async fn original(&self, item: &Item) -> Result<Option<Inode>, CliError> {
        let Some(snapshot) = self.snapshot else { return Ok(None) };
        let found = self.client.resolve(&FilePath::new(item.path.absolute())?, LastLink::Keep, Some(snapshot)).await?;
        Ok(Some(self.client.describe(found.lin, Parts { xattrs: true, content: false }, Some(snapshot)).await?))
    }

    async fn check_content(
        &self,
        item: &Item,
        lin: Lin,
        original: Option<Lin>,
    ) -> Result<Option<&'static str>, CliError> {
        let reader = FileReader::open(&self.backup, lin, item.inode.size, &self.cache)?;
        for start in item.range.clone().step_by(CHUNK as usize) {
            let length = u32::try_from(item.range.end - start).map_or(CHUNK, |rest| rest.min(CHUNK));
            let restored = reader.read(start, length).await?;
            if let Some(original) = original
                && restored != self.read_original(original, start, length).await?
            {
                return Ok(Some("its content differs from the snapshot"));
            }
        }
        Ok(None)
    }

    async fn read_original(&self, lin: Lin, start: u64, length: u32) -> Result<Vec<u8>, CliError> {
        let mut reader = self.client.read_file(lin, self.snapshot).await?.within(start..start + u64::from(length));
        let mut bytes = Vec::with_capacity(length as usize);
        while let Some(piece) = reader.next().await? {
            bytes.resize(usize::try_from(piece.offset - start).unwrap_or_default(), 0);
            bytes.extend_from_slice(&piece.bytes);
        }
        bytes.resize(length as usize, 0);
        Ok(bytes)
    }
}

fn has_same_metadata(saved: &InodeRecord, Inode { attributes: now, target, device, xattrs, .. }: &Inode) -> bool {
    (saved.kind, saved.mode, saved.uid, saved.gid, saved.mtime) == (now.kind, now.mode, now.uid, now.gid, now.mtime)
        && (saved.kind != FileKind::File || saved.size == now.size)
        && (saved.kind != FileKind::Symlink || saved.target == *target)
        && saved.device() == *device
        && saved.xattrs == *xattrs
}
