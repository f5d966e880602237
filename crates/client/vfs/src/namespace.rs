//! Operations on names: lookup, create, link, remove and rename.
//!
//! Each change is first tried under exclusive leases, and otherwise committed synchronously.

use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;
use types::{
    Acl, Attributes, Change, Content, Create, Device, FileKind, FileOwner, Headroom, LeaseMode, Lin, NAME_CHARGE, Name,
    NewInode, Permissions, Removal, Rename, RenameMode, Timestamp,
};

use crate::allowance::charge_of;
use crate::attributes::{Details, SET_GID};
use crate::cache::Stamp;
use crate::lease::tree::{Directory, Entry, Listed};
use crate::node::SNAPSHOT_DIRECTORY;
use crate::{Job, Node, Result, Stat, Vfs, View};

/// The first lookup in a leased directory fetches this many entries, which saves requests for its other names.
const LOOKUP_PAGE_ENTRIES: u32 = 256;

/// A file of any type to be created.
#[derive(Clone, Debug)]
pub struct NewFile {
    /// The file type.
    pub kind: FileKind,
    /// The requested permission bits, before the umask is applied.
    pub mode: u32,
    /// The creator's umask. It is ignored if the directory has a default ACL (`acl(5)`).
    pub umask: u32,
    /// The owner. A set-group-ID directory overrides the group.
    pub creator: FileOwner,
    /// The target of a symbolic link; otherwise empty.
    pub target: Bytes,
    /// The device number of a character or block device.
    pub device: Option<Device>,
    /// The access time; by default the current time.
    pub atime: Option<Timestamp>,
    /// The modification time; by default the current time.
    pub mtime: Option<Timestamp>,
    /// Whether a regular file is opened with `O_EXCL`.
    pub is_exclusive: bool,
}

/// The inodes that the two names of a rename referred to before it.
#[derive(Clone, Copy, Debug)]
pub struct Renamed {
    /// That of the old name.
    pub source: Option<Lin>,
    /// That of the new name.
    pub target: Option<Lin>,
}

impl NewFile {
    /// Describes a file without a umask, target or device number.
    pub const fn new(kind: FileKind, mode: u32, creator: FileOwner) -> Self {
        let target = Bytes::new();
        Self { kind, mode, umask: 0, creator, target, device: None, atime: None, mtime: None, is_exclusive: false }
    }

    /// Applies the umask, and the directory's set-group-ID bit and encoded default ACL.
    pub fn into_create(self, directory: &Attributes, default_acl: Option<Bytes>, name: Name) -> Create {
        let is_directory = self.kind == FileKind::Directory;
        let mut inode = NewInode {
            uid: self.creator.uid,
            gid: self.creator.gid,
            atime: self.atime,
            mtime: self.mtime,
            target: self.target,
            content: self.device.map_or(Content::Empty, Content::Device),
            ..NewInode::new(self.kind, self.mode & !self.umask)
        };
        if self.kind != FileKind::Symlink
            && let Some(default) = default_acl
            && let Some(acl) = Acl::decode(&default)
        {
            inode.mode = self.mode & (acl.mode() | !0o777);
            if !acl.is_minimal() {
                inode.xattrs.push((Bytes::from_static(Acl::ACCESS), acl.with_mode(inode.mode).encode()));
            }
            if is_directory {
                inode.xattrs.push((Bytes::from_static(Acl::DEFAULT), default));
            }
        }
        if directory.mode & SET_GID != 0 {
            inode.gid = directory.gid;
            inode.mode |= if is_directory { SET_GID } else { 0 };
        }
        Create::new(directory.lin, name, inode)
    }
}

/// The virtual `.snapshot` exists already. A mount must not log a change that the cluster will refuse.
fn check_new_name(name: &Name) -> Result<()> {
    if name.as_bytes() == SNAPSHOT_DIRECTORY { Err(Errno::EXIST.into()) } else { Ok(()) }
}

impl Vfs {
    /// Looks up a name. `.snapshot` is the virtual directory in every live one. A real entry of that name could forge
    /// snapshots, so it is found as `.snapshot (stored)`.
    ///
    /// # Errors
    /// `ENOENT`, `ENOTDIR`, or `ESTALE` if the directory has been deleted.
    #[runtime::boxed]
    pub async fn lookup(&self, parent: Node, name: &Name) -> Result<Stat> {
        if parent.view == View::SnapshotList {
            return self.lookup_snapshot(parent.lin, name).await;
        }
        let stored = self.unaliased(parent, name.clone()).await?;
        let entry = self.lookup_entry(parent, &stored).await;
        if name.as_bytes() != SNAPSHOT_DIRECTORY {
            return entry.inspect(|found| self.note_parent(found.node.lin, parent));
        }
        // The lookup has checked that the parent is a directory that the caller may search.
        match entry.map(drop) {
            Err(error) if error.0 != Errno::NOENT => Err(error),
            _ if parent.view == View::Head => self.stat(Node { view: View::SnapshotList, ..parent }).await,
            _ => Err(Errno::NOENT.into()),
        }
    }

