//! Reading one file as a stream.
//!
//! A few batches of blocks are fetched ahead of the reader. Each block is checked against its digest before any byte
//! of it is given out (law 3); a damaged one is an error that names it, never silence. Of a block of which little is wanted
//! only the frames that hold that are fetched, and checked by their CRC-32s (rule P16).

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use block::BlockError;
use bytes::Bytes;
use runtime::blocking;
use types::{BlockId, BlockPart, BlockRange, Extent, FileKind, Lin, Revision, Run, SnapshotId, Tail};
use wire::{InvalidMessage, code};

use crate::background::Pending;
use crate::block_fetch::Fetched;
use crate::inode::StoredContent;
use crate::namespace::Parts;
use crate::{Client, ClientError, Inode};

/// Plain bytes of the blocks that one call fetches.
const FETCH_LENGTH: u64 = 8 << 20;
/// Blocks that one call fetches.
const FETCH_BLOCKS: usize = 64;
/// Runs that one call is about: a tail may have one byte.
const FETCH_RUNS: usize = 1024;
/// Calls in flight.
const FETCHES_IN_FLIGHT: usize = 3;

/// How often the extents are listed again from one place on because a block there has gone: somebody has written or merged
/// what lies there since they were listed.
const LISTED_AGAIN_MAX: u32 = 8;

const READ: &str = "read the file";

/// Bytes of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// Where in the file they are.
    pub offset: u64,
    /// The bytes; never empty.
    pub bytes: Bytes,
}

impl Piece {
    /// What it has between two offsets of the file.
    fn part(&self, start: u64, end: u64) -> Option<Self> {
        let length = self.bytes.len();
        let place = |at: u64| usize::try_from(at.saturating_sub(self.offset)).map_or(length, |place| place.min(length));
        let inside = place(start)..place(end);
        (!inside.is_empty()).then(|| Self { offset: start.max(self.offset), bytes: self.bytes.slice(inside) })
    }
}

/// Reads a file from its begin to its end.
pub struct FileReader {
    client: Client,
    lin: Lin,
    snapshot: Option<SnapshotId>,
    size: u64,
    /// The operation that began the content.
    since: Revision,
    ready: VecDeque<Piece>,
    fetches: VecDeque<Fetch>,
    runs: VecDeque<Run>,
    next_offset: Option<u64>,
    /// How often they may still be listed again from where the reader is.
    lists_again: u32,
    /// And how often from each place. What a snapshot sees never changes.
    lists_again_max: u32,
}

/// Pieces on their way.
struct Fetch {
    /// Where the first one begins.
    from: u64,
    pieces: Pending<Result<Vec<Piece>, ClientError>>,
}

impl Client {
    /// Begins to read a file, at a snapshot or at the head.
    ///
    /// # Errors
    /// `NotFound`, or `InvalidRequest` when it is no regular file.
    pub async fn read_file(&self, lin: Lin, snapshot: Option<SnapshotId>) -> Result<FileReader, ClientError> {
        let parts = Parts { xattrs: false, content: true };
        let inode = self.describe(lin, parts, snapshot).await?;
        self.read_inode(inode, snapshot)
    }

    /// Begins to read a file that was described with its content.
    ///
    /// # Errors
    /// `InvalidRequest` when it is no regular file.
    pub fn read_inode(&self, inode: Inode, snapshot: Option<SnapshotId>) -> Result<FileReader, ClientError> {
        let Inode { attributes, content, .. } = inode;
        if attributes.kind != FileKind::File {
            return Err(ClientError::NotAFile { lin: attributes.lin });
        }
        let missing = InvalidMessage::Missing { field: "content" };
        let content = content.ok_or(ClientError::BadAnswer { action: READ, source: missing })?;
        let mut reader = FileReader::until(self, attributes.lin, snapshot, attributes.size);
        match content {
            StoredContent::Inline(bytes) if bytes.is_empty() => {}
            StoredContent::Inline(bytes) => reader.ready.push_back(Piece { offset: 0, bytes }),
            StoredContent::Runs { runs, next_offset, since } => {
                reader.runs = runs.into();
                reader.next_offset = next_offset;
                reader.since = since;
            }
        }
        Ok(reader)
    }

