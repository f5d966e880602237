//! `link`, `unlink` and `rmdir`.

use types::{FileKind, Lin, Name, OperationError, Outcome, Removal};

use crate::error::Failure;
use crate::fs::inode::{LINKS_MAX, entry_key};
use crate::schema::change_flags::ChangeFlags;
use crate::schema::rows::EntryRow;
use crate::storage::{ReadPoint, Transaction, tree};

/// Adds a hard link to a non-directory.
pub fn link(tx: &mut Transaction<'_>, lin: Lin, parent: Lin, name: &Name) -> Result<Outcome, Failure> {
    tx.linked_directory(parent)?;
    let mut inode = tx.inode(lin)?;
    let key = entry_key(parent, name);
    tx.expect_free(&key)?;
    if inode.row.kind == FileKind::Directory {
        return Err(OperationError::DirectoryLink { lin }.into());
    }
    // As on Linux, an unlinked inode cannot be linked again.
    if inode.row.nlink == 0 {
        return Err(OperationError::Unlinked { lin }.into());
    }
    if inode.row.nlink >= LINKS_MAX {
        return Err(OperationError::TooManyLinks { lin }.into());
    }
    tx.link_scope(&inode, parent)?;
    tx.add_entry(&key, EntryRow { lin, kind: inode.row.kind })?;
    tx.check_placement_later(lin)?;
    inode.row.nlink += 1;
    Ok(Outcome::Inode(tx.save(inode, ChangeFlags::LINKS | ChangeFlags::ATTRIBUTES)?))
}

/// Removes a directory entry, and the inode with its last link.
pub fn remove(tx: &mut Transaction<'_>, parent: Lin, name: &Name, expect: Removal) -> Result<Outcome, Failure> {
    tx.directory(parent)?;
    let key = entry_key(parent, name);
    let entry = tree::existing_entry(tx, ReadPoint::Head, &key)?;
    let lin = entry.lin;
    match (expect, entry.kind) {
        (Removal::NotDirectory, FileKind::Directory) => return Err(OperationError::IsDirectory { lin }.into()),
        (Removal::Directory, FileKind::Directory) | (Removal::NotDirectory, _) => {}
        (Removal::Directory, _) => return Err(OperationError::NotDirectory { lin }.into()),
    }
    tx.unlink(&key, entry)?;
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use rocksdb::WriteBatch;
    use types::{Change, Create, NewInode, Operation, Removal, Request};

    use super::*;
    use crate::Store;
    use crate::schema::family::Family;
    use crate::schema::keys::Key as _;
    use crate::schema::rows::encode;
    use crate::schema::tables::Inodes;
    use crate::session::tests::apply;
    use crate::storage::history::{ReadPoint, version};

    fn name(text: &str) -> Name {
        Name::new(text.to_owned()).unwrap()
    }

    fn file() -> Change {
        let inode = NewInode::new(FileKind::File, 0o644);
        Change::Create(Create::new(Lin::ROOT, name("first"), inode))
    }

    #[test]
    fn hard_links_are_limited() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().join("state")).unwrap();
        let mut index = 0;
        let mut run = |change| {
            index += 1;
            apply(&store, index, Request { key: None, author: None, operation: Operation::Change(change) }).0
        };
        let Ok(Outcome::Inode(created)) = run(file()) else { panic!("no file") };
        let lin = created.lin;
        // Fake the other links.
        let mut inode = version::<Inodes>(store.database(), ReadPoint::Head, &lin).unwrap().unwrap();
        inode.row.nlink = LINKS_MAX - 1;
        let mut batch = WriteBatch::default();
        batch.put_cf(store.database().family(Family::Inode), lin.encode(), encode(&inode));
        store.database().write(batch).unwrap();

        let link = |text| Change::Link { lin, parent: Lin::ROOT, name: name(text) };
        assert!(run(link("last")).is_ok());
        assert_eq!(run(link("one more")), Err(OperationError::TooManyLinks { lin }));
        run(Change::Remove { parent: Lin::ROOT, name: name("last"), expect: Removal::NotDirectory }).unwrap();
        assert!(run(link("one more")).is_ok());
    }
}
