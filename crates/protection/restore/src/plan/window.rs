//! Splits the selected files into windows of bounded size.

use std::collections::BTreeSet;
use std::sync::Arc;

use repo::{BackupInfo, ExtentRecord, InodeRecord, KeyedDigest};
use types::{FileKind, Lin};

use super::{Inodes, Plan, Selected};
use crate::{Metadata, RelativePath, RestoreOptions, Result};

/// Approximate memory for the paths, attributes and extents of one window, in bytes.
const WINDOW_MEMORY_MAX: usize = 16 << 20;

/// An extent with its offset in the file.
pub type Extent = (u64, ExtentRecord);

/// A regular file to restore.
#[derive(Clone, Debug)]
pub struct PlannedFile {
    pub lin: Lin,
    /// Target paths. The file is created at the first and hard-linked to the others.
    pub paths: Vec<RelativePath>,
    pub metadata: Metadata,
    /// Size in bytes. Ranges without an extent are holes.
    pub size: u64,
}

/// The portion of a file that belongs to one window.
#[derive(Clone, Debug)]
pub struct Part {
    pub file: Arc<PlannedFile>,
    /// In order.
    pub extents: Vec<Extent>,
    /// Whether this is the file's first part.
    pub is_first: bool,
    /// Whether this is the file's last part.
    pub is_last: bool,
}

impl Part {
    /// Returns whether this is an entire file with at most one extent, which can be created, written and closed in one
    /// step.
    pub const fn is_single(&self) -> bool {
        self.is_first && self.is_last && self.extents.len() <= 1
    }
}

/// Files that are restored together.
#[derive(Clone, Debug, Default)]
pub struct Window {
    /// Only the first part can continue from the previous window, and only the last into the next.
    pub parts: Vec<Part>,
    /// Directories, which get their metadata after all windows.
    pub directories: Vec<(RelativePath, InodeRecord)>,
    /// Symbolic links, pipes, sockets and devices, each with one path per hard link.
    pub others: Vec<(Vec<RelativePath>, InodeRecord)>,
    /// Paths that cannot be restored because the tables are inconsistent, with the reason.
    pub failures: Vec<(RelativePath, &'static str)>,
    /// Number of parts with several extents.
    open_files: usize,
    /// The blocks of which some extent uses only a part.
    partly_used: BTreeSet<KeyedDigest>,
    /// Bytes of the blocks to read.
    bytes: u64,
    /// Approximate bytes of memory.
    memory: usize,
    /// Paths whose content is missing from a partial backup.
    pub unreadable: Vec<RelativePath>,
}

/// Iterates over the windows of a plan.
pub struct Windows<'a> {
    inodes: Inodes,
    backup: &'a BackupInfo,
    options: &'a RestoreOptions,
    /// The file that continues into the next window, and its next extent.
    open: Option<(Arc<PlannedFile>, Extent)>,
}

impl<'a> Windows<'a> {
    pub async fn of(plan: &'a Plan) -> Result<Self> {
        Ok(Self { inodes: plan.inodes().await?, backup: plan.backup.info(), options: &plan.options, open: None })
    }

    /// Returns the next window.
    pub async fn next(&mut self) -> Result<Option<Window>> {
        let mut window = Window::default();
        if let Some((file, extent)) = self.open.take() {
            self.add_file(&mut window, file, Some(extent)).await?;
        }
        while !window.is_full(self.options)
            && window.len() < self.options.window_files
            && window.open_files < self.options.window_open_files
        {
            let Some(Selected { lin, paths, inode }) = self.inodes.next().await? else { break };
            window.memory += paths.iter().map(|path| size_of::<PlannedFile>() + path.as_bytes().len()).sum::<usize>();
            match inode {
                Ok(inode) => self.add(&mut window, lin, paths, inode).await?,
                // A name may outlast its directory, if a later snapshot has replaced that.
                Err(_) if self.backup.is_unfinished() => window.unreadable.extend(paths),
                Err(reason) => window.failures.extend(paths.into_iter().map(|path| (path, reason))),
            }
        }
        Ok((window.len() > 0).then_some(window))
    }

    async fn add(&mut self, window: &mut Window, lin: Lin, paths: Vec<RelativePath>, inode: InodeRecord) -> Result<()> {
        window.memory += inode.variable_length();
        match inode.kind {
            FileKind::File if self.backup.unreadable.contains(&lin) => window.unreadable.extend(paths),
            FileKind::File => {
                let first = self.inodes.rows.extent(lin).await?;
                let file = Arc::new(PlannedFile { lin, paths, size: inode.size, metadata: metadata(inode) });
                self.add_file(window, file, first).await?;
                if let Some(part) = window.parts.last_mut() {
                    part.is_first = true;
                }
            }
            FileKind::Directory => window.directories.extend(paths.into_iter().map(|path| (path, inode.clone()))),
            kind if kind.is_device() && inode.device().is_none() => {
                window.failures.extend(paths.into_iter().map(|path| (path, "invalid device number")));
            }
            _ => window.others.push((paths, inode)),
        }
        Ok(())
    }

    /// Adds as many of a file's extents as fit in the window.
    async fn add_file(&mut self, window: &mut Window, file: Arc<PlannedFile>, mut next: Option<Extent>) -> Result<()> {
        let mut part = Part { file, extents: Vec::new(), is_first: false, is_last: true };
        while let Some((offset, extent)) = next {
            if part.extents.last().is_some_and(|(last, _)| window.ends_between(*last, offset, self.options)) {
                part.is_last = false;
                self.open = Some((part.file.clone(), (offset, extent)));
                break;
            }
            window.count(&extent);
            part.extents.push((offset, extent));
            next = self.inodes.rows.extent(part.file.lin).await?;
        }
        window.open_files += usize::from(part.extents.len() > 1);
        window.parts.push(part);
        Ok(())
    }
}

impl Window {
    const fn len(&self) -> usize {
        self.parts.len() + self.directories.len() + self.others.len() + self.failures.len() + self.unreadable.len()
    }

    fn count(&mut self, extent: &ExtentRecord) {
        let block_length = extent.location.plain_length;
        if extent.length == block_length || self.partly_used.insert(extent.digest) {
            self.bytes += u64::from(block_length);
        }
        // Once in the part, and twice in its range.
        self.memory += 3 * size_of::<ExtentRecord>();
    }

    /// Returns whether it ends between two extents of a file, at the offsets `last` and `next`. If memory allows, that is at a multiple
    /// of its length. The blocks that pack scattered writes do not reach across one, and so are downloaded only once.
    fn ends_between(&self, last: u64, next: u64, options: &RestoreOptions) -> bool {
        let is_at_boundary = last.checked_div(options.window_bytes) != next.checked_div(options.window_bytes);
        let is_nearly_full = self.bytes >= options.window_bytes || self.memory >= WINDOW_MEMORY_MAX / 2;
        self.memory >= WINDOW_MEMORY_MAX || (is_at_boundary && is_nearly_full)
    }

    const fn is_full(&self, options: &RestoreOptions) -> bool {
        self.bytes >= options.window_bytes || self.memory >= WINDOW_MEMORY_MAX
    }
}

pub(crate) fn metadata(inode: InodeRecord) -> Metadata {
    let InodeRecord { kind, mode, uid, gid, atime, mtime, xattrs, .. } = inode;
    Metadata { kind, mode, uid, gid, atime, mtime, xattrs }
}
