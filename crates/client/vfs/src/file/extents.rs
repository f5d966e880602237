//! The extent cache: what is known about where the bytes of each file are.
//!
//! A file's map is filled page by page, stays valid while the file's [`Version`] does, and follows the client's own writes.
//! Without a lease each of those makes a new version, and the map [advances](ExtentCache::advance) to it unless another
//! change has come between. Data that is still in the change log appears in it as tails.

use std::collections::BTreeMap;
use std::ops::Range;

use client::StoredContent;
use parking_lot::Mutex;
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use runtime::Clock;
use types::{Extent, FileExtent, Lin, Tail};

use crate::cache::{Invalidations, Stamp};
use crate::{Node, Version};

const CACHE_BYTES: u64 = 64 << 20;
/// A larger map starts again, so that one file cannot empty the cache.
const MAP_BYTES_MAX: usize = 24 << 20;
/// The approximate sizes of a span in a B-tree and of an empty map, in bytes.
const SPAN_BYTES: usize = 160;
const MAP_BYTES: usize = 1400;

/// A known range of a file.
#[derive(Clone, Debug)]
enum Span {
    Data(FileExtent),
    Hole { end: u64 },
}

impl Span {
    const fn end(&self) -> u64 {
        match self {
            Self::Data(extent) => extent.end(),
            Self::Hole { end } => *end,
        }
    }

    /// Returns the part within a range that overlaps the span.
    fn clip(&self, range: Range<u64>) -> Option<Self> {
        match self {
            Self::Data(extent) => extent.clip(range.start, range.end).map(Self::Data),
            Self::Hole { end } => Some(Self::Hole { end: range.end.min(*end) }),
        }
    }

    const fn bytes(&self) -> usize {
        SPAN_BYTES + if let Self::Data(FileExtent::Tail(tail)) = self { tail.bytes.len() } else { 0 }
    }
}

/// Disjoint spans by offset. Nothing is known about the gaps between them.
#[derive(Debug, Default)]
struct FileMap {
    version: Version,
    /// The version from which it has advanced. Readers that know only an earlier version than `version` can use it too.
    oldest: Version,
    /// When it was begun. It has all of this client's later writes.
    begun: Option<Stamp>,
    spans: BTreeMap<u64, Span>,
    bytes: usize,
}

impl FileMap {
    fn is_usable(&self, version: Version) -> bool {
        self.serves(version) && self.bytes < MAP_BYTES_MAX
    }

    fn serves(&self, version: Version) -> bool {
        version.is_at_least(self.oldest) && self.version.is_at_least(version)
    }

    fn overlapping(&self, range: Range<u64>) -> impl Iterator<Item = (u64, &Span)> {
        let before = self.spans.range(..=range.start).next_back().filter(|(_, span)| span.end() > range.start);
        let first = before.map_or(range.start, |(start, _)| *start);
        self.spans.range(first..range.end.max(first)).map(|(start, span)| (*start, span))
    }

    fn insert(&mut self, start: u64, span: Option<Span>) {
        if let Some(span) = span {
            self.bytes += span.bytes();
            self.spans.insert(start, span);
        }
    }

    /// Replaces the range from `start` to the end of `span`.
    fn assign(&mut self, start: u64, span: Span) {
        let end = span.end();
        if start >= end {
            return;
        }
        let replaced: Vec<_> = self.overlapping(start..end).map(|(start, _)| start).collect();
        for old_start in replaced {
            let Some(old) = self.spans.remove(&old_start) else { continue };
            self.bytes -= old.bytes();
            if old_start < start {
                self.insert(old_start, old.clip(old_start..start));
            }
            if old.end() > end {
                self.insert(end, old.clip(end..old.end()));
            }
        }
        self.insert(start, Some(span));
    }

    fn assign_extents(&mut self, extents: &[FileExtent]) {
        extents.iter().for_each(|extent| self.assign(extent.offset(), Span::Data(extent.clone())));
    }

    /// Records the extents of `range` only where nothing is known.
    fn fill_gaps(&mut self, range: Range<u64>, extents: &[FileExtent]) {
        let known: Vec<_> = self.overlapping(range.clone()).map(|(start, span)| (start, span.clone())).collect();
        self.assign(range.start, Span::Hole { end: range.end });
        let within: Vec<_> = extents.iter().filter_map(|extent| extent.clip(range.start, range.end)).collect();
        self.assign_extents(&within);
        known.into_iter().for_each(|(start, span)| self.assign(start, span));
    }

