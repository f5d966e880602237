//! Reads the standby's own files, in the form in which they are compared with the rows of a repository.

use std::collections::VecDeque;

use backup::{Item, Piece, Pieces};
use control::optional;
use namespace::{DirectoryEntry, Failure, View};
use repo::{ExtentRecord, InodeRecord, WriterKeys};
use types::{Attributes, FileKind, Lin, Name};

/// Rows that are read at once.
pub const PAGE: usize = 1024;

/// Entries of a view, by directory and name.
pub struct LocalEntries<'a> {
    view: &'a View,
    /// The last LIN that was examined; `None` after all.
    examined: Option<Lin>,
    /// The directories among those that are not listed completely, each with its last listed name.
    directories: VecDeque<(Lin, Option<Name>)>,
    page: VecDeque<(Lin, DirectoryEntry)>,
}

impl<'a> LocalEntries<'a> {
    pub const fn all(view: &'a View) -> Self {
        Self { view, examined: Some(Lin(0)), directories: VecDeque::new(), page: VecDeque::new() }
    }

    /// There are none unless the inode is a directory.
    pub fn of(view: &'a View, lin: Lin) -> Result<Self, Failure> {
        let directory = optional(view.attributes(lin))?.filter(|inode| inode.kind == FileKind::Directory);
        Ok(Self { examined: None, directories: VecDeque::from_iter(directory.map(|_| (lin, None))), ..Self::all(view) })
    }

    /// Returns whether a directory remains to be listed.
    pub fn has_directory(&self) -> bool {
        !self.directories.is_empty()
    }

    pub fn next_if(&mut self, is_due: impl Fn(Lin, &Name) -> bool) -> Result<Option<(Lin, DirectoryEntry)>, Failure> {
        while self.page.is_empty() {
            match (self.directories.pop_front(), self.examined) {
                (Some((directory, after)), _) => self.list(directory, after.as_ref())?,
                (None, Some(after)) => self.find_directories(after)?,
                (None, None) => break,
            }
        }
        Ok(self.page.pop_front_if(|(parent, entry)| is_due(*parent, &entry.name)))
    }

    fn list(&mut self, directory: Lin, after: Option<&Name>) -> Result<(), Failure> {
        let entries = self.view.read_directory(directory, after, PAGE)?;
        if let Some(last) = entries.get(PAGE - 1) {
            self.directories.push_front((directory, Some(last.name.clone())));
        }
        self.page.extend(entries.into_iter().map(|entry| (directory, entry)));
        Ok(())
    }

    fn find_directories(&mut self, after: Lin) -> Result<(), Failure> {
        let lins = self.view.lins(Some(after), PAGE)?;
        self.examined = lins.last().copied();
        let view = self.view.with_read_ahead(lins.iter().copied());
        for lin in lins {
            let Attributes { kind, size, .. } = view.attributes(lin)?;
            if kind == FileKind::Directory && size > 0 {
                self.directories.push_back((lin, None));
            }
        }
        Ok(())
    }
}

/// Returns whether an inode has the attributes of a row, apart from those that follow from entries and extended attributes.
pub fn has_attributes(local: &Attributes, saved: &InodeRecord) -> bool {
    local.is_like(&saved.attributes(local.lin)) && (local.atime, local.ctime) == (saved.atime, saved.ctime)
}

/// Returns the extended attributes of an inode, sorted by name. Performs blocking I/O.
pub fn xattrs(view: &View, inode: &Attributes) -> Result<Vec<(bytes::Bytes, bytes::Bytes)>, Failure> {
    if inode.xattrs == 0 { Ok(Vec::new()) } else { view.xattrs(inode.lin) }
}

/// Returns the piece of a file that starts at `offset`. Performs blocking I/O.
pub fn piece_at(view: &View, lin: Lin, offset: u64) -> Result<Option<Piece>, Failure> {
    let item = Item { lin, from: offset, until: offset.checked_add(1) };
    optional(Pieces::new(view, item))?.map_or(Ok(None), |mut pieces| pieces.take())
}

/// Returns whether the digests prove that a piece has the data of an extent at the same offset.
pub fn is_same(piece: &Piece, saved: &ExtentRecord, keys: &WriterKeys) -> bool {
    backup::piece_fingerprint(piece, keys) == (saved.length.into(), saved.digest, saved.block_offset)
}
