//! The contents of files and symbolic links.

use bytes::Bytes;
use nfs3_types::nfs3::{COMMIT3resok, READLINK3resok, WRITE3resok, nfsstat3, stable_how, writeverf3};
use runtime::buffers::Buffer;
use rustix::io::Errno;
use vfs::Node;

use super::{Context, file_wcc};
use crate::convert::{Result, Status};
use crate::rpc::{append_opaque, encode};

impl Context<'_> {
    pub(super) async fn read_link(&self, node: Node) -> Result<READLINK3resok<'static>> {
        let symlink_attributes = self.post_op(&self.access.stat(node).await?);
        Ok(READLINK3resok { symlink_attributes, data: self.access.vfs().read_link(node).await?.to_vec().into() })
    }

    /// Returns an encoded `READ3res`. That type would need one more copy of the data.
    pub(super) async fn read(&self, node: Node, offset: u64, count: u32) -> Result<Bytes> {
        let (stat, data) = self.access.read(node, offset, count).await?;
        let length = data.iter().map(Bytes::len).sum::<usize>() as u32;
        let eof = length < count || offset.saturating_add(length.into()) >= stat.attributes.size;
        let head = [encode(&nfsstat3::NFS3_OK), encode(&self.post_op(&stat)), encode(&length), encode(&eof)].concat();
        let mut results = Buffer::copy_from_slice(&head);
        append_opaque(&mut results, &data);
        Ok(results.freeze())
    }

    pub(super) async fn write(&self, node: Node, offset: u64, stable: stable_how, data: &[u8]) -> Result<WRITE3resok> {
        let is_stable = stable != stable_how::UNSTABLE;
        let (before, verifier) = self.access.write(node, offset, data, is_stable).await.map_err(write_error)?;
        let after = self.fetch_post_op(node).await;
        Ok(WRITE3resok {
            file_wcc: file_wcc(&before, after),
            count: data.len() as u32,
            committed: if is_stable { stable_how::FILE_SYNC } else { stable_how::UNSTABLE },
            verf: writeverf3(verifier.to_be_bytes()),
        })
    }

    pub(super) async fn commit(&self, node: Node) -> Result<COMMIT3resok> {
        let before = self.access.stat(node).await?;
        let verf = writeverf3(self.access.commit(&before).await.map_err(write_error)?.to_be_bytes());
        Ok(COMMIT3resok { file_wcc: file_wcc(&before, self.fetch_post_op(node).await), verf })
    }
}

/// Write-back fails with `EIO` if nodes were unreachable, perhaps a while ago. The client still has the data, and sends it
/// again when its retry finds that the verifier has changed.
pub fn write_error(error: vfs::Error) -> Status {
    if error.0 == Errno::IO { Status::RETRY } else { error.into() }
}
