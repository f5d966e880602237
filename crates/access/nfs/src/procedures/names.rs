//! Looking up, creating, removing and renaming directory entries.
//!
//! `MKDIR`, `SYMLINK` and `MKNOD` have the same results as `CREATE`, and `RMDIR` the same as `REMOVE`.

use bytes::Bytes;
use nfs3_types::nfs3::{
    CREATE3resok, LINK3resok, LOOKUP3resok, Nfs3Option, REMOVE3resok, RENAME3resok, createhow3, createverf3,
    devicedata3, mknoddata3, nfsstat3, sattr3,
};
use types::{Acl, AttributeChanges, Device, FileKind, FileOwner, Removal, Timestamp};
use vfs::{NewFile, Node, Stat};

use super::Context;
use crate::convert::{Result, Status, attribute_changes, option};

const EXISTS: Status = Status(nfsstat3::NFS3ERR_EXIST);

impl Context<'_> {
    pub(super) async fn lookup(&self, directory: Node, name: Bytes) -> Result<LOOKUP3resok> {
        let stat = self.access.lookup(directory, name).await?;
        // The directory's attributes are optional, and would cost another read.
        let dir_attributes = Nfs3Option::None;
        Ok(LOOKUP3resok { object: self.handle(stat.node), obj_attributes: self.post_op(&stat), dir_attributes })
    }

    pub(super) async fn create(&self, directory: Node, name: Bytes, how: createhow3) -> Result<CREATE3resok> {
        let (new, size) = match &how {
            createhow3::UNCHECKED(attributes) | createhow3::GUARDED(attributes) => {
                (self.new_file(FileKind::File, attributes), option(attributes.size))
            }
            createhow3::EXCLUSIVE(verifier) => {
                let [atime, mtime] = verifier_times(*verifier).map(Some);
                (NewFile { atime, mtime, ..self.new_file(FileKind::File, &sattr3::default()) }, None)
            }
        };
        let mut stat = match self.access.create(directory, name.clone(), new).await.map_err(Status::from) {
            Err(EXISTS) => {
                let existing = self.access.lookup(directory, name).await.ok();
                existing.filter(|existing| satisfies(existing, &how)).ok_or(EXISTS)?
            }
            result => result?,
        };
        if size.is_some_and(|size| size != stat.attributes.size) {
            stat = self.access.set_attributes(stat.node, AttributeChanges { size, ..Default::default() }).await?;
        }
        Ok(self.created(directory, &stat).await)
    }

    pub(super) async fn make_node(&self, directory: Node, name: Bytes, what: mknoddata3) -> Result<CREATE3resok> {
        let device = |kind, devicedata3 { dev_attributes, spec }| NewFile {
            device: Some(Device { major: spec.specdata1, minor: spec.specdata2 }),
            ..self.new_file(kind, &dev_attributes)
        };
        let new = match what {
            mknoddata3::NF3CHR(data) => device(FileKind::CharDevice, data),
            mknoddata3::NF3BLK(data) => device(FileKind::BlockDevice, data),
            mknoddata3::NF3SOCK(attributes) => self.new_file(FileKind::Socket, &attributes),
            mknoddata3::NF3FIFO(attributes) => self.new_file(FileKind::Pipe, &attributes),
            mknoddata3::default => return Err(Status(nfsstat3::NFS3ERR_BADTYPE)),
        };
        self.make(directory, name, new).await
    }

    pub(super) async fn make(&self, directory: Node, name: Bytes, new: NewFile) -> Result<CREATE3resok> {
        let stat = self.access.create(directory, name, new).await?;
        Ok(self.created(directory, &stat).await)
    }

    pub(super) async fn remove(&self, directory: Node, name: Bytes, expect: Removal) -> Result<REMOVE3resok> {
        self.prepare_unlink(directory, &name).await;
        self.access.remove(directory, name, expect).await?;
        Ok(REMOVE3resok { dir_wcc: self.directory_wcc(directory).await })
    }

    pub(super) async fn rename(&self, from: (Node, Bytes), to: (Node, Bytes)) -> Result<RENAME3resok> {
        let directories = (from.0, to.0);
        self.prepare_unlink(to.0, &to.1).await;
        self.access.rename(from, to).await?;
        let (fromdir_wcc, todir_wcc) =
            tokio::join!(self.directory_wcc(directories.0), self.directory_wcc(directories.1));
        Ok(RENAME3resok { fromdir_wcc, todir_wcc })
    }

    /// Commits the deferred closes of the file behind a name. The change that follows reports any error.
    /// This needs no permission, because it only commits what would be committed shortly anyway.
    pub async fn prepare_unlink(&self, directory: Node, name: &Bytes) {
        if let Ok(lin) = self.access.find_unchecked(directory, name.clone()).await {
            self.server.v4.prepare_unlink(lin).await;
        }
    }

    pub(super) async fn link(&self, node: Node, directory: Node, name: Bytes) -> Result<LINK3resok> {
        let stat = self.access.link(node, directory, name).await?;
        Ok(LINK3resok { file_attributes: self.post_op(&stat), linkdir_wcc: self.directory_wcc(directory).await })
    }

    pub(super) fn new_file(&self, kind: FileKind, attributes: &sattr3) -> NewFile {
        self.new_file_with(kind, &attribute_changes(attributes, self.access.vfs().now()))
    }

    /// Describes a new file. The client has already applied its umask, which a default ACL overrides. As in knfsd, only root may choose the owner.
    pub fn new_file_with(&self, kind: FileKind, wanted: &AttributeChanges) -> NewFile {
        let caller = self.access.credentials();
        let id = |wanted: Option<u32>, own| wanted.filter(|_| caller.is_root()).unwrap_or(own);
        let creator = FileOwner { uid: id(wanted.uid, caller.uid), gid: id(wanted.gid, caller.gid) };
        let masked = match kind {
            FileKind::Symlink => 0o777,
            FileKind::Directory => wanted.mode.unwrap_or(0o700),
            _ => wanted.mode.unwrap_or(0o600),
        };
        let mode = Acl::without_umask(masked);
        NewFile { umask: mode & !masked, atime: wanted.atime, mtime: wanted.mtime, ..NewFile::new(kind, mode, creator) }
    }

    async fn created(&self, directory: Node, stat: &Stat) -> CREATE3resok {
        let obj = Nfs3Option::Some(self.handle(stat.node));
        let obj_attributes = self.post_op(stat);
        CREATE3resok { obj, obj_attributes, dir_wcc: self.directory_wcc(directory).await }
    }
}

/// Returns whether `CREATE` succeeds with a file that exists already.
fn satisfies(Stat { attributes, .. }: &Stat, how: &createhow3) -> bool {
    attributes.kind == FileKind::File
        && match how {
            createhow3::UNCHECKED(_) => true,
            createhow3::GUARDED(_) => false,
            createhow3::EXCLUSIVE(verifier) => [attributes.atime, attributes.mtime] == verifier_times(*verifier),
        }
}

/// Returns the access and modification times that store the verifier of an exclusive create, so that any node recognizes a
/// retransmission. The client sets the real times next.
pub fn verifier_times(createverf3(verifier): createverf3) -> [Timestamp; 2] {
    let verifier = u64::from_be_bytes(verifier);
    [(verifier >> 32) as u32, verifier as u32].map(|seconds| Timestamp { seconds: seconds.into(), nanoseconds: 0 })
}
