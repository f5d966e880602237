//! Reads the inodes and extents of the selected files. LINs must be requested in ascending order.

use repo::{Backup, ExtentRecord, ExtentRow, InodeRecord, InodeRow, RowStream};
use types::Lin;

use crate::RestoreError;

pub enum Rows {
    /// Full restore: each table is scanned once.
    Scan(Box<Scan>),
    /// Partial restore: rows are looked up by LIN.
    Lookup(Box<Lookup>),
}

/// Parallel cursors over `inodes` and `extents`.
pub struct Scan {
    inodes: RowStream<InodeRow>,
    extents: RowStream<ExtentRow>,
    inode: Option<InodeRow>,
    extent: Option<ExtentRow>,
}

pub struct Lookup {
    backup: Backup,
    extents: Option<(Lin, RowStream<ExtentRow>)>,
}

impl Rows {
    pub async fn scan(backup: &Backup) -> Result<Self, RestoreError> {
        let (mut inodes, mut extents) = futures::try_join!(backup.inodes(), backup.extents())?;
        let inode = inodes.next().await?;
        let extent = extents.next().await?;
        Ok(Self::Scan(Box::new(Scan { inodes, extents, inode, extent })))
    }

    pub fn lookup(backup: &Backup) -> Self {
        Self::Lookup(Box::new(Lookup { backup: backup.clone(), extents: None }))
    }

    /// Returns an inode. `lin` must not be less than in the previous call.
    pub async fn inode(&mut self, lin: Lin) -> Result<Option<InodeRecord>, RestoreError> {
        match self {
            Self::Scan(scan) => scan.inode(lin).await,
            Self::Lookup(lookup) => Ok(lookup.backup.inode(lin).await?.and_then(|row| row.inode)),
        }
    }

    /// Returns the next extent of `lin`, with its file offset.
    pub async fn extent(&mut self, lin: Lin) -> Result<Option<(u64, ExtentRecord)>, RestoreError> {
        let row = match self {
            Self::Scan(scan) => scan.extent(lin).await?,
            Self::Lookup(lookup) => lookup.extent(lin).await?,
        };
        Ok(row.and_then(|row| Some((row.offset, row.extent?))))
    }
}

impl Scan {
    async fn inode(&mut self, lin: Lin) -> Result<Option<InodeRecord>, RestoreError> {
        while let Some(row) = self.inode.take() {
            if row.lin > lin {
                self.inode = Some(row);
                break;
            }
            self.inode = self.inodes.next().await?;
            if row.lin == lin {
                return Ok(row.inode);
            }
        }
        Ok(None)
    }

    async fn extent(&mut self, lin: Lin) -> Result<Option<ExtentRow>, RestoreError> {
        while let Some(row) = self.extent.take() {
            if row.lin > lin {
                self.extent = Some(row);
                break;
            }
            self.extent = self.extents.next().await?;
            if row.lin == lin {
                return Ok(Some(row));
            }
        }
        Ok(None)
    }
}

impl Lookup {
    async fn extent(&mut self, lin: Lin) -> Result<Option<ExtentRow>, RestoreError> {
        if self.extents.as_ref().is_none_or(|(of, _)| *of != lin) {
            self.extents = Some((lin, self.backup.extents_of(lin).await?));
        }
        match &mut self.extents {
            Some((_, extents)) => Ok(extents.next().await?),
            None => Ok(None),
        }
    }
}
