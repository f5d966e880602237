//! The backups of a repository as a read-only file system: `POLICY/NUMBER/`, and `POLICY/latest` as a symbolic link.
//!
//! Backups never change, so the kernel may cache everything. An inode number is a LIN below an index for its backup,
//! which needs no state per inode. Index 0 stands for the directories and links above the backups.

mod requests;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use fuser::{Errno, FileAttr, FileHandle, Generation, INodeNo, Notifier, ReplyDirectoryPlus};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use repo::{Backup, BackupInfo, EntryRow, InodeRecord, RepoError, Repository, RowStream};
use restore::browse::{BlockCache, FileReader};
use runtime::Tasks;
use types::{FileKind, Lin, Name, SPARSE_SIZE_MIN, Seek, Timestamp};

use crate::convert;
use crate::filesystem::Handles;

const TTL: Duration = Duration::from_hours(24);
const LIN_BITS: u32 = 44;
const LIN_MASK: u64 = (1 << LIN_BITS) - 1;
/// Backups whose tables stay open.
const OPEN_BACKUPS_MAX: usize = 4;
/// Sparse files whose allocated bytes are remembered.
const SPARSE_FILES_MAX: usize = 4096;

type Result<T, E = Errno> = std::result::Result<T, E>;

#[derive(Clone)]
pub struct Backups(Arc<State>);

struct State {
    repository: Repository,
    backups: Vec<BackupInfo>,
    /// The inodes above the backups.
    top: BTreeMap<u64, TopInode>,
    open_backups: Cache<usize, Backup>,
    blocks: Arc<BlockCache>,
    /// The allocated bytes of the sparse files that have been opened. Others count as full, or a listing would download their extents.
    allocated: Cache<INodeNo, u64>,
    notifier: OnceLock<Notifier>,
    files: Handles<Mutex<Arc<FileReader>>>,
    directories: Handles<tokio::sync::Mutex<Option<Cursor>>>,
    checks_permissions: bool,
    tasks: Tasks,
    runtime: tokio::runtime::Handle,
}

/// The root, the directory of a policy, or its `latest`.
struct TopInode {
    record: InodeRecord,
    entries: BTreeMap<Name, INodeNo>,
}

/// A position in the listing of a directory.
struct Cursor {
    /// The FUSE offset of `next`.
    offset: u64,
    next: Option<(Bytes, INodeNo)>,
    known: std::vec::IntoIter<(Bytes, INodeNo)>,
    rows: Option<RowStream<EntryRow>>,
}

/// Logs why a request fails, since the caller sees only `EIO`.
fn io_error(error: impl std::fmt::Display) -> Errno {
    tracing::error!(%error, "cannot read the repository");
    Errno::EIO
}

/// Returns the number of another inode in the same backup as `ino`.
fn sibling(INodeNo(ino): INodeNo, Lin(lin): Lin) -> Result<INodeNo> {
    if lin > LIN_MASK { Err(Errno::EOVERFLOW) } else { Ok(INodeNo(ino & !LIN_MASK | lin)) }
}

impl TopInode {
    fn new(kind: FileKind, time: Timestamp, target: String) -> Self {
        let uid = rustix::process::geteuid().as_raw();
        let gid = rustix::process::getegid().as_raw();
        let mode = 0o555;
        let size = target.len() as u64;
        let target = Bytes::from(target);
        let atime = time;
        let mtime = time;
        let ctime = time;
        let xattrs = Vec::new();
        let record = InodeRecord { kind, mode, uid, gid, nlink: 1, size, atime, mtime, ctime, target, xattrs };
        Self { record, entries: BTreeMap::new() }
    }
}

