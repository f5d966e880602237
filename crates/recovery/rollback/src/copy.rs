//! Copies files and directories from a snapshot into the live file system, through a client session. The copies share
//! their blocks with the snapshot, so no file data is transferred.
//!
//! An existing entry is overwritten only if [`RestoreEntry::replace`] asks for it. A file appears only once it is
//! complete, and an interrupted copy leaves the files that it has finished. Memory grows with the depth of the tree,
//! and with the number of hard-linked files whose other names have not been reached yet.

use std::collections::{BTreeMap, BTreeSet};

use client::{
    ClientError, Entry, FilePath, Inode, Parts, Session, StoredContent, attributes_of, is_temporary, metadata_changes,
    temporary_name,
};
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use import::permissions::{self, SHARED_BITS};
use types::problem::Span;
use types::{
    AttributeChanges, Attributes, Change, Content, Create, ErrorKind, FileKind, Lin, Name, NewInode, Removal,
    SnapshotId,
};

use crate::Safeguards;

/// A result whose error is a [`ClientError`], unless it names another.
pub type Result<T, E = ClientError> = std::result::Result<T, E>;

const RESTORE: &str = "restore";
/// How many directory entries are read from the snapshot, and created, in one request.
const PAGE: u32 = 256;
/// How many files are cloned concurrently.
const CLONES_MAX: usize = 4;
/// How many failed paths are listed with their reason. Further ones are only counted.
const FAILURES_MAX: usize = 100;

/// What a restore from a snapshot has done so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Restored {
    /// The number of restored inodes of each type, and the total size of the files in bytes.
    pub counts: wire::v1::RestoreCounts,
    /// The number of paths that could not be restored. A directory counts once, whatever it contains.
    pub failed: u64,
    /// The first failed paths, each as `path: reason`.
    pub failures: Vec<wire::v1::Problem>,
}

/// A copy from a snapshot into the live file system that is in progress. Call [`TreeCopy::step`] until it returns
/// `false`.
pub struct TreeCopy {
    session: Session,
    snapshot: SnapshotId,
    /// Directories that have been created but not filled, the deepest last.
    pending: Vec<Directory>,
    /// Maps each hard-linked file of the snapshot that has been copied to its copy, and to the number of its names that
    /// are still to be linked to the copy.
    links: BTreeMap<Lin, (Lin, u32)>,
    restored: Restored,
    /// Whether this continues an interrupted restore, so that some of the entries may exist already.
    resume: bool,
    /// Without them, the copies get the permissions that the snapshot has.
    pub(crate) safeguards: Option<Box<Safeguards>>,
    /// The names of the copies that only their owners may use, until the caller sets their permissions.
    pub(crate) private: BTreeSet<Name>,
    /// The topmost of the directories that were missing above the destination.
    pub(crate) created_parent: Option<FilePath>,
}

/// A request to copy one inode of the snapshot into a live directory.
#[derive(Clone, Debug)]
pub struct RestoreEntry {
    /// The inode to copy, in the snapshot.
    pub source: Lin,
    /// The live directory in which the copy is created.
    pub parent: Lin,
    /// The name that the copy gets in `parent`.
    pub name: Name,
    /// Whether to atomically replace an existing entry of that name, unless it is a directory.
    pub replace: bool,
    /// The full path of the copy, for error messages.
    pub path: FilePath,
}

/// A directory of the snapshot whose live copy exists, and still has to be filled.
struct Directory {
    source: Attributes,
    copy: Lin,
    path: FilePath,
    /// The name of the last entry that has been copied, after which the next page starts.
    after: Option<Name>,
}

/// An inode of the snapshot, with the change that creates its copy.
struct Item {
    source: Attributes,
    path: FilePath,
    create: Create,
    /// Whether the file's data is stored in blocks, so that it must be cloned. Otherwise `create` carries all of its
    /// content.
    has_blocks: bool,
    /// Whether the copy admits fewer than the snapshot's inode does.
    is_restricted: bool,
}

