//! The system calls that programs make, and their translation for a mount or an SMB server.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use types::{AttributeChanges, FileKind, FileOwner, Lin, Lock, Removal, RenameMode};
use vfs::{FileHandle, FrontEnd, NewFile, Node, OpenMode, Result, Vfs, WriteMode};

use crate::workloads::files::tree;
use crate::workloads::name;

/// More than any file has.
pub(super) const READ_BYTES: u32 = 512 << 10;
const ROOT_USER: FileOwner = FileOwner { uid: 0, gid: 0 };

/// Identifies a file or directory to one client.
#[derive(Clone)]
pub(super) struct Inode(pub(super) Vec<u8>);

/// An open file.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Descriptor(pub(super) u64);

impl Descriptor {
    /// Increments this descriptor, and returns it.
    pub(super) const fn advance(&mut self) -> Self {
        self.0 += 1;
        *self
    }
}

/// A client of the cluster. Its calls wait through outages.
#[async_trait(?Send)]
pub(super) trait FileSystem {
    async fn root(&mut self) -> Result<Inode>;
    async fn lookup(&mut self, parent: &Inode, entry: &str) -> Result<Inode>;
    async fn list(&mut self, directory: &Inode) -> Result<Vec<String>>;
    async fn make_directory(&mut self, parent: &Inode, entry: &str) -> Result<()>;
    async fn remove(&mut self, parent: &Inode, entry: &str, kind: Removal) -> Result<()>;
    async fn rename(&mut self, parent: &Inode, from: &str, to: &str) -> Result<()>;
    async fn sync_directory(&mut self, directory: &Inode) -> Result<()>;
    /// Creates a file with `O_EXCL`.
    async fn create(&mut self, parent: &Inode, entry: &str) -> Result<Descriptor>;
    async fn open(&mut self, file: &Inode, mode: OpenMode) -> Result<Descriptor>;
    /// Fails with `EAGAIN` if another owner has the lock.
    async fn lock(&mut self, file: Descriptor, lock: Lock) -> Result<()>;
    /// Reads the whole file.
    async fn read(&mut self, file: Descriptor) -> Result<Vec<u8>>;
    async fn write(&mut self, file: Descriptor, offset: u64, data: &[u8]) -> Result<()>;
    async fn truncate(&mut self, file: Descriptor) -> Result<()>;
    async fn sync(&mut self, file: Descriptor) -> Result<()>;
    /// The first half of `close`, which hands over the written data.
    async fn flush(&mut self, file: Descriptor) -> Result<()>;
    /// The second half of `close`, which releases the lock. It ends the descriptor even if it fails.
    async fn release(&mut self, file: Descriptor) -> Result<()>;
    async fn unmount(&mut self);
}

/// Calls a [`Vfs`] as the `fuse` crate does.
pub(super) struct Mounted {
    vfs: Arc<Vfs>,
    front_end: FrontEnd,
    files: BTreeMap<Descriptor, FileHandle>,
    last: Descriptor,
}

impl Mounted {
    pub(super) fn new(vfs: Arc<Vfs>, front_end: FrontEnd) -> Self {
        Self { vfs, front_end, files: BTreeMap::new(), last: Descriptor::default() }
    }

    fn add(&mut self, handle: FileHandle) -> Descriptor {
        self.files.insert(self.last.advance(), handle);
        self.last
    }

    fn handle(&self, file: Descriptor) -> &FileHandle {
        self.files.get(&file).expect("the file is open")
    }

    /// Runs a change of a name, or of the attributes of `target`.
    async fn change<T>(&self, target: Option<Node>, change: impl Future<Output = Result<T>>) -> Result<()> {
        match self.front_end {
            FrontEnd::SmbServer => Box::pin(self.vfs.durably(target, change)).await.map(drop),
            _ => change.await.map(drop),
        }
    }
}

fn inode(lin: Lin) -> Inode {
    Inode(lin.0.to_le_bytes().into())
}

fn node(inode: &Inode) -> Node {
    Node::head(Lin(u64::from_le_bytes(*inode.0.first_chunk().expect("the inode is a mount's"))))
}

#[async_trait(?Send)]
impl FileSystem for Mounted {
    async fn root(&mut self) -> Result<Inode> {
        Ok(inode(Lin::ROOT))
    }

    async fn lookup(&mut self, parent: &Inode, entry: &str) -> Result<Inode> {
        Ok(inode(self.vfs.lookup(node(parent), &name(entry)).await?.node.lin))
    }

    async fn list(&mut self, directory: &Inode) -> Result<Vec<String>> {
        Ok(tree::list(&self.vfs, node(directory)).await?.iter().map(|entry| entry.name.to_string()).collect())
    }

    async fn make_directory(&mut self, parent: &Inode, entry: &str) -> Result<()> {
        let new = NewFile::new(FileKind::Directory, 0o755, ROOT_USER);
        self.change(None, self.vfs.create(node(parent), name(entry), new)).await
    }

    async fn remove(&mut self, parent: &Inode, entry: &str, kind: Removal) -> Result<()> {
        self.change(None, self.vfs.remove(node(parent), name(entry), kind)).await
    }

    async fn rename(&mut self, parent: &Inode, from: &str, to: &str) -> Result<()> {
        let parent = node(parent);
        self.change(None, self.vfs.rename((parent, name(from)), (parent, name(to)), RenameMode::Replace)).await
    }

    async fn sync_directory(&mut self, directory: &Inode) -> Result<()> {
        Box::pin(self.vfs.sync_directory(node(directory))).await
    }

    async fn create(&mut self, parent: &Inode, entry: &str) -> Result<Descriptor> {
        let new = NewFile::new(FileKind::File, 0o644, ROOT_USER);
        let (_, handle) = self.vfs.create_and_open(node(parent), name(entry), new).await?;
        Ok(self.add(handle))
    }

    async fn open(&mut self, file: &Inode, mode: OpenMode) -> Result<Descriptor> {
        let (_, handle) = self.vfs.open(node(file), mode).await?;
        Ok(self.add(handle))
    }

    async fn lock(&mut self, file: Descriptor, lock: Lock) -> Result<()> {
        Box::pin(self.vfs.try_lock(self.handle(file), lock, ROOT_USER.uid)).await
    }

    async fn read(&mut self, file: Descriptor) -> Result<Vec<u8>> {
        Ok(self.vfs.read(self.handle(file), 0, READ_BYTES).await?.concat())
    }

    async fn write(&mut self, file: Descriptor, offset: u64, data: &[u8]) -> Result<()> {
        self.vfs.write(self.handle(file), WriteMode::At(offset), data).await
    }

    async fn truncate(&mut self, file: Descriptor) -> Result<()> {
        let handle = self.handle(file);
        let changes = AttributeChanges { size: Some(0), ..AttributeChanges::default() };
        self.change(Some(handle.node()), Box::pin(self.vfs.set_attributes_through(handle, changes))).await
    }

    async fn sync(&mut self, file: Descriptor) -> Result<()> {
        self.vfs.sync(self.handle(file)).await
    }

    async fn flush(&mut self, file: Descriptor) -> Result<()> {
        self.vfs.flush(self.handle(file)).await
    }

    async fn release(&mut self, file: Descriptor) -> Result<()> {
        let handle = self.files.remove(&file).expect("the file is open");
        self.vfs.release(&handle).await;
        Ok(())
    }

    async fn unmount(&mut self) {
        // The exit status does not count as telling a program of its loss.
        let _status = self.vfs.shutdown().await;
    }
}
