//! The read path: looks up blocks, reads them and verifies their checksums.
//!
//! A block can be removed or relocated, and its payload punched out, between the index lookup and the read. A failed
//! check therefore counts as damage only if the row is unchanged afterwards; otherwise the read is retried. An I/O
//! error is not damage: the record becomes suspect, and the caller tries another replica.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use block::{BlockError, FrameTable};
use bytes::Bytes;
use parking_lot::Mutex;
use runtime::{FileError, LastPage};
use tokio::sync::mpsc;
use types::{BlockId, BlockRange, ErrorKind, PgId};

use crate::cache::Key;
use crate::format::record::{RECORD_HEADER_LENGTH, RecordHeader, RecordKind};
use crate::index::{Index, Row, RowState};
use crate::segments::{Segment, SegmentFiles, SuspectRecords};
use crate::writer::Command;
use crate::{BlockStoreError, Cache, Damage, Result};

/// Longer reads take too long to be polled.
const POLLED_BYTES_MAX: u32 = 32 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Reader {
    pub(crate) index: Arc<Index>,
    pub(crate) segments: Arc<SegmentFiles>,
    pub(crate) suspects: Arc<SuspectRecords>,
    /// Completed record reads, successful or not.
    pub(crate) completed_reads: Arc<AtomicU64>,
    /// Where a client's latest read of a long record ended.
    pub(crate) last_page: Arc<Mutex<LastPage>>,
    /// For quarantine updates, since only the writer modifies the index.
    pub(crate) writer: mpsc::Sender<Command>,
}

impl Reader {
    /// Reads a block's stored bytes and verifies the record's CRC-32.
    pub(crate) fn payload(&self, id: BlockId) -> Result<Found> {
        // The page cache may still have a record that the disk cannot read.
        self.payload_by(id, |segment, row| read_record(segment, id, row, self.suspects.contains(row)))
    }

    /// Like [`Self::payload`], but never reads from the page cache, which would hide damage on the disk.
    pub(crate) fn payload_on_disk(&self, id: BlockId) -> Result<Found> {
        self.payload_by(id, |segment, row| read_record(segment, id, row, true))
    }

    /// Like [`Self::payload`], through the cache of long records.
    pub(crate) fn cached_payload(&self, id: BlockId) -> Result<Found> {
        if let Some(cached) = self.cached(id) {
            return Ok(Some(cached));
        }
        let found = self.payload_by(id, |segment, row| self.read_following(segment, id, row))?;
        Ok(found.inspect(|(row, payload)| self.keep(id, *row, payload)))
    }

    /// Reads a record without a seek if it follows the previous one, as when files are read in the order of their creation.
    fn read_following(&self, segment: &Segment, id: BlockId, row: &Row) -> ReadResult<Bytes> {
        let is_suspect = self.suspects.contains(row);
        if row.is_long() && !is_suspect {
            let mut page = std::mem::take(&mut *self.last_page.lock());
            let length = RECORD_HEADER_LENGTH + row.payload_length as usize;
            let record = segment.file.read_direct_after(&mut page, row.offset, length)?;
            *self.last_page.lock() = page;
            // The page may be outdated or from another segment, so a failure proves no damage.
            if let Ok(payload) = checked_payload(segment, id, row, &record) {
                return Ok(payload);
            }
        }
        read_record(segment, id, row, is_suspect)
    }

    pub(crate) fn cached(&self, id: BlockId) -> Found {
        let row = self.index.row(id).ok()?.filter(|row| row.is_live() && !self.suspects.contains(row))?;
        Some((row, self.segments.cache.records.get(&Key::Payload(self.segments.volume, id, row))?))
    }

    /// Caches a long record at its second read, so that a single pass over a file costs no memory.
    pub(crate) fn keep(&self, id: BlockId, row: Row, payload: &[u8]) {
        let volume = self.segments.volume;
        self.segments.cache.keep_head(volume, id, row, payload);
        if row.is_long() && self.index.recent_row(id).is_some() {
            self.segments.cache.records.insert(Key::Payload(volume, id, row), Bytes::copy_from_slice(payload));
        } else if row.is_long() {
            let _now_recent = self.index.cached_row(id);
        }
    }

