//! Finds the directory of a directory snapshot.

use bytes::Bytes;
use types::{FileKind, Lin, Name, OperationError, RelativePath, SnapshotRoot, path_components};

use crate::error::Failure;
use crate::schema::keys::EntryKey;
use crate::storage::{ReadPoint, Rows, tree};

/// Resolves a path at the head, without following symbolic links. Returns `None` for the root of the file system.
///
/// # Errors
/// `NoDirectory` unless the path names a directory; `Name` if it exceeds `PATH_MAX`, or contains `.` or `..`.
pub fn resolve_root(rows: &dyn Rows, path: &[u8]) -> Result<Option<Box<SnapshotRoot>>, Failure> {
    if path.len() > tree::PATH_LENGTH_MAX {
        return Err(OperationError::Name(types::NameError::TooLong { length: path.len() }).into());
    }
    let names = path_components(path).map(|name| Name::new(Bytes::copy_from_slice(name)));
    let names = names.collect::<Result<Vec<_>, _>>().map_err(OperationError::Name)?;
    let mut root = SnapshotRoot { lin: Lin::ROOT, path: RelativePath::from_iter(&names), ancestors: Vec::new() };
    for name in &names {
        let entry = tree::entry(rows, ReadPoint::Head, &EntryKey { parent: root.lin, name: name.clone() })?;
        root.ancestors.push(root.lin);
        match entry {
            Some(entry) if entry.kind == FileKind::Directory => root.lin = entry.lin,
            Some(_) | None => {
                let exists = entry.is_some() && root.ancestors.len() == names.len();
                return Err(OperationError::NoDirectory { path: root.path.to_string(), exists }.into());
            }
        }
    }
    Ok((!names.is_empty()).then(|| Box::new(root)))
}
