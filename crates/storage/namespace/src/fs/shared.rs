//! Imports extents whose blocks the cluster already has (docs/protocols/protection-repository.md#shared-blocks).

use types::{ExtentFault, Lin, OperationError, Quantity, SharedExtent};

use super::extents::FileRange;
use super::{clone, standby};
use crate::blocks::publish::EXTENTS_MAX;
use crate::error::{Failure, out_of_range};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::{ContentKey, ExtentKey, MappingKey};
use crate::schema::rows::{BlockExtentRow, Body, ExtentRow};
use crate::schema::tables::{Extents, Inodes};
use crate::storage::{Transaction, version};

/// Adds extents to a file that is long enough for them. They replace all extents that they overlap, and change no timestamp.
pub fn import(tx: &mut Transaction<'_>, lin: Lin, extents: &[SharedExtent]) -> Result<(), Failure> {
    if extents.is_empty() {
        return Ok(());
    }
    if extents.len() > EXTENTS_MAX {
        return Err(out_of_range(Quantity::Extents, extents.len(), EXTENTS_MAX).into());
    }
    tx.budget.charge(extents.len());
    let mut inode = tx.file(lin)?;
    let content = tx.convert_to_extents(&mut inode)?;
    let truncations = tx.truncations(content)?;
    for shared in extents {
        let &SharedExtent { offset, length, block_offset, .. } = shared;
        let (mapping, source) = source(tx, shared)?;
        let end = check_range(shared, source.block_length, inode.row.size)?;
        standby::drop_across(tx, &truncations, ExtentKey { content, offset: end })?;
        tx.clear_range(content, &truncations, FileRange { start: offset, end }, EXTENTS_MAX)?;
        tx.share(mapping, ExtentKey { content, offset }, BlockExtentRow { length, block_offset, ..source })?;
    }
    tx.note_clone_into(content)?;
    tx.save_without_ctime(inode, ChangeFlags::CONTENT)?;
    if extents.iter().any(|shared| shared.source.lin != lin) {
        tx.check_placement_later(lin)?;
        tx.convert_clone(lin)?;
    }
    Ok(())
}

/// Returns the extent that has the block, with its mapping. If that has changed, the importer must look for the block again.
fn source(tx: &Transaction<'_>, shared: &SharedExtent) -> Result<(MappingKey, BlockExtentRow), Failure> {
    let types::ExtentSource { lin, snapshot, offset } = shared.source;
    let changed = || Failure::from(OperationError::RangeChanged { lin, offset });
    let point = clone::point(tx, snapshot)?;
    let Some(Body::Extents(since)) = version::<Inodes>(tx, point, &lin)?.map(|inode| inode.row.body) else {
        return Err(changed());
    };
    let key = ExtentKey { content: ContentKey { lin, since }, offset };
    let truncations = tx.truncations(key.content)?;
    let found = version::<Extents>(tx, point, &key)?.filter(|found| !truncations.hides(point, offset, found.revision));
    match found.map(|found| found.row) {
        Some(ExtentRow::Block(row)) if row.digest == shared.digest => Ok((MappingKey::of(key, &row), row)),
        Some(ExtentRow::Block(_) | ExtentRow::Tail(_)) | None => Err(changed()),
    }
}

/// Returns the end of an extent, if it lies within its block and within a file of `size` bytes.
fn check_range(shared: &SharedExtent, block_length: u32, size: u64) -> Result<u64, OperationError> {
    let &SharedExtent { offset, length, block_offset, .. } = shared;
    let end = offset.saturating_add(length.into());
    if length == 0 {
        Err(OperationError::MalformedExtents { offset, reason: ExtentFault::Empty })
    } else if block_offset.saturating_add(length) > block_length {
        Err(OperationError::MalformedExtents { offset, reason: ExtentFault::BeyondBlock })
    } else if end > size {
        Err(OperationError::OutOfRange { what: Quantity::ContentEnd, value: end, limit: size })
    } else {
        Ok(end)
    }
}
