//! Streaming file reads, with read-ahead.
//!
//! A whole block is verified against its digest before any of it is returned. If at most half of a block
//! is needed, only the frames that cover the range are fetched, and they are verified by CRC-32. If a block has been
//! garbage collected since the extents were listed, the reader lists them again.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use block::BlockError;
use bytes::Bytes;
use runtime::blocking_unless;
use types::{BlockId, BlockPart, BlockRange, Extent, FileExtent, FileKind, Lin, Revision, SnapshotId, Tail};
use wire::ErrorCode;

use crate::blocks::fetch::{BlockUse, Fetched, block_extents};
use crate::connection::placement::READ_UNIT;
use crate::{Client, ClientError, Inode, Parts, Pending, Result, StoredContent};

/// The uncompressed bytes fetched per RPC.
const FETCH_LENGTH: u64 = 8 << 20;
/// The maximum number of blocks per RPC.
const FETCH_BLOCKS: usize = 64;
/// The maximum number of extents per batch. Tails can be as short as one byte.
const FETCH_EXTENTS: usize = 1024;
/// Consecutive fetches go to different nodes, so this many keep three busy while the oldest is consumed.
const FETCHES_IN_FLIGHT: usize = 4;

/// How often to list extents again at one offset after its block has been overwritten or merged away.
const RELISTS_MAX: u32 = 8;

const READ: &str = "read the file";

/// A contiguous range of file data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The file offset.
    pub offset: u64,
    /// The data; never empty.
    pub bytes: Bytes,
}

impl Piece {
    /// Returns the pieces that result from placing buffers one after another.
    pub(crate) fn consecutive(mut next: u64, buffers: Vec<Bytes>) -> impl Iterator<Item = Self> {
        buffers.into_iter().map(move |bytes| {
            let piece = Self { offset: next, bytes };
            next = piece.range().end;
            piece
        })
    }

    /// Returns the range of the file.
    pub const fn range(&self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.bytes.len() as u64)
    }

    /// Returns the part within the file range `start..end`, or `None` if it is empty.
    pub fn clip(&self, start: u64, end: u64) -> Option<Self> {
        let length = self.bytes.len();
        let position =
            |at: u64| usize::try_from(at.saturating_sub(self.offset)).map_or(length, |position| position.min(length));
        let inside = position(start)..position(end);
        (!inside.is_empty()).then(|| Self { offset: start.max(self.offset), bytes: self.bytes.slice(inside) })
    }
}

/// Reads a file sequentially.
pub struct FileReader {
    client: Client,
    lin: Lin,
    snapshot: Option<SnapshotId>,
    size: u64,
    /// The revision that created the content; it changes if the file is emptied.
    since: Revision,
    ready: VecDeque<Piece>,
    fetches: VecDeque<Fetch>,
    extents: VecDeque<FileExtent>,
    next_offset: Option<u64>,
    /// The offset up to which the nodes know what will be fetched.
    announced: u64,
    /// The remaining attempts to list extents again at the current offset.
    relists_left: u32,
    /// The attempts allowed per offset; 0 for snapshots, which never change.
    relists_max: u32,
}

/// A fetch in flight.
struct Fetch {
    /// The file offset of its first piece.
    from: u64,
    pieces: Pending<Result<Vec<Piece>>>,
}

impl Client {
    /// Opens a reader on a live file, or on its version in a snapshot.
    ///
    /// # Errors
    /// `NotFound` if the file does not exist; `InvalidRequest` if it is not a regular file.
    pub async fn read_file(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<FileReader> {
        let inode = self.describe(lin, Parts { xattrs: false, content: true }, snapshot).await?;
        self.read_inode(inode, snapshot)
    }

    /// Opens a reader on an inode that was described with its content.
    ///
    /// # Errors
    /// `InvalidRequest` if it is not a regular file.
    pub fn read_inode(&self, inode: Inode, snapshot: Option<SnapshotId>) -> Result<FileReader> {
        let Inode { attributes, content, .. } = inode;
        if attributes.kind != FileKind::File {
            return Err(ClientError::NotAFile { lin: attributes.lin });
        }
        let content = content.ok_or(ClientError::missing(READ, "content"))?;
        let mut reader = FileReader::empty(self, attributes.lin, snapshot, attributes.size);
        match content {
            StoredContent::Inline(bytes) if bytes.is_empty() => {}
            StoredContent::Inline(bytes) => reader.ready.push_back(Piece { offset: 0, bytes }),
            StoredContent::Extents { extents, next_offset, since } => {
                reader.extents = extents.into();
                reader.next_offset = next_offset;
                reader.since = since;
            }
        }
        Ok(reader)
    }

    /// Opens a reader on a range of a file that is not stored inline.
    pub(crate) async fn read_range(
        &self,
        lin: Lin,
        snapshot: Option<SnapshotId>,
        range: Range<u64>,
    ) -> Result<FileReader> {
        let page = self.list_extents(lin, range.start, snapshot).await?;
        if page.since == Revision::default() || page.size < range.end {
            return Err(ClientError::FileChanged { lin });
        }
        let empty = FileReader::empty(self, lin, snapshot, page.size);
        Ok(FileReader { since: page.since, extents: page.extents.into(), next_offset: page.next_offset, ..empty }
            .within(range))
    }
}

impl FileReader {
    /// Creates a reader that stops at `size` and has no extents yet.
    fn empty(client: &Client, lin: Lin, snapshot: Option<SnapshotId>, size: u64) -> Self {
        let relists_max = if snapshot.is_none() { RELISTS_MAX } else { 0 };
        Self {
            client: client.clone(),
            lin,
            snapshot,
            size,
            since: Revision::default(),
            ready: VecDeque::new(),
            fetches: VecDeque::new(),
            extents: VecDeque::new(),
            next_offset: None,
            announced: 0,
            relists_left: relists_max,
            relists_max,
        }
    }