    /// Begins to read a range of a file that has extents or tails.
    pub(crate) async fn read_range(
        &self,
        lin: Lin,
        snapshot: Option<SnapshotId>,
        range: Range<u64>,
    ) -> Result<FileReader, ClientError> {
        let page = self.read_runs(lin, range.start, snapshot).await?;
        if page.since == Revision::default() || page.size < range.end {
            return Err(ClientError::FileChanged { lin });
        }
        let nothing = FileReader::until(self, lin, snapshot, page.size);
        Ok(FileReader { since: page.since, runs: page.runs.into(), next_offset: page.next_offset, ..nothing }
            .within(range))
    }
}

impl FileReader {
    /// A reader up to an offset, which has to be told what there is.
    fn until(client: &Client, lin: Lin, snapshot: Option<SnapshotId>, end: u64) -> Self {
        let lists_again_max = if snapshot.is_none() { LISTED_AGAIN_MAX } else { 0 };
        let nothing = Self::of_runs(client, lin, Vec::new());
        Self { snapshot, size: end, lists_again: lists_again_max, lists_again_max, ..nothing }
    }

    /// Reads these runs of a file and no more.
    pub(crate) fn of_runs(client: &Client, lin: Lin, runs: Vec<Run>) -> Self {
        Self {
            client: client.clone(),
            lin,
            snapshot: None,
            size: runs.last().map_or(0, Run::end),
            since: Revision::default(),
            ready: VecDeque::new(),
            fetches: VecDeque::new(),
            runs: runs.into(),
            next_offset: None,
            lists_again: 0,
            lists_again_max: 0,
        }
    }

    /// Reads no more than a range of the file, as far as the file has it. It is said before anything is read.
    #[must_use]
    pub fn within(mut self, range: Range<u64>) -> Self {
        debug_assert!(self.fetches.is_empty(), "nothing was read yet");
        self.size = self.size.min(range.end);
        self.runs = self.runs.iter().filter_map(|run| run.part(range.start, self.size)).collect();
        self.next_offset = self.next_offset.map(|next| next.max(range.start)).filter(|next| *next < self.size);
        self.ready = self.ready.iter().filter_map(|piece| piece.part(range.start, self.size)).collect();
        self
    }

    /// The length of the file, trailing holes included, or the end of the range if that comes before.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// The next bytes, in the order of their offsets; what lies between two pieces is a hole. `None` at the end.
    ///
    /// # Errors
    /// When blocks cannot be had, or are damaged; when the file was emptied or cut since it was begun to be read.
    pub async fn next(&mut self) -> Result<Option<Piece>, ClientError> {
        loop {
            if let Some(piece) = self.ready.pop_front() {
                return Ok(Some(piece));
            }
            self.fetch_ahead().await?;
            let Some(Fetch { from, pieces }) = self.fetches.pop_front() else { return Ok(None) };
            match pieces.finish().await? {
                Err(error) if error.code() == code::NO_BLOCK && self.lists_again > 0 => self.list_again(from),
                pieces => {
                    self.ready.extend(pieces?);
                    self.lists_again = self.lists_again_max;
                }
            }
        }
    }

    fn list_again(&mut self, from: u64) {
        self.lists_again -= 1;
        self.fetches.clear();
        self.runs.clear();
        self.next_offset = Some(from);
    }

    async fn fetch_ahead(&mut self) -> Result<(), ClientError> {
        while self.fetches.len() < FETCHES_IN_FLIGHT {
            if self.runs.is_empty() {
                let Some(offset) = self.next_offset.take() else { break };
                // Boxed, because few files have so many extents and every reader would be as large as this call.
                let page = Box::pin(self.client.read_runs(self.lin, offset, self.snapshot)).await?;
                // What is not there any more would be taken for a hole.
                if page.since != self.since || page.size < self.size {
                    return Err(ClientError::FileChanged { lin: self.lin });
                }
                self.runs = page.runs.iter().filter_map(|run| run.part(offset, self.size)).collect();
                self.next_offset = page.next_offset.filter(|next| *next < self.size);
                continue;
            }
            let batch = self.next_batch();
            let Some(from) = batch.first().map(Run::offset) else { break };
            let (client, lin) = (self.client.clone(), self.lin);
            let fetch = async move { client.fetch(lin, batch).await };
            let pieces = Pending::start(&self.client.shared.tasks, "fetch blocks", fetch);
            self.fetches.push_back(Fetch { from, pieces });
        }
        Ok(())
    }

