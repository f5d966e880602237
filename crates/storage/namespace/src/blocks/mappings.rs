//! Tracks where blocks are used, without reference counts (docs/protocols/storage-data.md#birth-revisions).
//!
//! A *mapping* is a block's position in a file: a content generation and the offset of the block's first byte. All
//! extents that use the mapping, in the head or the history, start within one block length of that offset, so a bounded
//! range scan finds them. Most blocks have one mapping. A block that is cloned, or that packs scattered writes, has
//! several, and each then has a `reference` row. The block dies with its last mapping. Unlike counts, these rows are
//! idempotent to write and can be verified individually.

use types::Revision;

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{ExtentKey, KeyRange, MappingKey};
use crate::schema::rows::{BlockExtentRow, ExtentRow, Present, Stamped};
use crate::schema::tables::{Extents, References, Table as _, Versioned as _};
use crate::storage::{Pair, Rows, Transaction, decode_key, decode_row, split_history_key};

/// An extent, in the head or the history, that uses a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Use {
    pub family: Family,
    pub key: Vec<u8>,
    /// The revision that wrote the extent.
    pub birth: Revision,
    /// The revision that moved it to the history.
    pub death: Option<Revision>,
    /// Its offset in the file.
    pub offset: u64,
    pub mapping: MappingKey,
    pub row: BlockExtentRow,
}

/// Iterates over the block extents in a key range: first the head, then the history.
pub fn uses(rows: &dyn Rows, range: KeyRange) -> impl Iterator<Item = Result<Use>> + '_ {
    let families = [Extents::FAMILY, Extents::HISTORY];
    families.into_iter().flat_map(move |family| {
        rows.scan(family, range.clone()).filter_map(move |pair| decoded(family, pair).transpose())
    })
}

/// Decodes an extent row; `None` for a tail.
pub fn decoded(family: Family, pair: Result<Pair>) -> Result<Option<Use>> {
    let (key, value) = pair?;
    let Stamped { revision, row }: Stamped<ExtentRow> = decode_row(family, &key, &value)?;
    let ExtentRow::Block(row) = row else { return Ok(None) };
    let (head_key, birth) =
        if family == Extents::HISTORY { split_history_key::<Extents>(&key)? } else { (&key[..], revision) };
    let death = (family == Extents::HISTORY).then_some(revision);
    let extent: ExtentKey = decode_key(family, head_key)?;
    let mapping = MappingKey::of(extent, &row);
    Ok(Some(Use { family, key, birth, death, offset: extent.offset, mapping, row }))
}

/// Returns the first extent that uses a mapping.
pub fn first_use(rows: &dyn Rows, mapping: MappingKey, block_length: u32) -> Result<Option<Use>> {
    let uses_mapping = |found: &Result<Use, _>| found.as_ref().map_or(true, |found| found.mapping == mapping);
    uses(rows, mapping.range(block_length)).find(uses_mapping).transpose()
}

impl Transaction<'_> {
    /// Queues the mapping of a permanently deleted extent for garbage collection.
    pub fn release_extent(&mut self, key: ExtentKey, row: &ExtentRow) {
        if let ExtentRow::Block(row) = row {
            self.released.insert(MappingKey::of(key, row), row.clone());
        }
    }

    /// Takes back [`Self::release_extent`] for an extent of which a part stays. A search would find that part only after all the
    /// extents before it, which would make overwriting a block in small steps quadratic.
    pub fn retain_extent(&mut self, key: ExtentKey, row: &ExtentRow) -> Result<()> {
        if let ExtentRow::Block(row) = row
            && self.has_level_4()?
        {
            self.released.remove(&MappingKey::of(key, row));
        }
        Ok(())
    }

    /// Like [`Self::release_extent`], for an encoded history row. Returns its weight.
    pub fn release_history_extent(&mut self, history_key: &[u8], value: &[u8]) -> Result<usize> {
        let row: Stamped<ExtentRow> = decode_row(Extents::HISTORY, history_key, value)?;
        let (key, _) = split_history_key::<Extents>(history_key)?;
        self.release_extent(decode_key(Extents::HISTORY, key)?, &row.row);
        Ok(row.row.weight())
    }

    /// Inserts a cloned extent and records both mappings of its block. The operation must then call [`Self::note_clone_into`].
    pub fn share(&mut self, from: MappingKey, key: ExtentKey, row: BlockExtentRow) -> Result<()> {
        let to = MappingKey::of(key, &row);
        self.add_mapping(from, to);
        self.end_search(&to)?;
        self.copy_digest(&row)?;
        self.put_extent(key, ExtentRow::Block(row))
    }

    /// Records that the block of a known mapping may have another.
    pub fn add_mapping(&mut self, known: MappingKey, other: MappingKey) {
        if known != other {
            self.put::<References>(&known, &Present);
            self.put::<References>(&other, &Present);
        }
    }
}