    /// Restricts the reader to a range of the file. Must be called before the first read.
    #[must_use]
    pub fn within(mut self, range: Range<u64>) -> Self {
        debug_assert!(self.fetches.is_empty(), "the range must be set before reading");
        self.size = self.size.min(range.end);
        self.extents = self.extents.iter().filter_map(|extent| extent.clip(range.start, self.size)).collect();
        self.next_offset = self.next_offset.map(|next| next.max(range.start)).filter(|next| *next < self.size);
        self.ready = self.ready.iter().filter_map(|piece| piece.clip(range.start, self.size)).collect();
        self
    }

    /// Returns the offset at which reading stops: the file size, or the end of the range if that is lower.
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Returns the next piece in offset order, or `None` at the end. Gaps between pieces are holes.
    ///
    /// # Errors
    /// Fails if a block is unavailable or damaged, or if the file was truncated during the read.
    #[runtime::boxed]
    pub async fn next(&mut self) -> Result<Option<Piece>> {
        loop {
            if let Some(piece) = self.ready.pop_front() {
                return Ok(Some(piece));
            }
            self.fetch_ahead().await?;
            let Some(Fetch { from, pieces }) = self.fetches.pop_front() else { return Ok(None) };
            match pieces.finish().await? {
                Err(error) if error.code() == ErrorCode::NoBlock && self.relists_left > 0 => self.relist(from),
                pieces => {
                    self.ready.extend(pieces?);
                    self.relists_left = self.relists_max;
                }
            }
        }
    }

    fn relist(&mut self, from: u64) {
        self.relists_left -= 1;
        self.fetches.clear();
        self.extents.clear();
        self.next_offset = Some(from);
    }

    async fn fetch_ahead(&mut self) -> Result<()> {
        while self.fetches.len() < FETCHES_IN_FLIGHT {
            if self.extents.is_empty() {
                let Some(offset) = self.next_offset.take() else { break };
                // Boxed to keep this rare path from inflating every reader's future.
                let page = Box::pin(self.client.list_extents(self.lin, offset, self.snapshot)).await?;
                // Without this check, truncated data would be read as a hole.
                if page.since != self.since || page.size < self.size {
                    return Err(ClientError::FileChanged { lin: self.lin });
                }
                self.extents = page.extents.iter().filter_map(|extent| extent.clip(offset, self.size)).collect();
                self.next_offset = page.next_offset.filter(|next| *next < self.size);
                continue;
            }
            let batch = self.next_batch();
            let Some(from) = batch.first().map(FileExtent::offset) else { break };
            let client = self.client.clone();
            let Self { lin, snapshot, .. } = *self;
            let fetch = async move { client.fetch(lin, snapshot, batch).await };
            let pieces = Pending::start(&self.client.shared.tasks, "fetch blocks", fetch);
            self.fetches.push_back(Fetch { from, pieces });
        }
        self.announce();
        Ok(())
    }

    /// Announces the extents that follow the fetches in flight.
    fn announce(&mut self) {
        let (Some(first), Some(last)) = (self.extents.front(), self.extents.back()) else { return };
        let stripe = first.offset() - first.offset() % Client::ANNOUNCE_STEP;
        let range = self.announced..stripe.saturating_add(Client::ANNOUNCE_WINDOW).min(last.end());
        self.announced = self.announced.max(range.end);
        let extents = block_extents(&self.extents).filter(|extent| range.contains(&extent.offset));
        self.client.announce_reads(self.lin, self.snapshot, extents);
    }

