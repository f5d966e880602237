//! Downloads, decrypts and verifies the data of extents.

use std::ops::Range;

use block::Encoded;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use repo::{Backup, ExtentRecord, Location, MemberCodec, OpenedSlot, RepoError};

use crate::job::PathFailure;

/// Slots are read with one request if the gap between them is at most this many bytes.
const GAP_MAX: u64 = 256 << 10;
/// A request is not extended beyond this many bytes.
const READ_LENGTH_MAX: u64 = 4 << 20;
const READS_IN_FLIGHT: usize = 4;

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

/// An extent's data, or why it cannot be read.
pub type Fetched = Result<Payload, PathFailure>;

/// A range of one object, and the extents in it with their indices.
struct Read {
    range: Range<u64>,
    members: Vec<(usize, Wanted)>,
}

/// Returns the data of each extent, in order. Damage affects only the extents concerned.
pub async fn fetch(backup: &Backup, wanted: Vec<Wanted>) -> Result<Vec<Fetched>, RepoError> {
    let reads: Vec<_> = merge(wanted.into_iter().enumerate().collect(), READ_LENGTH_MAX);
    let reads: Vec<_> = reads.into_iter().map(|read| run(backup.clone(), read)).collect();
    let mut fetched: Vec<_> = stream::iter(reads).buffer_unordered(READS_IN_FLIGHT).try_concat().await?;
    fetched.sort_by_key(|(index, _)| *index);
    Ok(fetched.into_iter().map(|(_, fetched)| fetched).collect())
}

/// Sorts extents by their position and groups them into reads of about `length_max` bytes, or of one slot.
fn merge(mut wanted: Vec<(usize, Wanted)>, length_max: u64) -> Vec<Read> {
    wanted.sort_by_key(|(_, wanted)| (wanted.extent.location.object, wanted.extent.location.slot_offset));
    let mut reads = Vec::<Read>::new();
    let mut object = None;
    for member in wanted {
        let location = member.1.extent.location;
        let slot = slot_range(&location);
        let is_same_object = object.replace(location.object) == Some(location.object);
        let is_near = |read: &Read| slot.start.saturating_sub(read.range.end) <= GAP_MAX;
        let fits = |read: &Read| slot.end <= read.range.end || slot.end - read.range.start <= length_max;
        match reads.last_mut() {
            Some(read) if is_same_object && is_near(read) && fits(read) => {
                read.range.end = read.range.end.max(slot.end);
                read.members.push(member);
            }
            _ => reads.push(Read { range: slot, members: vec![member] }),
        }
    }
    reads
}

fn slot_range(location: &Location) -> Range<u64> {
    location.slot_offset..location.slot_offset.saturating_add(location.slot_length.into())
}

/// Performs a read. If the object is truncated, salvages its slots one by one.
async fn run(backup: Backup, read: Read) -> Result<Vec<(usize, Fetched)>, RepoError> {
    let members = read.members.clone();
    match download(&backup, read).await {
        Err(error) if error.archived_object().is_some() => {
            return Ok(members.into_iter().map(|(index, _)| (index, Err(PathFailure::Archived))).collect());
        }
        Err(error) if error.is_damage() => {}
        result => return result,
    }
    let mut fetched = Vec::new();
    for slot in merge(members, 0) {
        let indices: Vec<_> = slot.members.iter().map(|(index, _)| *index).collect();
        match download(&backup, slot).await {
            Err(error) if error.is_damage() => {
                fetched.extend(indices.into_iter().map(|index| (index, Err(PathFailure::Damaged(error.to_string())))));
            }
            result => fetched.extend(result?),
        }
    }
    Ok(fetched)
}

async fn download(backup: &Backup, read: Read) -> Result<Vec<(usize, Fetched)>, RepoError> {
    let Some(first) = read.members.first().map(|(_, wanted)| wanted.extent.location) else { return Ok(Vec::new()) };
    if !first.is_within_limits() {
        return Err(damaged(&first, "a row references a block larger than the format allows"));
    }
    let bytes = backup.fetch(first.object, read.range.clone()).await?;
    let backup = backup.clone();
    // CPU-bound: the futures only look up the object's key, which the download has cached.
    runtime::blocking(move || futures::executor::block_on(decode(&backup, &read, &bytes))).await
}

async fn decode(backup: &Backup, read: &Read, bytes: &[u8]) -> Result<Vec<(usize, Fetched)>, RepoError> {
    let slot_of = |(_, wanted): &(usize, Wanted)| slot_range(&wanted.extent.location);
    let mut fetched = Vec::with_capacity(read.members.len());
    for members in read.members.chunk_by(|a, b| slot_of(a) == slot_of(b)) {
        let Some(location) = members.first().map(|(_, wanted)| wanted.extent.location) else { continue };
        let start = usize::try_from(location.slot_offset - read.range.start).unwrap_or(usize::MAX);
        let sealed = bytes.get(start..start.saturating_add(location.slot_length as usize)).unwrap_or_default();
        let slot = backup.open_slot(&location, sealed).await?;
        let mut decoded = None;
        for (index, wanted) in members {
            match payload(backup, &slot, wanted, &mut decoded).await {
                Err(error) if error.is_damage() => fetched.push((*index, Err(PathFailure::Damaged(error.to_string())))),
                result => fetched.push((*index, Ok(result?))),
            }
        }
    }
    Ok(fetched)
}

/// Keeps a whole block in the encoding that it has. A part of one becomes a block of its own, so that the rest takes no
/// space. The bytes are copied, because a slice would keep its entire bundle in memory.
///
/// `decoded` is the slot's most recently decoded block, which many extents may share.
async fn payload(
    backup: &Backup,
    slot: &OpenedSlot,
    wanted: &Wanted,
    decoded: &mut Option<(repo::KeyedDigest, Bytes)>,
) -> Result<Payload, RepoError> {
    let ExtentRecord { length, digest, block_offset, location } = wanted.extent;
    let block = match decoded.take_if(|(known, _)| *known == digest) {
        Some((_, block)) => block,
        None => backup.member(slot, &location, &digest).await?,
    };
    *decoded = Some((digest, block.clone()));
    let start = block_offset as usize;
    let plain = block.get(start..start.saturating_add(length as usize)).filter(|plain| !plain.is_empty());
    let plain = plain.ok_or_else(|| damaged(&location, "an extent lies outside its block"))?;
    if wanted.is_inline {
        return Ok(Payload::Inline(Bytes::copy_from_slice(plain)));
    }
    let is_whole = location.codec == MemberCodec::Frames && plain.len() == block.len();
    Ok(Payload::Block(match slot.stored(&location).filter(|_| is_whole) {
        Some(stored) => {
            Encoded { stored: Bytes::copy_from_slice(&stored), digest: block::digest(plain), plain_length: length }
        }
        None => block::encode(plain).map_err(|_| damaged(&location, "a block is larger than the format allows"))?,
    }))
}

fn damaged(location: &Location, reason: &'static str) -> RepoError {
    RepoError::Damaged { name: format!("object {}", location.object), reason }
}
