//! Block-level verification of an upload object.

use std::collections::BTreeMap;

use super::Check;
use crate::Result;
use crate::format::object::{FooterCursor, ObjectKey, ObjectReader};
use crate::tables::rows::{BlockRow, ObjectRow};

impl Check<'_> {
    /// Decrypts every slot listed in the object's footer and verifies each block's digest.
    pub(super) async fn blocks(&mut self, reader: &ObjectReader, row: &ObjectRow) -> Result<()> {
        let shared = &self.repository.shared;
        let Some(private) = &shared.private else { return Ok(()) };
        let key = ObjectKey::unwrap(&reader.row(row.number, row.hash), shared.id, private)?;
        let directory = reader.directory(&shared.keys).await?;
        let mut rows = FooterCursor::<BlockRow>::new(reader.clone(), &shared.keys, &directory, 1 << 20);
        let mut slots: BTreeMap<u32, Vec<BlockRow>> = BTreeMap::new();
        while let Some(block) = rows.next().await? {
            slots.entry(block.location.slot).or_default().push(block);
        }
        for (slot, blocks) in slots {
            let Some(range) = blocks.first().map(|block| block.location.slot_range()) else { continue };
            let opened = reader.read_verified(range, |sealed| key.open(slot, &sealed)).await?;
            for block in blocks {
                key.member(&opened, &block.location, &block.digest, &shared.keys)?;
                self.report.blocks += 1;
            }
        }
        Ok(())
    }
}
