//! Tracks where blocks are used, without reference counts (rule P7).
//!
//! A *mapping* is a block's position in a file: a content generation and the offset of the block's first byte. A block
//! is published with one mapping. All extents that use the mapping, in the head or the history, start within one block
//! length of that offset, so a bounded range scan finds them. Cloning adds mappings; from then on each of the block's
//! mappings has a `reference` row. The block dies with its last mapping. Unlike counts, these rows are idempotent to
//! write and can be verified individually.

use types::{BLOCK_LENGTH_MAX, BlockId, Revision};

use crate::database::{Pair, Rows};
use crate::error::StoreError;
use crate::family::Family;
use crate::history::split_history_key;
use crate::keys::{ContentKey, ExtentKey, Key, KeyRange};
use crate::read::{decode_key, decode_row};
use crate::rows::{Dated, ExtentRow, Present, RunRow};
use crate::tables::{Extents, References, Table as _, Versioned as _};
use crate::transaction::Transaction;

/// A mapping of a block into a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlaceKey {
    pub block: BlockId,
    pub content: ContentKey,
    /// The file offset of the block's first byte plus `BLOCK_LENGTH_MAX`. The bias keeps it non-negative when a file
    /// starts with the end of a block.
    pub start: u64,
}

impl Key for PlaceKey {
    fn encode(&self) -> Vec<u8> {
        let start = ExtentKey { content: self.content, offset: self.start };
        [self.block.encode(), start.encode()].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (block, start) = bytes.split_first_chunk::<16>()?;
        let ExtentKey { content, offset: start } = ExtentKey::decode(start)?;
        Some(Self { block: BlockId::from_bytes(*block), content, start })
    }
}

impl PlaceKey {
    /// Returns the mapping that an extent uses.
    pub fn of(key: ExtentKey, row: &ExtentRow) -> Self {
        let start = key.offset.saturating_add(u64::from(BLOCK_LENGTH_MAX.saturating_sub(row.block_offset)));
        Self { block: row.block, content: key.content, start }
    }

    /// Returns the key range of all extents that can use this mapping.
    pub fn range(&self, block_length: u32) -> KeyRange {
        let end = self.start.saturating_add(block_length.into());
        let key = |shifted: u64| {
            let offset = shifted.saturating_sub(BLOCK_LENGTH_MAX.into());
            ExtentKey { content: self.content, offset }
        };
        KeyRange::prefix(self.content.encode()).from(&key(self.start)).until(&key(end))
    }
}

/// An extent, in the head or the history, that uses a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Use {
    pub family: Family,
    pub key: Vec<u8>,
    /// The revision that wrote the extent.
    pub birth: Revision,
    pub mapping: PlaceKey,
    pub row: ExtentRow,
}

/// Iterates over the block extents in a key range: first the head, then the history.
pub fn uses(rows: &impl Rows, range: KeyRange) -> impl Iterator<Item = Result<Use, StoreError>> + '_ {
    let families = [Extents::FAMILY, Extents::HISTORY];
    families.into_iter().flat_map(move |family| {
        rows.scan(family, range.clone()).filter_map(move |pair| decoded(family, pair).transpose())
    })
}

/// Decodes an extent row; `None` for a tail.
pub fn decoded(family: Family, pair: Result<Pair, StoreError>) -> Result<Option<Use>, StoreError> {
    let (key, value) = pair?;
    let Dated { revision, row }: Dated<RunRow> = decode_row(family, &key, &value)?;
    let RunRow::Block(row) = row else { return Ok(None) };
    let (head_key, birth) =
        if family == Extents::HISTORY { split_history_key::<Extents>(&key)? } else { (&key[..], revision) };
    let mapping = PlaceKey::of(decode_key(family, head_key)?, &row);
    Ok(Some(Use { family, key, birth, mapping, row }))
}