    async fn lookup_entry(&self, parent: Node, name: &Name) -> Result<Stat> {
        let result = match self.leased_entry(parent, name).await {
            Entry::Present { lin, .. } => self.stat(Node::head(lin)).await,
            Entry::Absent => Err(Errno::NOENT.into()),
            Entry::Unknown => Box::pin(self.fetch_entry(parent, name)).await,
        };
        match result {
            // The file may have been deleted between the requests for its name and its attributes.
            Err(error) if error.0 == Errno::STALE => Box::pin(self.fetch_entry(parent, name)).await,
            result => result,
        }
    }

    fn cached_entry(&self, parent: Lin, name: &Name) -> Entry {
        self.leases().map_or(Entry::Unknown, |local| local.tree.entry(parent, name))
    }

    async fn leased_entry(&self, parent: Node, name: &Name) -> Entry {
        let Ok(directory) = parent.writable() else { return Entry::Unknown };
        let is_leased = self.acquire(directory, LeaseMode::Shared).await;
        if !is_leased || !self.is_permitted(directory, Permissions::EXECUTE).await {
            return Entry::Unknown;
        }
        let entry = self.cached_entry(directory, name);
        let is_unlisted = || {
            let local = self.local.lock();
            local.has_room() && local.tree.directory(directory).is_some_and(|known| known.listed == Listed::Nothing)
        };
        if entry == Entry::Unknown && is_unlisted() && self.is_permitted(directory, Permissions::READ).await {
            // The lookup that follows reports any error.
            let _ = Box::pin(self.fetch_page(parent, None, LOOKUP_PAGE_ENTRIES)).await;
            return self.cached_entry(directory, name);
        }
        entry
    }

    async fn fetch_entry(&self, parent: Node, name: &Name) -> Result<Stat> {
        // Under a lease, any name that the log affects is cached.
        let is_unknown = |known: &Directory| known.entry(name) == Entry::Unknown;
        if !self.leases().is_some_and(|local| local.tree.directory(parent.lin).is_some_and(is_unknown)) {
            self.drain_changes_to(parent.lin).await?;
        }
        let stamp = self.attributes.stamp();
        let result = self.client.lookup(parent.lin, std::slice::from_ref(name), parent.snapshot()).await;
        let steps = result.map_err(crate::Error::from);
        if steps.as_ref().is_err_and(|error| error.0 == Errno::NOENT) {
            self.learn_entry(parent, name, Entry::Absent, stamp);
        }
        let [directory, attributes] = <[_; 2]>::try_from(steps?).map_err(|_| Errno::NOTDIR)?;
        self.learn_entry(parent, name, Entry::Present { lin: attributes.lin, kind: attributes.kind }, stamp);
        self.remember(parent, &directory, stamp);
        self.stat_from(parent.view, attributes, stamp).await
    }

    fn learn_entry(&self, parent: Node, name: &Name, entry: Entry, sent: Stamp) {
        let Ok(parent) = parent.writable() else { return };
        let mut local = self.local.lock();
        if local.has_room() {
            local.tree.learn_entry(parent, name, entry, sent);
        }
        self.attributes.insert_lookup(parent, name, sent, entry);
    }

    /// Turns attributes from a request sent at `sent` into a [`Stat`], refetching them if they may be stale.
    pub(crate) async fn stat_from(&self, view: View, attributes: Attributes, sent: Stamp) -> Result<Stat> {
        let node = Node { lin: attributes.lin, view };
        match self.remember(node, &attributes, sent) {
            Some(attributes) if self.open_file(node).is_none() => self.stat_of(node, attributes).await,
            _ => self.stat(node).await,
        }
    }

    /// Returns the parent of a directory.
    ///
    /// # Errors
    /// `ESTALE` if the directory has been removed.
    pub async fn parent(&self, directory: Node) -> Result<Node> {
        if directory.view == View::SnapshotList {
            return Ok(Node::head(directory.lin));
        }
        if directory.lin == self.root() {
            return Ok(directory);
        }
        self.drain_changes_to(directory.lin).await?;
        let links = self.client.links(directory.lin, directory.snapshot()).await?;
        Ok(Node { lin: links.first().ok_or(Errno::STALE)?.0, ..directory })
    }