    fn payload_by(&self, id: BlockId, read: impl Fn(&Segment, &Row) -> ReadResult<Bytes>) -> Result<Found> {
        let found = self.read_with_retry(id, self.index.row(id)?, read)?;
        if let Some((row, _)) = &found {
            self.suspects.remove(row);
        }
        Ok(found)
    }

    /// Returns whether the block is live and readable. Rereads a suspect record.
    pub(crate) fn contains(&self, id: BlockId) -> Result<bool> {
        let Some(row) = self.index.row(id)?.filter(Row::is_live) else { return Ok(false) };
        if !self.suspects.contains(&row) {
            return Ok(true);
        }
        match self.payload(id) {
            Ok(found) => Ok(found.is_some()),
            Err(error) if error.is_bad_block() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the block is live and not suspect, without reading it.
    pub(crate) fn is_available(&self, id: BlockId) -> Result<bool> {
        Ok(self.index.row(id)?.is_some_and(|row| row.is_live() && !self.suspects.contains(&row)))
    }

    /// Lists up to `limit` live, non-suspect blocks of a placement group after `after`.
    pub(crate) fn ids(&self, pg: PgId, mut after: Option<BlockId>, limit: usize) -> Result<Vec<BlockId>> {
        let mut ids = Vec::new();
        while ids.len() < limit {
            let page = self.index.ids(pg, after, limit - ids.len())?;
            let Some(last) = page.last() else { break };
            after = Some(*last);
            for id in page {
                if !self.is_suspect(id)? {
                    ids.push(id);
                }
            }
        }
        Ok(ids)
    }

    fn is_suspect(&self, id: BlockId) -> Result<bool> {
        Ok(!self.suspects.is_empty() && self.index.row(id)?.is_some_and(|row| self.suspects.contains(&row)))
    }

    /// Reads only the frames that cover `range`, and verifies their CRC-32s.
    pub(crate) fn excerpt(&self, id: BlockId, range: BlockRange) -> Result<Found> {
        self.read_with_retry(id, self.index.cached_row(id)?, |segment, row| {
            excerpt(&self.segments.cache, segment, id, row, range, |offset, length| {
                Ok(segment.file.read_exact_at(offset, length)?)
            })
        })
    }

    /// Like [`Self::excerpt`] for a short range of a recently read block, but never sleeps. Returns `None` if it would have to, and
    /// leaves every failure to that method.
    pub(crate) fn poll_excerpt(&self, id: BlockId, range: BlockRange) -> Found {
        let row = self.index.recent_row(id).filter(|row| row.is_live() && range.length <= POLLED_BYTES_MAX)?;
        let segment = self.segments.get_if_open(row.segment)?;
        let poll = |offset, length| segment.file.poll_exact_at(offset, length).ok_or(None);
        let excerpt = excerpt(&self.segments.cache, &segment, id, &row, range, poll).ok()?;
        self.completed_reads.fetch_add(1, Ordering::Relaxed);
        Some((row, excerpt))
    }

    /// Runs `read` on the block's `current` row, retrying if the block was concurrently relocated or removed.
    fn read_with_retry<T>(
        &self,
        id: BlockId,
        mut current: Option<Row>,
        read: impl Fn(&Segment, &Row) -> ReadResult<T>,
    ) -> Result<Option<(Row, T)>> {
        while let Some(row) = current {
            let result = self.read_row(id, &row, &read);
            self.completed_reads.fetch_add(1, Ordering::Relaxed);
            match result {
                Ok(value) => return Ok(Some((row, value))),
                Err(ReadFailure::InvalidRange(source)) => return Err(BlockStoreError::Range { id, source }),
                Err(failure) => {
                    current = self.index.row(id)?;
                    if current == Some(row) {
                        return Err(self.failed(id, row, failure));
                    }
                }
            }
        }
        Ok(None)
    }

    /// Reads a record. A quarantined one is first verified in full and released if intact, since the earlier corruption
    /// may have happened in transit.
    fn read_row<T>(&self, id: BlockId, row: &Row, read: impl Fn(&Segment, &Row) -> ReadResult<T>) -> ReadResult<T> {
        let segment = self.segments.get(row.segment)?;
        if !row.is_live() {
            verify(row, &read_record(&segment, id, row, true)?)?;
            tracing::info!(block = %id, segment = row.segment.0, offset = row.offset, "quarantined block is intact");
            self.set_state(id, *row, RowState::Live);
        }
        read(&segment, row)
    }

    pub(crate) fn failed(&self, id: BlockId, row: Row, failure: ReadFailure) -> BlockStoreError {
        match failure {
            ReadFailure::Damage(_) if !row.is_live() => BlockStoreError::Quarantined { id },
            ReadFailure::Damage(damage) => self.damaged(id, row, damage),
            ReadFailure::Io(source) => {
                self.mark_record_suspect(id, &row);
                BlockStoreError::Unreadable { id, source }
            }
            ReadFailure::InvalidRange(source) => BlockStoreError::Range { id, source },
        }
    }

    /// Marks a block whose read timed out as suspect, and returns whether it is now marked.
    pub(crate) fn mark_suspect(&self, id: BlockId) -> Result<bool> {
        let Some(row) = self.index.row(id)? else { return Ok(false) };
        self.mark_record_suspect(id, &row);
        Ok(self.suspects.contains(&row))
    }

    fn mark_record_suspect(&self, id: BlockId, row: &Row) {
        self.suspects.insert(id, row);
        // A concurrent overwrite or removal may have cleared the mark before it was set.
        if self.index.row(id).is_ok_and(|now| now != Some(*row)) {
            self.suspects.remove(row);
        }
    }

    /// Asks the writer to quarantine the block, and returns the error.
    pub(crate) fn damaged(&self, id: BlockId, row: Row, source: Damage) -> BlockStoreError {
        tracing::error!(block = %id, segment = row.segment.0, offset = row.offset, error = %source, "block is damaged");
        self.set_state(id, row, RowState::Quarantined);
        BlockStoreError::Damaged { id, segment: row.segment.0, offset: row.offset, source }
    }

    fn set_state(&self, id: BlockId, row: Row, state: RowState) {
        // If the queue is full, the next read or scrub repeats the request.
        let _ = self.writer.try_send(Command::SetState { id, row, state });
    }
}

/// The row of a block and what was read of it, if the block exists.
type Found = Option<(Row, Bytes)>;
type ReadResult<T> = Result<T, ReadFailure>;

/// Why reading a record failed.
#[derive(Debug, derive_more::From)]
pub(crate) enum ReadFailure {
    /// Verification failed.
    #[from(Damage, BlockError)]
    Damage(Damage),
    /// An I/O error, which says nothing about the stored bytes.
    Io(FileError),
    /// The requested range is outside the block.
    InvalidRange(BlockError),
}

impl From<FileError> for ReadFailure {
    fn from(error: FileError) -> Self {
        if error.is_not_found() || error.is_unexpected_eof() {
            Self::Damage(Damage::Missing(error))
        } else {
            Self::Io(error)
        }
    }
}

/// Decompresses a block and verifies its checksums and its digest, which also detects software errors.
pub(crate) fn verify(row: &Row, stored: &[u8]) -> Result<(), Damage> {
    Ok(block::decode(stored, &row.digest).map(drop)?)
}

/// Reads a record's payload and verifies its CRC-32. With `bypass_cache`, a short record is read from the disk too.
pub(crate) fn read_record(segment: &Segment, id: BlockId, row: &Row, bypass_cache: bool) -> ReadResult<Bytes> {
    let record = match RECORD_HEADER_LENGTH + row.payload_length as usize {
        length if !row.is_long() && !bypass_cache => segment.file.read_exact_at(row.offset, length)?.into(),
        length => segment.file.read_direct_at(row.offset, length)?,
    };
    checked_payload(segment, id, row, &record)
}

fn checked_payload(segment: &Segment, id: BlockId, row: &Row, record: &Bytes) -> ReadResult<Bytes> {
    let (header, payload) = parse_record(segment, id, row, record)?;
    let expected = header.payload_crc;
    let found = crc32fast::hash(&payload);
    if expected == found { Ok(payload) } else { Err(Damage::Payload { expected, found }.into()) }
}

/// `read` returns the bytes of the segment at an offset, with a length.
fn excerpt<E: From<ReadFailure>>(
    cache: &Cache,
    segment: &Segment,
    id: BlockId,
    row: &Row,
    range: BlockRange,
    read: impl Fn(u64, usize) -> Result<Vec<u8>, E>,
) -> Result<Bytes, E> {
    let BlockRange { offset, length } = range;
    let head_length = FrameTable::head_length_max(row.plain_length).min(row.payload_length as usize);
    let head = match cache.records.get(&Key::Head(segment.id.volume, id, *row)) {
        Some(head) => head,
        None => parse_record(segment, id, row, &read(row.offset, RECORD_HEADER_LENGTH + head_length)?.into())?.1,
    };
    let table = FrameTable::parse(&head).map_err(ReadFailure::from)?;
    let stored = table.stored_range(offset, length).map_err(|error| match error.kind() {
        ErrorKind::InvalidRequest => ReadFailure::InvalidRange(error),
        _ => error.into(),
    })?;
    let begin = row.offset + (RECORD_HEADER_LENGTH + stored.start) as u64;
    let excerpt = [head.slice(..table.head_length()).as_ref(), &read(begin, stored.len())?].concat();
    block::check_excerpt(&excerpt, offset, length).map_err(ReadFailure::from)?;
    Ok(excerpt.into())
}

/// Splits the start of a record into its header, which must match the row, and its payload.
fn parse_record(segment: &Segment, id: BlockId, row: &Row, record: &Bytes) -> ReadResult<(RecordHeader, Bytes)> {
    let header = RecordHeader::parse(record, segment.location(row.offset)).ok_or(Damage::Header)?;
    if header.id != id || header.kind != RecordKind::Block {
        return Err(Damage::OtherBlock { found: header.id }.into());
    }
    if header.payload_length != row.payload_length {
        return Err(Damage::Header.into());
    }
    Ok((header, record.slice(RECORD_HEADER_LENGTH..)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use runtime::{Files, Metrics, Seed};
    use types::SessionId;

    use super::*;
    use crate::{BlockStore, BlockStoreMetrics, Context, NewBlock, Options};

    #[tokio::test]
    async fn removed_record_is_neither_cached_nor_suspect() {
        let dir = tempfile::tempdir().unwrap();
        let metrics = BlockStoreMetrics::new(&Metrics::new());
        let context = Context {
            files: Files::real(),
            tasks: testkit::tasks(),
            seed: Seed::from_os(),
            metrics,
            cache: Cache::default(),
        };
        let options = Options { reserve_bytes: 0, ..Options::new(dir.path()) };
        let store = BlockStore::open(options, context).await.unwrap();
        let id = BlockId { session: SessionId(1), sequence: 1 };
        let encoded = block::encode(&[7; 1000]).unwrap();
        let new = NewBlock { id, pg: PgId(1), digest: encoded.digest, stored: encoded.stored };
        store.put(vec![new]).await.unwrap();
        let row = store.read(move |reader| reader.index.row(id)).await.unwrap().unwrap();
        let fail = || {
            store.read(move |reader| {
                let error = Files::real().read(Path::new("/no/such/file")).unwrap_err();
                Ok(reader.failed(id, row, ReadFailure::Io(error)))
            })
        };

        let range = BlockRange { offset: 10, length: 100 };
        let poll = || store.read(move |reader| Ok(reader.poll_excerpt(id, range)));
        assert_eq!(poll().await.unwrap(), None, "the row is not cached yet");
        let read = store.read(move |reader| reader.excerpt(id, range)).await.unwrap();
        // Not every file system can be polled.
        assert!(poll().await.unwrap().is_none_or(|polled| Some(polled) == read));

        fail().await.unwrap();
        assert_eq!(store.suspect_blocks(None, 2), [id]);
        let cached = || store.read(move |reader| reader.index.cached_row(id));
        assert_eq!(cached().await.unwrap(), Some(row));
        store.remove(vec![id]).await.unwrap();
        assert_eq!(cached().await.unwrap(), None);
        assert_eq!(poll().await.unwrap(), None);
        fail().await.unwrap();
        assert_eq!(store.suspect_blocks(None, 2), []);
        store.close().await;
    }
}
