//! Groups nominated inodes into work units. Deterministic: the same sequence of inodes yields the same units.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

use types::{Lin, NodeId};

use super::{Item, Unit};

/// Maximum ranges per file. Bounds the plan for sparse files, which can be 8 EiB long.
const RANGES_MAX: u64 = 4096;
/// The ranges of the default length in a [`types::PACKED_SPAN`].
const RANGES_PER_SPAN: u64 = 2;
/// Maximum items for the changes within one range or span. More are joined, because it is then faster to compare what lies between.
const CHANGES_MAX: usize = 2000;

/// Size limits for work units.
#[derive(Clone, Copy, Debug)]
pub struct UnitOptions {
    /// Content bytes at which a unit is closed. About one object, so that a lost worker costs about one upload.
    pub bytes_target: u64,
    /// Longer files are split into ranges of this many bytes. Matches the range that one placement group stores, so
    /// that each range can be packed locally.
    pub range_length: u64,
    /// Items at which a unit is closed regardless of content, since metadata rows are work too.
    pub items_max: usize,
}

impl Default for UnitOptions {
    fn default() -> Self {
        Self { bytes_target: 64 << 20, range_length: 256 << 20, items_max: 2000 }
    }
}

/// An inode that may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Nomination {
    /// The inode.
    pub lin: Lin,
    /// Content size in bytes.
    pub bytes: u64,
    /// The replica nodes of its first block; empty if it has no blocks.
    pub replicas: Vec<NodeId>,
    /// Whether it seems to have had random writes. Each span of such a file stays in one unit, or every worker that got a part
    /// would upload the same packed blocks.
    pub is_scattered: bool,
}

/// Builds units from nominations in directory order.
#[derive(Debug)]
pub struct UnitBuilder {
    options: UnitOptions,
    items: Vec<Item>,
    bytes: u64,
    bytes_by_node: BTreeMap<NodeId, u64>,
    assigned: BTreeMap<NodeId, u64>,
}

impl UnitBuilder {
    /// Creates a builder that balances units across `nodes` where locality does not decide.
    pub fn new(options: UnitOptions, nodes: &[NodeId]) -> Self {
        let assigned = nodes.iter().map(|&node| (node, 0)).collect();
        Self { options, items: Vec::new(), bytes: 0, bytes_by_node: BTreeMap::new(), assigned }
    }

    /// Adds a nomination and returns the units that it completes.
    pub fn push(&mut self, nomination: &Nomination) -> Vec<Unit> {
        let Nomination { lin, bytes, ref replicas, .. } = *nomination;
        let range_length = self.range_length(nomination);
        if bytes <= range_length {
            return self.add(Item::whole(lin), bytes, replicas).into_iter().collect();
        }
        let add_range = |from: u64| {
            let until = (bytes - from > range_length).then(|| from + range_length);
            self.add(Item { lin, from, until }, until.unwrap_or(bytes) - from, replicas)
        };
        (0..bytes.div_ceil(range_length)).map(|number| number * range_length).filter_map(add_range).collect()
    }

    /// Like [`Self::push`], for a file of which only the metadata and the sorted, disjoint `changed` ranges can differ.
    pub fn push_ranges(&mut self, nomination: &Nomination, changed: &[Range<u64>]) -> Vec<Unit> {
        let Nomination { lin, bytes, ref replicas, .. } = *nomination;
        let range_length = self.range_length(nomination);
        if changed.first().is_none_or(|first| first.start > 0) {
            self.append(Item { lin, from: 0, until: Some(0) }, 0, replicas);
        }
        let pieces = split(changed, range_length, bytes);
        let mut units = Vec::new();
        for together in pieces.chunk_by(|one, next| one.start / range_length == next.start / range_length) {
            for Range { start: from, end: until } in join_nearest(together, CHANGES_MAX) {
                self.append(Item { lin, from, until: Some(until) }, until.min(bytes).saturating_sub(from), replicas);
            }
            units.extend(self.flush_if_full());
        }
        units.extend(self.flush_if_full());
        units
    }