/// Builds the inodes above `backups`, which are sorted oldest first.
fn top_inodes(backups: &[BackupInfo]) -> BTreeMap<u64, TopInode> {
    let mut policies: BTreeMap<&str, Vec<(u64, &BackupInfo)>> = BTreeMap::new();
    (1..).zip(backups).for_each(|(index, backup)| policies.entry(&backup.policy).or_default().push((index, backup)));
    let entry = |name: String, ino| Some((Name::new(name).ok()?, INodeNo(ino)));
    let newest = backups.last().map(|backup| backup.snapshot_time).unwrap_or_default();
    let mut root = TopInode::new(FileKind::Directory, newest, String::new());
    let mut top = BTreeMap::new();
    for (ino, (policy, backups)) in (INodeNo::ROOT.0 + 1..).step_by(2).zip(policies) {
        let Some((_, latest)) = backups.last() else { continue };
        let mut directory = TopInode::new(FileKind::Directory, latest.snapshot_time, String::new());
        for (index, backup) in &backups {
            directory.entries.extend(entry(backup.epoch.to_string(), index << LIN_BITS | Lin::ROOT.0));
        }
        directory.entries.extend(entry("latest".to_owned(), ino + 1));
        root.entries.extend(entry(policy.to_owned(), ino));
        top.insert(ino, directory);
        top.insert(ino + 1, TopInode::new(FileKind::Symlink, latest.snapshot_time, latest.epoch.to_string()));
    }
    top.insert(INodeNo::ROOT.0, root);
    top
}

impl Backups {
    pub fn new(repository: Repository, backups: Vec<BackupInfo>, checks_permissions: bool, tasks: Tasks) -> Self {
        Self(Arc::new(State {
            repository,
            top: top_inodes(&backups),
            backups,
            open_backups: Cache::new(OPEN_BACKUPS_MAX),
            blocks: BlockCache::new(tasks.clone()),
            allocated: Cache::new(SPARSE_FILES_MAX),
            notifier: OnceLock::new(),
            files: Handles::new(),
            directories: Handles::new(),
            checks_permissions,
            tasks,
            runtime: tokio::runtime::Handle::current(),
        }))
    }

    pub fn set_notifier(&self, notifier: Notifier) {
        self.0.notifier.get_or_init(|| notifier);
    }
}

impl State {
    /// Returns the backup and LIN of an inode that is not above the backups.
    fn locate(&self, INodeNo(ino): INodeNo) -> Result<(Backup, Lin)> {
        let index = ((ino >> LIN_BITS) as usize).checked_sub(1).ok_or(Errno::ESTALE)?;
        let info = self.backups.get(index).ok_or(Errno::ESTALE)?;
        let backup = self.open_backups.get_or_insert_with(&index, || self.repository.at(info.set, info.epoch));
        Ok((backup.map_err(io_error)?, Lin(ino & LIN_MASK)))
    }

    /// Switches the backup of an inode to the newest tables, if a prune explains `error`.
    async fn recover(&self, INodeNo(ino): INodeNo, error: RepoError) -> Result<()> {
        let index = ((ino >> LIN_BITS) as usize).saturating_sub(1);
        let newer = if error.is_damage() { self.repository.after_prune().await.map_err(io_error)? } else { None };
        let (newer, info) = newer.zip(self.backups.get(index)).ok_or_else(|| io_error(error))?;
        self.open_backups.insert(index, newer.at(info.set, info.epoch).map_err(io_error)?);
        Ok(())
    }

