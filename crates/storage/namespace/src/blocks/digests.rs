//! Applies the pass with which release 0.4.0 copied digests from the extents into the rows of older blocks
//! (docs/protocols/storage-data.md#block-integrity). Nothing proposes its steps any more, but the log that 0.4.0 has left may
//! end with some.
//!
//! One pass reads the extents of the head and then those of the history, in bounded steps. It misses no block: trimming moves
//! an extent forward, a snapshot moves it to the history, and a clone, which may land behind the cursor, copies the digest itself.

use types::{BlockId, BlockLocation, Outcome};

use super::location::location_of;
use super::mappings::decoded;
use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::KeyRange;
use crate::schema::rows::{BlockExtentRow, BlockRow, DigestPass};
use crate::schema::tables::Blocks;
use crate::storage::{Read as _, Rows, Transaction};

/// Maximum extents per step, to bound apply time.
const EXTENTS_MAX: u32 = 10_000;

/// Returns the key and the completed row of an extent's block, if the stored row lacks the digest.
pub fn completed_row(rows: &dyn Rows, extent: &BlockExtentRow) -> Result<Option<(BlockId, BlockRow)>> {
    let Some(BlockLocation::Replicas { pg, id }) = location_of(rows, extent.block)? else { return Ok(None) };
    let lacks_digest = rows.row::<Blocks>(&id)?.is_some_and(|row| row.digest.is_none());
    Ok(lacks_digest.then_some((id, BlockRow { pg, digest: Some(extent.digest) })))
}

impl Transaction<'_> {
    /// Advances the pass by up to `extents_max` extents.
    pub fn copy_digests(&mut self, extents_max: u32) -> Result<Outcome> {
        let mut left = extents_max.min(EXTENTS_MAX) as usize;
        while left > 0 {
            self.progress.digest_pass = match self.progress.digest_pass.clone() {
                DigestPass::NotStarted => DigestPass::Head(Vec::new()),
                DigestPass::Head(start) => {
                    let next = self.copy_page(Family::Extent, start, &mut left)?;
                    next.map_or(DigestPass::History(Vec::new()), DigestPass::Head)
                }
                DigestPass::History(start) => {
                    let next = self.copy_page(Family::ExtentHistory, start, &mut left)?;
                    next.map_or(DigestPass::Complete, DigestPass::History)
                }
                DigestPass::Complete => break,
            };
        }
        Ok(Outcome::Remaining((self.progress.digest_pass != DigestPass::Complete).into()))
    }

    /// Reads up to `left` extents, subtracts their number, and returns the key of the next one.
    fn copy_page(&mut self, family: Family, start: Vec<u8>, left: &mut usize) -> Result<Option<Vec<u8>>> {
        let mut page =
            self.scan(family, KeyRange { start, end: None }).take(*left + 1).collect::<Result<Vec<_>, _>>()?;
        let next = if page.len() > *left { page.pop() } else { None };
        *left -= page.len();
        self.budget.charge(page.len());
        for found in page.into_iter().filter_map(|pair| decoded(family, Ok(pair)).transpose()) {
            self.copy_digest(&found?.row)?;
        }
        Ok(next.map(|(key, _)| key))
    }

    /// Gives an extent's block its digest, if the pass is running.
    pub fn copy_digest(&mut self, extent: &BlockExtentRow) -> Result<()> {
        if matches!(self.progress.digest_pass, DigestPass::Head(_) | DigestPass::History(_))
            && let Some((id, row)) = completed_row(self, extent)?
        {
            self.put::<Blocks>(&id, &row);
        }
        Ok(())
    }
}