    /// Returns the bytes of the aligned ranges into which a file is divided.
    fn range_length(&self, file: &Nomination) -> u64 {
        let least = self.options.range_length.saturating_mul(if file.is_scattered { RANGES_PER_SPAN } else { 1 });
        file.bytes.div_ceil(RANGES_MAX).max(1).next_multiple_of(least)
    }

    /// Returns the final, partial unit.
    pub fn finish(mut self) -> Option<Unit> {
        self.flush()
    }

    fn add(&mut self, item: Item, bytes: u64, replicas: &[NodeId]) -> Option<Unit> {
        self.append(item, bytes, replicas);
        self.flush_if_full()
    }

    fn append(&mut self, item: Item, bytes: u64, replicas: &[NodeId]) {
        self.items.push(item);
        self.bytes = self.bytes.saturating_add(bytes);
        for node in replicas {
            let stored = self.bytes_by_node.entry(*node).or_default();
            *stored = stored.saturating_add(bytes);
        }
    }

    fn flush_if_full(&mut self) -> Option<Unit> {
        let full = self.bytes >= self.options.bytes_target || self.items.len() >= self.options.items_max;
        if full { self.flush() } else { None }
    }

    fn flush(&mut self) -> Option<Unit> {
        if self.items.is_empty() {
            return None;
        }
        let preferred = self.preferred();
        // Count one byte per item, so that metadata-only units are balanced too.
        let work = self.bytes.saturating_add(self.items.len() as u64);
        if let Some(assigned) = preferred.and_then(|node| self.assigned.get_mut(&node)) {
            *assigned = assigned.saturating_add(work);
        }
        self.bytes_by_node.clear();
        Some(Unit::new(std::mem::take(&mut self.items), std::mem::take(&mut self.bytes), preferred))
    }

    /// Returns the node that stores most of the unit, breaking ties by least assigned work.
    fn preferred(&self) -> Option<NodeId> {
        let stored = |node: &NodeId| self.bytes_by_node.get(node).copied().unwrap_or(0);
        let best = self.assigned.keys().map(stored).max()?;
        let candidates = self.assigned.iter().filter(|(node, _)| stored(node) == best);
        candidates.min_by_key(|(_, assigned)| **assigned).map(|(node, _)| *node)
    }
}

/// Splits ranges at the multiples of `length`, up to the end of a file of `size` bytes. A file that has been truncated may be much
/// shorter than its ranges.
fn split(ranges: &[Range<u64>], length: u64, size: u64) -> Vec<Range<u64>> {
    let mut pieces = Vec::new();
    for range in ranges {
        let mut from = range.start;
        while from < range.end {
            let until =
                if from < size { range.end.min((from - from % length).saturating_add(length)) } else { range.end };
            pieces.push(from..until);
            from = until;
        }
    }
    pieces
}

