//! The summary of a sealed block, which lets a query skip the block without reading it.
//!
//! Its Bloom filter pairs each user with the prefixes of that user's paths, and with that user's actions. A query for a user
//! and a path therefore also skips the blocks in which both occur, but never together. The hashes are part of the format.

use std::iter::once;

use bytes::Bytes;
use types::{FileAction, FileEvent, FileEventFilter, path_components};

use crate::schema::rows::{EventBlockRow, SummaryRow, encode};

/// Bits per distinct key. With [`PROBES`], under 1 % of the absent keys appear to be present.
const BITS_PER_KEY: usize = 12;
const PROBES: u64 = 5;
const FILTER_BYTES_MAX: usize = 4096;
/// The components of a path that are indexed.
const DEPTH_MAX: usize = 16;
/// The hash of no bytes, which stands for any user and for the root.
const EMPTY: u64 = 0xcbf2_9ce4_8422_2325;

/// Summarizes the events that `block` holds.
pub fn summarize(events: &[FileEvent], block: &EventBlockRow) -> SummaryRow {
    let mut addresses: Vec<_> = block.actors.iter().filter_map(|actor| actor.origin.address).collect();
    addresses.sort_unstable();
    addresses.dedup();
    SummaryRow {
        first: events.first().map(|event| event.revision).unwrap_or_default(),
        latest: events.iter().map(|event| event.at).max().unwrap_or_default(),
        block_bytes: encode(block).len() as u64,
        addresses,
        filter: bloom_filter(&keys_of(events)),
    }
}

/// Returns the bytes that a block and its summary count toward the size limit.
pub fn sealed_bytes(summary: &SummaryRow) -> u64 {
    summary.block_bytes + encode(summary).len() as u64
}

/// Returns `false` only if no event of the block matches.
pub fn may_match(summary: &SummaryRow, filter: &FileEventFilter) -> bool {
    let path = prefixes(filter.path.as_deref().unwrap_or_default()).last().unwrap_or(EMPTY);
    let has = |user: u64, topic: u64| contains(&summary.filter, pair(user, topic));
    let has_user = |user: u64| has(user, path) && filter.action.is_none_or(|action| has(user, action_hash(action)));
    let mut users = user_hashes(filter.actor.uid, filter.actor.client.as_deref()).peekable();
    let is_user = if users.peek().is_some() { users.any(has_user) } else { has_user(EMPTY) };
    is_user
        && filter.since.is_none_or(|since| summary.latest >= since)
        && filter.actor.network.is_none_or(|network| summary.addresses.iter().any(|address| network.contains(*address)))
}

/// Returns the distinct keys of a block's filter.
fn keys_of(events: &[FileEvent]) -> Vec<u64> {
    let mut keys = Vec::new();
    let mut topics = Vec::new();
    for event in events {
        topics.clear();
        topics.extend([EMPTY, action_hash(event.action)]);
        for place in once(&event.place).chain(&event.to) {
            topics.extend(prefixes(&place.path));
        }
        for user in once(EMPTY).chain(user_hashes(event.actor.origin.uid, event.actor.client())) {
            keys.extend(topics.iter().map(|topic| pair(user, *topic)));
        }
    }
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn user_hashes(uid: Option<u32>, client: Option<&str>) -> impl Iterator<Item = u64> {
    let uid = uid.map(|uid| fnv(fnv(EMPTY, b"u"), &uid.to_be_bytes()));
    let client = client.map(|client| fnv(fnv(EMPTY, b"c"), client.as_bytes()));
    uid.into_iter().chain(client)
}

fn action_hash(action: FileAction) -> u64 {
    fnv(EMPTY, action.name().as_bytes())
}

/// Returns the hashes of a path's prefixes, shortest first, without the root.
fn prefixes(path: &[u8]) -> impl Iterator<Item = u64> {
    path_components(path).take(DEPTH_MAX).scan(EMPTY, |hash, component| {
        *hash = fnv(fnv(*hash, b"/"), component);
        Some(*hash)
    })
}

/// Continues an FNV-1a hash.
fn fnv(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3))
}

/// Combines two hashes, and mixes their bits with the finalizer of SplitMix64.
const fn pair(user: u64, topic: u64) -> u64 {
    let key = user.rotate_left(32) ^ topic;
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
