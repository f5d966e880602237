//! The contents of files. As in version 3, every operation checks permissions, and writes are buffered by the gateway.

use bytes::Bytes;
use types::Seek;
use vfs::Fallocate;

use super::open::is_denied;
use super::{Compound, Cursor, Inode};
use crate::procedures::write_error;
use crate::rpc::append_opaque;
use crate::v4::files::{READ, WRITE};
use crate::v4::status::{Result, Status};
use crate::v4::xdr::StateId;

impl Compound<'_> {
    /// Checks that a state ID allows `access` to a file, and returns that. An open for writing may also read, to fill partial pages.
    pub(super) async fn authorize_io<'a>(&self, cursor: &Cursor<'a>, id: StateId, access: u8) -> Result<Inode<'a>> {
        let (context, node) = cursor.inode(Status::ISDIR)?;
        let id = cursor.resolve(id)?;
        if id == StateId::READ_BYPASS && access == READ {
            return Ok((context, node));
        }
        if id == StateId::ANONYMOUS || id == StateId::READ_BYPASS {
            let is_locked = is_denied(&context, node, access, None).await?;
            return if is_locked { Err(Status::LOCKED) } else { Ok((context, node)) };
        }
        let client = self.client()?;
        let share = {
            let files = client.files.lock();
            files.share_of(&files.get_for(id, node)?)
        };
        match access {
            _ if share.access & access != 0 => {}
            READ if !is_denied(&context, node, READ, client.session_id().map(|id| (id, None))).await? => {}
            _ => return Err(Status::OPENMODE),
        }
        client.confirm_locks().await.map(|()| (context, node))
    }

    pub(super) async fn read(&mut self, state: StateId, offset: u64, count: u32) -> Result<()> {
        let (context, node) = self.authorize_io(self.cursor()?, state, READ).await?;
        if count > 0 && self.room() == 0 {
            return Err(Status::REP_TOO_BIG);
        }
        let count = count.min(self.room());
        let (stat, data) = context.access.read(node, offset, count).await?;
        let length: usize = data.iter().map(Bytes::len).sum();
        let is_end = length < count as usize || offset.saturating_add(length as u64) >= stat.attributes.size;
        append_opaque(&mut self.output.bool(is_end).0, &data);
        Ok(())
    }

    pub(super) async fn write(&mut self, state: StateId, offset: u64, is_stable: bool, data: Bytes) -> Result<()> {
        const UNSTABLE: u32 = 0;
        const FILE_SYNC: u32 = 2;
        let (context, node) = self.authorize_io(self.cursor()?, state, WRITE).await?;
        let (_, verifier) = context.access.write(node, offset, &data, is_stable).await.map_err(write_error)?;
        self.stat = context.access.stat_unchecked(node).await.ok();
        self.output.u32(data.len() as u32).u32(if is_stable { FILE_SYNC } else { UNSTABLE }).u64(verifier);
        Ok(())
    }

    pub(super) async fn commit(&mut self) -> Result<()> {
        let (context, node) = self.inode(Status::ISDIR)?;
        let verifier = context.access.commit(&context.access.stat(node).await?).await.map_err(write_error)?;
        self.output.u64(verifier);
        Ok(())
    }

    /// `ALLOCATE` and `DEALLOCATE`.
    pub(super) async fn fallocate(&mut self, state: StateId, offset: u64, length: u64, mode: Fallocate) -> Result<()> {
        let (context, node) = self.authorize_io(self.cursor()?, state, WRITE).await?;
        if length == 0 || offset.checked_add(length).is_none() {
            return Err(Status::INVAL);
        }
        Ok(context.access.fallocate(node, offset, length, mode).await?)
    }

    pub(super) async fn seek(&mut self, state: StateId, offset: u64, what: Seek) -> Result<()> {
        let (context, node) = self.authorize_io(self.cursor()?, state, READ).await?;
        let (found, size) = context.access.seek(node, offset, what).await?;
        self.output.bool(found >= size).u64(found);
        Ok(())
    }

    /// Clones from the saved file to the current one. Both arrays list the source first.
    pub(super) async fn clone_range(&mut self, states: [StateId; 2], offsets: [u64; 2], length: u64) -> Result<()> {
        let (context, source, target) = self.saved_and_current()?;
        self.authorize_io(self.saved.as_ref().ok_or(Status::NOFILEHANDLE)?, states[0], READ).await?;
        self.authorize_io(self.cursor()?, states[1], WRITE).await?;
        Ok(context.access.clone_range((source, offsets[0]), (target, offsets[1]), length).await?)
    }
}