    /// Takes the next extents whose blocks share a placement group and a node to read from, along with any tails between them.
    fn next_batch(&mut self) -> Vec<FileExtent> {
        let mut batch = Vec::new();
        let mut source = None;
        let mut blocks = BTreeMap::<BlockId, u64>::new();
        while let Some(extent) = self.extents.front() {
            let length: u64 = blocks.values().sum();
            if batch.len() >= FETCH_EXTENTS || blocks.len() >= FETCH_BLOCKS || length >= FETCH_LENGTH {
                break;
            }
            if let FileExtent::Block(extent) = extent {
                let own = (extent.pg, extent.offset / READ_UNIT);
                if *source.get_or_insert(own) != own {
                    break;
                }
                blocks.insert(extent.block, extent.block_length.into());
            }
            batch.extend(self.extents.pop_front());
        }
        batch
    }
}

impl Client {
    /// Fetches and decodes extents whose blocks share a placement group.
    pub(crate) async fn fetch(
        &self,
        lin: Lin,
        snapshot: Option<SnapshotId>,
        extents: Vec<FileExtent>,
    ) -> Result<Vec<Piece>> {
        let parts: Vec<_> = ranges_to_fetch(&extents).into_iter().map(|(id, range)| BlockPart { id, range }).collect();
        let group = block_extents(&extents).next().map(|extent| extent.pg);
        let offsets = block_extents(&extents).map(|extent| (extent.block, extent.offset)).collect();
        let length = block_extents(&extents).map(|extent| extent.length as usize).sum();
        let file = BlockUse { lin, snapshot, offsets, length };
        let blocks = match group {
            Some(group) => self.fetch_blocks(&parts, group, Some(&file)).await?,
            None => BTreeMap::new(),
        };
        let is_small = match (&parts[..], &extents[..]) {
            ([], _) => true,
            ([BlockPart { range: Some(range), .. }], _) => range.length as usize <= block::FRAME_LENGTH,
            (_, [FileExtent::Block(only)]) => only.block_length as usize <= 2 * block::FRAME_LENGTH,
            _ => false,
        };
        // Decoding a frame or two takes less time than a round trip to the blocking pool.
        blocking_unless(is_small, move || decode(lin, extents, &blocks)).await
    }
}

/// Chooses what to fetch of each block: the span of its extents if that is at most half of it, otherwise the whole
/// block, so that its digest can be verified.
fn ranges_to_fetch(extents: &[FileExtent]) -> BTreeMap<BlockId, Option<BlockRange>> {
    let mut spans = BTreeMap::new();
    for extent in block_extents(extents) {
        let start = extent.block_offset;
        let end = extent.block_offset.saturating_add(extent.length);
        let (span, _) = spans.entry(extent.block).or_insert((start..end, extent.block_length));
        *span = span.start.min(start)..span.end.max(end);
    }
    let range = |span: Range<u32>, whole: u32| {
        let is_small = !span.is_empty() && span.len().max(block::FRAME_LENGTH) <= whole as usize / 2;
        is_small.then(|| BlockRange { offset: span.start, length: span.end - span.start })
    };
    spans.into_iter().map(|(id, (span, whole))| (id, range(span, whole))).collect()
}

/// Decodes the data of each extent. The extents of a block share one decompression.
fn decode(lin: Lin, extents: Vec<FileExtent>, blocks: &BTreeMap<BlockId, Fetched>) -> Result<Vec<Piece>> {
    let ranges = ranges_to_fetch(&extents);
    let mut pieces = Vec::with_capacity(extents.len());
    let mut decoded = BTreeMap::new();
    for extent in extents {
        let extent = match extent {
            FileExtent::Tail(Tail { offset, bytes }) => {
                pieces.push(Piece { offset, bytes });
                continue;
            }
            FileExtent::Block(extent) => extent,
        };
        let part = ranges.get(&extent.block).copied().flatten();
        let plain = match decoded.entry(extent.block) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => unknown.insert(decode_block(lin, &extent, part, blocks.get(&extent.block))?),
        };
        pieces.push(Piece { offset: extent.offset, bytes: range(lin, &extent, part, plain)? });
    }
    Ok(pieces)
}

/// Verifies and decompresses an extent's block, or the given range of it.
fn decode_block(lin: Lin, extent: &Extent, part: Option<BlockRange>, fetched: Option<&Fetched>) -> Result<Bytes> {
    let missing = ClientError::WrongBlock { found: BlockId::default(), expected: extent.block };
    let Fetched { digest, stored } = fetched.ok_or(missing)?;
    let damaged = |source| ClientError::Damaged { lin, block: extent.block, pg: extent.pg, source };
    match part {
        // An excerpt cannot be hashed, so compare the digest that the node reports for the block.
        Some(_) if *digest != extent.digest => {
            Err(damaged(BlockError::WrongDigest { expected: extent.digest, found: *digest }))
        }
        Some(BlockRange { offset, length }) => block::decode_excerpt(stored, offset, length).map_err(damaged),
        None => block::decode_shared(stored, &extent.digest).map_err(damaged),
    }
}

