//! Operations on names: lookup, create, link, remove and rename.

use bytes::Bytes;
use rustix::io::Errno;
use types::{
    Acl, Attributes, Change, Content, Create, Device, FileKind, Lin, Name, NewInode, Removal, Rename, RenameMode,
    Timestamp,
};

use crate::node::SNAPSHOT_DIRECTORY;
use crate::{Node, Result, Stat, Vfs, View};

pub const SET_GID: u32 = 0o2000;

/// The identity of the calling process.
#[derive(Clone, Copy, Debug)]
pub struct Creator {
    /// Effective user id.
    pub uid: u32,
    /// Effective group id.
    pub gid: u32,
}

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
    pub creator: Creator,
    /// The target of a symbolic link; otherwise empty.
    pub target: Bytes,
    /// The device number of a character or block device.
    pub device: Option<Device>,
    /// The access time; by default the current time.
    pub atime: Option<Timestamp>,
    /// The modification time; by default the current time.
    pub mtime: Option<Timestamp>,
}

impl NewFile {
    /// Describes a file without a umask, target or device number.
    #[must_use]
    pub const fn new(kind: FileKind, mode: u32, creator: Creator) -> Self {
        Self { kind, mode, umask: 0, creator, target: Bytes::new(), device: None, atime: None, mtime: None }
    }
}

impl Vfs {
    /// Looks up a name. `.snapshot` resolves in every live directory that has no real entry of that name.
    ///
    /// # Errors
    /// `ENOENT`, `ENOTDIR`, or `ESTALE` if the directory has been deleted.
    pub async fn lookup(&self, parent: Node, name: &Name) -> Result<Stat> {
        if parent.view == View::SnapshotList {
            return self.lookup_snapshot(parent.lin, name).await;
        }
        match self.lookup_entry(parent, name).await {
            Err(error)
                if error.0 == Errno::NOENT && parent.view == View::Head && name.as_bytes() == SNAPSHOT_DIRECTORY =>
            {
                self.stat(Node { view: View::SnapshotList, ..parent }).await
            }
            result => result,
        }
    }

    async fn lookup_entry(&self, parent: Node, name: &Name) -> Result<Stat> {
        let stamp = self.attributes.stamp();
        let steps = self.client.lookup(parent.lin, std::slice::from_ref(name), parent.snapshot()).await?;
        let [_, attributes] = <[_; 2]>::try_from(steps).map_err(|_| Errno::NOTDIR)?;
        self.stat_from(parent.view, attributes, stamp).await
    }

    /// Creates a file, directory, symbolic link or special file.
    ///
    /// # Errors
    /// `EEXIST`, `EDQUOT`, or `EROFS` in a snapshot.
    pub async fn create(&self, parent: Node, name: Name, new: NewFile) -> Result<Stat> {
        let create = self.prepare_create(parent, name, new).await?;
        self.commit_create(create).await
    }

