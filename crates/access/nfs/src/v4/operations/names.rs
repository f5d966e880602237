//! Creating, linking, removing and renaming directory entries. `OPEN` creates regular files.

use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;
use types::{FileKind, Removal};
use vfs::{NewFile, Node};

use super::{Compound, Object, changes_since, directory_stat};
use crate::procedures::Context;
use crate::v4::attributes::SIZE;
use crate::v4::request::Create;
use crate::v4::status::{Result, Status};
use crate::v4::xdr::Bitmap;

impl<'a> Compound<'a> {
    pub(super) async fn create(&mut self, Create { kind, target, device, name, new }: Create) -> Result<()> {
        let (context, directory) = self.inode(Status::ROFS)?;
        let before = directory_stat(&context, directory).await?;
        let file = new.with_umask(context.new_file_with(kind, &new.changes(context.access.vfs().now())));
        let stat = context.access.create(directory, name, NewFile { target, device, ..file }).await?;
        self.output.change_info(changes_since(&context, &before).await);
        self.output.bitmap(new.set_at_creation(&context).without(Bitmap::of(&[SIZE])));
        self.set_current(Object::Inode(context, stat.node), Some(stat));
        Ok(())
    }

    pub(super) async fn link(&mut self, name: Bytes) -> Result<()> {
        let (context, file, directory) = self.saved_and_current()?;
        let before = directory_stat(&context, directory).await?;
        if context.access.stat(file).await?.attributes.kind == FileKind::Directory {
            return Err(Status::ISDIR);
        }
        context.access.link(file, directory, name).await?;
        self.output.change_info(changes_since(&context, &before).await);
        Ok(())
    }

    pub(super) async fn remove(&mut self, name: Bytes) -> Result<()> {
        let (context, directory) = self.inode(Status::ROFS)?;
        let before = directory_stat(&context, directory).await?;
        let removed = match context.access.lookup(directory, name.clone()).await {
            // Only the cluster knows whether an earlier transmission of this call has removed it.
            Err(error) if error.0 == Errno::NOENT => None,
            found => Some(found?),
        };
        if let Some(removed) = &removed {
            self.server.v4.prepare_unlink(removed.node.lin).await;
        }
        let is_directory = removed.is_some_and(|removed| removed.attributes.kind == FileKind::Directory);
        let expect = if is_directory { Removal::Directory } else { Removal::NotDirectory };
        self.client()?.confirm_locks().await?;
        context.access.remove(directory, name, expect).await?;
        self.output.change_info(changes_since(&context, &before).await);
        Ok(())
    }

    pub(super) async fn rename(&mut self, from: Bytes, to: Bytes) -> Result<()> {
        let (context, source, target) = self.saved_and_current()?;
        let directories = [directory_stat(&context, source).await?, directory_stat(&context, target).await?];
        context.prepare_unlink(target, &to).await;
        self.client()?.confirm_locks().await?;
        context.access.rename((source, from), (target, to)).await?;
        for before in &directories {
            self.output.change_info(changes_since(&context, before).await);
        }
        Ok(())
    }

    pub(super) async fn read_link(&mut self) -> Result<()> {
        let (context, node) = self.inode(Status::WRONG_TYPE)?;
        if context.access.stat(node).await?.attributes.kind != FileKind::Symlink {
            return Err(Status::WRONG_TYPE);
        }
        let target = context.access.vfs().read_link(node).await?;
        self.output.opaque(&target);
        Ok(())
    }

    /// Returns the two inodes of a change. Each export is a file system of its own.
    pub(super) fn saved_and_current(&self) -> Result<(Arc<Context<'a>>, Node, Node)> {
        let saved = self.saved.as_ref().ok_or(Status::NOFILEHANDLE)?;
        let (context, current) = self.inode(Status::ROFS)?;
        let (other, saved) = saved.inode(Status::XDEV)?;
        if other.export_id == context.export_id { Ok((context, saved, current)) } else { Err(Status::XDEV) }
    }
}
