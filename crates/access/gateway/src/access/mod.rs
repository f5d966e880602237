//! File operations on behalf of one caller.
//!
//! The state machine authorizes changes to names and attributes, atomically with the change. Reads and buffered writes may
//! never leave the `Vfs`, so they are authorized here, by the same rules.

mod extensions;
mod reads;

use std::sync::Arc;

use bytes::Bytes;
use cluster::ReplicatedState;
use futures::{Stream, StreamExt as _};
use namespace::Need;
use rustix::io::Errno;
use types::{
    Acl, Actor, AttributeChanges, Create, Credentials, FileAccess, FileAuditor, FileKind, Lin, Name, Permissions,
    Removal, RenameMode, Subject,
};
use vfs::{Error, Listing, NewFile, Node, Result, SNAPSHOT_DIRECTORY, Stat, Vfs, View, WriteMode};
use wire::Requester;

use self::reads::Rows;
use crate::open_files::OpenFiles;

/// The file system as one request may use it.
///
/// # Errors
/// Besides the errors of [`Vfs`], every operation fails with `ESTALE` outside the export, `EACCES` or `EPERM` without
/// permission, and `EROFS` if it would change a read-only export.
pub struct Access {
    pub(crate) state: ReplicatedState,
    pub(crate) files: Arc<OpenFiles>,
    pub(crate) auditor: Arc<dyn FileAuditor>,
    pub(crate) caller: Box<Caller>,
}

/// Who makes a request. The default is the node itself.
#[derive(Default)]
pub(crate) struct Caller {
    /// `None` for an administrator.
    pub subject: Option<Subject>,
    pub requester: Option<Requester>,
    pub actor: Option<Actor>,
    pub audits_reads: bool,
    pub is_blocked: bool,
}

impl Access {
    /// Fails with `EACCES` if the caller's user is blocked, and audits that for `node`.
    ///
    /// All operations check this, except those on attributes and holders, which a client needs to close and unlock its files.
    pub fn ensure_unblocked(&self, node: Node) -> Result<()> {
        if !self.caller.is_blocked {
            return Ok(());
        }
        self.audit_denial(node);
        Err(Errno::ACCESS.into())
    }

    /// Records in the file audit that the caller was refused an inode.
    pub fn audit_denial(&self, node: Node) {
        if let Some(actor) = self.caller.actor.clone() {
            self.auditor.observe(FileAccess { actor, is_denied: true, lin: node.lin, below: Bytes::new() });
        }
    }

    /// Records in the file audit that the caller has read a file, if that is in an export which audits reads.
    fn audit_read(&self, node: Node) -> Result<()> {
        let Some(actor) = &self.caller.actor else { return Ok(()) };
        let find = |head: namespace::View| {
            let saved = if let View::Snapshot(id) = node.view { head.at_covered(id).ok() } else { None };
            saved.unwrap_or(head).audited_read(actor, node.lin, self.caller.audits_reads)
        };
        if let Some(access) = self.state.peek(find).map_err(crate::errno)? {
            self.auditor.observe(access);
        }
        Ok(())
    }

    /// Returns the underlying file system, which checks nothing. Use it only on inodes that have been authorized.
    pub fn vfs(&self) -> &Arc<Vfs> {
        &self.files.vfs
    }

    /// Returns the root directory of the export.
    pub fn root(&self) -> Node {
        Node::head(self.subject().map_or(Lin::ROOT, |subject| subject.root))
    }

    /// Returns the caller's credentials after squashing.
    pub fn credentials(&self) -> Credentials {
        self.subject().map_or(Credentials::ROOT, |subject| subject.credentials.clone())
    }

    /// Returns the current attributes of an inode.
    pub async fn stat(&self, node: Node) -> Result<Stat> {
        self.stat_for(node, Need::Attributes).await
    }

    /// Returns what the caller may do with an inode.
    pub async fn permissions(&self, stat: &Stat) -> Result<Permissions> {
        if self.caller.is_blocked {
            return Ok(Permissions::NONE);
        }
        let Some(subject) = self.subject().cloned() else {
            return Ok(Credentials::ROOT.permissions(&stat.attributes, None));
        };
        let file = stat.attributes.clone();
        let lin = stat.node.lin;
        let read = move |view: namespace::View| -> Result<Permissions, namespace::Failure> {
            let stored = if file.xattrs == 0 { None } else { control::optional(view.xattr(lin, &Acl::ACCESS.into()))? };
            let acl = match stored.and_then(|value| Acl::decode(&value)) {
                Some(acl) => Some(view.access_lists()?.expand(view.confined_acl(lin, acl)?)),
                None => None,
            };
            Ok(subject.credentials.permissions(&file, acl.as_ref()) & view.access_limit(&subject, lin)?)
        };
        Box::pin(self.read_state(stat.node, Rows::OfInode, read)).await
    }

    /// Returns whether an inode is in a snapshot or a read-only export.
    pub fn is_read_only(&self, node: Node) -> bool {
        node.view != View::Head || self.subject().is_some_and(|subject| subject.read_only)
    }

