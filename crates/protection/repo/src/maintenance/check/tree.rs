//! Joins the entries, inodes and extents of all backups.
//!
//! All inputs are sorted by set and LIN. Only one inode's state is in memory at a time: a summary of each version, and
//! the backups at which its link and entry counts change.

use std::collections::BTreeMap;
use std::iter::Peekable;

use types::FileKind;

use super::entries::{CountChange, CountDeltas, Counts, Link};
use super::findings::Findings;
use super::inconsistency::Inconsistency;
use super::locations::BlockReference;
use super::objects::Objects;
use crate::Result;
use crate::sort::{SortedReader, Sorter};
use crate::tables::history::{InodeKey, Span, Versions, Visible};
use crate::tables::rows::{ExtentRecord, ExtentRow, InodeRecord, InodeRow, Table};

/// The checked attributes of one inode version.
#[derive(Clone, Copy, Debug)]
pub(super) struct InodeVersion {
    pub(super) span: Span,
    pub(super) kind: FileKind,
    nlink: u32,
    pub(super) size: u64,
    target_length: u64,
}

/// All versions of an inode.
#[derive(Default)]
pub(super) struct History {
    pub(super) versions: Vec<InodeVersion>,
    /// The first backup with a row for the inode, including tombstones.
    pub(super) known_from: Option<u32>,
}

/// State of the join.
pub(super) struct TreeJoin<'a, R: Iterator> {
    pub(super) objects: &'a Objects,
    pub(super) inodes: Versions<'a, InodeRow>,
    pub(super) extents: Versions<'a, ExtentRow>,
    pub(super) links: SortedReader<Link>,
    pub(super) changes: SortedReader<CountChange>,
    pub(super) roots: Peekable<R>,
    pub(super) references: Sorter<BlockReference>,
    pub(super) findings: &'a mut Findings,
}

impl History {
    fn add(&mut self, Visible { row, span }: Visible<InodeRow>) {
        self.known_from.get_or_insert(span.start);
        let Some(InodeRecord { kind, nlink, size, target, .. }) = row.inode else { return };
        self.versions.push(InodeVersion { span, kind, nlink, size, target_length: target.len() as u64 });
    }

    /// Returns the versions that overlap `span`, each with the overlapping part.
    pub(super) fn overlapping(&self, span: Span) -> impl Iterator<Item = (Span, &InodeVersion)> {
        let first = self.versions.partition_point(|version| version.span.end <= span.start);
        let rest = self.versions.get(first..).unwrap_or_default().iter();
        rest.map_while(move |version| Some((version.span.intersect(span)?, version)))
    }

    /// Returns the parts of `span` in which the inode does not exist.
    fn gaps(&self, span: Span) -> impl Iterator<Item = Span> {
        let ends = self.overlapping(span).map(|(part, _)| part.end);
        let starts = std::iter::once(span.start).chain(ends);
        let next = self.overlapping(span).map(|(part, _)| part.start).chain(std::iter::once(span.end));
        starts.zip(next).filter_map(|(start, end)| Span::new(start, end))
    }
}

impl<'a, R: Iterator<Item = (InodeKey, Span)>> TreeJoin<'a, R> {
    /// Runs the join. Returns the extents' block references and the number of rows read.
    pub(super) async fn join(mut self) -> Result<(Sorter<BlockReference>, u64)> {
        while let Some(inode_key) = self.next_inode() {
            self.check_inode(inode_key).await?;
        }
        Ok((self.references, self.inodes.rows + self.extents.rows))
    }

    fn next_inode(&mut self) -> Option<InodeKey> {
        let heads = [
            self.inodes.peek().map(|row| (row.set, row.lin)),
            self.extents.peek().map(|row| (row.set, row.lin)),
            self.links.peek().map(|link| link.inode_key),
            self.changes.peek().map(|change| change.directory),
            self.roots.peek().map(|(inode_key, _)| *inode_key),
        ];
        heads.into_iter().flatten().min()
    }