impl Item {
    fn new(inode: Inode, RestoreEntry { parent, name, replace, path, .. }: RestoreEntry) -> Self {
        let Inode { attributes: source, target, device, xattrs, content, .. } = inode;
        let Attributes { kind, mode, uid, gid, size, atime, mtime, .. } = source;
        let (content, has_blocks) = match content {
            Some(StoredContent::Inline(bytes)) => (Content::Inline(bytes), false),
            Some(StoredContent::Extents { .. }) => (Content::Empty, size > 0),
            None => (device.map_or(Content::Empty, Content::Device), false),
        };
        let size = if kind == FileKind::File { size } else { 0 };
        let atime = Some(atime);
        let mtime = Some(mtime);
        let inode = NewInode { kind, mode, uid, gid, atime, mtime, target, xattrs, content, size };
        let create = Create { replace, ..Create::new(parent, name, inode) };
        Self { source, path, create, has_blocks, is_restricted: false }
    }

    fn has_other_names(&self) -> bool {
        self.source.kind != FileKind::Directory && self.source.nlink > 1
    }
}

impl TreeCopy {
    /// Returns a copy with nothing to do yet, to which [`Self::add`] adds single entries. The caller must have pinned
    /// the snapshot.
    ///
    /// `kept` maps hard-linked files of the snapshot to live inodes that are equal to them. A name of such a file is
    /// restored as a link to that inode.
    pub(crate) fn empty(session: &Session, snapshot: SnapshotId, kept: BTreeMap<Lin, Lin>) -> Self {
        Self {
            session: session.clone(),
            snapshot,
            pending: Vec::new(),
            links: kept.into_iter().map(|(source, copy)| (source, (copy, u32::MAX))).collect(),
            restored: Restored::default(),
            resume: false,
            safeguards: None,
            private: BTreeSet::new(),
            created_parent: None,
        }
    }

    /// Starts to copy the path `source` of a snapshot to `destination`, and pins the snapshot until the session ends.
    /// Missing parents of `destination` are created as the snapshot has them. A directory is created empty, and
    /// [`Self::step`] fills it. With `resume`, the entries that an interrupted copy has created count as restored.
    ///
    /// # Errors
    /// `NotFound` if the snapshot lacks the source; `AlreadyExists` if the destination exists; `InvalidRequest` if
    /// either path leads through a symbolic link or `..`, or the destination contains `.snapshot`.
    pub async fn start(
        session: &Session,
        snapshot: SnapshotId,
        source: &FilePath,
        destination: &FilePath,
        resume: bool,
        safeguards: Option<Box<Safeguards>>,
    ) -> Result<Self> {
        let (parents, name) = destination.split_destination()?;
        session.pin_snapshot(snapshot, "restore").await?;
        let lin = session.client().find_in_snapshot(source, snapshot).await?;
        let mut restore = Self { resume, safeguards, ..Self::empty(session, snapshot, BTreeMap::new()) };
        let parent = Box::pin(restore.create_parents(destination, &parents)).await?;
        let inode = restore.describe(lin, None, destination).await?;
        let item =
            Item::new(inode, RestoreEntry { source: lin, parent, name, replace: false, path: destination.clone() });
        let copy = restore.create(&item).await?;
        restore.record(item, Ok(copy))?;
        Ok(restore)
    }

    /// Creates the missing parent directories of `path`, whose components are `names`, like `mkdir -p`, and returns the
    /// innermost. A new directory is a copy of the one at the same path in the snapshot, if there is one. Symbolic links are not
    /// followed.
    async fn create_parents(&mut self, path: &FilePath, names: &[Name]) -> Result<Lin> {
        let session = self.session.clone();
        let client = session.client();
        let mut parent = client.root_directory();
        let mut saved = Some(client.root_directory());
        let mut prefix = FilePath::root();
        for (index, name) in names.iter().enumerate() {
            prefix = prefix.join(name);
            if let Some(above) = saved {
                let found = match client.find_entry(above, name, Some(self.snapshot)).await {
                    // The destination may be outside the directory that the snapshot covers.
                    Err(error) if error.code() == wire::ErrorCode::NotCovered => None,
                    found => found?,
                };
                saved = found.filter(|found| found.kind == FileKind::Directory).map(|found| found.lin);
            }
            if let Some(found) = client.find_entry(parent, name, None).await? {
                path.check_directory(index, found.kind)?;
                parent = found.lin;
                continue;
            }
            let mut inode = NewInode::new(FileKind::Directory, 0o755);
            if let Some(lin) = saved {
                let Inode { attributes: Attributes { mode, uid, gid, .. }, xattrs, .. } =
                    self.describe(lin, None, &prefix).await?;
                inode = NewInode { mode, uid, gid, xattrs, ..inode };
            }
            self.created_parent.get_or_insert_with(|| prefix.clone());
            let create = Create::new(parent, name.clone(), inode);
            parent = session.execute_on_inode("create the directory", Change::Create(create)).await?.lin;
        }
        if let Some(safeguards) = &mut self.safeguards {
            safeguards.attach_existing().await?;
        }
        Ok(parent)
    }