    /// Creates a file, directory, symbolic link or special file.
    ///
    /// # Errors
    /// `EEXIST`, `EDQUOT`, or `EROFS` in a snapshot.
    #[runtime::boxed]
    pub async fn create(&self, parent: Node, name: Name, new: NewFile) -> Result<Stat> {
        let create = self.prepare_create(parent, name, new).await?;
        match self.log_create(create.clone(), Job::current()).await {
            Some(stat) => Ok(stat),
            None => Box::pin(self.commit_create(create)).await,
        }
    }

    pub(crate) async fn prepare_create(&self, parent: Node, name: Name, new: NewFile) -> Result<Create> {
        parent.writable()?;
        check_new_name(&name)?;
        let directory = self.attributes(parent).await?;
        let default_acl =
            if new.kind == FileKind::Symlink { None } else { self.find_xattr(parent, Acl::DEFAULT).await? };
        Ok(new.into_create(&directory, default_acl, name))
    }

    pub(crate) async fn log_create(&self, mut create: Create, claimant: Option<Job>) -> Option<Stat> {
        let directory = self.own_directory(create.parent).await?;
        self.load_entry(create.parent, &create.name).await.ok()?;
        if let Some(who) = self.credentials() {
            who.prepare_inode(&directory, &mut create.inode).ok()?;
        }
        let owner = FileOwner { uid: create.inode.uid, gid: create.inode.gid };
        self.reserve(directory.lin, owner, charge_of(&create.inode)).await.then_some(())?;
        let inode = create.inode.clone();
        let attributes = self.log_claim(&Change::Create(create), claimant)?.attributes?;
        Some(self.created(attributes, inode))
    }

    /// Commits the result of [`NewFile::into_create`] synchronously.
    ///
    /// # Errors
    /// As [`Self::create`].
    pub async fn commit_create(&self, create: Create) -> Result<Stat> {
        self.ensure_unfenced()?;
        let parent = create.parent;
        let name = create.name.clone();
        let inode = create.inode.clone();
        let stamp = self.attributes.stamp();
        let directory = Node::head(parent);
        let before = self.leased_attributes(directory).map(|leased| (stamp, leased));
        let before = before.or_else(|| self.attributes.get_stamped(directory));
        let change = &Change::Create(create);
        let commit =
            |session: client::Session| async move { session.execute_on_inode("create the file", change.clone()).await };
        let result = self.after_log(commit).await;
        let entry = result.as_ref().map(|new| Entry::Present { lin: new.lin, kind: new.kind }).map_err(|error| *error);
        self.replace_entry(parent, &name, stamp, entry);
        // The kernel asks for the directory's attributes after every create.
        match (before, &result) {
            (Some((read, before)), Ok(entry)) => {
                let mut local = self.local.lock();
                local.tree.forget_attributes(parent);
                self.attributes.replace(directory, read, with_new_entry(before, entry));
            }
            _ => self.invalidate_attributes(parent),
        }
        let attributes = result?;
        self.attributes.insert(Node::head(attributes.lin), stamp, attributes.clone());
        Ok(self.created(attributes, inode))
    }

    /// Caches what a new inode contains.
    pub fn created(&self, attributes: Attributes, new: NewInode) -> Stat {
        let node = Node::head(attributes.lin);
        let version = self.version(&attributes);
        let device = if let Content::Device(device) = new.content { Some(device) } else { None };
        if attributes.kind == FileKind::File {
            self.extents.clear(node.lin, version);
        }
        if !new.xattrs.is_empty() || !new.target.is_empty() || device.is_some() {
            self.details.insert(node, (version, Arc::new(Details { xattrs: new.xattrs, target: new.target, device })));
        }
        Stat { node, attributes, device, version }
    }

    /// Creates a hard link.
    ///
    /// # Errors
    /// `EEXIST`; `EPERM` for a directory; `EXDEV` from a snapshot or across directory quotas.
    #[runtime::boxed]
    pub async fn link(&self, node: Node, parent: Node, name: Name) -> Result<Stat> {
        let parent = parent.writable()?;
        let lin = node.writable().map_err(|_| Errno::XDEV)?;
        check_new_name(&name)?;
        let tenure = self.tenure();
        // git publishes a file under its final name this way.
        self.flush_intact(lin).await?;
        let change = Change::Link { lin, parent, name: name.clone() };
        if self.log_link(&change, lin, parent, &name).await.is_none() {
            self.drain_log_before_change().await?;
            self.flush_intact(lin).await?;
            let sent = self.attributes.stamp();
            let result = self.commit(tenure, "create the link", change).await;
            self.replace_entry(parent, &name, sent, result.as_ref().map(|_| Entry::Unknown).map_err(|error| *error));
            self.invalidate_attributes(parent);
            self.invalidate_attributes(lin);
            result?;
        }
        self.stat(node).await
    }

