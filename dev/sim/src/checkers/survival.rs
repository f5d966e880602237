//! The data survives the loss of as many nodes as the status says, whether or not the cluster is healthy.
//!
//! The checker parses the volumes' segments by `blockstore/FORMAT.md`, and trusts no index. It counts each intact replica and
//! shard without a tombstone, even one that awaits garbage collection or whose node is down.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use block::erasure::Shard;
use bytes::Bytes;
use types::Digest;

use crate::{Failure, Run};

/// How long the status may take to show that a disk has forgotten blocks.
pub(crate) const DETECTION_TIME: Duration = Duration::from_secs(10);

const RECORD_MAGIC: &[u8] = b"HFRE\x01";
const RECORD_HEADER_BYTES: usize = 88;
const RECORD_ALIGNMENT: usize = 8;

/// What a node has of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Replica,
    Shard { data: u8, parity: u8, index: u8 },
}

/// A block or a tombstone in a segment.
struct Record {
    id: Bytes,
    digest: Digest,
    /// Empty for a tombstone.
    payload: Bytes,
}

/// For each node, its parts of each block.
pub(super) struct Inventory(Vec<BTreeMap<Digest, BTreeSet<Part>>>);

impl Inventory {
    pub(super) fn take(run: &Run) -> Self {
        Self((0..run.nodes.count()).map(|node| parts_in(&run.segments(node))).collect())
    }

    /// Checks that the file at `path`, which is one block with `content`, survives the loss of any `losses` nodes.
    pub(super) fn check(&self, path: &str, content: &[u8], losses: u64) -> Result<(), Failure> {
        let digest = block::digest(content);
        let nodes: Vec<_> = self.0.iter().map(|parts| parts.get(&digest).cloned().unwrap_or_default()).collect();
        if survives(&nodes, losses) {
            return Ok(());
        }
        let message = format!("the status allows the loss of {losses} nodes, but of {path} they have only {nodes:?}");
        Err(Failure::new("survival", message))
    }
}

fn survives(nodes: &[BTreeSet<Part>], losses: u64) -> bool {
    (0..1_u32 << nodes.len()).filter(|lost| u64::from(lost.count_ones()) <= losses).all(|lost| {
        let remaining = nodes.iter().enumerate().filter(|(node, _)| lost & (1 << node) == 0);
        is_readable(&remaining.flat_map(|(_, parts)| parts).copied().collect())
    })
}

fn is_readable(parts: &BTreeSet<Part>) -> bool {
    parts.iter().any(|part| match *part {
        Part::Replica => true,
        Part::Shard { data, parity, .. } => {
            let present = (0..data + parity).filter(|&index| parts.contains(&Part::Shard { data, parity, index }));
            present.count() >= usize::from(data)
        }
    })
}

/// `segments` must be in order, because the last record of an ID on a volume wins.
fn parts_in(segments: &[PathBuf]) -> BTreeMap<Digest, BTreeSet<Part>> {
    let mut latest = BTreeMap::new();
    for path in segments {
        let segment = Bytes::from(std::fs::read(path).unwrap_or_default());
        let mut offset = 0;
        while offset < segment.len() {
            let Some(record) = Record::parse(&segment, offset) else {
                offset += RECORD_ALIGNMENT;
                continue;
            };
            offset += RECORD_HEADER_BYTES + record.payload.len().next_multiple_of(RECORD_ALIGNMENT);
            latest.insert((path.parent(), record.id.to_vec()), record);
        }
    }
    let mut parts = BTreeMap::<Digest, BTreeSet<Part>>::new();
    for (digest, part) in latest.values().filter_map(Record::part) {
        parts.entry(digest).or_default().insert(part);
    }
    parts
}

impl Record {
    fn parse(segment: &Bytes, offset: usize) -> Option<Self> {
        let start = offset + RECORD_HEADER_BYTES;
        let header = segment.get(offset..start).filter(|header| header.starts_with(RECORD_MAGIC))?;
        let length = u32::from_le_bytes(header.get(32..36)?.try_into().ok()?) as usize;
        Some(Self {
            id: segment.slice_ref(header.get(8..24)?),
            digest: Digest(header.get(48..80)?.try_into().ok()?),
            payload: segment.slice_ref(segment.get(start..start + length)?),
        })
    }

    /// Returns the digest of the whole block and the part of it, unless the record is a tombstone or damaged.
    fn part(&self) -> Option<(Digest, Part)> {
        let plain = block::decode_shared(&self.payload, &self.digest).ok()?;
        let Some(shard) = Shard::recognize(&plain) else { return Some((self.digest, Part::Replica)) };
        let [_codec, data, parity, index] = *plain.first_chunk::<4>()?;
        Some((shard.stripe.digest, Part::Shard { data, parity, index }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivable_losses(nodes: &[&[Part]]) -> Option<u64> {
        let nodes: Vec<BTreeSet<Part>> = nodes.iter().map(|parts| parts.iter().copied().collect()).collect();
        (0..4).rfind(|losses| survives(&nodes, *losses))
    }

    #[test]
    fn only_distinct_shards_of_one_scheme_on_distinct_nodes_add_redundancy() {
        let [a, b, c] = [0, 1, 2].map(|index| Part::Shard { data: 2, parity: 1, index });
        assert_eq!(survivable_losses(&[&[a], &[b], &[c]]), Some(1));
        assert_eq!(survivable_losses(&[&[a], &[b], &[b]]), Some(0));
        assert_eq!(survivable_losses(&[&[a, b], &[c], &[]]), Some(0));
        assert_eq!(survivable_losses(&[&[a], &[b], &[Part::Replica]]), Some(1));
        assert_eq!(survivable_losses(&[&[a], &[Part::Shard { data: 2, parity: 2, index: 1 }]]), None);
    }
}
