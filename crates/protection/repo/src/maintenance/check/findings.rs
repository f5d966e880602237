//! Collects row inconsistencies and resolves their paths.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{Lin, Name, SetId};

use super::entries::Link;
use super::inconsistency::{Inconsistency, RowFinding};
use super::report::CheckReport;
use crate::Result;
use crate::sort::Sorted;
use crate::tables::history::{InodeKey, Span, Timeline};
use crate::tables::rows::Table;

/// Maximum depth of a resolved path. Each level costs one pass over all entries.
const DEPTH_MAX: usize = 1 << 10;

/// The inconsistencies found so far. All are counted, but only the first ones are retained.
#[derive(Default)]
pub(super) struct Findings {
    retained: Vec<Record>,
    pub(super) total: u64,
}

struct Record {
    set: SetId,
    span: Span,
    table: Table,
    lin: Lin,
    name: Option<Name>,
    inconsistency: Inconsistency,
}

/// A partially resolved path, built from the inode upwards.
struct PathWalk {
    set: SetId,
    /// Index of the backup whose entries are followed.
    backup: u32,
    at: Lin,
    /// Path components in reverse order.
    names: Vec<Name>,
}

impl Findings {
    /// Records an inconsistency in an inode's rows.
    pub(super) fn inode(&mut self, set: SetId, span: Span, table: Table, lin: Lin, inconsistency: Inconsistency) {
        self.add(Record { set, span, table, lin, name: None, inconsistency });
    }

    /// Records an inconsistency in a directory entry.
    pub(super) fn entry(&mut self, set: SetId, span: Span, link: &Link, inconsistency: Inconsistency) {
        let name = Some(link.name.clone());
        self.add(Record { set, span, table: Table::Entries, lin: link.parent, name, inconsistency });
    }

    fn add(&mut self, record: Record) {
        self.total += 1;
        if self.retained.len() < CheckReport::FINDINGS_MAX {
            self.retained.push(record);
        }
    }

    /// Returns the findings, with a path for each one that is reachable from a root.
    pub(super) async fn resolve_paths(self, timeline: &Timeline<'_>, links: &Sorted<Link>) -> Result<Vec<RowFinding>> {
        let mut walks: Vec<PathWalk> = self.retained.iter().map(PathWalk::new).collect();
        for _ in 0..DEPTH_MAX {
            if !advance(&mut walks, timeline, links).await? {
                break;
            }
        }
        let with_path = self.retained.into_iter().zip(&walks);
        Ok(with_path.filter_map(|(record, walk)| record.finding(timeline, walk.path(timeline))).collect())
    }
}

impl Record {
    fn finding(self, timeline: &Timeline<'_>, path: Option<Bytes>) -> Option<RowFinding> {
        let Self { set, span, table, lin, name, inconsistency } = self;
        let first = timeline.backup(set, span.start)?;
        let last = timeline.backup(set, span.end.checked_sub(1)?)?;
        let commit = first.commit.clone();
        Some(RowFinding { commit, first: first.epoch, last: last.epoch, table, lin, name, path, inconsistency })
    }
}

impl PathWalk {
    fn new(Record { set, span, lin, name, .. }: &Record) -> Self {
        Self { set: *set, backup: span.start, at: *lin, names: Vec::from_iter(name.clone()) }
    }

    fn root<'a>(&self, timeline: &Timeline<'a>) -> Option<&'a [u8]> {
        let backup = timeline.backup(self.set, self.backup)?;
        let root = backup.roots.iter().find(|root| root.lin == self.at);
        root.map(|root| root.path.as_ref()).or_else(|| (self.at == Lin::ROOT).then_some(b"/"))
    }

    fn path(&self, timeline: &Timeline<'_>) -> Option<Bytes> {
        let root = self.root(timeline)?;
        let mut path = root.strip_suffix(b"/").unwrap_or(root).to_vec();
        for name in self.names.iter().rev() {
            path.push(b'/');
            path.extend_from_slice(name.as_bytes());
        }
        Some(if path.is_empty() { Bytes::from_static(b"/") } else { path.into() })
    }
}

/// Extends each unfinished path by one level, in one pass over the entries. Returns whether any advanced.
async fn advance(walks: &mut [PathWalk], timeline: &Timeline<'_>, links: &Sorted<Link>) -> Result<bool> {
    let mut waiting: BTreeMap<InodeKey, Vec<&mut PathWalk>> = BTreeMap::new();
    for walk in walks.iter_mut().filter(|walk| walk.root(timeline).is_none()) {
        waiting.entry((walk.set, walk.at)).or_default().push(walk);
    }
    let mut advanced = false;
    let mut links = links.read().await?;
    while let (Some(last), Some(link)) = (waiting.keys().next_back().copied(), links.next().await?) {
        if link.inode_key > last {
            break;
        }
        let Some(at) = waiting.get_mut(&link.inode_key) else { continue };
        at.retain_mut(|walk| {
            let is_parent = link.span.contains(walk.backup);
            if is_parent {
                walk.at = link.parent;
                walk.names.push(link.name.clone());
                advanced = true;
            }
            !is_parent
        });
    }
    Ok(advanced)
}