    /// Flushes a file that is about to get another name, and fails if it has lost data.
    async fn flush_intact(&self, lin: Lin) -> Result<()> {
        let error = self.write_back_node(Node::head(lin)).await;
        self.ensure_writable()?;
        let loss = || self.local.lock().losses.of(lin);
        if loss().is_some() {
            Box::pin(self.forget_dismissed()).await;
        }
        error.or_else(loss).map_or(Ok(()), Err)
    }

    async fn log_link(&self, change: &Change, lin: Lin, parent: Lin, name: &Name) -> Option<()> {
        self.leases()?.tree.covered(lin).filter(|file| file.directory == parent)?;
        self.own_directory(parent).await?;
        let file = self.own(lin).await?;
        self.load_entry(parent, name).await.ok()?;
        let fits = self.reserve(parent, file.owner(), Headroom { bytes: NAME_CHARGE, inodes: 0 }).await;
        fits.then(|| self.log_change(change))?.map(drop)
    }

    /// Removes a name (`unlink(2)`, `rmdir(2)`). An open file remains accessible until its last handle is released.
    ///
    /// # Errors
    /// `ENOENT`, `ENOTEMPTY`, `EISDIR` or `ENOTDIR`.
    #[runtime::boxed]
    pub async fn remove(&self, parent: Node, name: Name, expect: Removal) -> Result<()> {
        let parent = parent.writable()?;
        let tenure = self.tenure();
        let name = self.unaliased(Node::head(parent), name).await?;
        if expect == Removal::Directory {
            self.local.lock().last_rmdir = Some(self.clock.now());
        }
        let removed = self.load_entry(parent, &name).await?;
        self.check_not_lost(parent, Some(&name), removed).await?;
        self.commit_possible_copies(removed).await?;
        let _unlinking = removed.map(|lin| self.prepare_unlink(lin));
        let change = Change::Remove { parent, name: name.clone(), expect };
        let is_owned = self.own_entry(parent, removed).await;
        if is_owned && self.check_tenure(tenure).is_ok() && self.log_change(&change).is_some() {
            return Ok(());
        }
        let sent = self.attributes.stamp();
        let result = self.commit(tenure, "remove the file", change).await;
        self.replace_entry(parent, &name, sent, result.as_ref().map(|_| Entry::Absent).map_err(|error| *error));
        self.invalidate_attributes(parent);
        if let Some(removed) = removed {
            self.invalidate_attributes(removed);
            if expect == Removal::Directory && result.is_ok() {
                self.forget_directory(removed);
            }
        }
        result.map(drop)
    }