    /// Reads an inode of the snapshot, with the permissions that it gets in the place of the live inode `replaced`.
    async fn describe(&mut self, lin: Lin, replaced: Option<Lin>, path: &FilePath) -> Result<Inode> {
        let parts = Parts { xattrs: true, content: true };
        let mut inode = self.session.client().describe(lin, parts, Some(self.snapshot)).await?;
        if let Some(safeguards) = &mut self.safeguards {
            permissions::Inode { file: inode.attributes, xattrs: inode.xattrs } =
                safeguards.decide(lin, replaced, path).await?.inode;
        }
        Ok(inode)
    }

    /// Returns the counts and failures so far.
    pub const fn restored(&self) -> &Restored {
        &self.restored
    }

    /// Copies the next page of entries of a directory that is not full yet. Returns `false` if no such directory was
    /// left.
    ///
    /// # Errors
    /// The cluster is unavailable or full. A problem with a single path is recorded in [`Self::restored`] instead.
    pub async fn step(&mut self) -> Result<bool> {
        let Some(mut directory) = self.pending.pop() else { return Ok(false) };
        if let Some(safeguards) = &mut self.safeguards {
            Box::pin(safeguards.attach(directory.source.lin, directory.copy)).await?;
        }
        let client = self.session.client();
        let (entries, more) =
            client.read_entries(directory.source.lin, directory.after.as_ref(), PAGE, Some(self.snapshot)).await?;
        if self.resume && directory.after.is_none() {
            Box::pin(self.remove_unfinished_files(&directory)).await?;
        }
        directory.after = entries.last().map(|last| last.name.clone());
        let mut page = Vec::new();
        for Entry { name, lin, .. } in entries {
            let path = directory.path.join(&name);
            page.push(RestoreEntry { source: lin, parent: directory.copy, name, replace: false, path });
        }
        if more {
            self.pending.push(directory);
            Box::pin(self.add(&page)).await?;
        } else {
            Box::pin(self.add(&page)).await?;
            self.restore_times(directory).await?;
        }
        Ok(true)
    }

    /// Copies the given entries. Directories are created empty, and [`Self::step`] fills them.
    pub(crate) async fn add(&mut self, entries: &[RestoreEntry]) -> Result<()> {
        for page in entries.chunks(PAGE as usize) {
            let lins: Vec<_> = page.iter().map(|entry| entry.source).collect();
            let parts = Parts { xattrs: true, content: true };
            let mut inodes = self.session.client().describe_all(&lins, parts, Some(self.snapshot)).await?;
            let mut restricted = Vec::new();
            if let Some(safeguards) = &mut self.safeguards {
                let decisions = Box::pin(safeguards.decide_all(page)).await?;
                restricted.extend(decisions.iter().map(|decision| !decision.refused.is_empty()));
                for (inode, decision) in inodes.iter_mut().zip(decisions) {
                    let Ok(inode) = inode else { continue };
                    permissions::Inode { file: inode.attributes, xattrs: inode.xattrs } = decision.inode;
                }
            }
            let private = inodes.iter_mut().zip(page).filter(|(_, entry)| self.private.contains(&entry.name));
            for inode in private.filter_map(|(inode, _)| inode.as_mut().ok()) {
                inode.attributes.mode &= !SHARED_BITS;
            }
            let mut items = Vec::new();
            for (index, (entry, inode)) in page.iter().cloned().zip(inodes).enumerate() {
                let is_restricted = restricted.get(index) == Some(&true);
                match inode {
                    Ok(inode) => items.push(Item { is_restricted, ..Item::new(inode, entry) }),
                    Err(failure) => self.fail(&entry.path, rejected(failure))?,
                }
            }
            Box::pin(self.create_all(items)).await?;
        }
        Ok(())
    }

