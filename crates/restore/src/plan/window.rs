//! Splits the selected files into windows of bounded size.

use std::collections::BTreeSet;
use std::sync::Arc;

use repo::sort::SortedReader;
use repo::{ExtentRecord, InodeRecord};
use types::{Device, FileKind, Lin};

use super::Directories;
use super::Link;
use super::rows::Rows;
use crate::selection::ResolvedSelection;
use crate::{Metadata, RelativePath, RestoreError, RestoreOptions};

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

/// A symbolic link to restore.
#[derive(Clone, Debug)]
pub struct PlannedSymlink {
    /// Target paths, one per hard link.
    pub paths: Vec<RelativePath>,
    pub metadata: Metadata,
    pub target: bytes::Bytes,
}

/// A pipe, socket or device to restore.
#[derive(Clone, Debug)]
pub struct PlannedSpecial {
    /// Target paths, one per hard link.
    pub paths: Vec<RelativePath>,
    pub metadata: Metadata,
    /// Device number; unused for pipes and sockets.
    pub device: Device,
}

/// The portion of a file that belongs to one window.
#[derive(Clone, Debug)]
pub struct Part {
    pub file: Arc<PlannedFile>,
    /// Extents with their offsets in the file, in order.
    pub extents: Vec<(u64, ExtentRecord)>,
    /// Whether this is the file's first part.
    pub is_first: bool,
    /// Whether this is the file's last part.
    pub is_last: bool,
}

impl Part {
    /// Returns whether this is an entire file with at most one extent, which can be created, written and closed in one
    /// step.
    #[must_use]
    pub const fn is_single(&self) -> bool {
        self.is_first && self.is_last && self.extents.len() <= 1
    }
}

/// Files that are restored together.
#[derive(Clone, Debug, Default)]
pub struct Window {
    /// Only the first part can continue from the previous window, and only the last into the next.
    pub parts: Vec<Part>,
    /// Symbolic links.
    pub symlinks: Vec<PlannedSymlink>,
    /// Pipes, sockets and devices.
    pub specials: Vec<PlannedSpecial>,
    /// Paths that cannot be restored because the tables are inconsistent, with the reason.
    pub failures: Vec<(RelativePath, &'static str)>,
    /// Number of parts with several extents.
    open_files: usize,
    /// Paths whose content is missing from a partial backup.
    pub unreadable: Vec<RelativePath>,
}

/// Iterates over the windows of a plan.
pub struct Windows<'a> {
    directories: &'a Directories,
    selected_file: Option<(Lin, RelativePath)>,
    links: SortedReader<Link>,
    rows: Rows,
    unreadable: &'a BTreeSet<Lin>,
    options: &'a RestoreOptions,
    /// The file that continues into the next window, and its next extent.
    open: Option<(Arc<PlannedFile>, (u64, ExtentRecord))>,
}

impl<'a> Windows<'a> {
    pub(super) fn new(
        directories: &'a Directories,
        resolved: &'a ResolvedSelection,
        links: SortedReader<Link>,
        rows: Rows,
        unreadable: &'a BTreeSet<Lin>,
        options: &'a RestoreOptions,
    ) -> Self {
        Self { directories, selected_file: resolved.file.clone(), links, rows, unreadable, options, open: None }
    }

