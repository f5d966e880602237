//! Validates block publication: each block is published once, by a live session
//! (docs/protocols/storage-data.md#orphans), and only after a write quorum has stored it
//! (docs/protocols/storage-data.md#write-quorum).

use std::collections::{BTreeMap, BTreeSet};

use types::{
    BLOCK_LENGTH_MAX, Extent, ExtentFault, NewExtent, NewReplicas, OperationError, PlacementGroup, Quantity,
    RecordKind, SessionId,
};

use super::location::Imported;
use crate::error::{Failure, Result, no_record, out_of_range};
use crate::schema::rows::{BlockRow, SessionRow};
use crate::schema::tables::{Pgs, Pools, Sessions};
use crate::storage::{Read as _, Transaction};

/// Maximum file size: the largest POSIX `off_t`.
const FILE_LENGTH_MAX: u64 = i64::MAX.unsigned_abs();
/// Maximum extents written, and extents replaced, per operation; bounds apply time.
pub const EXTENTS_MAX: usize = 65_536;

/// What the members of a placement group have stored of a new block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Replicas,
    Shards,
}

impl Transaction<'_> {
    /// Marks blocks as published. Rejects a block whose session has ended, that is below the session's block mark, or
    /// that was already published: garbage collection could not find a second mapping. Only an imported block may recur
    /// after another, as it does in a file that was partly overwritten.
    pub fn claim_blocks(&mut self, extents: &[NewExtent]) -> Result<(), Failure> {
        let mut sessions: BTreeMap<SessionId, SessionRow> = BTreeMap::new();
        let mut before = None::<&Extent>;
        let mut imported = BTreeMap::new();
        for NewExtent { extent, .. } in extents {
            let mut earlier = before.replace(extent).filter(|before| before.block == extent.block);
            if self.imported.contains_key(&extent.block) {
                earlier = imported.insert(extent.block, extent);
            }
            if earlier.is_some_and(|earlier| mismatch(earlier, extent).is_none()) {
                continue;
            }
            let id = extent.block.session;
            let mut session = match sessions.remove(&id) {
                Some(session) => session,
                None => self.live_session(id)?.ok_or(OperationError::StaleBlock { block: extent.block })?,
            };
            session.claim(extent.block)?;
            let digest = extent.digest;
            match self.imported.get(&extent.block).cloned() {
                Some(Imported::Tiered(copy)) => self.add_tiered(extent.block, &copy)?,
                Some(Imported::Coded(shards)) => self.add_coded(extent.block, &shards, digest, &mut session)?,
                None => {
                    self.add_block(extent.block, BlockRow { pg: extent.pg, digest: Some(digest) }, extent.block_length)?
                }
            }
            sessions.insert(id, session);
        }
        for (id, session) in &sessions {
            self.put::<Sessions>(id, session);
        }
        Ok(())
    }

    /// Checks that a majority of active replicas acknowledged the block under the current group version. A group
    /// that stores the other form counts as absent.
    pub fn check_quorum(&self, new: &NewReplicas, form: Form) -> Result<PlacementGroup, Failure> {
        let id = new.pg;
        let pg = self.row::<Pgs>(&id)?.filter(|pg| pg.scheme.is_some() == (form == Form::Shards));
        let pg = pg.ok_or_else(|| no_record(RecordKind::PlacementGroup, id))?;
        if pg.version != new.pg_version {
            return Err(OperationError::StalePlacement { pg: id, given: new.pg_version, current: pg.version }.into());
        }
        let pool = self.row::<Pools>(&pg.pool)?.ok_or_else(|| no_record(RecordKind::Pool, pg.pool))?;
        let active = pg.replicas.iter().enumerate().filter(|(_, replica)| replica.state.counts_towards_quorum());
        let acknowledged = active.filter(|&(index, _)| new.acknowledged.contains(index)).count();
        let acknowledged = u16::try_from(acknowledged).unwrap_or(u16::MAX);
        let needed = pg.write_quorum(&pool);
        if acknowledged < needed {
            return Err(OperationError::TooFewReplicas { block: new.id, acknowledged, needed }.into());
        }
        Ok(pg)
    }

    /// Queues repair for the replicas that did not acknowledge the block.
    pub fn queue_missing_replicas(&mut self, new: &NewReplicas, pg: &PlacementGroup) -> Result<()> {
        let missing = pg.replicas.iter().enumerate().filter(|&(index, _)| !new.acknowledged.contains(index));
        let nodes: BTreeSet<_> = missing.map(|(_, replica)| replica.node).collect();
        if nodes.is_empty() { Ok(()) } else { self.set_missing(pg, new.id, &nodes) }
    }
}