    /// Runs whose blocks are fetched together, because they are of one placement group. Tails, whose bytes are here, go
    /// with whatever they lie between.
    fn next_batch(&mut self) -> Vec<Run> {
        let mut batch = Vec::new();
        let mut group = None;
        let mut blocks = BTreeMap::<BlockId, u64>::new();
        while let Some(run) = self.runs.front() {
            let length: u64 = blocks.values().sum();
            if batch.len() >= FETCH_RUNS || blocks.len() >= FETCH_BLOCKS || length >= FETCH_LENGTH {
                break;
            }
            if let Run::Block(extent) = run {
                if *group.get_or_insert(extent.pg) != extent.pg {
                    break;
                }
                blocks.insert(extent.block, extent.block_length.into());
            }
            batch.extend(self.runs.pop_front());
        }
        batch
    }
}

impl Client {
    /// The bytes of runs whose blocks are all of one placement group.
    pub(crate) async fn fetch(&self, lin: Lin, runs: Vec<Run>) -> Result<Vec<Piece>, ClientError> {
        let parts: Vec<_> = wanted(&runs).into_iter().map(|(id, range)| BlockPart { id, range }).collect();
        let group = extents(&runs).next().map(|extent| extent.pg);
        let blocks = match group {
            Some(group) => self.fetch_blocks(&parts, group).await?,
            None => BTreeMap::new(),
        };
        blocking(move || decode(lin, runs, &blocks)).await
    }
}

fn extents(runs: &[Run]) -> impl Iterator<Item = &Extent> {
    runs.iter().filter_map(|run| if let Run::Block(extent) = run { Some(extent) } else { None })
}

/// The blocks of some runs, each with the range that spans them if that spares at least half of it. Else the whole block is
/// worth it, for its digest.
fn wanted(runs: &[Run]) -> BTreeMap<BlockId, Option<BlockRange>> {
    let mut spans = BTreeMap::new();
    for extent in extents(runs) {
        let (start, end) = (extent.block_offset, extent.block_offset.saturating_add(extent.length));
        let (span, _) = spans.entry(extent.block).or_insert((start..end, extent.block_length));
        *span = span.start.min(start)..span.end.max(end);
    }
    let range = |span: Range<u32>, whole: u32| {
        let is_little = !span.is_empty() && span.len().max(block::FRAME_LENGTH) <= whole as usize / 2;
        is_little.then(|| BlockRange { offset: span.start, length: span.end - span.start })
    };
    spans.into_iter().map(|(id, (span, whole))| (id, range(span, whole))).collect()
}

/// Makes the plain bytes of each run from what is [`wanted`] of its block. Neighbouring extents of one block open it once.
fn decode(lin: Lin, runs: Vec<Run>, blocks: &BTreeMap<BlockId, Fetched>) -> Result<Vec<Piece>, ClientError> {
    let wanted = wanted(&runs);
    let mut pieces = Vec::with_capacity(runs.len());
    let mut open: Option<(BlockId, Bytes)> = None;
    for run in runs {
        let extent = match run {
            Run::Tail(Tail { offset, bytes }) => {
                pieces.push(Piece { offset, bytes });
                continue;
            }
            Run::Block(extent) => extent,
        };
        let part = wanted.get(&extent.block).copied().flatten();
        let plain = match &open {
            Some((block, plain)) if *block == extent.block => plain.clone(),
            _ => opened(lin, &extent, part, blocks)?,
        };
        pieces.push(Piece { offset: extent.offset, bytes: range(lin, &extent, part, &plain)? });
        open = Some((extent.block, plain));
    }
    Ok(pieces)
}