    /// Looks up a name, which may be `.` or `..`. The parent of the export's root is the root itself.
    pub async fn lookup(&self, directory: Node, name: Bytes) -> Result<Stat> {
        let may_be_virtual = directory.view == View::SnapshotList || name.starts_with(SNAPSHOT_DIRECTORY);
        let stored = Name::new(name.clone()).ok().filter(|_| !may_be_virtual);
        // The check of the directory's path covers its entries, unless the ancestors' permissions count.
        let is_authorized = stored.is_some()
            && directory.view == View::Head
            && self.subject().is_none_or(|subject| subject.skips_ancestors);
        let node = match stored {
            Some(name) => self.find_entry(directory, name).await?,
            None => Box::pin(self.find_virtual_entry(directory, name)).await?,
        };
        let stat = if is_authorized { self.stat_unchecked(node).await } else { self.stat(node).await };
        // A directory may have been outside the export when a snapshot was taken.
        stat.map_err(|error| if error.0 == Errno::STALE { Errno::NOENT.into() } else { error })
    }

    async fn find_virtual_entry(&self, directory: Node, name: Bytes) -> Result<Node> {
        self.authorize(directory, Need::Search).await?;
        match &name[..] {
            b"." => Ok(directory),
            b".." => self.parent(directory).await,
            _ => Ok(self.vfs().lookup(directory, &Name::new(name)?).await?.node),
        }
    }

    /// Resolves a path from the root of the export. Symbolic links are not followed.
    pub async fn resolve(&self, path: &[u8]) -> Result<Stat> {
        let mut stat = self.stat(self.root()).await?;
        for name in types::path_components(path) {
            stat = self.lookup(directory(stat)?.node, Bytes::copy_from_slice(name)).await?;
        }
        Ok(stat)
    }

    /// Returns the parent of a directory.
    pub async fn parent(&self, directory: Node) -> Result<Node> {
        if directory.view == View::SnapshotList {
            return Ok(Node::head(directory.lin));
        }
        if directory.lin == self.root().lin {
            return Ok(directory);
        }
        let links = self.read_state(directory, Rows::Any, move |view| view.links(directory.lin)).await?;
        Ok(Node { lin: links.first().ok_or(Errno::STALE)?.0, ..directory })
    }

    /// Returns the current attributes of a directory that the caller may list.
    pub async fn open_directory(&self, node: Node) -> Result<Stat> {
        directory(self.stat_for(node, Need::List).await?)
    }

    /// Returns up to `limit` entries of a directory from [`Self::open_directory`], and whether more follow.
    pub async fn list(&self, directory: &Stat, after: Option<&Name>, limit: u32) -> Result<Listing> {
        self.vfs().list(directory.node, after, limit).await
    }

    /// Reads up to `length` bytes of a regular file, and returns them in parts, with attributes that are no newer.
    pub async fn read(&self, node: Node, offset: u64, length: u32) -> Result<(Stat, Vec<Bytes>)> {
        let stat = regular_file(self.stat_for(node, Need::Read).await?)?;
        let length = stat.attributes.size.saturating_sub(offset).min(length.into()) as u32;
        self.keep_extents(&stat).await?;
        if offset == 0 && length > 0 {
            self.load_content(&stat).await?;
        }
        let data = if length == 0 { Vec::new() } else { self.files.read(&stat, offset, length).await? };
        self.audit_read(node)?;
        Ok((stat, data))
    }

    /// Writes to a regular file, durably if `is_stable`. Returns the earlier attributes and the write verifier.
    pub async fn write(&self, node: Node, offset: u64, data: &[u8], is_stable: bool) -> Result<(Stat, u64)> {
        let before = self.writable_file(node).await?;
        self.clear_set_id(&before).await?;
        Ok((before, self.attributed(self.files.write(node, offset, data, is_stable)).await?))
    }

    /// Makes a file's writes durable, and returns the write verifier. Writes that returned another one may have been lost.
    pub async fn commit(&self, file: &Stat) -> Result<u64> {
        self.files.commit(file.node).await
    }

    /// Writes consecutive chunks to a regular file, and makes them durable. Permission is checked once.
    pub async fn write_all<E: From<Error>>(
        &self,
        node: Node,
        mut offset: u64,
        mut chunks: impl Stream<Item = Result<Bytes, E>> + Unpin,
    ) -> Result<(), E> {
        self.clear_set_id(&self.writable_file(node).await?).await?;
        let vfs = &self.files.vfs;
        let handle = self.vfs().open_stateless(node, None);
        let write = async {
            while let Some(chunk) = chunks.next().await.transpose()? {
                vfs.write(&handle, WriteMode::At(offset), &chunk).await?;
                offset += chunk.len() as u64;
            }
            Ok::<_, E>(vfs.flush(&handle).await?)
        };
        let result = self.attributed(write).await;
        vfs.release(&handle).await;
        result
    }