    /// Applies the umask, and the parent's set-group-ID bit and default ACL.
    pub(crate) async fn prepare_create(&self, parent: Node, name: Name, new: NewFile) -> Result<Create> {
        let parent_lin = parent.writable()?;
        let directory = self.stat(parent).await?.attributes;
        let is_directory = new.kind == FileKind::Directory;
        let mut inode = NewInode {
            uid: new.creator.uid,
            gid: new.creator.gid,
            atime: new.atime,
            mtime: new.mtime,
            target: new.target,
            content: new.device.map_or(Content::Empty, Content::Device),
            ..NewInode::new(new.kind, new.mode & !new.umask)
        };
        if new.kind != FileKind::Symlink
            && let Some(default) = self.find_xattr(parent, Acl::DEFAULT).await?
            && let Some(acl) = Acl::decode(&default)
        {
            inode.mode = new.mode & (acl.mode() | !0o777);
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
        Ok(Create::new(parent_lin, name, inode))
    }

    pub(crate) async fn commit_create(&self, create: Create) -> Result<Stat> {
        let (parent, xattrs) = (create.parent, create.inode.xattrs.as_slice().into());
        let device = if let Content::Device(device) = create.inode.content { Some(device) } else { None };
        let stamps = (self.attributes.stamp(), self.xattrs.stamp());
        let directory = self.attributes.get_stamped(Node::head(parent));
        let result = self.commit_inode("create the file", Change::Create(create)).await;
        // The kernel asks for the directory's attributes after every create.
        match (directory, &result) {
            (Some((read, directory)), Ok(entry)) => {
                self.attributes.replace(Node::head(parent), read, with_new_entry(directory, entry));
            }
            _ => self.attributes.invalidate(parent),
        }
        let attributes = result?;
        let node = Node::head(attributes.lin);
        self.attributes.insert(node, stamps.0, attributes.clone());
        self.xattrs.insert(node, stamps.1, xattrs);
        Ok(Stat { node, attributes, device })
    }

    /// Creates a hard link.
    ///
    /// # Errors
    /// `EEXIST`; `EPERM` for a directory; `EXDEV` from a snapshot or across directory quotas.
    pub async fn link(&self, node: Node, parent: Node, name: Name) -> Result<Stat> {
        let parent = parent.writable()?;
        let lin = node.writable().map_err(|_| Errno::XDEV)?;
        self.write_back_node(node).await;
        self.commit_entries("create the link", Change::Link { lin, parent, name }, &[parent, lin]).await?;
        self.stat(node).await
    }

    /// Removes a name (`unlink(2)`, `rmdir(2)`). An open file remains accessible until its last handle is released.
    ///
    /// # Errors
    /// `ENOENT`, `ENOTEMPTY`, `EISDIR` or `ENOTDIR`.
    pub async fn remove(&self, parent: Node, name: Name, expect: Removal) -> Result<()> {
        let mut affected = vec![parent.writable()?];
        let removed = self.entry_lin(parent, &name).await?;
        self.prepare_unlink(removed).await;
        affected.extend(removed);
        self.commit_entries("remove the file", Change::Remove { parent: parent.lin, name, expect }, &affected).await
    }

    /// Renames an entry (`renameat2(2)`).
    ///
    /// # Errors
    /// Those of the system call; `EXDEV` across directory quotas.
    pub async fn rename(&self, from: (Node, Name), to: (Node, Name), mode: RenameMode) -> Result<()> {
        let (from_parent, to_parent) = (from.0.writable()?, to.0.writable()?);
        let (source, target) = tokio::try_join!(self.entry_lin(from.0, &from.1), self.entry_lin(to.0, &to.1))?;
        // A file must not be replaced by one whose data is still buffered, or could not be committed.
        if let Some(source) = source
            && let Some(error) = self.write_back_node(Node::head(source)).await
            && target.is_some()
        {
            return Err(error);
        }
        self.prepare_unlink(target).await;
        let affected: Vec<_> = [from_parent, to_parent].into_iter().chain(source).chain(target).collect();
        let rename = Rename { from_parent, from_name: from.1, to_parent, to_name: to.1, mode };
        self.commit_entries("rename the file", Change::Rename(rename), &affected).await
    }

    /// Returns the inode behind a name, whose cached link count and ctime a change of the name makes stale.
    async fn entry_lin(&self, parent: Node, name: &Name) -> Result<Option<Lin>> {
        match self.lookup_entry(parent, name).await {
            Ok(stat) => Ok(Some(stat.node.lin)),
            Err(error) if error.0 == Errno::NOENT => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn commit_entries(&self, action: &'static str, change: Change, affected: &[Lin]) -> Result<()> {
        let result = self.commit(action, change).await;
        affected.iter().for_each(|lin| self.attributes.invalidate(*lin));
        result.map(drop)
    }
}

/// Returns the attributes that a directory has after an entry was created in it.
fn with_new_entry(directory: Attributes, entry: &Attributes) -> Attributes {
    let (size, nlink) = (directory.size + 1, directory.nlink + u32::from(entry.kind == FileKind::Directory));
    Attributes { size, allocated: size, nlink, mtime: entry.ctime, ctime: entry.ctime, ..directory }
}