    /// Gives the live directory `copy` the owner, mode, extended attributes and times of `source` in the snapshot.
    pub(crate) async fn restore_metadata(&mut self, source: Lin, copy: Lin, path: &FilePath) -> Result<()> {
        let saved = self.describe(source, Some(copy), path).await?;
        let parts = Parts { xattrs: true, content: false };
        let current = match self.session.client().describe(copy, parts, None).await {
            Ok(current) => current,
            Err(error) => return self.fail(path, error),
        };
        let Attributes { kind, mode, uid, gid, atime, mtime, .. } = saved.attributes;
        let wanted = NewInode { uid, gid, xattrs: saved.xattrs, ..NewInode::new(kind, mode) };
        let mut changes = metadata_changes(&current.attributes, &current.xattrs, &wanted);
        let times = AttributeChanges { atime: Some(atime), mtime: Some(mtime), ..AttributeChanges::default() };
        changes.push(Change::SetAttributes { lin: copy, changes: times });
        let failure = self.session.execute(changes).await?.into_iter().find_map(Result::err);
        failure.map_or(Ok(()), |failure| self.fail(path, rejected(failure)))
    }

    /// Applies removals and renames, and records each rejected one as a failure of its path. An entry that no longer
    /// exists is not a failure.
    pub(crate) async fn apply(&mut self, changes: Vec<(FilePath, Change)>) -> Result<()> {
        let (paths, changes): (Vec<_>, Vec<_>) = changes.into_iter().unzip();
        for (path, result) in paths.iter().zip(self.session.execute(changes).await?) {
            if let Some(failure) = result.err().filter(|failure| failure.kind != ErrorKind::NotFound) {
                self.fail(path, rejected(failure))?;
            }
        }
        Ok(())
    }

    async fn create_all(&mut self, items: Vec<Item>) -> Result<()> {
        let (linked, single): (Vec<_>, Vec<_>) = items.into_iter().partition(Item::has_other_names);
        let (cloned, simple): (Vec<_>, Vec<_>) = single.into_iter().partition(|item| item.has_blocks);

        let changes = simple.iter().map(|item| Change::Create(item.create.clone())).collect();
        for (item, result) in simple.into_iter().zip(self.session.execute(changes).await?) {
            let created = result.map_err(rejected).and_then(|outcome| attributes_of(RESTORE, outcome));
            let result = self.or_earlier_copy(&item, created.map(|copy| copy.lin)).await;
            self.record(item, result)?;
        }
        let clones: Vec<_> = cloned.iter().map(|item| self.create(item)).collect();
        let results: Vec<_> = stream::iter(clones).buffered(CLONES_MAX).collect().await;
        for (item, result) in cloned.into_iter().zip(results) {
            self.record(item, result)?;
        }
        for item in linked {
            self.link(item).await?;
        }
        Ok(())
    }

    /// Removes the temporary files that an interrupted copy has left in a directory. A file with such a name stays if
    /// the snapshot has it too.
    async fn remove_unfinished_files(&self, directory: &Directory) -> Result<()> {
        let client = self.session.client();
        let (entries, _) = client.read_entries(directory.copy, Some(&temporary_name("")), PAGE, None).await?;
        let names: Vec<_> = entries.into_iter().map(|entry| entry.name).take_while(is_temporary).collect();
        for name in names {
            if client.find_entry(directory.source.lin, &name, Some(self.snapshot)).await?.is_none() {
                let remove = Change::Remove { parent: directory.copy, name, expect: Removal::NotDirectory };
                self.session.execute(vec![remove]).await?;
            }
        }
        Ok(())
    }

    /// Creates the copy of an item and returns its inode, or returns the copy that an interrupted restore has already
    /// made.
    fn create<'a>(&'a self, item: &'a Item) -> BoxFuture<'a, Result<Lin>> {
        Box::pin(async move {
            if let Some(copy) = self.earlier_copy(item).await? {
                return Ok(copy);
            }
            let create = item.create.clone();
            if item.has_blocks {
                return Ok(self.session.clone_file(item.source.lin, Some(self.snapshot), create).await?.lin);
            }
            Ok(self.session.execute_on_inode(RESTORE, Change::Create(create)).await?.lin)
        })
    }

