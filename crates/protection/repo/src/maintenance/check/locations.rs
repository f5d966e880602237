//! Joins the block locations of all extents with the `blocks` table.

use serde::{Deserialize, Serialize};

use super::findings::Findings;
use super::inconsistency::Inconsistency;
use super::objects::{LostEpochs, Objects};
use super::report::CheckReport;
use crate::Result;
use crate::names::TABLES_PREFIX;
use crate::sort::{Sortable, SortedReader};
use crate::tables::history::{InodeKey, Span};
use crate::tables::merge::RowMerge;
use crate::tables::rows::{BlockRow, ExtentRecord, Location, Row, Table};

/// An extent's reference to a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct BlockReference {
    /// The key of the matching row in `blocks`.
    key: <BlockRow as Row>::Key,
    location: Location,
    inode_key: InodeKey,
    offset: u64,
    span: Span,
}

impl Sortable for BlockReference {}

impl BlockReference {
    pub(super) fn new(inode_key: InodeKey, offset: u64, extent: &ExtentRecord, span: Span) -> Self {
        let ExtentRecord { digest, location, .. } = *extent;
        Self { key: BlockRow { digest, location }.key(), location, inode_key, offset, span }
    }
}

/// State of the join.
pub(super) struct BlockJoin<'a> {
    pub(super) rows: RowMerge<BlockRow>,
    pub(super) objects: &'a Objects,
    /// Epochs for which some rows of `blocks` are unreadable.
    pub(super) lost: &'a LostEpochs,
    /// The most recently consumed row.
    pub(super) last: Option<BlockRow>,
    pub(super) report: &'a mut CheckReport,
}

impl BlockJoin<'_> {
    /// Merge-joins the rows with the references. Both are sorted by digest.
    pub async fn join(mut self, mut references: SortedReader<BlockReference>, findings: &mut Findings) -> Result<()> {
        while let Some(reference) = references.next().await? {
            while self.rows.peek().is_some_and(|row| row.key() < reference.key) {
                self.advance().await?;
            }
            if let Some(inconsistency) = self.check(&reference) {
                let (set, lin) = reference.inode_key;
                findings.inode(set, reference.span, Table::Extents, lin, inconsistency);
            }
        }
        while self.rows.peek().is_some() {
            self.advance().await?;
        }
        Ok(())
    }

    async fn advance(&mut self) -> Result<()> {
        self.last = self.rows.next().await?;
        self.report.rows += 1;
        if let Some(reason) = self.last.as_ref().and_then(|row| self.objects.check_block_row(row)) {
            self.report.finding(format!("{TABLES_PREFIX}{}/", Table::Blocks), reason);
        }
        Ok(())
    }

    /// Compares a reference with its row or, if there is none, with the neighbouring rows.
    fn check(&self, reference: &BlockReference) -> Option<Inconsistency> {
        let BlockReference { key, location, offset, .. } = *reference;
        let next = self.rows.peek();
        if let Some(row) = next.filter(|row| row.key() == key) {
            return (row.location != location).then_some(Inconsistency::LocationMismatch { offset });
        }
        let elsewhere = self.last.as_ref().into_iter().chain(next).find(|row| row.digest == key.0);
        match elsewhere {
            // The matching row may be in the unreadable run.
            _ if self.lost.contains(location.object.epoch()) => None,
            Some(BlockRow { location: Location { object, slot, .. }, .. }) => {
                Some(Inconsistency::StaleLocation { offset, object: *object, slot: *slot })
            }
            None => Some(Inconsistency::NoBlock { offset }),
        }
    }
}
