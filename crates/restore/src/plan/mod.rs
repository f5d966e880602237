//! Restore planning.
//!
//! Planning collects the directories and sorts all other entries by LIN, because the repository orders entries by
//! parent but inodes and extents by LIN. Files are then produced in windows, in LIN order, which approximates the order
//! in which they were created and packed. A window fits in memory and reads each object range once.

mod directories;
mod ranges;
mod rows;
mod window;

pub(crate) use directories::Directories;
pub(crate) use ranges::{Piece, Range, Slot, ranges};
pub(crate) use window::{Part, PlannedFile, PlannedSpecial, PlannedSymlink, Window, Windows, metadata};

use std::collections::VecDeque;

use repo::sort::{Sortable, Sorted, Sorter, SpillDir};
use repo::{Backup, EntryRecord, EntryRow, Listed, Repository, WriterKeys};
use rows::Rows;
use runtime::Files;
use serde::{Deserialize, Serialize};
use types::{Epoch, FileKind, Lin, Name, SetId};

use crate::selection::ResolvedSelection;
use crate::{RelativePath, RestoreError, RestoreOptions, Selection};

/// The backup to restore from.
#[derive(Clone, Debug)]
pub struct Source {
    /// The repository.
    pub repository: Repository<Listed>,
    /// The backup set.
    pub set: SetId,
    /// The backup.
    pub epoch: Epoch,
}

/// A resolved selection, ready to be summarized or [run](crate::run()).
#[derive(Debug)]
pub struct Plan {
    pub(crate) backup: Backup,
    pub(crate) keys: WriterKeys,
    pub(crate) options: RestoreOptions,
    pub(crate) directories: Directories,
    resolved: ResolvedSelection,
    links: Sorted<Link>,
}

/// Totals of a plan, as for a dry run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Directories.
    pub directories: u64,
    /// Regular files, counting hard links once.
    pub files: u64,
    /// Symbolic links.
    pub symlinks: u64,
    /// Pipes, sockets and devices.
    pub specials: u64,
    /// Files with more than one hard link.
    pub link_groups: u64,
    /// Bytes of content, without holes.
    pub bytes: u64,
    /// Range requests needed.
    pub requests: u64,
    /// Total size of those requests, in bytes.
    pub bytes_fetched: u64,
    /// Selected paths whose content a partial backup lacks.
    pub unreadable: Vec<RelativePath>,
}

impl Plan {
    /// Resolves a selection. A full restore scans the `entries` table; a partial one reads only the row groups it
    /// needs.
    ///
    /// # Errors
    /// The backup or path does not exist, or the repository cannot be read.
    pub async fn build(
        source: &Source,
        selection: &Selection,
        files: &Files,
        options: RestoreOptions,
    ) -> Result<Self, RestoreError> {
        let backup = source.repository.at(source.set, source.epoch)?;
        backup.prefetch().await?;
        let resolved = selection.resolve(&backup).await?;
        let mut collector = EntryCollector {
            directories: Directories::new(resolved.directory),
            sorter: Sorter::new(&SpillDir::new(files, &options.spool), options.names_in_memory),
        };
        if resolved.is_full {
            collector.scan(&backup).await?;
        } else {
            collector.walk(&backup).await?;
        }
        let EntryCollector { directories, sorter } = collector;
        let (keys, links) = (source.repository.keys().clone(), sorter.finish());
        Ok(Self { backup, keys, options, directories, resolved, links })
    }

    /// Computes the plan's totals. Reads the `inodes` and `extents` tables, but no file data.
    ///
    /// # Errors
    /// The repository cannot be read.
    pub async fn summary(&self) -> Result<Summary, RestoreError> {
        let mut summary = Summary { directories: self.directories.len() as u64, ..Summary::default() };
        let mut windows = self.windows().await?;
        while let Some(window) = windows.next().await? {
            summary.unreadable.extend(window.unreadable);
            summary.symlinks += window.symlinks.len() as u64;
            summary.specials += window.specials.len() as u64;
            for part in &window.parts {
                let is_first = u64::from(part.is_first);
                summary.files += is_first;
                summary.link_groups += if part.file.paths.len() > 1 { is_first } else { 0 };
                summary.bytes += part.extents.iter().map(|(_, extent)| u64::from(extent.length)).sum::<u64>();
            }
            for range in ranges(&window.parts, &self.options) {
                summary.requests += 1;
                summary.bytes_fetched += range.end - range.start;
            }
        }
        Ok(summary)
    }

    pub(crate) async fn windows(&self) -> Result<Windows<'_>, RestoreError> {
        let rows = if self.resolved.is_full { Rows::scan(&self.backup).await? } else { Rows::lookup(&self.backup) };
        Ok(Windows::new(
            &self.directories,
            &self.resolved,
            self.links.read().await?,
            rows,
            &self.backup.info().unreadable,
            &self.options,
        ))
    }
}

/// A directory entry for a non-directory, ordered by target inode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Link {
    lin: Lin,
    parent: Lin,
    name: Name,
}

impl Sortable for Link {
    fn memory_size(&self) -> usize {
        size_of::<Self>() + self.name.as_bytes().len()
    }
}

/// Collects the selected directory entries.
struct EntryCollector {
    directories: Directories,
    sorter: Sorter<Link>,
}

impl EntryCollector {
    /// Adds every entry in the backup.
    async fn scan(&mut self, backup: &Backup) -> Result<(), RestoreError> {
        let mut entries = backup.entries().await?;
        while let Some(row) = entries.next().await? {
            self.add(row).await?;
        }
        Ok(())
    }

    /// Adds the entries under the selected directory, breadth first.
    async fn walk(&mut self, backup: &Backup) -> Result<(), RestoreError> {
        let mut queue: VecDeque<_> = self.directories.all().collect();
        while let Some(directory) = queue.pop_front() {
            let mut entries = backup.directory(directory).await?;
            while let Some(row) = entries.next().await? {
                queue.extend(self.add(row).await?);
            }
        }
        Ok(())
    }

    /// Adds an entry. Returns its LIN if it is a newly found directory.
    async fn add(&mut self, EntryRow { parent, name, entry, .. }: EntryRow) -> Result<Option<Lin>, RestoreError> {
        let Some(EntryRecord { lin, kind }) = entry else { return Ok(None) };
        if kind == FileKind::Directory {
            return Ok(self.directories.add(lin, parent, name).then_some(lin));
        }
        self.sorter.push(Link { lin, parent, name }).await?;
        Ok(None)
    }
}