/// Returns the first extent that uses a mapping.
pub fn first_use(rows: &impl Rows, mapping: PlaceKey, block_length: u32) -> Result<Option<Use>, StoreError> {
    let uses_mapping = |found: &Result<Use, _>| found.as_ref().map_or(true, |found| found.mapping == mapping);
    uses(rows, mapping.range(block_length)).find(uses_mapping).transpose()
}

impl Transaction<'_> {
    /// Queues the mapping of a permanently deleted extent for garbage collection.
    pub fn lose_run(&mut self, key: ExtentKey, row: &RunRow) {
        if let RunRow::Block(row) = row {
            self.released.insert(PlaceKey::of(key, row), row.clone());
        }
    }

    /// Like [`Self::lose_run`], for an encoded history row. Returns its weight.
    pub fn lose_old_extent(&mut self, history_key: &[u8], value: &[u8]) -> Result<usize, StoreError> {
        let row: Dated<RunRow> = decode_row(Extents::HISTORY, history_key, value)?;
        let (key, _) = split_history_key::<Extents>(history_key)?;
        self.lose_run(decode_key(Extents::HISTORY, key)?, &row.row);
        Ok(row.row.weight())
    }

    /// Inserts a cloned extent and records both mappings of its block.
    pub fn share(&mut self, from: PlaceKey, key: ExtentKey, row: ExtentRow) -> Result<(), StoreError> {
        let to = PlaceKey::of(key, &row);
        if from != to {
            self.put::<References>(&from, &Present);
            self.put::<References>(&to, &Present);
        }
        self.end_search(&to)?;
        self.put_version::<Extents>(&key, RunRow::Block(row))
    }
}

#[cfg(test)]
mod tests {
    use types::{Digest, Lin, PgId, SessionId};

    use super::*;

    const LENGTH: u32 = 100;

    fn extent(offset: u64, block_offset: u32) -> (ExtentKey, ExtentRow) {
        let block = BlockId { session: SessionId(2), sequence: 3 };
        let (digest, pg, block_born) = (Digest::default(), PgId(1), Revision(3));
        let row = ExtentRow { length: 10, block, block_offset, block_length: LENGTH, digest, pg, block_born };
        (ExtentKey { content: ContentKey { lin: Lin(5), since: Revision(6) }, offset }, row)
    }

    #[test]
    fn mapping_key_round_trips() {
        let (key, row) = extent(0, 40);
        let mapping = PlaceKey::of(key, &row);
        assert_eq!(PlaceKey::decode(&mapping.encode()), Some(mapping));
        assert_eq!(PlaceKey::decode(&mapping.encode()[1..]), None);
    }

    #[test]
    fn extents_with_same_block_origin_share_mapping() {
        let mapping = |offset, block_offset| {
            let (key, row) = extent(offset, block_offset);
            PlaceKey::of(key, &row)
        };
        assert_eq!(mapping(1000, 0), mapping(1070, 70));
        assert_ne!(mapping(1000, 0), mapping(1001, 0));
        assert_ne!(mapping(0, 0), mapping(0, 1), "a block may start before the file");
        assert_ne!(mapping(1000, 0).content.since, Revision(7));
    }

    #[test]
    fn range_covers_exactly_the_block() {
        for (offset, block_offset) in [(1000, 0), (1090, 90), (0, 40), (59, 99), (u64::MAX >> 1, 0)] {
            let (key, row) = extent(offset, block_offset);
            let range = PlaceKey::of(key, &row).range(LENGTH);
            let contains = |offset| {
                let key = ExtentKey { offset, ..key }.encode();
                key >= range.start && range.end.as_ref().is_some_and(|end| key < *end)
            };
            assert!(contains(offset), "{offset} {block_offset}");
            let last = offset + u64::from(LENGTH - 1 - block_offset);
            assert!(contains(last) && !contains(last + 1), "{offset} {block_offset}");
            if let Some(start) = offset.checked_sub(block_offset.into()) {
                assert!(contains(start) && start.checked_sub(1).is_none_or(|before| !contains(before)));
            }
        }
    }
}
