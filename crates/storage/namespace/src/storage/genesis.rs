//! The initial state, identical on every node.

use rocksdb::WriteBatch;
use types::{Account, FileKind, Lin, Revision, Timestamp};

use crate::error::Result;
use crate::schema::change_flags::ChangeFlags;
use crate::schema::family::Family;
use crate::schema::keys::{ChangedKey, Key as _};
use crate::schema::rows::{
    AccountUsage, Body, ChangedRow, InodeRow, ProgressRow, RemovedNames, Stamped, Usage, encode,
};
use crate::storage::database::Database;
use crate::storage::meta::{FORMAT, FORMAT_KEY, PROGRESS_KEY};

/// The revision of the initial state. The first operation gets the next one.
pub const GENESIS: Revision = Revision(1);

/// Writes and flushes the initial state: an empty root directory.
pub fn write(database: &Database) -> Result<()> {
    let root = Stamped { revision: GENESIS, row: root() };
    let changed = ChangedRow { flags: ChangeFlags::CREATED.bits(), ..ChangedRow::default() };
    let progress = ProgressRow {
        revision: GENESIS,
        usage: Usage { inodes: 1, bytes: 0 },
        digest: *blake3::hash(b"holdfast namespace 1").as_bytes(),
        ..ProgressRow::default()
    };
    let mut batch = WriteBatch::default();
    let key = ChangedKey { revision: GENESIS, lin: Lin::ROOT };
    batch.put_cf(database.family(Family::Inode), Lin::ROOT.encode(), encode(&root));
    batch.put_cf(database.family(Family::Changed), key.encode(), encode(&changed));
    let owner = Account::User(root.row.uid);
    batch.put_cf(database.family(Family::Usage), owner.encode(), encode(&AccountUsage { inodes: 1, bytes: 0 }));
    batch.put_cf(database.family(Family::Meta), PROGRESS_KEY, encode(&progress));
    batch.put_cf(database.family(Family::Meta), FORMAT_KEY, FORMAT.to_be_bytes());
    database.write(batch)?;
    database.flush()
}

/// Returns an empty directory that belongs to the superuser.
pub const fn root() -> InodeRow {
    let epoch = Timestamp { seconds: 0, nanoseconds: 0 };
    InodeRow {
        kind: FileKind::Directory,
        mode: 0o755,
        uid: 0,
        gid: 0,
        nlink: 2,
        size: 0,
        xattrs: 0,
        xattrs_length: 0,
        extents: 0,
        allocation: None,
        rewritten_from: None,
        rewrite_budget: 0,
        final_permissions: None,
        locked: Revision(0),
        removed_names: RemovedNames { recent: Vec::new(), forgotten: Revision(0) },
        atime: epoch,
        mtime: epoch,
        ctime: epoch,
        changed: GENESIS,
        body: Body::Directory,
    }
}