    /// Renames an entry (`renameat2(2)`).
    ///
    /// # Errors
    /// Those of the system call; `EXDEV` across directory quotas.
    #[runtime::boxed]
    pub async fn rename(&self, from: (Node, Name), to: (Node, Name), mode: RenameMode) -> Result<Renamed> {
        let tenure = self.tenure();
        let from_parent = from.0.writable()?;
        let to_parent = to.0.writable()?;
        let from = (from.0, self.unaliased(from.0, from.1).await?);
        check_new_name(&to.1)?;
        if mode == RenameMode::Exchange {
            check_new_name(&from.1)?;
        }
        self.commit_possible_copies(None).await?;
        let source = self.load_entry(from_parent, &from.1).await?;
        let target = self.load_entry(to_parent, &to.1).await?;
        self.check_not_lost(from_parent, Some(&from.1), source).await?;
        if target.is_some() {
            self.check_not_lost(to_parent, (mode == RenameMode::Exchange).then_some(&to.1), target).await?;
        }
        // A file must not be replaced by one whose data is still buffered, or could not be committed.
        if let Some(source) = source {
            let flushed = self.flush_intact(source).await;
            if target.is_some() || self.local.lock().losses.is_unfinished(source) {
                flushed?;
            }
        }
        let _unlinking = target.filter(|_| mode == RenameMode::Replace).map(|lin| self.prepare_unlink(lin));
        let rename = Rename { from_parent, from_name: from.1, to_parent, to_name: to.1, mode };
        let change = Change::Rename(rename.clone());
        let is_owned = self.own_entry(from_parent, source).await && self.own_entry(to_parent, target).await;
        if is_owned && self.check_tenure(tenure).is_ok() && self.log_change(&change).is_some() {
            source.inspect(|lin| self.note_parent(*lin, to.0));
            return Ok(Renamed { source, target });
        }
        // Asking for leases may have sent the log, and lost the source's data.
        self.drain_log_before_change().await?;
        if let Some(source) = source.filter(|_| target.is_some()) {
            self.flush_intact(source).await?;
        }
        // An open file may be leaving the protection of a lease.
        source.into_iter().chain(target).for_each(|lin| self.register_if_open(lin));
        let may_be_directory =
            |lin| self.cached_attributes(Node::head(lin)).is_none_or(|inode| inode.kind == FileKind::Directory);
        let may_move_directory = source.is_none() || source.into_iter().chain(target).any(may_be_directory);
        let sent = self.attributes.stamp();
        let result = self.commit(tenure, "rename the file", change).await;
        let entry = result.as_ref().map(|_| Entry::Unknown).map_err(|error| *error);
        self.replace_entry(from_parent, &rename.from_name, sent, entry);
        self.replace_entry(to_parent, &rename.to_name, sent, entry);
        for lin in [from_parent, to_parent].into_iter().chain(source).chain(target) {
            self.invalidate_attributes(lin);
        }
        if let Some(replaced) = target.filter(|_| mode == RenameMode::Replace && source != target && result.is_ok()) {
            self.forget_directory(replaced);
        }
        if from_parent != to_parent {
            source.filter(|_| result.is_ok()).inspect(|lin| self.note_parent(*lin, to.0));
            source.into_iter().chain(target).for_each(|lin| self.forget_place_of(lin));
        }
        // The leased directories below one that moves may get other quotas.
        if from_parent != to_parent && may_move_directory {
            let mut local = self.local.lock();
            local.tree.reset_origins();
            self.allowance.forget(self.clock.now());
        }
        result.map(|_| Renamed { source, target })
    }

    /// Forgets the lease of a directory that has been removed synchronously, if there is one.
    fn forget_directory(&self, lin: Lin) {
        let mut local = self.local.lock();
        if local.tree.directory(lin).is_some() {
            local.forget_lease(lin);
        }
    }

    /// Tries to make sure that the removal or addition of an entry can be logged, and returns whether it can.
    async fn own_entry(&self, parent: Lin, existing: Option<Lin>) -> bool {
        let owns_parent = self.own_directory(parent).await.is_some();
        if let Some(lin) = existing { owns_parent && self.own(lin).await.is_some() } else { owns_parent }
    }

    /// Returns the inode behind a name that is about to change. Without a lease, the front end's own lookup usually tells.
    async fn load_entry(&self, parent: Lin, name: &Name) -> Result<Option<Lin>> {
        let is_leased = self.leases().is_some_and(|local| local.tree.directory(parent).is_some());
        let known =
            if is_leased { self.cached_entry(parent, name) } else { self.attributes.recent_lookup(parent, name) };
        match known {
            Entry::Present { lin, .. } => Ok(Some(lin)),
            Entry::Absent => Ok(None),
            Entry::Unknown => match Box::pin(self.lookup_entry(Node::head(parent), name)).await {
                Ok(stat) => Ok(Some(stat.node.lin)),
                Err(error) if error.0 == Errno::NOENT => Ok(None),
                Err(error) => Err(error),
            },
        }
    }

    /// Records the result of a synchronous change of a name, which was sent at `sent`.
    pub(crate) fn replace_entry(&self, parent: Lin, name: &Name, sent: Stamp, result: Result<Entry>) {
        let mut local = self.local.lock();
        if let Ok(entry) = result {
            let created = if let Entry::Present { lin, .. } = entry { Some(lin) } else { None };
            local.lost_names.regain(parent, name, created);
        }
        let entry = result.unwrap_or(Entry::Unknown);
        match result {
            // The change may yet be applied.
            Err(error) if error.0 == Errno::IO => local.forget_lease(parent),
            _ => local.tree.replace_entry(parent, name, entry, sent, self.attributes.advance()),
        }
    }
}

/// Returns the attributes that a directory has after an entry was created in it.
fn with_new_entry(directory: Attributes, entry: &Attributes) -> Attributes {
    let size = directory.size + 1;
    let nlink = directory.nlink + u32::from(entry.kind == FileKind::Directory);
    Attributes { size, allocated: size, nlink, mtime: entry.ctime, ctime: entry.ctime, ..directory }
}
