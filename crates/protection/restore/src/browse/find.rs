//! Finds the versions of files in many backups.
//!
//! Each row is valid in a span of consecutive backups of its set, so one scan of the set's `entries` table covers them
//! all. A version of a file is a span in which its entry, its ancestors' entries and its inode all stay the same.

use std::collections::BTreeMap;
use std::ops::Range;

use policy::exclude::{ExcludeError, Excludes};
use repo::sort::{Sorted, SortedReader, Sorter, Workspace};
use repo::{Backup, BackupInfo, InodeRecord, Repository, Row};
use runtime::Files;
use serde::{Deserialize, Serialize};
use types::{FileKind, Lin, SetId};

use crate::keyed::Keyed;
use crate::plan::{Directories, Link};
use crate::{RelativePath, RestoreOptions, Result};

/// A pattern in the syntax of gitignore(5), except that only a leading slash anchors it.
pub struct Pattern {
    path: Excludes,
    /// The last component, which rejects most entries before their path is known.
    name: Option<Excludes>,
    ignores_case: bool,
}

impl Pattern {
    /// Compiles a pattern.
    pub fn new(text: &str, ignores_case: bool) -> Result<Self, ExcludeError> {
        let text = if ignores_case { text.to_lowercase() } else { text.to_owned() };
        let compile = |glob: &str| {
            let glob = if glob.starts_with('/') { glob.to_owned() } else { format!("**/{glob}") };
            Excludes::new(&[glob], &[])
        };
        // Within braces or brackets, a slash need not separate components.
        let last = text.trim_end_matches('/').rsplit('/').next().filter(|_| !text.contains(['{', '[']));
        Ok(Self { path: compile(&text)?, name: last.and_then(|last| compile(last).ok()), ignores_case })
    }

    fn matches(&self, glob: &Excludes, path: &RelativePath, kind: FileKind) -> bool {
        let mut path = path.absolute();
        if self.ignores_case {
            path = String::from_utf8_lossy(&path).to_lowercase().into_bytes();
        }
        glob.matches(&path, 0, kind == FileKind::Directory)
    }
}

/// A file that stays the same in consecutive backups of one set.
#[derive(Clone, Debug)]
pub struct FileVersion<'a> {
    /// The path in the cluster.
    pub path: RelativePath,
    /// The inode number.
    pub lin: Lin,
    /// The attributes, without extended ones.
    pub inode: InodeRecord,
    /// The backups that have it, oldest first; at least one.
    pub backups: &'a [BackupInfo],
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Span {
    end: usize,
    lin: Lin,
    inode: InodeRecord,
}

/// Keyed by path, set and the position of the first backup in the set.
type Found = Keyed<(RelativePath, SetId, usize), Span>;

/// Iterates over the versions that match a pattern, by path and then oldest first.
pub struct Matches {
    sets: BTreeMap<SetId, Vec<BackupInfo>>,
    reader: SortedReader<Found>,
    /// Owns the file that the reader uses.
    _found: Sorted<Found>,
}

impl Matches {
    /// Searches `backups`, which must be loaded in `repository`.
    pub async fn find(
        repository: &Repository,
        mut backups: Vec<BackupInfo>,
        pattern: &Pattern,
        files: &Files,
        options: &RestoreOptions,
    ) -> Result<Self> {
        backups.sort_by_key(|backup| backup.epoch);
        let mut sets: BTreeMap<_, Vec<_>> = BTreeMap::new();
        backups.into_iter().for_each(|backup| sets.entry(backup.set).or_default().push(backup));
        let space = options.workspace(files);
        let mut found = space.sorter();
        for backups in sets.values() {
            let Some(newest) = backups.last() else { continue };
            let search = Search { newest: repository.at(newest.set, newest.epoch)?, backups, pattern };
            Box::pin(search.run(&mut found, &space)).await?;
        }
        let found = found.finish();
        Ok(Self { sets, reader: found.read().await?, _found: found })
    }

    /// Returns the next version.
    pub async fn next(&mut self) -> Result<Option<FileVersion<'_>>> {
        let Some(first) = self.reader.next().await? else { return Ok(None) };
        let Keyed { key: (path, set, start), value: Span { mut end, lin, inode }, .. } = first;
        // A full backup writes unchanged rows again.
        let is_same =
            |next: &Span| next.lin == lin && InodeRecord { atime: inode.atime, ..next.inode.clone() } == inode;
        while let Some(next) =
            self.reader.next_if(|next| next.key == (path.clone(), set, end) && is_same(&next.value)).await?
        {
            end = next.value.end;
        }
        let backups = self.sets.get(&set).and_then(|backups| backups.get(start..end)).unwrap_or_default();
        Ok(Some(FileVersion { path, lin, inode, backups }))
    }
}

/// The search of one set.
struct Search<'a> {
    newest: Backup,
    /// Oldest first.
    backups: &'a [BackupInfo],
    pattern: &'a Pattern,
}

impl Search<'_> {
    async fn run(&self, found: &mut Sorter<Found>, space: &Workspace) -> Result<()> {
        let mut directories = space.sorter();
        let mut candidates = space.sorter();
        let mut entries = self.newest.entries().await?;
        while let Some(versions) = entries.next_versions().await? {
            for (Range { start, end }, row) in self.spans(versions) {
                let Some(entry) = row.entry else { continue };
                let name = RelativePath::root().join(&row.name);
                let link = Link { lin: entry.lin, parent: row.parent, name: row.name, start, end };
                if self.pattern.name.as_ref().is_none_or(|glob| self.pattern.matches(glob, &name, entry.kind)) {
                    candidates.push(link.clone()).await?;
                }
                if entry.kind == FileKind::Directory {
                    directories.push(link).await?;
                }
            }
        }
        let mut directories = Directories::new(Lin::ROOT, &directories.finish(), space).await?;
        let candidates = candidates.finish();
        let mut candidates = candidates.read().await?;
        while let Some(link) = candidates.next().await? {
            self.add_versions(&link, &mut directories, found).await?;
        }
        Ok(())
    }

    /// Splits the span of an entry wherever its inode or the path of its parent changes.
    async fn add_versions(&self, link: &Link, directories: &mut Directories, found: &mut Sorter<Found>) -> Result<()> {
        for (span, row) in self.spans(self.newest.inode_versions(link.lin).await?) {
            let Some(inode) = row.inode.map(|inode| InodeRecord { xattrs: Vec::new(), ..inode }) else { continue };
            let mut start = span.start.max(link.start);
            while start < span.end.min(link.end) {
                let parent = directories.resolve(link.parent, start).await?;
                let end = parent.end.min(span.end).min(link.end);
                if let Ok(path) = parent.path.map(|parent| parent.join(&link.name))
                    && self.pattern.matches(&self.pattern.path, &path, inode.kind)
                {
                    let heap = path.as_bytes().len() + inode.variable_length();
                    let value = Span { end, lin: link.lin, inode: inode.clone() };
                    found.push(Keyed { key: (path, row.set, start), value, heap }).await?;
                }
                start = end;
            }
        }
        Ok(())
    }

    /// Pairs the versions of a key, oldest first, with the positions of the backups that see them.
    fn spans<R: Row>(&self, versions: Vec<R>) -> Vec<(Range<usize>, R)> {
        let start = |row: &R| self.backups.partition_point(|backup| backup.epoch < Row::from(row));
        let ends: Vec<_> = versions.iter().skip(1).map(start).chain([self.backups.len()]).collect();
        let spans = versions.into_iter().zip(ends).map(|(row, end)| (start(&row)..end, row));
        spans.filter(|(span, _)| !span.is_empty()).collect()
    }
}
