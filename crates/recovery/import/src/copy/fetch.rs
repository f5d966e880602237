//! Reads the data of extents, in the form in which the cluster stores it.

use std::ops::Range;
use std::sync::Arc;

use block::Encoded;
use bytes::Bytes;
use repo::{Block, BlockReader, BlockRow, ExtentRecord, ReadOptions, ReadOutcome, RepoError};

use crate::job::{PathFailure, Report};

/// The limits of one work unit. Its requests are short, so that even a single unit makes several at once.
pub fn read_options() -> ReadOptions {
    ReadOptions { range_length: 4 << 20, ..ReadOptions::default() }
}

/// An extent to download.
#[derive(Clone)]
pub struct Wanted {
    pub extent: ExtentRecord,
    /// Whether it will be stored in its inode.
    pub is_inline: bool,
    /// The sorted, disjoint ranges of its block that are kept; `None` keeps all.
    kept: Option<Arc<[Range<u32>]>>,
}

impl Wanted {
    pub const fn whole(extent: ExtentRecord) -> Self {
        Self { extent, is_inline: false, kept: None }
    }

    /// Keeps only the `used` ranges of the block. What lies between them becomes zeros, and the rest is cut off.
    pub fn trimmed(extent: ExtentRecord, mut used: Vec<Range<u32>>) -> Self {
        used.sort_unstable_by_key(|range| range.start);
        used.dedup_by(|next, previous| {
            let touches = previous.end >= next.start;
            if touches {
                previous.end = previous.end.max(next.end);
            }
            touches
        });
        let is_all = used.first() == Some(&(0..extent.location.plain_length));
        Self { kept: (!is_all).then(|| used.into()), ..Self::whole(extent) }
    }

    /// Returns whether the block stays as the repository has it.
    pub const fn is_whole(&self) -> bool {
        self.kept.is_none()
    }

    /// Returns the bytes that are cut off the start of the block.
    pub fn start(&self) -> u32 {
        self.kept.as_ref().and_then(|kept| kept.first()).map_or(0, |first| first.start)
    }

    /// Returns the extent's range in the block that the cluster stores.
    pub fn used(&self) -> Range<u32> {
        let start = self.extent.block_offset.saturating_sub(self.start());
        start..start.saturating_add(self.extent.length)
    }
}

/// An extent's data, as the cluster will store it.
pub enum Payload {
    Inline(Bytes),
    Block(Encoded),
}

/// The data of each extent in order, or why it cannot be read.
pub type Payloads = Vec<Result<Payload, PathFailure>>;

/// Downloads extents. Also returns a report of the requests.
pub async fn fetch(reader: &BlockReader, wanted: Vec<Wanted>) -> Result<(Payloads, Report), RepoError> {
    let blocks = wanted.iter().map(|wanted| BlockRow::from(&wanted.extent)).collect();
    let convert = move |index: usize, block: &Block| payload(wanted.get(index)?, block);
    let (payloads, outcome) = Box::pin(reader.collect(blocks, convert)).await?;
    let outside = || PathFailure::Damaged("an extent lies outside its block: the tables are damaged".to_owned());
    let mut fetched: Vec<_> = payloads.into_iter().map(|payload| payload.flatten().ok_or_else(outside)).collect();
    let archived = outcome.lost.iter().filter_map(|(error, _)| error.archived_object());
    let archived_objects = archived.map(str::to_owned).collect();
    for (error, indices) in outcome.lost {
        for index in indices {
            fetched.get_mut(index).into_iter().for_each(|lost| *lost = Err(PathFailure::from(&error)));
        }
    }
    let ReadOutcome { requests, bytes_fetched, recovered: extents_recovered, .. } = outcome;
    Ok((fetched, Report { requests, bytes_fetched, extents_recovered, archived_objects, ..Report::default() }))
}

/// Keeps a whole block in the encoding that it has. The bytes are copied, because a slice would keep its entire bundle in memory.
/// Returns `None` if an extent lies outside the block.
pub fn payload(wanted: &Wanted, block: &Block) -> Option<Payload> {
    let ExtentRecord { length, block_offset, .. } = wanted.extent;
    let start = block_offset as usize;
    let own = block.plain.get(start..start.saturating_add(length as usize)).filter(|own| !own.is_empty())?;
    if wanted.is_inline {
        return Some(Payload::Inline(Bytes::copy_from_slice(own)));
    }
    Some(Payload::Block(match (&wanted.kept, &block.stored) {
        (Some(kept), _) => block::encode(&trim(&block.plain, kept)?).ok()?,
        (None, Some(stored)) => Encoded {
            stored: Bytes::copy_from_slice(stored),
            digest: block::digest(&block.plain),
            plain_length: u32::try_from(block.plain.len()).ok()?,
        },
        (None, None) => block::encode(&block.plain).ok()?,
    }))
}

fn trim(plain: &[u8], kept: &[Range<u32>]) -> Option<Vec<u8>> {
    let first = kept.first()?.start;
    let mut trimmed = Vec::new();
    for range in kept {
        let bytes = plain.get(range.start as usize..range.end as usize)?;
        trimmed.resize((range.start - first) as usize, 0);
        trimmed.extend_from_slice(bytes);
    }
    Some(trimmed)
}
