//! The MOUNT protocol (RFC 1813, appendix I).

use std::net::SocketAddr;

use bytes::Bytes;
use nfs3_types::mount::{self, MNTPATHLEN, dirpath, export_node, fhandle3, mountres3, mountres3_ok, mountstat3};
use nfs3_types::nfs3::nfsstat3;
use nfs3_types::rpc::auth_flavor;
use nfs3_types::xdr_codec::{List, Opaque};
use types::{Credentials, Export, FileKind, path_components};

use crate::Server;
use crate::convert::{Result, Status};
use crate::rpc::encode;

impl Server {
    /// `MNT`: returns the handle of an export, or of a directory inside one.
    pub(crate) async fn mount(&self, client: SocketAddr, credentials: Credentials, path: &[u8]) -> Bytes {
        encode(&match Box::pin(self.resolve(client, credentials, path)).await {
            Ok(handle) => mountres3::Ok(mountres3_ok {
                fhandle: fhandle3(handle.into()),
                auth_flavors: vec![auth_flavor::AUTH_UNIX as u32],
            }),
            Err(Status(status)) => {
                tracing::debug!(%client, path = %path.escape_ascii(), %status, "refused to mount");
                mountres3::Err(match status {
                    nfsstat3::NFS3ERR_ACCES => mountstat3::MNT3ERR_ACCES,
                    nfsstat3::NFS3ERR_NOENT | nfsstat3::NFS3ERR_STALE => mountstat3::MNT3ERR_NOENT,
                    nfsstat3::NFS3ERR_NOTDIR => mountstat3::MNT3ERR_NOTDIR,
                    nfsstat3::NFS3ERR_INVAL => mountstat3::MNT3ERR_INVAL,
                    nfsstat3::NFS3ERR_NAMETOOLONG => mountstat3::MNT3ERR_NAMETOOLONG,
                    _ => mountstat3::MNT3ERR_IO,
                })
            }
        })
    }

    /// Resolves a path in the innermost export that admits the client.
    async fn resolve(&self, client: SocketAddr, credentials: Credentials, path: &[u8]) -> Result<Vec<u8>> {
        if path.len() > MNTPATHLEN {
            return Err(Status(nfsstat3::NFS3ERR_NAMETOOLONG));
        }
        let exports = self.gateway.exports().await?;
        let names: Vec<_> = path_components(path).collect();
        let Some((export, rest)) = innermost_export(&exports, client, &names) else {
            self.refusals.record_unknown_path(client, path);
            return Err(Status(nfsstat3::NFS3ERR_ACCES));
        };
        let access = self.admit(client, credentials, export).await?.access;
        access.ensure_unblocked(access.root())?;
        let stat = access.resolve(&rest).await?;
        if stat.attributes.kind != FileKind::Directory {
            return Err(Status(nfsstat3::NFS3ERR_NOTDIR));
        }
        Ok(self.handles.encode(export.id, stat.node))
    }

    /// `EXPORT`: lists the exports that the client may mount. The protocol has no way to report an error.
    pub(crate) async fn list_exports(&self, client: SocketAddr) -> Bytes {
        let text = |text: String| Opaque::owned(text.into_bytes());
        let describe = |export: Export| export_node {
            ex_groups: List(export.clients.iter().map(|network| mount::name(text(network.to_string()))).collect()),
            ex_dir: dirpath(text(export.path)),
        };
        let exports = self.gateway.exports().await.unwrap_or_default();
        encode(&List(exports.into_iter().filter(|export| export.check_nfs(client).is_ok()).map(describe).collect()))
    }
}

/// Returns the innermost export that contains a path, with the rest of the path. It prefers those that admit the client.
pub fn innermost_export<'a>(
    exports: &'a [Export],
    client: SocketAddr,
    names: &[&[u8]],
) -> Option<(&'a Export, Vec<u8>)> {
    let containing = exports.iter().filter_map(|export| {
        let root: Vec<_> = path_components(export.path.as_bytes()).collect();
        Some((export, names.strip_prefix(root.as_slice())?.join(&b'/')))
    });
    containing.min_by_key(|(export, rest)| (export.check_nfs(client).is_err(), rest.len()))
}
