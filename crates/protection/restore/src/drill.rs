//! Restore drills: chooses a sample of a backup, and compares each path in it with the snapshot that was backed up.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use repo::{Backup, BackupInfo, InodeRecord, RepoError, Repository};
use runtime::{Files, Seed};
use types::{Attributes, Device, FileKind, Lin};

use crate::browse::{BlockCache, Change, Diff, Difference, FileReader};
use crate::{Plan, RelativePath, RestoreError, Result, Selection, Source, Spool};

/// Bytes compared at a time.
const CHUNK: u32 = 8 << 20;

/// A path in the sample.
pub struct Item {
    /// Its path in the backup.
    pub path: RelativePath,
    inode: InodeRecord,
    /// The part of a regular file to restore; empty for other types.
    pub range: Range<u64>,
}

/// Chooses up to `count` paths uniformly, by reservoir sampling, and shares `bytes_max` fairly among them.
///
/// If `repository` has a journal replayed over the backup, `without_journal` limits the sample to the paths that it has changed.
pub async fn choose(
    repository: &Repository,
    without_journal: Option<&Repository>,
    info: &BackupInfo,
    count: usize,
    mut bytes_max: u64,
) -> Result<Vec<Item>> {
    let spool = Spool::default();
    let seed = Seed::from_os();
    let plan = async |repository: &Repository, name| {
        let source = Source { repository: repository.clone(), set: info.set, epoch: info.epoch };
        Plan::build(&source, &Selection::Everything, &Files::real(), spool.options(name)).await
    };
    let old = match without_journal {
        Some(repository) => Some(plan(repository, "old-names").await?),
        None => None,
    };
    let new = plan(repository, "names").await?;
    let Some(mut listing) = Diff::new(old.as_ref(), Some(&new)).await? else { return Ok(Vec::new()) };
    let mut sample = Vec::new();
    let mut seen = 0;
    while let Some(Difference { path, change, inode }) = listing.next().await? {
        if change == Change::Removed {
            continue;
        }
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
        *range = start..start + length;
        bytes_max -= length;
        left -= 1;
    }
    // Neighbouring small files share a request.
    sample.sort_by(|first, second| first.path.cmp(&second.path));
    Ok(sample)
}

/// The snapshot that a backup is a copy of.
pub trait Snapshot {
    /// Why it, or the backup, cannot be read.
    type Error: From<RepoError> + From<RestoreError>;

    /// Returns the inode at a path, if there is one.
    fn inode(&self, path: &RelativePath) -> impl Future<Output = Result<Option<Inode>, Self::Error>>;

    /// Reads `length` bytes of a file, with zeros for its holes.
    fn read(&self, lin: Lin, start: u64, length: u32) -> impl Future<Output = Result<Vec<u8>, Self::Error>>;
}

/// An inode of a [`Snapshot`].
pub struct Inode {
    /// Its attributes.
    pub attributes: Attributes,
    /// The target of a symbolic link.
    pub target: Bytes,
    /// The number of a device.
    pub device: Option<Device>,
    /// Its extended attributes.
    pub xattrs: Vec<(Bytes, Bytes)>,
}

/// How a path differs from the snapshot, if it does.
type Mismatch = Option<&'static str>;

/// Restores paths of one backup, without writing them.
pub struct Checker<S> {
    /// The backup.
    pub backup: Backup,
    /// The cache for its blocks.
    pub cache: Arc<BlockCache>,
    /// What to compare them with. Without it, only their digests are verified.
    pub snapshot: Option<S>,
}

impl<S: Snapshot> Checker<S> {
    /// Restores an item, and compares it with the snapshot.
    pub async fn check(&self, item: &Item) -> Result<Mismatch, S::Error> {
        let Some(entry) = self.backup.lookup(item.path.components().collect()).await? else {
            return Ok(Some("it is listed but cannot be looked up"));
        };
        let original = match &self.snapshot {
            Some(snapshot) => match snapshot.inode(&item.path).await? {
                None => return Ok(Some("the snapshot has no such path")),
                found => found,
            },
            None => None,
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

    async fn check_content(&self, item: &Item, lin: Lin, original: Option<Lin>) -> Result<Mismatch, S::Error> {
        let reader = FileReader::open(&self.backup, lin, item.inode.size, &self.cache)?;
        for start in item.range.clone().step_by(CHUNK as usize) {
            let length = u32::try_from(item.range.end - start).map_or(CHUNK, |rest| rest.min(CHUNK));
            let restored = reader.read(start, length).await?;
            if let Some((snapshot, original)) = self.snapshot.as_ref().zip(original)
                && restored != snapshot.read(original, start, length).await?
            {
                return Ok(Some("its content differs from the snapshot"));
            }
        }
        Ok(None)
    }
}

fn has_same_metadata(saved: &InodeRecord, Inode { attributes: now, target, device, xattrs }: &Inode) -> bool {
    now.is_like(&saved.attributes(now.lin))
        && (saved.kind != FileKind::Symlink || saved.target == *target)
        && saved.device() == *device
        && saved.xattrs == *xattrs
}
