//! Loads inodes for modification.

use types::{Attributes, Lin, OperationError};

use crate::error::Failure;
use crate::schema::rows::{Charge, InodeRow};
use crate::storage::history::ReadPoint;
use crate::storage::transaction::Transaction;
use crate::storage::tree;

/// A working copy of an inode, written back by [`Transaction::save`].
pub struct Inode {
    pub lin: Lin,
    pub row: InodeRow,
    /// The quota charge when the inode was loaded.
    pub charged: Charge,
}

impl Inode {
    fn loaded(lin: Lin, row: InodeRow) -> Self {
        let charged = row.charge();
        Self { lin, row, charged }
    }

    pub const fn attributes(&self) -> Attributes {
        self.row.attributes(self.lin)
    }
}

impl Transaction<'_> {
    pub fn inode(&self, lin: Lin) -> Result<Inode, Failure> {
        Ok(Inode::loaded(lin, tree::inode(self, ReadPoint::Head, lin)?.row))
    }

    pub fn directory(&self, lin: Lin) -> Result<Inode, Failure> {
        Ok(Inode::loaded(lin, tree::directory(self, ReadPoint::Head, lin)?))
    }

    /// Loads a directory that is still linked. A removed directory kept alive by a handle accepts neither entries nor a
    /// quota.
    pub fn linked_directory(&self, lin: Lin) -> Result<Inode, Failure> {
        let inode = self.directory(lin)?;
        if inode.row.nlink > 0 { Ok(inode) } else { Err(OperationError::Unlinked { lin }.into()) }
    }

    pub fn file(&self, lin: Lin) -> Result<Inode, Failure> {
        Ok(Inode::loaded(lin, tree::file(self, ReadPoint::Head, lin)?))
    }
}
