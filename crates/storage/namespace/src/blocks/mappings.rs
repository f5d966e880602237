//! Tracks where blocks are used, without reference counts (docs/protocols/storage-data.md#birth-revisions).
//!
//! A *mapping* is a block's position in a file: a content generation and the offset of the block's first byte. All
//! extents that use the mapping, in the head or the history, start within one block length of that offset, so a bounded
//! range scan finds them. Most blocks have one mapping. A block that is cloned, or that packs scattered writes, has
//! several, and each then has a `reference` row. The block dies with its last mapping. Unlike counts, these rows are
//! idempotent to write and can be verified individually.
//!
//! The rows of a packed block also say which *part* of it each mapping has, so that a scan need not pass the hundreds of extents that
//! follow a page of an image. Trimming keeps an extent within its part. A clone may not, so it resets the rows that it touches.

use std::collections::BTreeMap;
use std::ops::Range;

use types::{NewExtent, Revision};

use crate::error::Result;
use crate::schema::family::Family;
use crate::schema::keys::{ContentKey, ExtentKey, KeyRange, MappingKey};
use crate::schema::rows::{BlockExtentRow, ExtentRow, ReferenceRow, Stamped};
use crate::schema::tables::{Extents, References, Table as _, Versioned as _};
use crate::storage::{Pair, Read as _, Rows, Transaction, decode_key, decode_row, split_history_key};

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

/// An extent that has been deleted for good.
pub struct Released {
    pub row: BlockExtentRow,
    pub table: Family,
}

impl Released {
    /// Returns whether no other extent can use the mapping. A head extent that has its whole part was never trimmed, so it has
    /// neither neighbours nor older versions.
    pub fn was_only_use_of(&self, part: &Range<u32>) -> bool {
        self.table == Extents::FAMILY && self.row.part() == *part
    }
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
    /// Queues the mapping of an extent that has been permanently deleted from `table` for garbage collection.
    pub fn release_extent(&mut self, table: Family, key: ExtentKey, row: &ExtentRow) {
        if let ExtentRow::Block(row) = row {
            self.released.insert(MappingKey::of(key, row), Released { row: row.clone(), table });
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
        self.release_extent(Extents::HISTORY, decode_key(Extents::HISTORY, key)?, &row.row);
        Ok(row.row.weight())
    }

    /// Inserts a cloned extent and records both mappings of its block. The operation must then call [`Self::note_clone_into`].
    pub fn share(&mut self, from: MappingKey, key: ExtentKey, row: BlockExtentRow) -> Result<()> {
        let to = MappingKey::of(key, &row);
        self.add_mapping(from, to);
        if from == to && self.part_of(&to)?.is_some() {
            self.put::<References>(&to, &ReferenceRow::default());
        }
        self.end_search(&to)?;
        self.copy_digest(&row)?;
        self.put_extent(key, ExtentRow::Block(row))
    }

    /// Records that the block of a known mapping may have another.
    pub fn add_mapping(&mut self, known: MappingKey, other: MappingKey) {
        if known != other {
            self.put::<References>(&known, &ReferenceRow::default());
            self.put::<References>(&other, &ReferenceRow::default());
        }
    }

    /// Records the mappings of the new blocks that have several, with their parts.
    pub fn add_packed_mappings(&mut self, content: ContentKey, extents: &[NewExtent]) {
        let mut parts = BTreeMap::<MappingKey, Range<u32>>::new();
        for NewExtent { extent, .. } in extents {
            let row = BlockExtentRow::new(extent, self.revision());
            let mapping = MappingKey::of(ExtentKey { content, offset: extent.offset }, &row);
            let own = row.part();
            let part = parts.entry(mapping).or_insert(own.clone());
            *part = part.start.min(own.start)..part.end.max(own.end);
        }
        let parts = Vec::from_iter(parts);
        let blocks = parts.chunk_by(|(mapping, _), (next, _)| mapping.block == next.block);
        for (mapping, part) in blocks.filter(|mappings| mappings.len() > 1).flatten() {
            self.put::<References>(mapping, &ReferenceRow { part: Some(part.clone()) });
        }
    }

    /// Returns the part of its block to which a mapping is confined, if any.
    pub fn part_of(&self, mapping: &MappingKey) -> Result<Option<Range<u32>>> {
        Ok(self.row::<References>(mapping)?.and_then(|row| row.part))
    }
}