    /// Appends the extents within `range` to `parts`, up to the first unknown byte. Returns where that is.
    fn collect(&self, range: Range<u64>, parts: &mut Vec<FileExtent>) -> u64 {
        let mut position = range.start;
        for (start, span) in self.overlapping(range.clone()) {
            if start > position {
                break;
            }
            if let Span::Data(extent) = span {
                parts.extend(extent.clip(range.start, range.end));
            }
            position = span.end().min(range.end);
        }
        position
    }
}

#[derive(Clone)]
struct MapSize;

impl Weighter<Node, FileMap> for MapSize {
    fn weight(&self, _: &Node, file: &FileMap) -> u64 {
        (MAP_BYTES + file.bytes) as u64
    }
}

type Maps = Cache<Node, FileMap, MapSize>;

pub struct ExtentCache {
    files: Mutex<Maps>,
    invalidations: Invalidations,
}

impl ExtentCache {
    pub fn new(clock: &Clock) -> Self {
        let files = Cache::with_weighter(CACHE_BYTES, MapSize);
        Self { files: Mutex::new(files), invalidations: Invalidations::new(clock) }
    }

    pub fn stamp(&self) -> Stamp {
        self.invalidations.stamp()
    }

    pub fn contains(&self, node: Node, version: Version) -> bool {
        self.files.lock().peek(&node).is_some_and(|file| file.serves(version))
    }

    /// Returns whether a file has a map of an earlier version.
    pub fn is_behind(&self, node: Node, version: Version) -> bool {
        self.files.lock().peek(&node).is_some_and(|file| file.version != version && version.is_at_least(file.version))
    }

    /// Returns how many bytes are known to lie elsewhere, of the file range that an extent's block would cover if it were contiguous.
    pub fn bytes_displaced(&self, node: Node, extent: &Extent) -> u64 {
        let start = extent.offset.saturating_sub(extent.block_offset.into());
        let end = start.saturating_add(extent.block_length.into());
        let files = self.files.lock();
        let spans = files.peek(&node).into_iter().flat_map(|file| file.overlapping(start..end));
        let is_own = |span: &Span| matches!(span, Span::Data(FileExtent::Block(other)) if other.block == extent.block);
        spans.filter(|(_, span)| !is_own(span)).map(|(from, span)| span.end().min(end) - from.max(start)).sum()
    }

    /// Appends the known extents at the start of `range` to `parts`, and returns the offset up to which they are known.
    pub fn collect(&self, node: Node, version: Version, range: Range<u64>, parts: &mut Vec<FileExtent>) -> u64 {
        let files = self.files.lock();
        let file = files.get(&node).filter(|file| file.serves(version));
        file.map_or(range.start, |file| file.collect(range, parts))
    }

    /// Caches all extents in `range`, which were requested at `sent`. If the file has been written since, they only fill the gaps of
    /// a map that has those writes. A file that is written all the time would otherwise be listed for every read.
    pub fn learn(&self, node: Node, version: Version, range: Range<u64>, extents: &[FileExtent], sent: Option<Stamp>) {
        let mut files = self.files.lock();
        let Some(sent) = sent else { return };
        let has_later_writes =
            |map: &FileMap| map.is_usable(version) && map.begun.is_some_and(|begun| !sent.precedes(begun));
        if self.invalidations.is_unchanged(node.lin, sent) {
            self.update(&mut files, node, version, |map| {
                map.assign(range.start, Span::Hole { end: range.end });
                map.assign_extents(extents);
            });
        } else if files.peek(&node).is_some_and(has_later_writes) {
            self.update(&mut files, node, version, |map| map.fill_gaps(range, extents));
        }
    }

    /// Like [`Self::learn`], for the content that comes with an inode.
    pub fn learn_content(&self, node: Node, version: Version, content: &StoredContent, sent: Option<Stamp>) {
        match content {
            StoredContent::Inline(bytes) => {
                let tail = FileExtent::Tail(Tail { offset: 0, bytes: bytes.clone() });
                self.learn(node, version, 0..u64::MAX, &[tail], sent);
            }
            StoredContent::Extents { extents, next_offset, .. } => {
                self.learn(node, version, 0..next_offset.unwrap_or(u64::MAX), extents, sent);
            }
        }
    }

    /// Records a write that has left the file's version as it was.
    pub fn write(&self, lin: Lin, version: Version, extents: &[FileExtent]) {
        let mut files = self.files.lock();
        self.invalidations.invalidate(lin);
        self.update(&mut files, Node::head(lin), version, |map| map.assign_extents(extents));
    }

