//! The summary of a sealed block, which lets a query skip the block without reading it.
//!
//! It lists the block's actors. Its Bloom filter has each path prefix with every combination of its actor and its action. A query
//! therefore also skips the blocks in which all of its conditions occur, but never together. The hashes are part of the format.

use bytes::Bytes;
use types::{FileAction, FileEvent, FileEventFilter, Revision, path_components};

use crate::schema::rows::{EventBlockRow, SummaryRow, encode};

/// Bits per distinct key. With [`PROBES`], under 1 % of the absent keys appear to be present.
const BITS_PER_KEY: usize = 12;
const PROBES: u64 = 5;
const FILTER_BYTES_MAX: usize = 8192;
/// The components of a path that are indexed.
const DEPTH_MAX: usize = 16;
/// The hash of no bytes, which stands for the root.
const EMPTY: u64 = 0xcbf2_9ce4_8422_2325;

/// Summarizes the events that `block` holds.
pub fn summarize(events: &[FileEvent], block: &EventBlockRow) -> SummaryRow {
    let first = events.first().map(|event| event.revision).unwrap_or_default();
    SummaryRow {
        first,
        latest: events.iter().map(|event| event.at).max().unwrap_or_default(),
        block_bytes: encode(block).len() as u64,
        actors: block.actors.clone(),
        filter: bloom_filter(&keys_of(events, block, first)),
        has_more_links: events.iter().any(|event| event.links.has_more),
    }
}

/// Returns the bytes that a block and its summary count toward the size limit.
pub fn sealed_bytes(summary: &SummaryRow) -> u64 {
    summary.block_bytes + encode(summary).len() as u64
}

/// Returns `false` only if no event of the block matches.
pub fn may_match(summary: &SummaryRow, filter: &FileEventFilter) -> bool {
    let path = filter.path.as_deref().filter(|_| !summary.has_more_links);
    let path = prefixes(path.unwrap_or_default()).last().unwrap_or(EMPTY);
    let has_action = |actor, action| contains(&summary.filter, mix(scope(summary.first, actor, action) ^ path));
    // A deletion that moves the file to a recycle bin is stored as a rename.
    let has = |actor: Option<usize>| {
        has_action(actor, filter.action)
            || (filter.action == Some(FileAction::Delete) && has_action(actor, Some(FileAction::Rename)))
    };
    filter.since.is_none_or(|since| summary.latest >= since)
        && has(None)
        && summary.actors.iter().enumerate().any(|(index, actor)| filter.actor.matches(actor) && has(Some(index)))
}

/// Returns the distinct keys of a block's filter.
fn keys_of(events: &[FileEvent], block: &EventBlockRow, first: Revision) -> Vec<u64> {
    let mut keys = Vec::new();
    let mut paths: Vec<u64> = Vec::new();
    let mut previous_paths: Vec<u64> = Vec::new();
    let mut previous_scopes = None;
    for (event, packed) in events.iter().zip(&block.events) {
        let (actor, action) = (Some(packed.actor), Some(event.action));
        let scopes = [(None, None), (None, action), (actor, None), (actor, action)]
            .map(|(actor, action)| scope(first, actor, action));
        let is_same = previous_scopes.replace(scopes) == Some(scopes);
        paths.clear();
        paths.push(EMPTY);
        for place in event.all_places() {
            paths.extend(prefixes(&place.path));
        }
        // Most events differ from the previous one only in their last name.
        for &path in paths.iter().filter(|path| !is_same || !previous_paths.contains(*path)) {
            keys.extend(scopes.map(|scope| mix(scope ^ path)));
        }
        std::mem::swap(&mut paths, &mut previous_paths);
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

/// Hashes the index of an actor and an action, where `None` stands for any. The block's first revision salts the hash, so that a
/// false positive does not recur in every similar block.
fn scope(first: Revision, actor: Option<usize>, action: Option<FileAction>) -> u64 {
    let actor = actor.map_or(0, |index| index as u64 + 1);
    let action = action.map_or(0, |action| action as u64 + 1);
    mix(mix(first.0) ^ (actor << 8) ^ action)
}

/// Returns the hashes of a path's prefixes, shortest first, without the root.
fn prefixes(path: &[u8]) -> impl Iterator<Item = u64> {
    path_components(path).take(DEPTH_MAX).scan(EMPTY, |hash, component| {
        *hash = fnv(fnv(*hash, b"/"), component);
        Some(*hash)
    })
}

/// Returns the FNV-1a hash of some bytes.
pub fn hash(bytes: &[u8]) -> u64 {
    fnv(EMPTY, bytes)
}

/// Continues an FNV-1a hash.
fn fnv(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// The finalizer of SplitMix64.
const fn mix(key: u64) -> u64 {
    let key = (key ^ (key >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let key = (key ^ (key >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    key ^ (key >> 31)
}

fn bloom_filter(keys: &[u64]) -> Bytes {
    let length = (keys.len() * BITS_PER_KEY).div_ceil(8).min(FILTER_BYTES_MAX);
    let mut filter = vec![0_u8; length];
    for bit in keys.iter().flat_map(|key| bits(*key, length)) {
        if let Some(byte) = filter.get_mut(bit / 8) {
            *byte |= 1 << (bit % 8);
        }
    }
    filter.into()
}

fn contains(filter: &[u8], key: u64) -> bool {
    bits(key, filter.len()).all(|bit| filter.get(bit / 8).is_some_and(|byte| *byte & (1 << (bit % 8)) != 0))
}

/// Returns a key's bits in a filter of `length` bytes, by double hashing.
fn bits(key: u64, length: usize) -> impl Iterator<Item = usize> {
    let count = (length as u64 * 8).max(1);
    (0..PROBES).map(move |probe| (key.wrapping_add(probe * ((key >> 32) | 1)) % count) as usize)
}