/// The plain bytes of the block that an extent lies in, or of a part of it.
fn opened(
    lin: Lin,
    extent: &Extent,
    part: Option<BlockRange>,
    blocks: &BTreeMap<BlockId, Fetched>,
) -> Result<Bytes, ClientError> {
    let missing = ClientError::WrongBlock { found: BlockId::default(), expected: extent.block };
    let Fetched { digest, stored } = blocks.get(&extent.block).ok_or(missing)?;
    let damaged = |source| ClientError::Damaged { lin, block: extent.block, pg: extent.pg, source };
    match part {
        // An excerpt has no digest of its own: that it is of this block at all is the holder's word.
        Some(_) if *digest != extent.digest => {
            Err(damaged(BlockError::WrongDigest { expected: extent.digest, found: *digest }))
        }
        Some(BlockRange { offset, length }) => block::decode_excerpt(stored, offset, length).map_err(damaged),
        None => block::decode(stored, &extent.digest).map_err(damaged),
    }
}

fn range(lin: Lin, extent: &Extent, part: Option<BlockRange>, plain: &Bytes) -> Result<Bytes, ClientError> {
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
    fn extents_give_their_part_of_the_block() {
        let encoded = block::encode(b"0123456789").unwrap();
        let extents = [extent(2, 3, encoded.digest), extent(9, 1, encoded.digest)];
        let blocks = BTreeMap::from([(extents[0].block, fetched(&encoded))]);
        let tail = Run::Tail(Tail { offset: 3, bytes: Bytes::from_static(b"tail") });
        let [first, second] = extents.map(Run::Block);
        let pieces = decode(Lin(1), vec![first, tail, second], &blocks).unwrap();
        assert_eq!(pieces.iter().map(|piece| &piece.bytes[..]).collect::<Vec<_>>(), [&b"234"[..], b"tail", b"9"]);
    }

    #[test]
    fn an_extent_that_leaves_its_block_is_an_error() {
        let encoded = block::encode(b"0123456789").unwrap();
        for (begin, length) in [(8, 3), (0, 0), (u32::MAX, u32::MAX)] {
            let extents = [extent(begin, length, encoded.digest)];
            let blocks = BTreeMap::from([(extents[0].block, fetched(&encoded))]);
            assert!(matches!(
                decode(Lin(1), extents.map(Run::Block).into(), &blocks),
                Err(ClientError::BadExtent { .. })
            ));
        }
    }

    #[test]
    fn a_block_with_other_bytes_is_never_given_out() {
        let (right, wrong) = (block::encode(b"right").unwrap(), block::encode(b"wrong").unwrap());
        let extents = [extent(0, 5, right.digest)];
        let blocks = BTreeMap::from([(extents[0].block, Fetched { digest: right.digest, stored: wrong.stored })]);
        assert!(matches!(decode(Lin(1), extents.map(Run::Block).into(), &blocks), Err(ClientError::Damaged { .. })));
    }

    #[test]
    fn a_range_of_a_block_is_wanted_where_that_spares_half_of_it() {
        let of = |block_length, parts: &[(u32, u32)]| {
            let run =
                |&(begin, length)| Run::Block(Extent { block_length, ..extent(begin, length, Digest::default()) });
            let runs: Vec<_> = parts.iter().map(run).collect();
            wanted(&runs).into_values().next().unwrap().map(|range| (range.offset, range.length))
        };
        assert_eq!(of(1 << 20, &[(70_000, 4096)]), Some((70_000, 4096)));
        assert_eq!(of(1 << 20, &[(9000, 1000), (100, 1)]), Some((100, 9900)));
        assert_eq!(of(1 << 20, &[(0, 1), (600_000, 1)]), None);
        assert_eq!(of(100_000, &[(0, 1)]), None, "a frame is most of it");
    }

    #[test]
    fn an_excerpt_of_another_block_is_never_given_out() {
        let (right, wrong) = (block::encode(b"right").unwrap(), block::encode(b"wrong").unwrap());
        let (extent, part) = (extent(0, 5, right.digest), Some(BlockRange { offset: 1, length: 2 }));
        let open = |encoded| opened(Lin(1), &extent, part, &BTreeMap::from([(extent.block, fetched(encoded))]));
        assert_eq!(open(&right).unwrap(), "ig");
        assert!(matches!(open(&wrong), Err(ClientError::Damaged { .. })));
    }
}