    /// Records that a file has reached `version` by a write of `extents`. Its bytes had not changed since `previous`.
    pub fn advance(&self, lin: Lin, previous: Version, version: Version, extents: &[FileExtent]) {
        let node = Node::head(lin);
        let mut files = self.files.lock();
        self.invalidations.invalidate(lin);
        let is_newer = |map: &FileMap| map.version != version && map.version.is_at_least(version);
        if files.peek(&node).is_some_and(is_newer) {
            return;
        }
        raise(&mut files, node, previous, version);
        self.update(&mut files, node, version, |map| map.assign_extents(extents));
    }

    /// Records that a file's bytes are the same in `version` as in `previous`.
    pub fn keep(&self, lin: Lin, previous: Version, version: Version) {
        raise(&mut self.files.lock(), Node::head(lin), previous, version);
    }

    /// Records that a file is empty.
    pub fn clear(&self, lin: Lin, version: Version) {
        let mut files = self.files.lock();
        self.invalidations.invalidate(lin);
        self.update(&mut files, Node::head(lin), version, |map| map.assign(0, Span::Hole { end: u64::MAX }));
    }

    fn update(&self, files: &mut Maps, node: Node, version: Version, change: impl FnOnce(&mut FileMap)) {
        let usable = files.remove(&node).map(|(_, file)| file).filter(|file| file.is_usable(version));
        let begin =
            || FileMap { version, oldest: version, begun: Some(self.invalidations.advance()), ..FileMap::default() };
        let mut map = usable.unwrap_or_else(begin);
        change(&mut map);
        files.insert(node, map);
    }

    pub fn remove(&self, node: Node) {
        let mut files = self.files.lock();
        self.invalidations.invalidate(node.lin);
        files.remove(&node);
    }
}

/// Gives a map `version`, if its own lies between `previous` and that.
fn raise(files: &mut Maps, node: Node, previous: Version, version: Version) {
    let is_between = |map: &FileMap| map.version.is_at_least(previous) && version.is_at_least(map.version);
    if files.peek(&node).is_some_and(is_between)
        && let Some((_, map)) = files.remove(&node)
    {
        files.insert(node, FileMap { version, ..map });
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn map_matches_a_byte_array(
            steps in prop::collection::vec((0..100_usize, 1..30_usize, any::<bool>()), 1..20),
            from in 0..120_usize,
        ) {
            let mut map = FileMap::default();
            let mut model = [None; 160];
            for ((start, length, is_hole), value) in steps.into_iter().zip(1_u8..) {
                let data = Span::Data(FileExtent::Tail(Tail { offset: start as u64, bytes: vec![value; length].into() }));
                map.assign(start as u64, if is_hole { Span::Hole { end: (start + length) as u64 } } else { data });
                model[start..start + length].fill(Some(if is_hole { 0 } else { value }));
            }
            prop_assert_eq!(map.bytes, map.spans.values().map(Span::bytes).sum::<usize>());
            let expected: Vec<u8> = model[from..from + 40].iter().map_while(|byte| *byte).collect();
            let mut parts = Vec::new();
            let known = map.collect(from as u64..from as u64 + 40, &mut parts);
            let mut actual = vec![0; known as usize - from];
            for part in parts {
                let FileExtent::Tail(Tail { offset, bytes }) = part else { unreachable!() };
                actual[offset as usize - from..][..bytes.len()].copy_from_slice(&bytes);
            }
            prop_assert_eq!(actual, expected);
        }
    }

    #[tokio::test]
    async fn page_that_a_write_has_overtaken_fills_only_the_gaps_of_an_older_map() {
        let cache = ExtentCache::new(&Clock::real());
        let (node, version) = (Node::head(Lin(2)), Version::default());
        let tail = |offset, text: &'static str| FileExtent::Tail(Tail { offset, bytes: text.into() });
        cache.write(node.lin, version, &[tail(0, "a")]);
        let sent = Some(cache.stamp());
        cache.write(node.lin, version, &[tail(2, "X")]);
        cache.learn(node, version, 0..10, &[tail(0, "abcd")], sent);
        let mut parts = Vec::new();
        assert_eq!(cache.collect(node, version, 0..10, &mut parts), 10);
        assert_eq!(parts, [tail(0, "a"), tail(1, "b"), tail(2, "X"), tail(3, "d")]);

        cache.remove(node);
        cache.write(node.lin, version, &[tail(0, "Y")]);
        cache.learn(node, version, 0..10, &[tail(0, "abcd")], sent);
        assert_eq!(cache.collect(node, version, 0..10, &mut Vec::new()), 1, "this map lacks the write of X");
    }
}