    /// Passes on the `result` of creating an item, except that "already exists" becomes a success if the existing entry
    /// is the copy that an interrupted restore has made.
    async fn or_earlier_copy(&self, item: &Item, result: Result<Lin>) -> Result<Lin> {
        if !result.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists) {
            return result;
        }
        self.earlier_copy(item).await?.map_or(result, Ok)
    }

    /// When resuming, returns the copy of `item` that the interrupted restore has made. The attributes must match,
    /// because another client may have created a file of that name meanwhile.
    async fn earlier_copy(&self, item: &Item) -> Result<Option<Lin>> {
        if !self.resume {
            return Ok(None);
        }
        let source = &item.source;
        let is_copy = |found: &Attributes| {
            found.kind == source.kind
                && found.uid == source.uid
                // Compare only the permission bits, because a new directory may inherit the set-group-ID bit from its
                // parent.
                && found.mode & 0o777 == source.mode & 0o777
                && (found.kind == FileKind::Directory || (found.size == source.size && found.mtime == source.mtime))
        };
        let found = self.session.client().find_entry(item.create.parent, &item.create.name, None).await?;
        Ok(found.filter(is_copy).map(|found| found.lin))
    }

    /// Restores one name of a hard-linked file. The first name creates the copy, and the later ones link to it.
    async fn link(&mut self, item: Item) -> Result<()> {
        let source = item.source.lin;
        let Some((lin, left)) = self.links.remove(&source) else {
            let result = self.create(&item).await;
            if let Ok(copy) = &result {
                self.links.insert(source, (*copy, item.source.nlink - 1));
            }
            return self.record(item, result);
        };
        if left > 1 {
            self.links.insert(source, (lin, left - 1));
        }
        // The file that has this name now may admit fewer than the other names do, and a link would reopen it.
        if item.is_restricted && !self.has_permissions_of(lin, &item.create.inode).await {
            let result = self.create(&item).await;
            return self.record(item, result);
        }
        let Create { parent, name, replace, .. } = item.create.clone();
        let result = if replace {
            self.session.link_replacing(lin, parent, name).await?.map_err(rejected)
        } else {
            self.session.execute_one(RESTORE, Change::Link { lin, parent, name }).await
        };
        match self.or_earlier_copy(&item, result.map(|_| lin)).await {
            Ok(_) => self.restored.counts.hard_links += 1,
            Err(error) => self.fail(&item.path, error)?,
        }
        Ok(())
    }

    /// Returns whether a live inode is known to have the owner, mode and ACLs of `wanted`.
    async fn has_permissions_of(&self, lin: Lin, wanted: &NewInode) -> bool {
        let found = self.session.client().describe(lin, Parts { xattrs: true, content: false }, None).await;
        found.is_ok_and(|Inode { attributes: Attributes { mode, uid, gid, .. }, xattrs, .. }| {
            (mode, uid, gid) == (wanted.mode, wanted.uid, wanted.gid) && xattrs == wanted.xattrs
        })
    }

    /// Gives a filled directory the times that it has in the snapshot, because creating its entries has changed them.
    async fn restore_times(&mut self, Directory { source, copy, path, .. }: Directory) -> Result<()> {
        let changes =
            AttributeChanges { atime: Some(source.atime), mtime: Some(source.mtime), ..AttributeChanges::default() };
        let result = self.session.execute_one(RESTORE, Change::SetAttributes { lin: copy, changes }).await;
        result.map(drop).or_else(|error| self.fail(&path, error))
    }

    /// Counts the result of creating an item, and queues a new directory to be filled.
    fn record(&mut self, Item { source, path, .. }: Item, result: Result<Lin>) -> Result<()> {
        let copy = match result {
            Ok(copy) => copy,
            Err(error) => return self.fail(&path, error),
        };
        let counts = &mut self.restored.counts;
        match source.kind {
            FileKind::File => {
                (counts.files, counts.bytes) = (counts.files + 1, counts.bytes.saturating_add(source.size))
            }
            FileKind::Symlink => counts.symlinks += 1,
            FileKind::Directory => {
                counts.directories += 1;
                self.pending.push(Directory { source, copy, path, after: None });
            }
            _ => counts.special_files += 1,
        }
        Ok(())
    }

    /// Records that one path has failed, so that the copy can go on. Returns the error instead if it would affect every
    /// path, such as an outage or a full cluster.
    pub(crate) fn fail(&mut self, path: &FilePath, error: ClientError) -> Result<()> {
        let is_general = matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::NoSpace);
        if is_general || matches!(error, ClientError::SessionExpired { .. }) {
            return Err(error);
        }
        self.restored.failed += 1;
        if self.restored.failures.len() < FAILURES_MAX {
            self.restored.failures.push(error.explain().context(Span::path(path)).into());
        }
        Ok(())
    }
}

const fn rejected(failure: wire::Failure) -> ClientError {
    ClientError::Rejected { action: RESTORE, failure }
}