    /// Returns the next window.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn next(&mut self) -> Result<Option<Window>, RestoreError> {
        let mut window = Window::default();
        let mut bytes = 0;
        if let Some((file, extent)) = self.open.take() {
            self.add_file(&mut window, &mut bytes, file, Some(extent)).await?;
        }
        while bytes < self.options.window_bytes
            && window.len() < self.options.window_files
            && window.open_files < self.options.window_open_files
        {
            let Some((lin, paths)) = self.next_lin(&mut window).await? else { break };
            match self.rows.inode(lin).await? {
                Some(inode) => self.add(&mut window, &mut bytes, lin, paths, inode).await?,
                None => window.failures.extend(paths.into_iter().map(|path| (path, "inode is missing"))),
            }
        }
        let is_empty = window.len() == 0;
        Ok((!is_empty).then_some(window))
    }

    /// Returns the inodes of the selected directories. Call after the last window.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn directory_inodes(self) -> Result<Vec<(Lin, InodeRecord)>, RestoreError> {
        self.rows.directories(self.directories).await
    }

    /// Returns the next LIN with all its paths.
    async fn next_lin(&mut self, window: &mut Window) -> Result<Option<(Lin, Vec<RelativePath>)>, RestoreError> {
        let selected_file = self.selected_file.as_ref().map(|(lin, _)| *lin);
        let Some(lin) = self.links.peek().map(|link| link.lin).into_iter().chain(selected_file).min() else {
            return Ok(None);
        };
        let mut paths = Vec::new();
        while let Some(link) = self.links.next_if(|link| link.lin == lin).await? {
            match self.directories.path(link.parent) {
                Ok(directory) => paths.push(directory.join(&link.name)),
                Err(error) => window.failures.push((RelativePath::root().join(&link.name), error.reason())),
            }
        }
        paths.extend(self.selected_file.take_if(|(selected_file, _)| *selected_file == lin).map(|(_, path)| path));
        Ok(Some((lin, paths)))
    }

    async fn add(
        &mut self,
        window: &mut Window,
        bytes: &mut u64,
        lin: Lin,
        paths: Vec<RelativePath>,
        inode: InodeRecord,
    ) -> Result<(), RestoreError> {
        if paths.is_empty() {
            return Ok(());
        }
        *bytes += inode.variable_length() as u64;
        let (size, target) = (inode.size, inode.target.clone());
        let metadata = metadata(inode);
        match metadata.kind {
            FileKind::Symlink => window.symlinks.push(PlannedSymlink { paths, metadata, target }),
            FileKind::File if self.unreadable.contains(&lin) => window.unreadable.extend(paths),
            FileKind::File => {
                let first = self.rows.extent(lin).await?;
                let file = Arc::new(PlannedFile { lin, paths, metadata, size });
                self.add_file(window, bytes, file, first).await?;
                if let Some(part) = window.parts.last_mut() {
                    part.is_first = true;
                }
            }
            FileKind::Directory => {
                window
                    .failures
                    .extend(paths.into_iter().map(|path| (path, "entry is not a directory, but its inode is")));
            }
            FileKind::Pipe | FileKind::Socket => {
                window.specials.push(PlannedSpecial { paths, metadata, device: Device::default() });
            }
            FileKind::CharDevice | FileKind::BlockDevice => match device(&target) {
                Some(device) => window.specials.push(PlannedSpecial { paths, metadata, device }),
                None => {
                    window.failures.extend(paths.into_iter().map(|path| (path, "invalid device number")));
                }
            },
        }
        Ok(())
    }

    /// Adds as many of a file's extents as fit in the window.
    async fn add_file(
        &mut self,
        window: &mut Window,
        bytes: &mut u64,
        file: Arc<PlannedFile>,
        first: Option<(u64, ExtentRecord)>,
    ) -> Result<(), RestoreError> {
        let mut part = Part { file, extents: Vec::new(), is_first: false, is_last: true };
        let mut next = first;
        while let Some((offset, extent)) = next {
            if *bytes >= self.options.window_bytes && !part.extents.is_empty() {
                part.is_last = false;
                self.open = Some((part.file.clone(), (offset, extent)));
                break;
            }
            *bytes += u64::from(extent.location.plain_length);
            part.extents.push((offset, extent));
            next = self.rows.extent(part.file.lin).await?;
        }
        window.open_files += usize::from(part.extents.len() > 1);
        window.parts.push(part);
        Ok(())
    }
}

impl Window {
    fn len(&self) -> usize {
        self.parts.len() + self.symlinks.len() + self.specials.len() + self.failures.len() + self.unreadable.len()
    }
}

/// Parses the device number stored in an inode's `target`.
fn device(target: &[u8]) -> Option<Device> {
    std::str::from_utf8(target).ok()?.parse().ok()
}

pub(crate) fn metadata(inode: InodeRecord) -> Metadata {
    let InodeRecord { kind, mode, uid, gid, atime, mtime, xattrs, .. } = inode;
    Metadata { kind, mode, uid, gid, atime, mtime, xattrs }
}
