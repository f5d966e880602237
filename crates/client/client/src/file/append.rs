//! Atomic appends.
//!
//! The state machine chooses the offset, so concurrent appends never overlap. Appends under 64 KiB go to the file's
//! *tail* in the replicated state. The nodes flush it to blocks. Larger appends, and small ones that the tail cannot
//! accept until then, are written as blocks.

use bytes::Bytes;
use types::{Append, Change, Content, Lin, NewExtent, Outcome, TAIL_LENGTH_MAX};
use wire::{ErrorCode, InvalidMessage};

use crate::blocks::put::plain_blocks;
use crate::{ClientError, Parts, PlacementKey, Result, Session, attributes_of};

const APPEND: &str = "append to the file";

impl Session {
    /// Appends up to a few MiB atomically, and returns the offset at which they were written.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    #[runtime::boxed]
    pub async fn append(&self, lin: Lin, bytes: Bytes) -> Result<u64> {
        let length = bytes.len() as u64;
        let appended = match self.append_to_tail(lin, &bytes).await? {
            Some(appended) => appended,
            None => self.append_blocks(lin, bytes).await?,
        };
        append_offset(appended, length)
    }

    /// Appends to the file's tail. Returns `None` if the bytes must go to a block instead.
    async fn append_to_tail(&self, lin: Lin, bytes: &Bytes) -> Result<Option<Outcome>> {
        if bytes.len() >= TAIL_LENGTH_MAX {
            return Ok(None);
        }
        let append = Change::Append(Append { lin, content: Content::Inline(bytes.clone()), mtime: None });
        match self.execute_one(APPEND, append).await {
            Err(ClientError::Rejected { failure, .. }) if failure.code == ErrorCode::TailFull => Ok(None),
            appended => appended.map(Some),
        }
    }

    async fn append_blocks(&self, lin: Lin, bytes: Bytes) -> Result<Outcome> {
        // The size is only a placement hint, so it may be stale.
        let end = self.client().describe(lin, Parts::default(), None).await?.attributes.size;
        let key = |offset: u64| PlacementKey::of_file(lin, end.saturating_add(offset));
        let extents = self.put_blocks(plain_blocks(0, &bytes, self.gear_seed(), key)).await?;
        let append = |new: Vec<NewExtent>| Change::Append(Append { lin, content: Content::Extents(new), mtime: None });
        self.publish(APPEND, extents, append, key).await
    }
}

/// Computes the offset of the appended bytes from the new file size.
fn append_offset(appended: Outcome, length: u64) -> Result<u64> {
    let size = attributes_of(APPEND, appended)?.size;
    let source = InvalidMessage::Range { field: "size", value: size };
    size.checked_sub(length).ok_or(ClientError::InvalidResponse { action: APPEND, source })
}
