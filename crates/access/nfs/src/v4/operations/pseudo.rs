//! File handles, and the pseudo file system that leads to the exports (RFC 8881, section 7).
//!
//! Each client has its own: it consists of the paths of the exports that admit it, and has no other names. The handle of such a
//! directory is a keyed hash of its path. The root of an export that is nested in another leads into the inner one.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use types::{Attributes, Device, Export, FileKind, Lin, Revision, Timestamp, path_components};
use vfs::{Node, Stat, View};

use super::{Compound, Object, directory_stat};
use crate::mount::innermost_export;
use crate::procedures::Context;
use crate::v4::attributes::Description;
use crate::v4::status::{Result, Status};

/// The names that lead from the root to a directory.
pub type Path = Vec<Bytes>;

fn path_of(export: &Export) -> Path {
    path_components(export.path.as_bytes()).map(Bytes::copy_from_slice).collect()
}

/// Returns the names in a directory of the pseudo file system.
pub fn children(exports: &[Export], directory: &[Bytes]) -> BTreeSet<Bytes> {
    exports.iter().filter_map(|export| path_of(export).strip_prefix(directory)?.first().cloned()).collect()
}

/// Returns the export that a directory entry is the root of.
pub fn export_at(exports: &[Export], node: Node) -> Option<&Export> {
    exports.iter().find(|export| Node::head(export.root) == node)
}

impl<'a> Compound<'a> {
    /// Returns the exports that admit the client.
    pub(super) async fn exports(&self) -> Result<Vec<Export>> {
        let mut exports = self.server.gateway.exports().await?;
        exports.retain(|export| export.check_nfs(self.peer).is_ok());
        Ok(exports)
    }

