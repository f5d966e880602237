//! Atomic appends.
//!
//! The state machine chooses the offset, so concurrent appends never overlap. Appends under 64 KiB go to the file's
//! *tail* in the replicated state. When the tail is full, the appending client flushes it to a block with a conditional
//! rewrite; losing that race to another client is harmless. Larger appends, and small ones that the tail cannot accept,
//! are written as blocks.

use bytes::Bytes;
use types::{Append, Change, Content, ErrorKind, FileExtent, Lin, NewExtent, Outcome, TAIL_LENGTH_MAX};
use wire::{ErrorCode, InvalidMessage};

use crate::blocks::put::plain_blocks;
use crate::{ClientError, Parts, PlacementKey, Result, Session, attributes_of};

const APPEND: &str = "append to the file";
/// The number of tail flushes after which a contended small append is written as a block instead.
const FLUSHES_MAX: usize = 8;

impl Session {
    /// Appends up to a few MiB atomically, and returns the offset at which they were written.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    #[runtime::boxed]
    pub async fn append(&self, lin: Lin, bytes: Bytes) -> Result<u64> {
        let length = bytes.len() as u64;
        if let Some(appended) = self.append_to_tail(lin, &bytes).await? {
            return append_offset(appended, length);
        }
        let start = append_offset(self.append_blocks(lin, bytes).await?, length)?;
        self.merge_around(lin, start..start.saturating_add(length)).await;
        Ok(start)
    }

    /// Appends to the file's tail, flushing it if necessary. Returns `None` if the bytes must go to a block instead.
    async fn append_to_tail(&self, lin: Lin, bytes: &Bytes) -> Result<Option<Outcome>> {
        let attempts = if bytes.len() < TAIL_LENGTH_MAX { FLUSHES_MAX } else { 0 };
        for _ in 0..attempts {
            let append = Change::Append(Append { lin, content: Content::Inline(bytes.clone()), mtime: None });
            match self.execute_one(APPEND, append).await {
                Err(ClientError::Rejected { failure, .. }) if failure.code == ErrorCode::TailFull => {
                    let from = failure.fields.get("from").and_then(|from| from.parse().ok());
                    match self.flush_tails(lin, from.ok_or(ClientError::missing(APPEND, "from"))?).await {
                        Ok(0) => break,
                        // Flushing reads the tail, which the writer of a write-only file may not do.
                        Err(error) if error.kind() == ErrorKind::Denied => break,
                        Err(error) => return Err(error),
                        Ok(_) => {}
                    }
                }
                appended => return appended.map(Some),
            }
        }
        Ok(None)
    }

    async fn append_blocks(&self, lin: Lin, bytes: Bytes) -> Result<Outcome> {
        // The size is only a placement hint, so it may be stale.
        let end = self.client().describe(lin, Parts::default(), None).await?.attributes.size;
        let key = |offset: u64| PlacementKey::of_file(lin, end.saturating_add(offset));
        let extents = self.put_blocks(plain_blocks(0, &bytes, self.gear_seed(), key)).await?;
        let append = |new: Vec<NewExtent>| Change::Append(Append { lin, content: Content::Extents(new), mtime: None });
        self.publish(APPEND, extents, append, key).await
    }

    /// Flushes the tails at or after `from` to blocks, skipping any that change concurrently. Returns how many were
    /// found.
    async fn flush_tails(&self, lin: Lin, from: u64) -> Result<usize> {
        let page = self.client().list_extents(lin, from, None).await?;
        let tails: Vec<_> = page.extents.into_iter().filter(|extent| matches!(extent, FileExtent::Tail(_))).collect();
        let count = tails.len();
        if let Some(end) = tails.last().map(FileExtent::end) {
            self.rewrite(lin, page.changed, tails).await?;
            self.merge_around(lin, from..end).await;
        }
        Ok(count)
    }
}

/// Computes the offset of the appended bytes from the new file size.
fn append_offset(appended: Outcome, length: u64) -> Result<u64> {
    let size = attributes_of(APPEND, appended)?.size;
    let source = InvalidMessage::Range { field: "size", value: size };
    size.checked_sub(length).ok_or(ClientError::InvalidResponse { action: APPEND, source })
}