/// Validates a file size.
pub fn check_length(size: u64) -> Result<u64, OperationError> {
    if size <= FILE_LENGTH_MAX {
        return Ok(size);
    }
    Err(OperationError::OutOfRange { what: Quantity::FileLength, value: size, limit: FILE_LENGTH_MAX })
}

/// Validates extents without consulting the state.
pub fn check_shape(extents: &[NewExtent]) -> Result<(), OperationError> {
    if extents.len() > EXTENTS_MAX {
        return Err(out_of_range(Quantity::Extents, extents.len(), EXTENTS_MAX));
    }
    let mut before: Option<&Extent> = None;
    for NewExtent { extent, .. } in extents {
        check_length(extent.offset.saturating_add(extent.length.into()))?;
        if let Some(reason) = validate(extent).or_else(|| before.and_then(|before| mismatch(before, extent))) {
            return Err(OperationError::MalformedExtents { offset: extent.offset, reason });
        }
        before = Some(extent);
    }
    Ok(())
}

/// Returns the error, if any, in a single extent.
fn validate(extent: &Extent) -> Option<ExtentFault> {
    if extent.length == 0 {
        Some(ExtentFault::Empty)
    } else if extent.block_length > BLOCK_LENGTH_MAX {
        Some(ExtentFault::LongBlock)
    } else if extent.block_offset.checked_add(extent.length).is_none_or(|end| end > extent.block_length) {
        Some(ExtentFault::BeyondBlock)
    } else {
        None
    }
}

/// Returns the reason, if any, why `extent` cannot follow `before`.
fn mismatch(before: &Extent, extent: &Extent) -> Option<ExtentFault> {
    if extent.offset < end_of(before) {
        return Some(ExtentFault::Overlap);
    }
    let block_metadata = |extent: &Extent| (extent.block_length, extent.digest, extent.pg);
    let same_block = before.block == extent.block;
    (same_block && block_metadata(before) != block_metadata(extent)).then_some(ExtentFault::BlockMismatch)
}

/// Returns the end offset of a validated extent.
pub const fn end_of(extent: &Extent) -> u64 {
    extent.offset + extent.length as u64
}

#[cfg(test)]
mod tests {
    use types::{BlockId, Digest, PgId, PgVersion, ReplicaSet};

    use super::*;

    fn new(offset: u64, length: u32, sequence: u64, block_offset: u32) -> NewExtent {
        let block = BlockId { session: SessionId(2), sequence };
        let digest = Digest::default();
        let extent = Extent { offset, length, block, block_offset, block_length: 100, digest, pg: PgId(1) };
        NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(1) }
    }

    #[test]
    fn accepts_sorted_extents_within_blocks() {
        assert_eq!(check_shape(&[new(0, 100, 1, 0), new(100, 50, 2, 50), new(1000, 1, 3, 99)]), Ok(()));
        assert_eq!(check_shape(&[new(0, 10, 1, 0), new(20, 10, 1, 20)]), Ok(()), "one block around a hole");
        assert_eq!(check_shape(&[new(0, 10, 1, 0), new(5000, 10, 1, 10)]), Ok(()), "a packed block");
    }

    #[test]
    fn rejects_malformed_extents() {
        let mut in_other_group = new(50, 50, 1, 50);
        in_other_group.extent.pg = PgId(2);
        let malformed: [&[NewExtent]; 6] = [
            &[new(0, 0, 1, 0)],
            &[new(0, 50, 1, 51)],
            &[new(0, 10, 1, u32::MAX)],
            &[new(0, 50, 1, 0), new(49, 50, 2, 0)],
            &[new(50, 50, 1, 0), new(0, 50, 2, 0)],
            &[new(0, 50, 1, 0), in_other_group],
        ];
        for extents in malformed {
            let result = check_shape(extents);
            assert!(matches!(result, Err(OperationError::MalformedExtents { .. })), "{extents:?}: {result:?}");
        }
    }

    #[test]
    fn rejects_extent_past_maximum_file_size() {
        assert_eq!(check_shape(&[new(FILE_LENGTH_MAX - 10, 10, 1, 0)]), Ok(()));
        for offset in [FILE_LENGTH_MAX - 9, u64::MAX] {
            let result = check_shape(&[new(offset, 10, 1, 0)]);
            assert!(matches!(result, Err(OperationError::OutOfRange { .. })), "{offset}: {result:?}");
        }
    }
}