/// Joins sorted, disjoint ranges across their shortest gaps, until at most `limit` are left.
fn join_nearest(ranges: &[Range<u64>], limit: usize) -> Vec<Range<u64>> {
    let mut gaps: Vec<_> = ranges.iter().zip(ranges.iter().skip(1)).map(|(one, next)| next.start - one.end).collect();
    gaps.sort_unstable_by_key(|gap| Reverse(*gap));
    let longest = gaps.get(limit - 1).copied().unwrap_or_default();
    let groups = ranges.chunk_by(|one, next| next.start - one.end <= longest);
    groups.filter_map(|group| Some(group.first()?.start..group.last()?.end)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn nominate(lin: u64, bytes: u64, replicas: &[NodeId]) -> Nomination {
        Nomination { lin: Lin(lin), bytes, replicas: replicas.to_vec(), is_scattered: false }
    }

    fn build(options: UnitOptions, nominations: &[Nomination]) -> Vec<Unit> {
        let mut builder = UnitBuilder::new(options, &NODES);
        let mut units: Vec<_> = nominations.iter().flat_map(|nomination| builder.push(nomination)).collect();
        units.extend(builder.finish());
        units
    }

    #[test]
    fn units_cover_all_items_within_limits() {
        let options = UnitOptions { bytes_target: 1000, range_length: 4000, items_max: 10 };
        let nominations: Vec<_> = (0..200).map(|lin| nominate(lin, (lin * 37) % 700, &NODES)).collect();
        let units = build(options, &nominations);
        let lins: Vec<_> = units.iter().flat_map(|unit| unit.items.iter().map(|item| item.lin)).collect();
        assert_eq!(lins, (0..200).map(Lin).collect::<Vec<_>>());
        assert!(units.iter().all(|unit| unit.items.len() <= 10 && unit.bytes < 1000 + 700));
    }

    #[test]
    fn large_file_is_split_into_covering_ranges() {
        let options = UnitOptions { bytes_target: 1000, range_length: 4000, items_max: 10 };
        let units = build(options, &[nominate(5, 9000, &NODES)]);
        let ranges: Vec<_> = units.iter().flat_map(|unit| &unit.items).map(|item| (item.from, item.until)).collect();
        assert_eq!(ranges, [(0, Some(4000)), (4000, Some(8000)), (8000, None)]);
        assert_eq!(units.iter().map(|unit| unit.bytes).sum::<u64>(), 9000);
    }

    #[test]
    fn each_span_of_a_scattered_file_stays_in_one_unit() {
        let options = UnitOptions { bytes_target: 1000, range_length: 40_000, items_max: 10 };
        let file = Nomination { is_scattered: true, ..nominate(5, 160_000, &NODES) };
        let ends = |units: &[Unit]| Vec::from_iter(units.iter().map(|unit| unit.items.last().unwrap().until));
        assert_eq!(ends(&build(options, std::slice::from_ref(&file))), [Some(80_000), None]);

        // The first span has too many changes for an item each, in pairs.
        let pairs = (0..2000).flat_map(|pair| [pair * 30..pair * 30 + 5, pair * 30 + 6..pair * 30 + 10]);
        let changed: Vec<_> = pairs.chain([100_000..101_000, 120_000..121_000]).collect();
        let units = UnitBuilder::new(options, &NODES).push_ranges(&file, &changed);
        assert_eq!(ends(&units), [Some(59_980), Some(121_000)]);
        assert_eq!([units[0].items.len(), units[1].items.len()], [2000, 2]);
        assert_eq!(units[0].items[1], Item { lin: Lin(5), from: 30, until: Some(40) });
    }

    #[test]
    fn plan_is_bounded_for_maximum_length_files() {
        let longest = i64::MAX.cast_unsigned();
        let units = build(UnitOptions::default(), &[1, 2, 3].map(|lin| nominate(lin, longest, &NODES)));
        let items: Vec<_> = units.iter().flat_map(|unit| &unit.items).collect();
        assert!(items.len() <= 3 * 4096);
        assert!(items.windows(2).all(|pair| pair[0].lin != pair[1].lin || pair[0].until == Some(pair[1].from)));
        assert_eq!(items.iter().filter(|item| item.until.is_none()).count(), 3);
    }

    #[test]
    fn fully_replicated_content_is_spread_evenly() {
        let options = UnitOptions { bytes_target: 1000, range_length: 4000, items_max: 10 };
        let nominations: Vec<_> = (0..300).map(|lin| nominate(lin, 1000, &NODES)).collect();
        let units = build(options, &nominations);
        for node in NODES {
            assert_eq!(units.iter().filter(|unit| unit.preferred == Some(node)).count(), 100);
        }
    }

    #[test]
    fn unit_prefers_node_storing_most_of_it() {
        let options = UnitOptions { bytes_target: 1000, range_length: 4000, items_max: 10 };
        let units = build(options, &[nominate(1, 100, &NODES[..1]), nominate(2, 900, &NODES[2..])]);
        assert_eq!(units.iter().map(|unit| unit.preferred).collect::<Vec<_>>(), [Some(NodeId(3))]);
    }
}