fn range(lin: Lin, extent: &Extent, part: Option<BlockRange>, plain: &Bytes) -> Result<Bytes> {
    let begin = (extent.block_offset - part.map_or(0, |part| part.offset)) as usize;
    let end = begin.saturating_add(extent.length as usize);
    if begin >= end || end > plain.len() {
        return Err(ClientError::BadExtent { lin, offset: extent.offset });
    }
    Ok(plain.slice(begin..end))
}

#[cfg(test)]
mod tests {
    use types::{Digest, PgId, SessionId};

    use super::*;

    fn extent(block_offset: u32, length: u32, digest: Digest) -> Extent {
        let block = BlockId { session: SessionId(1), sequence: 1 };
        Extent { offset: 0, length, block, block_offset, block_length: 10, digest, pg: PgId(1) }
    }

    fn fetched(encoded: &block::Encoded) -> Fetched {
        Fetched { digest: encoded.digest, stored: encoded.stored.clone() }
    }

    #[test]
    fn extents_decode_to_their_block_range() {
        let encoded = block::encode(b"0123456789").unwrap();
        let extents = [extent(2, 3, encoded.digest), extent(9, 1, encoded.digest)];
        let blocks = BTreeMap::from([(extents[0].block, fetched(&encoded))]);
        let tail = FileExtent::Tail(Tail { offset: 3, bytes: Bytes::from_static(b"tail") });
        let [first, second] = extents.map(FileExtent::Block);
        let pieces = decode(Lin(1), vec![first, tail, second], &blocks).unwrap();
        assert_eq!(pieces.iter().map(|piece| &piece.bytes[..]).collect::<Vec<_>>(), [&b"234"[..], b"tail", b"9"]);
    }

    #[test]
    fn extent_outside_block_is_an_error() {
        let encoded = block::encode(b"0123456789").unwrap();
        for (begin, length) in [(8, 3), (0, 0), (u32::MAX, u32::MAX)] {
            let extents = [extent(begin, length, encoded.digest)];
            let blocks = BTreeMap::from([(extents[0].block, fetched(&encoded))]);
            assert!(matches!(
                decode(Lin(1), extents.map(FileExtent::Block).into(), &blocks),
                Err(ClientError::BadExtent { .. })
            ));
        }
    }

    #[test]
    fn block_with_wrong_digest_is_rejected() {
        let right = block::encode(b"right").unwrap();
        let wrong = block::encode(b"wrong").unwrap();
        let extents = [extent(0, 5, right.digest)];
        let blocks = BTreeMap::from([(extents[0].block, Fetched { digest: right.digest, stored: wrong.stored })]);
        assert!(matches!(
            decode(Lin(1), extents.map(FileExtent::Block).into(), &blocks),
            Err(ClientError::Damaged { .. })
        ));
    }

    #[test]
    fn range_is_fetched_when_at_most_half_of_block() {
        let of = |block_length, parts: &[(u32, u32)]| {
            let extent = |&(begin, length)| {
                FileExtent::Block(Extent { block_length, ..extent(begin, length, Digest::default()) })
            };
            let extents: Vec<_> = parts.iter().map(extent).collect();
            ranges_to_fetch(&extents).into_values().next().unwrap().map(|range| (range.offset, range.length))
        };
        assert_eq!(of(1 << 20, &[(70_000, 4096)]), Some((70_000, 4096)));
        assert_eq!(of(1 << 20, &[(9000, 1000), (100, 1)]), Some((100, 9900)));
        assert_eq!(of(1 << 20, &[(0, 1), (600_000, 1)]), None);
        assert_eq!(of(100_000, &[(0, 1)]), None, "one frame is more than half of the block");
    }

    #[test]
    fn excerpt_of_wrong_block_is_rejected() {
        let right = block::encode(b"right").unwrap();
        let wrong = block::encode(b"wrong").unwrap();
        let extent = extent(0, 5, right.digest);
        let part = Some(BlockRange { offset: 1, length: 2 });
        let open = |encoded| decode_block(Lin(1), &extent, part, Some(&fetched(encoded)));
        assert_eq!(open(&right).unwrap(), "ig");
        assert!(matches!(open(&wrong), Err(ClientError::Damaged { .. })));
    }
}
