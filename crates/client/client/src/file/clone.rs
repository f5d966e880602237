//! Cloning files and ranges by sharing blocks.
//!
//! Like Linux's `FICLONE`, a file clone is a point-in-time copy even under concurrent writes. Most files are cloned in
//! one atomic operation. A file with very many extents, or with a tail, takes several; if the source changes in
//! between, the partial clone is discarded and the clone restarts.

use bytes::BytesMut;
use types::{
    Append, Attributes, Change, CloneRange, Content, Create, ErrorKind, FileKind, Lin, Outcome, SnapshotId,
    TAIL_LENGTH_MAX,
};
use wire::ErrorCode;

use crate::file::temporary::TemporaryFile;
use crate::{ClientError, ExtentPage, Parts, Result, Session};

const CLONE: &str = "clone the file";
/// The number of attempts to clone a file that is being modified. Clone a busy file from a snapshot instead.
const ATTEMPTS_MAX: usize = 16;
/// Listing extents from this offset returns only the file's size and revision.
const PAST_END: u64 = u64::MAX;

impl Session {
    /// Clones a range, copying any data that is not yet in a block. Each step is atomic, but a long range may mix
    /// versions of a source that is modified concurrently.
    ///
    /// # Errors
    /// `NotFound` if a file does not exist; `InvalidRequest` if one is not a regular file or the range cannot be
    /// cloned. A prefix of the range may have been cloned by then.
    #[runtime::boxed]
    pub async fn clone_range(&self, mut clone: CloneRange) -> Result<()> {
        while clone.length > 0 {
            let done = match self.execute_one(CLONE, Change::Clone(clone.clone())).await {
                Ok(Outcome::Remaining(remaining)) if remaining < clone.length => clone.length - remaining,
                Ok(_) => return Err(ClientError::missing(CLONE, "remaining")),
                Err(ClientError::Rejected { failure, .. }) if failure.code == ErrorCode::NotInBlocks => {
                    self.copy_prefix(&clone).await?
                }
                Err(error) => return Err(error),
            };
            (clone.from_offset, clone.to_offset) = (clone.from_offset + done, clone.to_offset + done);
            clone.length -= done;
        }
        Ok(())
    }

    /// Copies up to one tail's length from the start of the range, and returns the number of bytes copied.
    async fn copy_prefix(&self, clone: &CloneRange) -> Result<u64> {
        let length = clone.length.min(TAIL_LENGTH_MAX as u64);
        let start = clone.from_offset;
        let mut reader = self.client().read_range(clone.from, clone.snapshot, start..start + length).await?;
        let position = |offset: u64| usize::try_from(offset - start).unwrap_or(TAIL_LENGTH_MAX);
        let mut bytes = BytesMut::new();
        while let Some(piece) = reader.next().await? {
            // Zero-fill any hole before this piece.
            bytes.resize(position(piece.offset), 0);
            bytes.extend_from_slice(&piece.bytes);
        }
        bytes.resize(position(start + length), 0);
        self.write_at(clone.to, clone.to_offset, bytes.freeze(), clone.mtime).await?;
        Ok(length)
    }

    /// Creates a point-in-time clone of a file, optionally from a snapshot. The name appears only once the clone is
    /// complete.
    ///
    /// # Errors
    /// `NotFound` if the source does not exist; `InvalidRequest` if it is not a regular file; `AlreadyExists` if the
    /// name is in use and `replace` is not set; [`ClientError::CloneConflict`] if the source changed during every
    /// attempt.
    #[runtime::boxed]
    pub async fn clone_file(&self, from: Lin, snapshot: Option<SnapshotId>, target: Create) -> Result<Attributes> {
        for _ in 0..ATTEMPTS_MAX {
            let clone = TemporaryFile::create(self, &target).await?;
            let created = match self.clone_whole(from, snapshot, clone.lin).await {
                Ok(Some(length)) => clone.commit(length).await.map(Some),
                failed => failed.map(|_| None),
            };
            if !matches!(created, Ok(Some(_))) {
                clone.remove().await;
            }
            if let Some(created) = created? {
                return Ok(created);
            }
        }
        Err(ClientError::CloneConflict { lin: from })
    }

    /// Clones a whole file and returns its length, or `None` if it changed meanwhile.
    async fn clone_whole(&self, from: Lin, snapshot: Option<SnapshotId>, to: Lin) -> Result<Option<u64>> {
        let Some(snapshot) = snapshot else { return self.clone_live(from, to).await };
        let source = self.client().describe(from, Parts::default(), Some(snapshot)).await?.attributes;
        if source.kind != FileKind::File {
            return Err(ClientError::NotAFile { lin: from });
        }
        self.clone_range(CloneRange { snapshot: Some(snapshot), ..whole(from, to, source.size) }).await?;
        Ok(Some(source.size))
    }

    /// Clones a whole live file and returns its length, or `None` if it changed meanwhile.
    async fn clone_live(&self, from: Lin, to: Lin) -> Result<Option<u64>> {
        let ExtentPage { size, modified, .. } = self.client().list_extents(from, PAST_END, None).await?;
        let Some(rest) = self.clone_first_step(whole(from, to, size)).await? else { return Ok(Some(size)) };
        let cloned = self.clone_range(rest).await;
        let unchanged = self.client().list_extents(from, PAST_END, None).await?.modified == modified;
        match cloned {
            Ok(()) => Ok(unchanged.then_some(size)),
            // The source was resized, so the range no longer ends at the end of the file.
            Err(ClientError::FileChanged { .. }) => Ok(None),
            Err(error) if !unchanged && error.kind() == ErrorKind::InvalidRequest => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Clones as much as one operation can. Returns the remaining range, or `None` if the whole file was cloned
    /// atomically.
    async fn clone_first_step(&self, whole: CloneRange) -> Result<Option<CloneRange>> {
        // An empty append returns the file size without changing anything. It is a cheap operation, so it is applied
        // immediately after the clone, with nothing in between.
        let length = Change::Append(Append { lin: whole.from, content: Content::Empty, mtime: None });
        let results = self.execute(vec![Change::Clone(whole.clone()), length]).await?;
        let [Ok(Outcome::Remaining(remaining)), Ok(Outcome::Inode(source))] = &results[..] else {
            return Ok(Some(whole));
        };
        if *remaining == 0 && source.size == whole.length {
            return Ok(None);
        }
        let done = whole.length.saturating_sub(*remaining);
        Ok(Some(CloneRange { from_offset: done, to_offset: done, length: whole.length - done, ..whole }))
    }
}

const fn whole(from: Lin, to: Lin, length: u64) -> CloneRange {
    CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length, mtime: None }
}
