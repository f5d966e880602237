//! Reads the data of extents, in the form in which the cluster stores it.

use block::Encoded;
use bytes::Bytes;
use repo::{Block, BlockReader, BlockRow, ExtentRecord, ReadOptions, ReadOutcome, RepoError};

use crate::job::{PathFailure, Report};

/// The limits of one work unit. Its requests are short, so that even a single unit makes several at once.
pub fn read_options() -> ReadOptions {
    ReadOptions { range_length: 4 << 20, ..ReadOptions::default() }
}

/// An extent to download.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub extent: ExtentRecord,
    /// Whether it will be stored in its inode.
    pub is_inline: bool,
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

/// Keeps a whole block in the encoding that it has. A part of one becomes a block of its own, so that the rest takes no
/// space. The bytes are copied, because a slice would keep its entire bundle in memory.
pub fn payload(wanted: &Wanted, block: &Block) -> Option<Payload> {
    let ExtentRecord { length, block_offset, .. } = wanted.extent;
    let start = block_offset as usize;
    let plain = block.plain.get(start..start.saturating_add(length as usize)).filter(|plain| !plain.is_empty())?;
    if wanted.is_inline {
        return Some(Payload::Inline(Bytes::copy_from_slice(plain)));
    }
    Some(Payload::Block(match block.stored.as_ref().filter(|_| plain.len() == block.plain.len()) {
        Some(stored) => {
            Encoded { stored: Bytes::copy_from_slice(stored), digest: block::digest(plain), plain_length: length }
        }
        None => block::encode(plain).ok()?,
    }))
}