    async fn check_inode(&mut self, inode_key: InodeKey) -> Result<()> {
        let mut history = History::default();
        while let Some(visible) = self.inodes.next_if(|row| (row.set, row.lin) == inode_key).await? {
            history.add(visible);
        }
        self.check_extents(inode_key, &history).await?;
        let mut links_to = CountDeltas::default();
        let mut children = CountDeltas::default();
        while let Some(link) = self.links.next_if(|link| link.inode_key == inode_key).await? {
            links_to.add_entry(link.kind, link.span);
            self.check_link(&link, &history);
        }
        while let Some(change) = self.changes.next_if(|change| change.directory == inode_key).await? {
            children.add(change.from, change.counts);
        }
        self.check_counts(inode_key, &history, &links_to, &children);
        Ok(())
    }

    /// Checks every extent of an inode.
    async fn check_extents(&mut self, inode_key: InodeKey, history: &History) -> Result<()> {
        let mut ends = ExtentEnds::default();
        while let Some(Visible { row, span }) = self.extents.next_if(|row| (row.set, row.lin) == inode_key).await? {
            let ExtentRow { set, lin, offset, extent: Some(extent), .. } = row else { continue };
            let findings = &mut *self.findings;
            let mut report = |span, inconsistency| findings.inode(set, span, Table::Extents, lin, inconsistency);
            // Extents of a deleted inode are ignored, but an inode that never existed indicates a missing row.
            let never = Span::new(0, history.known_from.unwrap_or(u32::MAX)).and_then(|never| never.intersect(span));
            if let Some(never) = never {
                report(never, Inconsistency::NoFile { offset });
            }
            let Some((alive, _)) = history.overlapping(span).next() else { continue };
            for (part, version) in history.overlapping(span) {
                for inconsistency in ends.add(part, version, offset, &extent) {
                    report(part, inconsistency);
                }
            }
            if let Some(inconsistency) = self.objects.check_extent(offset, &extent) {
                report(alive, inconsistency);
            }
            self.references.push(BlockReference::new((set, lin), offset, &extent, alive)).await?;
        }
        Ok(())
    }

    /// Checks an entry against its target inode.
    fn check_link(&mut self, link: &Link, history: &History) {
        let (set, lin) = link.inode_key;
        for part in history.gaps(link.span) {
            self.findings.entry(set, part, link, Inconsistency::NoInode { lin });
        }
        for (part, version) in history.overlapping(link.span) {
            if version.kind != link.kind {
                let mismatch = Inconsistency::KindMismatch { recorded: link.kind, actual: version.kind };
                self.findings.entry(set, part, link, mismatch);
            }
        }
    }

    /// Checks an inode's link and entry counts in each span of backups in which they are constant.
    fn check_counts(
        &mut self,
        (set, lin): InodeKey,
        history: &History,
        links_to: &CountDeltas,
        children: &CountDeltas,
    ) {
        let root = self.roots.next_if(|(root, _)| *root == (set, lin)).map(|(_, span)| span);
        let spans = history.versions.iter().map(|version| version.span).chain(root);
        let mut boundaries: Vec<u32> = spans.flat_map(|span| [span.start, span.end]).collect();
        boundaries.extend(links_to.indexes().chain(children.indexes()));
        boundaries.sort_unstable();
        boundaries.dedup();
        let mut names = Counts::default();
        let mut entries = Counts::default();
        let mut inconsistencies: Vec<(Span, Inconsistency)> = Vec::new();
        for (start, end) in boundaries.iter().copied().zip(boundaries.iter().copied().skip(1)) {
            (names, entries) = (links_to.count(names, start), children.count(entries, start));
            let span = Span { start, end };
            let version = history.overlapping(span).next().map(|(_, version)| version);
            let is_root = root.is_some_and(|root| root.contains(start));
            for inconsistency in check_version(version, names.names, entries, is_root) {
                match inconsistencies.iter_mut().find(|(before, same)| before.end == start && *same == inconsistency) {
                    Some((before, _)) => before.end = end,
                    None => inconsistencies.push((span, inconsistency)),
                }
            }
        }
        inconsistencies
            .into_iter()
            .for_each(|(span, inconsistency)| self.findings.inode(set, span, Table::Inodes, lin, inconsistency));
    }
}

