//! The NFS procedures (RFC 1813, section 3.3).
//!
//! Replies to changes carry weak cache consistency data. For directories it has only the attributes after the change: the
//! earlier ones could not be read atomically with it, and a client that trusted them might miss another client's change.

mod attributes;
mod data;
mod directory;
mod names;

use bytes::Bytes;
use gateway::Access;
use nfs3_types::nfs3::{
    Nfs3Option, Nfs3Result, fattr3, nfs_fh3, nfsstat3, post_op_attr, specdata3, wcc_attr, wcc_data,
};
use nfs3_types::xdr_codec::{Pack, Void};
use types::{FileKind, Timestamp};
use vfs::{NewFile, Node, Stat, View};

pub use self::attributes::{FREE_INODES, LINKS_MAX};
pub use self::data::write_error;
pub use self::names::verifier_times;
use crate::Server;
use crate::call::Procedure;
use crate::convert::{Result, Status, file_type, nfs_time};
use crate::rpc::encode;

/// One call by a client that its export admits.
pub struct Context<'a> {
    pub server: &'a Server,
    pub export_id: u64,
    pub access: Access,
}

impl Context<'_> {
    /// Executes a procedure on the inode behind its first handle, and returns the encoded results.
    pub async fn execute(&self, node: Node, procedure: Procedure) -> Result<Bytes> {
        match procedure {
            Procedure::GetAttr => reply(self.get_attributes(node)).await,
            Procedure::SetAttr { attributes, guard } => reply(self.set_attributes(node, &attributes, guard)).await,
            Procedure::Lookup { name } => reply(self.lookup(node, name)).await,
            Procedure::Access { requested } => reply(self.check_access(node, requested)).await,
            Procedure::ReadLink => reply(self.read_link(node)).await,
            Procedure::Read { offset, count } => Box::pin(self.read(node, offset, count)).await,
            Procedure::Write { offset, stable, data } => reply(self.write(node, offset, stable, &data)).await,
            Procedure::Create { name, how } => reply(self.create(node, name, how)).await,
            Procedure::MkDir { name, attributes } => {
                reply(self.make(node, name, self.new_file(FileKind::Directory, &attributes))).await
            }
            Procedure::Symlink { name, attributes, target } => {
                let new = NewFile { target, ..self.new_file(FileKind::Symlink, &attributes) };
                reply(self.make(node, name, new)).await
            }
            Procedure::MkNod { name, what } => reply(self.make_node(node, name, what)).await,
            Procedure::Remove { name, expect } => reply(self.remove(node, name, expect)).await,
            Procedure::Rename { name, to_directory, to_name } => {
                reply(self.rename((node, name), (self.second_node(&to_directory)?, to_name))).await
            }
            Procedure::Link { directory, name } => reply(self.link(node, self.second_node(&directory)?, name)).await,
            Procedure::ReadDir { cookie, count, is_plus: false } => {
                reply(self.read_directory(node, cookie, count)).await
            }
            Procedure::ReadDir { cookie, count, .. } => reply(self.read_directory_plus(node, cookie, count)).await,
            Procedure::FsStat => reply(self.file_system_usage(node)).await,
            Procedure::FsInfo => reply(self.file_system_info(node)).await,
            Procedure::PathConf => reply(self.path_limits(node)).await,
            Procedure::Commit => reply(self.commit(node)).await,
        }
    }

    /// Rejects a file's handle from a standby's test, through which the client would send the discarded writes again.
    /// Directories stay valid, so that it can look the file up.
    pub async fn ensure_current(&self, handle: &[u8], node: Node) -> Result<()> {
        let is_stale = self.server.handles.predates_test(handle)
            && node.view == View::Head
            && Box::pin(self.access.stat_unchecked(node)).await?.attributes.kind == FileKind::File;
        if is_stale { Err(Status::STALE) } else { Ok(()) }
    }

    /// Decodes the second handle of a call. Each export is a file system of its own.
    fn second_node(&self, handle: &[u8]) -> Result<Node> {
        let (export_id, node) = self.server.handles.decode(handle)?;
        if export_id == self.export_id { Ok(node) } else { Err(Status(nfsstat3::NFS3ERR_XDEV)) }
    }

    fn handle(&self, node: Node) -> nfs_fh3 {
        nfs_fh3 { data: self.server.handles.encode(self.export_id, node).into() }
    }

    /// Returns the modification and status change times that clients see.
    pub fn times(&self, Stat { node, attributes, .. }: &Stat) -> (Timestamp, Timestamp) {
        match node.view {
            // Clients cache a listing until these change, and taking a snapshot changes no inode.
            View::SnapshotList => [Timestamp { nanoseconds: 0, ..self.access.vfs().now() }; 2].into(),
            View::Head | View::Snapshot(_) => (attributes.mtime, attributes.ctime),
        }
    }

    fn attributes(&self, stat @ Stat { node, attributes, device, .. }: &Stat) -> fattr3 {
        let (mtime, ctime) = self.times(stat);
        let device = device.unwrap_or_default();
        fattr3 {
            type_: file_type(attributes.kind),
            mode: attributes.mode,
            nlink: attributes.nlink,
            uid: attributes.uid,
            gid: attributes.gid,
            size: attributes.size,
            used: attributes.allocated,
            rdev: specdata3 { specdata1: device.major, specdata2: device.minor },
            fsid: self.export_id,
            fileid: self.server.handles.file_id(*node),
            atime: nfs_time(attributes.atime),
            mtime: nfs_time(mtime),
            ctime: nfs_time(ctime),
        }
    }

    fn post_op(&self, stat: &Stat) -> post_op_attr {
        Nfs3Option::Some(self.attributes(stat))
    }

    /// Fetches attributes for a call that has already succeeded, and therefore omits them if that fails.
    async fn fetch_post_op(&self, node: Node) -> post_op_attr {
        self.access.stat_unchecked(node).await.map_or(Nfs3Option::None, |stat| self.post_op(&stat))
    }

    async fn directory_wcc(&self, directory: Node) -> wcc_data {
        wcc_data { before: Nfs3Option::None, after: self.fetch_post_op(directory).await }
    }
}

fn file_wcc(Stat { attributes, .. }: &Stat, after: post_op_attr) -> wcc_data {
    let before =
        wcc_attr { size: attributes.size, mtime: nfs_time(attributes.mtime), ctime: nfs_time(attributes.ctime) };
    wcc_data { before: Nfs3Option::Some(before), after }
}

/// Encodes the results of a successful procedure. The future is boxed so that the dispatcher stays small.
fn reply<T: Pack>(procedure: impl Future<Output = Result<T>>) -> impl Future<Output = Result<Bytes>> {
    let procedure = Box::pin(procedure);
    async move { Ok(encode(&Nfs3Result::<T, Void>::Ok(procedure.await?))) }
}