    /// Reads from the tables of an inode's backup, again if they have been pruned.
    async fn query<T, F>(&self, ino: INodeNo, read: impl Fn(Backup, Lin) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, RepoError>>,
    {
        let (backup, lin) = self.locate(ino)?;
        match Box::pin(read(backup, lin)).await {
            Ok(value) => return Ok(value),
            Err(error) => self.recover(ino, error).await?,
        }
        let (backup, lin) = self.locate(ino)?;
        Box::pin(read(backup, lin)).await.map_err(io_error)
    }

    async fn inode(&self, ino: INodeNo) -> Result<InodeRecord> {
        if let Some(top) = self.top.get(&ino.0) {
            return Ok(top.record.clone());
        }
        let row = self.query(ino, |backup, lin| async move { backup.inode(lin).await }).await?;
        row.and_then(|row| row.inode).ok_or_else(|| io_error(format_args!("inode {} is missing", ino.0 & LIN_MASK)))
    }

    async fn attr(&self, ino: INodeNo) -> Result<FileAttr> {
        let inode = self.inode(ino).await?;
        let mut attributes = inode.attributes(Lin(ino.0 & LIN_MASK));
        attributes.allocated = self.allocated.get(&ino).unwrap_or(attributes.allocated);
        Ok(convert::file_attr(ino, &attributes, inode.device()))
    }

    async fn lookup(&self, parent: INodeNo, name: &Name) -> Result<FileAttr> {
        if let Some(top) = self.top.get(&parent.0) {
            return self.attr(*top.entries.get(name).ok_or(Errno::ENOENT)?).await;
        }
        let row = self.query(parent, move |backup, lin| async move { backup.entry(lin, name).await }).await?;
        let entry = row.and_then(|row| row.entry);
        self.attr(sibling(parent, entry.ok_or(Errno::ENOENT)?.lin)?).await
    }

    async fn reader(&self, ino: INodeNo) -> Result<Arc<FileReader>> {
        let size = self.inode(ino).await?.size;
        let (backup, lin) = self.locate(ino)?;
        Ok(Arc::new(FileReader::open(&backup, lin, size, &self.blocks).map_err(io_error)?))
    }

    async fn open(&self, ino: INodeNo) -> Result<FileHandle> {
        let reader = self.reader(ino).await?;
        // `cp` and `tar --sparse` look for holes only if the open file has fewer allocated bytes. A read reports any error.
        if reader.size() > SPARSE_SIZE_MIN
            && let Ok(allocated) = reader.allocated().await
            && allocated < reader.size()
            && let Some(notifier) = self.notifier.get()
        {
            self.allocated.insert(ino, allocated);
            // This drops only the attributes, and so never waits. It fails only if the kernel has none.
            let _ = notifier.inval_inode(ino, -1, 0);
        }
        Ok(self.files.insert(Mutex::new(reader)))
    }

    /// Uses the reader of an open file, and then a new one if the tables have been pruned.
    async fn query_file<T, F>(&self, ino: INodeNo, handle: FileHandle, read: impl Fn(Arc<FileReader>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, RepoError>>,
    {
        let file = self.files.get(handle).map_err(convert::errno)?;
        let reader = Arc::clone(&*file.lock());
        match Box::pin(read(reader)).await {
            Ok(value) => return Ok(value),
            Err(error) => self.recover(ino, error).await?,
        }
        let reader = self.reader(ino).await?;
        *file.lock() = Arc::clone(&reader);
        Box::pin(read(reader)).await.map_err(io_error)
    }

    async fn read(&self, ino: INodeNo, handle: FileHandle, offset: u64, length: u32) -> Result<Vec<u8>> {
        self.query_file(ino, handle, move |reader| async move { reader.read(offset, length).await }).await
    }

    async fn seek(&self, ino: INodeNo, handle: FileHandle, offset: u64, what: Seek) -> Result<u64> {
        let found = self.query_file(ino, handle, move |reader| async move { reader.seek(offset, what).await }).await?;
        found.ok_or(Errno::ENXIO)
    }

    /// Returns a cursor at the start of a directory.
    async fn rewind(&self, ino: INodeNo) -> Result<Cursor> {
        let mut known = vec![(Bytes::from_static(b".."), ino)];
        let rows = if let Some(top) = self.top.get(&ino.0) {
            known.extend(top.entries.iter().map(|(name, ino)| (name.to_bytes(), *ino)));
            None
        } else {
            Some(self.query(ino, |backup, lin| async move { backup.directory(lin).await }).await?)
        };
        Ok(Cursor { offset: 0, next: Some((Bytes::from_static(b"."), ino)), known: known.into_iter(), rows })
    }

    async fn list(&self, ino: INodeNo, handle: FileHandle, offset: u64, reply: &mut ReplyDirectoryPlus) -> Result<()> {
        let directory = self.directories.get(handle).map_err(convert::errno)?;
        let mut saved = directory.lock().await;
        // Taken, so that a failed request does not leave a cursor that has skipped entries.
        let usable = saved.take().filter(|cursor| cursor.offset <= offset);
        let mut cursor = if let Some(cursor) = usable { cursor } else { self.rewind(ino).await? };
        while let Some((name, child)) = cursor.next.clone() {
            if cursor.offset >= offset {
                let attr = self.attr(child).await?;
                if reply.add(child, cursor.offset + 1, OsStr::from_bytes(&name), &TTL, &attr, Generation(0)) {
                    break;
                }
            }
            cursor.advance(ino).await?;
        }
        *saved = Some(cursor);
        Ok(())
    }
}

impl Cursor {
    async fn advance(&mut self, directory: INodeNo) -> Result<()> {
        self.offset += 1;
        self.next = self.known.next();
        if let (None, Some(rows)) = (&self.next, &mut self.rows)
            && let Some(EntryRow { name, entry: Some(entry), .. }) = rows.next().await.map_err(io_error)?
        {
            self.next = Some((name.to_bytes(), sibling(directory, entry.lin)?));
        }
        Ok(())
    }
}
