//! Loads inodes for modification.

use types::{Attributes, FileKind, Lin, OperationError, Revision};

use crate::error::Failure;
use crate::schema::rows::{Charge, InodeRow, Stamped};
use crate::storage::history::ReadPoint;
use crate::storage::transaction::Transaction;
use crate::storage::tree;

/// A working copy of an inode, written back by [`Transaction::save`].
pub struct Inode {
    pub lin: Lin,
    pub row: InodeRow,
    /// The quota charge when the inode was loaded.
    pub charged: Charge,
    /// The content generation when the inode was loaded, to which its allocation refers.
    pub generation: Option<Revision>,
    /// The revision that wrote the loaded row.
    revision: Revision,
}

impl Inode {
    pub const fn attributes(&self) -> Attributes {
        self.row.attributes(self.lin, self.revision)
    }
}

impl Transaction<'_> {
    pub fn inode(&self, lin: Lin) -> Result<Inode, Failure> {
        let Stamped { revision, row } = tree::inode(self, ReadPoint::Head, lin)?;
        Ok(Inode { lin, charged: row.charge(), generation: row.generation(), row, revision })
    }

    pub fn directory(&self, lin: Lin) -> Result<Inode, Failure> {
        let inode = self.inode(lin)?;
        if inode.row.kind == FileKind::Directory { Ok(inode) } else { Err(OperationError::NotDirectory { lin }.into()) }
    }

    /// Loads a directory that is still linked. A removed directory kept alive by a handle accepts neither entries nor a
    /// quota.
    pub fn linked_directory(&self, lin: Lin) -> Result<Inode, Failure> {
        let inode = self.directory(lin)?;
        if inode.row.nlink > 0 { Ok(inode) } else { Err(OperationError::Unlinked { lin }.into()) }
    }

    pub fn file(&self, lin: Lin) -> Result<Inode, Failure> {
        let inode = self.inode(lin)?;
        Ok(Inode { row: inode.row.expect_file(lin)?, ..inode })
    }
}