/// Returns an inode's inconsistencies within one span.
fn check_version(version: Option<&InodeVersion>, names: i64, children: Counts, is_root: bool) -> Vec<Inconsistency> {
    let Some(version) = version else {
        // Dangling entries are reported by `check_link`.
        let no_root = is_root.then_some(Inconsistency::NoRoot);
        let no_directory = (children.names > 0).then_some(Inconsistency::NoDirectory { entries: children.names });
        return no_root.into_iter().chain(no_directory).collect();
    };
    let mut inconsistencies = Vec::new();
    let mut expect = |is_valid: bool, inconsistency| inconsistencies.extend((!is_valid).then_some(inconsistency));
    expect(names > 0 || is_root, Inconsistency::Orphaned);
    let links = match version.kind {
        FileKind::Directory => {
            expect(names <= 1, Inconsistency::DirectoryHardLinks { links: names });
            let actual = children.names;
            let is_counted = version.nlink != InodeRecord::UNCOUNTED;
            let matches = |actual| actual == version.size || (actual < version.size && !is_counted);
            let is_valid = u64::try_from(actual).is_ok_and(matches);
            expect(is_valid, Inconsistency::EntryCount { recorded: version.size, actual });
            if is_counted { 2 + children.directories } else { InodeRecord::UNCOUNTED.into() }
        }
        _ => {
            expect(children.names == 0, Inconsistency::NotDirectory { entries: children.names });
            // An orphaned inode was reported above.
            names.max(1)
        }
    };
    expect(i64::from(version.nlink) == links, Inconsistency::LinkCount { recorded: version.nlink, actual: links });
    if version.kind == FileKind::Symlink {
        let InodeVersion { size: recorded, target_length: actual, .. } = *version;
        expect(recorded == actual, Inconsistency::TargetLength { recorded, actual });
    }
    inconsistencies
}

/// Maps a backup index to the end of the previous extent, for the backups from that index on. Extents arrive in offset
/// order and each one collapses its span to one entry, so the map grows only with the file's versions.
#[derive(Default)]
struct ExtentEnds(BTreeMap<u32, u64>);

impl ExtentEnds {
    /// Adds the next extent for a span in which the inode is unchanged. Returns its inconsistencies.
    fn add(&mut self, span: Span, version: &InodeVersion, offset: u64, extent: &ExtentRecord) -> Vec<Inconsistency> {
        if version.kind != FileKind::File {
            return vec![Inconsistency::NotFile { offset }];
        }
        let end = offset.saturating_add(u64::from(extent.length));
        let overlap = (self.advance(span, end) > offset).then_some(Inconsistency::Overlap { offset });
        let beyond = (end > version.size).then_some(Inconsistency::BeyondFile { offset });
        overlap.into_iter().chain(beyond).collect()
    }

    /// Sets the end offset for a span. Returns the largest previous value in it.
    fn advance(&mut self, span: Span, end: u64) -> u64 {
        let before = |ends: &Self, index| ends.0.range(..=index).next_back().map_or(0, |(_, end)| *end);
        let first = before(self, span.start);
        let after = before(self, span.end);
        let inside: Vec<u32> = self.0.range(span.start..span.end).map(|(index, _)| *index).collect();
        let inside = inside.into_iter().filter_map(|index| self.0.remove(&index)).max();
        self.0.insert(span.start, end);
        self.0.insert(span.end, after);
        first.max(inside.unwrap_or(0))
    }
}