    async fn enter(&self, export: &Export) -> Result<Arc<Context<'a>>> {
        let context = self.server.admit(self.peer, self.credentials.clone(), export).await?;
        Ok(Arc::new(Context { access: context.access.with_unlinked_files(), ..context }))
    }

    /// Resolves a path from the root, in the innermost export that admits the client.
    pub(super) async fn resolve(&self, path: Path) -> Result<(Object<'a>, Option<Stat>)> {
        let exports = self.server.gateway.exports().await?;
        let names: Vec<_> = path.iter().map(|name| &name[..]).collect();
        let is_admitted = |export: &Export| export.check_nfs(self.peer).is_ok();
        let innermost = innermost_export(&exports, self.peer, &names);
        if let Some((export, rest)) = innermost.as_ref().filter(|(export, _)| is_admitted(export)) {
            let context = self.enter(export).await?;
            return match context.access.resolve(rest).await.map_err(Status::from) {
                Ok(stat) => Ok((Object::Inode(context, stat.node), Some(stat))),
                Err(Status::STALE) => Err(Status::NOENT),
                Err(status) => Err(status),
            };
        }
        if path.is_empty() || exports.iter().any(|export| is_admitted(export) && path_of(export).starts_with(&path)) {
            return Ok((Object::Pseudo(path), None));
        }
        // Only the log tells a refusal from a name that does not exist.
        let hidden = exports.iter().find(|export| path_of(export).starts_with(&path));
        match hidden.and_then(|export| Some((export, export.check_nfs(self.peer).err()?))) {
            Some((export, refusal)) => self.server.refusals.record(self.peer, export, refusal),
            None => self.server.refusals.record_unknown_path(self.peer, &[b"/", &names.join(&b'/')[..]].concat()),
        }
        Err(Status::NOENT)
    }

    pub(super) async fn go_to(&mut self, path: Path) -> Result<()> {
        let (object, stat) = self.resolve(path).await?;
        self.set_current(object, stat);
        Ok(())
    }

    pub(super) async fn put_handle(&mut self, handle: Bytes) -> Result<()> {
        let object = if let Ok(id) = <[u8; 8]>::try_from(&handle[..]) {
            let paths: Vec<_> = self.exports().await?.iter().map(path_of).collect();
            let ancestors = paths.iter().flat_map(|path| (1..path.len()).filter_map(|length| path.get(..length)));
            let found = ancestors.chain([&[][..]]).find(|path| self.pseudo_id(path).to_be_bytes() == id);
            Object::Pseudo(found.ok_or(Status::STALE)?.to_vec())
        } else {
            let (export_id, node) = self.server.handles.decode(&handle)?;
            let context = self.enter(&self.server.find_export(export_id).await?).await?;
            context.ensure_current(&handle, node).await?;
            Object::Inode(context, node)
        };
        self.set_current(object, None);
        Ok(())
    }

    pub(super) fn get_handle(&mut self) -> Result<()> {
        let handle = match self.object()? {
            Object::Pseudo(path) => self.pseudo_id(&path).to_be_bytes().to_vec(),
            Object::Inode(context, node) => self.server.handles.encode(context.export_id, node),
        };
        self.output.opaque(&handle);
        Ok(())
    }

    pub(super) async fn lookup(&mut self, name: Bytes) -> Result<()> {
        let (mut context, directory) = match self.object()? {
            Object::Pseudo(path) => return self.go_to([path, vec![name]].concat()).await,
            Object::Inode(context, directory) => (context, directory),
        };
        let stat = match context.access.lookup(directory, name).await.map_err(Status::from) {
            Err(Status::NOTDIR) => return directory_stat(&context, directory).await.and(Err(Status::NOTDIR)),
            result => result?,
        };
        if stat.attributes.kind == FileKind::Directory
            && let Some(inner) = export_at(&self.exports().await?, stat.node)
        {
            context = self.enter(inner).await?;
        }
        self.set_current(Object::Inode(context, stat.node), Some(stat));
        Ok(())
    }

    pub(super) async fn lookup_parent(&mut self) -> Result<()> {
        let mut path = match self.object()? {
            Object::Pseudo(path) => path,
            Object::Inode(context, node) if node == context.access.root() => {
                path_of(&self.server.find_export(context.export_id).await?)
            }
            Object::Inode(context, node) => {
                directory_stat(&context, node).await?;
                let is_snapshot_root = matches!(node.view, View::Snapshot(_)) && node.lin == context.access.root().lin;
                let parent = match is_snapshot_root {
                    true => Node { view: View::SnapshotList, ..node },
                    false => context.access.lookup(node, Bytes::from_static(b"..")).await?.node,
                };
                self.set_current(Object::Inode(context, parent), None);
                return Ok(());
            }
        };
        path.pop().ok_or(Status::NOENT)?;
        self.go_to(path).await
    }

    /// `SECINFO` and `SECINFO_NO_NAME`, which consume the current file handle.
    pub(super) fn security_info(&mut self) -> Result<()> {
        const AUTH_SYS: u32 = 1;
        self.current.take().ok_or(Status::NOFILEHANDLE)?;
        self.stat = None;
        self.output.u32(1).u32(AUTH_SYS);
        Ok(())
    }

    pub(super) fn describe_pseudo(&self, path: &[Bytes]) -> Description {
        let file_id = self.pseudo_id(path);
        // Clients cache names until the time changes, and exports may change at any moment.
        let now = Timestamp { seconds: self.server.clock.wall().seconds, nanoseconds: 0 };
        let attributes = Attributes {
            lin: Lin::ROOT,
            kind: FileKind::Directory,
            mode: 0o555,
            uid: 0,
            gid: 0,
            nlink: 2,
            size: 0,
            allocated: 0,
            atime: now,
            mtime: now,
            ctime: now,
            revision: Revision(0),
            xattrs: 0,
        };
        let handle = file_id.to_be_bytes().to_vec();
        Description { export_id: None, handle, file_id, attributes, device: Device::default(), usage: None }
    }

    fn pseudo_id(&self, path: &[Bytes]) -> u64 {
        self.server.v4.hash("pseudo", &path.iter().map(|name| &name[..]).collect::<Vec<_>>())
    }
}