    /// Changes mode, owner, size or times, durably.
    pub async fn set_attributes(&self, node: Node, changes: AttributeChanges) -> Result<Stat> {
        self.vfs().write_back_node(node).await;
        // A new mode updates the ACL, which the `Vfs` finds by the attributes that `stat` caches. For a directory, a concurrent
        // create may replace them with older ones.
        if changes.mode.is_some() && self.stat(node).await?.attributes.kind == FileKind::Directory {
            self.vfs().discard_attributes(node);
        }
        self.as_caller(self.vfs().set_attributes(node, changes)).await
    }

    /// Creates a file of any type.
    pub async fn create(&self, parent: Node, name: Bytes, new: NewFile) -> Result<Stat> {
        let create = self.prepare_create(parent, name, new).await?;
        let stat = self.as_caller(self.vfs().commit_create(create)).await?;
        if stat.attributes.kind == FileKind::File {
            self.files.open_created(stat.node, parent).await;
        }
        Ok(stat)
    }

    async fn prepare_create(&self, parent: Node, name: Bytes, new: NewFile) -> Result<Create> {
        let name = new_name(name)?;
        parent.writable()?;
        let (directory, default_acl) = self.with_acl(parent, Acl::DEFAULT).await?;
        Ok(new.into_create(&directory, default_acl, name))
    }

    /// Returns the mode that a file would have got by being created with `mode`, to which a umask has been applied.
    pub async fn inherited_mode(&self, file: Node, mode: u32) -> Result<u32> {
        let (_, default) = self.with_acl(self.parent(file).await?, Acl::DEFAULT).await?;
        let default = default.and_then(|value| Acl::decode(&value));
        Ok(default.map_or(mode, |acl| Acl::without_umask(mode) & (acl.mode() | !0o777)))
    }

    /// Creates a hard link.
    pub async fn link(&self, node: Node, parent: Node, name: Bytes) -> Result<Stat> {
        self.as_caller(self.vfs().link(node, parent, new_name(name)?)).await
    }

    /// Removes a name.
    pub async fn remove(&self, parent: Node, name: Bytes, expect: Removal) -> Result<()> {
        self.as_caller(self.vfs().remove(parent, Name::new(name)?, expect)).await
    }

    /// Renames an entry, replacing the target.
    pub async fn rename(&self, from: (Node, Bytes), to: (Node, Bytes)) -> Result<()> {
        let from = (from.0, Name::new(from.1)?);
        let to = (to.0, new_name(to.1)?);
        self.as_caller(self.vfs().rename(from, to, RenameMode::Replace)).await.map(drop)
    }

    /// Clears the set-ID bits before an unprivileged caller writes. The gateway commits buffered writes under its own authority,
    /// which would keep them.
    async fn clear_set_id(&self, file: &Stat) -> Result<()> {
        let mode = types::without_set_id(file.attributes.mode);
        if mode != file.attributes.mode && !self.credentials().is_root() {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            self.attributed(self.vfs().set_attributes(file.node, changes)).await?;
        }
        Ok(())
    }

    /// Commits other callers' writes under their own authority, and discards cached modes and ACLs that a change builds on.
    async fn before_change(&self, node: Node) {
        self.vfs().write_back_node(node).await;
        self.vfs().discard_attributes(node);
    }

    /// Runs a change that the node authorizes. It also refuses a blocked user, and audits denials.
    fn as_caller<T>(&self, change: impl Future<Output = T>) -> impl Future<Output = T> {
        Requester::scope_of(self.caller.requester.clone(), Box::pin(change))
    }

    /// Runs a change that has been authorized here. It is committed under the gateway's authority, in the caller's name.
    fn attributed<T>(&self, change: impl Future<Output = T>) -> impl Future<Output = T> {
        Requester::scope_of(self.caller.requester.clone().and_then(Requester::unconfined), Box::pin(change))
    }

    /// Returns the current attributes of a regular file that the caller may write.
    pub async fn writable_file(&self, node: Node) -> Result<Stat> {
        node.writable()?;
        regular_file(self.stat_for(node, Need::Write).await?)
    }

    pub(crate) fn subject(&self) -> Option<&Subject> {
        self.caller.subject.as_ref()
    }
}

/// Validates the name of a new entry. The virtual entries exist already.
fn new_name(name: Bytes) -> Result<Name> {
    if [b".".as_slice(), b"..", SNAPSHOT_DIRECTORY].contains(&&name[..]) {
        return Err(Errno::EXIST.into());
    }
    Ok(Name::new(name)?)
}

fn directory(stat: Stat) -> Result<Stat> {
    if stat.attributes.kind == FileKind::Directory { Ok(stat) } else { Err(Errno::NOTDIR.into()) }
}

fn regular_file(stat: Stat) -> Result<Stat> {
    match stat.attributes.kind {
        FileKind::File => Ok(stat),
        FileKind::Directory => Err(Errno::ISDIR.into()),
        _ => Err(Errno::INVAL.into()),
    }
}
