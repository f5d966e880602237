//! Compares two backups by path, in bounded memory and without reading file data.

use repo::sort::{Sorted, SortedReader, Sorter};
use repo::{InodeRecord, RepoError};
use serde::{Deserialize, Serialize};
use types::{FileKind, Lin};

use crate::keyed::Keyed;
use crate::plan::{Inodes, Selected, metadata};
use crate::{Metadata, Plan, RelativePath, Result};

/// How a path differs in the second backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Only the second backup has it.
    Added,
    /// Only the first backup has it.
    Removed,
    /// It has another file type.
    Type,
    /// It has other blocks, another size or another link target.
    Content,
    /// It has another mode, owner, group, modification time or extended attributes.
    Metadata,
}

/// A path that differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The path in the cluster.
    pub path: RelativePath,
    /// The most significant change.
    pub change: Change,
    /// The inode in the second backup, or in the first if it was removed.
    pub inode: InodeRecord,
}

/// What a backup has at a path.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct State {
    lin: Lin,
    inode: InodeRecord,
    /// A hash of the extents; `None` if the backup is partial and lacks some.
    content: Option<[u8; 32]>,
}

type Entry = Keyed<RelativePath, State>;

/// Iterates over the differences between two backups, in path order.
pub struct Diff {
    old: SortedReader<Entry>,
    new: SortedReader<Entry>,
    /// Own the files that the readers use.
    _listings: Vec<Sorted<Entry>>,
}

impl Diff {
    /// Compares what two plans select. `None` stands for a backup that lacks the selected path.
    pub async fn new(old: Option<&Plan>, new: Option<&Plan>) -> Result<Option<Self>> {
        let Some(either) = old.or(new) else { return Ok(None) };
        let old = Box::pin(list(old, either.space.sorter())).await?;
        let new = Box::pin(list(new, either.space.sorter())).await?;
        Ok(Some(Self { old: old.read().await?, new: new.read().await?, _listings: vec![old, new] }))
    }

    /// Returns the next difference.
    pub async fn next(&mut self) -> Result<Option<Difference>> {
        while let Some(path) = self.old.peek().into_iter().chain(self.new.peek()).min().map(|entry| entry.key.clone()) {
            let old = self.old.next_if(|entry| entry.key == path).await?.map(|entry| entry.value);
            let new = self.new.next_if(|entry| entry.key == path).await?.map(|entry| entry.value);
            let change = match (&old, &new) {
                (Some(old), Some(new)) => compare(old, new),
                (Some(_), None) => Some(Change::Removed),
                (None, _) => Some(Change::Added),
            };
            if let Some((change, state)) = change.zip(new.or(old)) {
                return Ok(Some(Difference { path, change, inode: state.inode }));
            }
        }
        Ok(None)
    }
}

fn compare(old: &State, new: &State) -> Option<Change> {
    let before = &old.inode;
    let after = &new.inode;
    // Defragmentation gives a file other blocks without changing it.
    let is_untouched = (old.lin, before.ctime) == (new.lin, after.ctime);
    let has_other_blocks = old.content.zip(new.content).is_none_or(|(old, new)| old != new) && !is_untouched;
    let attributes = |inode: &InodeRecord| Metadata { atime: inode.mtime, ..metadata(inode.clone()) };
    if before.kind != after.kind {
        Some(Change::Type)
    } else if before.target != after.target
        || (after.kind == FileKind::File && (before.size != after.size || has_other_blocks))
    {
        Some(Change::Content)
    } else {
        (attributes(before) != attributes(after)).then_some(Change::Metadata)
    }
}

async fn list(plan: Option<&Plan>, mut sorter: Sorter<Entry>) -> Result<Sorted<Entry>> {
    let Some(plan) = plan else { return Ok(sorter.finish()) };
    let mut inodes = plan.inodes().await?;
    let info = plan.backup.info();
    while let Some(Selected { lin, paths, inode }) = inodes.next().await? {
        let inode = inode.map_err(|reason| RepoError::Damaged { name: format!("backup {}", info.epoch), reason })?;
        let content = Some(hash_extents(&mut inodes, lin).await?).filter(|_| !info.unreadable.contains(&lin));
        for path in paths {
            let key = plan.selection.base.concat(&path);
            let heap = key.as_bytes().len() + inode.variable_length();
            sorter.push(Keyed { key, value: State { lin, inode: inode.clone(), content }, heap }).await?;
        }
    }
    Ok(sorter.finish())
}

/// Hashes what the extents contain, but not where it is stored.
async fn hash_extents(inodes: &mut Inodes, lin: Lin) -> Result<[u8; 32]> {
    let mut hasher = blake3::Hasher::new();
    while let Some((offset, extent)) = inodes.rows.extent(lin).await? {
        hasher.update(&offset.to_be_bytes()).update(&extent.length.to_be_bytes());
        hasher.update(&extent.digest.0).update(&extent.block_offset.to_be_bytes());
    }
    Ok(hasher.finalize().into())
}
