//! Extended attributes.

use bytes::Bytes;
use types::{
    Lin, NameError, OperationError, Outcome, Quantity, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX, XATTRS_MAX,
    XattrMode,
};

use crate::error::{Failure, check_at_most, out_of_range};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::keys::XattrKey;
use crate::schema::rows::xattr_length;
use crate::schema::tables::Xattrs;
use crate::storage::{ReadPoint, Transaction, version};

/// Sets an extended attribute.
pub fn set(
    tx: &mut Transaction<'_>,
    lin: Lin,
    name: &Bytes,
    value: &Bytes,
    mode: XattrMode,
) -> Result<Outcome, Failure> {
    check_xattr(name, value)?;
    let mut inode = tx.inode(lin)?;
    let key = XattrKey { lin, name: name.clone() };
    match (version::<Xattrs>(tx, ReadPoint::Head, &key)?, mode) {
        (Some(_), XattrMode::Create) => return Err(OperationError::XattrExists { lin, name: printable(name) }.into()),
        (None, XattrMode::Replace) => return Err(no_xattr(lin, name).into()),
        (None, _) => inode.row.xattrs = increment_count(inode.row.xattrs)?,
        (Some(old), _) => inode.row.xattrs_length -= xattr_length(name, &old.row),
    }
    inode.row.xattrs_length += xattr_length(name, value);
    tx.put_version::<Xattrs>(&key, value.clone())?;
    tx.save(inode, ChangeFlags::XATTRS)?;
    Ok(Outcome::Done)
}

/// Removes an extended attribute.
pub fn remove(tx: &mut Transaction<'_>, lin: Lin, name: &Bytes) -> Result<Outcome, Failure> {
    check_name(name)?;
    let mut inode = tx.inode(lin)?;
    let key = XattrKey { lin, name: name.clone() };
    let old = version::<Xattrs>(tx, ReadPoint::Head, &key)?.ok_or_else(|| no_xattr(lin, name))?;
    tx.delete_version::<Xattrs>(&key)?;
    inode.row.xattrs = inode.row.xattrs.saturating_sub(1);
    inode.row.xattrs_length -= xattr_length(name, &old.row);
    tx.save(inode, ChangeFlags::XATTRS)?;
    Ok(Outcome::Done)
}

/// Validates an extended attribute's name and value.
pub fn check_xattr(name: &Bytes, value: &Bytes) -> Result<(), OperationError> {
    check_name(name)?;
    if value.len() > XATTR_VALUE_LENGTH_MAX {
        return Err(out_of_range(Quantity::XattrValueLength, value.len(), XATTR_VALUE_LENGTH_MAX));
    }
    Ok(())
}

/// Validates an extended attribute's name. As on Linux, an empty name is out of range.
fn check_name(name: &Bytes) -> Result<(), OperationError> {
    if !(1..=XATTR_NAME_LENGTH_MAX).contains(&name.len()) {
        return Err(out_of_range(Quantity::XattrNameLength, name.len(), XATTR_NAME_LENGTH_MAX));
    }
    if name.contains(&0) {
        return Err(NameError::Reserved { name: printable(name) }.into());
    }
    Ok(())
}

/// Increments an inode's attribute count, or fails at the limit.
pub fn increment_count(xattrs: u32) -> Result<u32, OperationError> {
    let more = xattrs.saturating_add(1);
    check_at_most(Quantity::Xattrs, more as usize, XATTRS_MAX).map(|()| more)
}

fn no_xattr(lin: Lin, name: &Bytes) -> OperationError {
    OperationError::NoXattr { lin, name: printable(name) }
}

fn printable(name: &Bytes) -> String {
    name.escape_ascii().to_string()
}
