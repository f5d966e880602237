//! Positional writes to existing files.

use bytes::Bytes;
use types::{Change, Content, Lin, NewExtent, Timestamp};

use crate::blocks::put::plain_blocks;
use crate::{ClientError, PlacementKey, Session};

const WRITE: &str = "write to the file";

impl Session {
    /// Writes up to a few MiB atomically at `offset`, like `pwrite(2)`. Writing past the end leaves a hole. Without
    /// `mtime`, the cluster chooses the modification time.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    pub async fn write_at(
        &self,
        lin: Lin,
        offset: u64,
        bytes: Bytes,
        mtime: Option<Timestamp>,
    ) -> Result<(), ClientError> {
        if bytes.is_empty() {
            return Ok(());
        }
        let key = |offset| PlacementKey::of_file(lin, offset);
        let end = offset.saturating_add(bytes.len() as u64);
        let extents = self.put_blocks(plain_blocks(offset, &bytes, self.gear_seed(), key)).await?;
        let write = |new: Vec<NewExtent>| Change::Write { lin, content: Content::Extents(new), mtime };
        self.publish(WRITE, extents, write, key).await?;
        self.merge_around(lin, offset..end).await;
        Ok(())
    }
}
