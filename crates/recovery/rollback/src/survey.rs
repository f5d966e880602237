//! Walks the tree that a job takes from a snapshot, to find its size and the files that cannot be read.

use client::FilePath;
use cluster::ReplicatedState;
use import::Unreadable;
use namespace::View;
use runtime::blocking;
use types::problem::{Remedy, Span};
use types::{FileKind, Lin, Name, SnapshotId, text};
use wire::{ErrorCode, v1};

use crate::Result;

/// How many directory entries are read from the state at a time.
const PAGE: usize = 1024;
/// How many unreadable files are listed. Further ones are only counted.
const LISTED_MAX: usize = 100;

/// What a tree in a snapshot contains.
#[derive(Default)]
pub struct Survey {
    /// The total size of its files, in bytes.
    pub bytes: u64,
    /// The number of files that cannot be read in full. Their copies share their blocks, so the job fails to restore them.
    pub failed: u64,
    /// The first of those, each as `path: reason`.
    pub failures: Vec<v1::Problem>,
}

impl Survey {
    /// Surveys the inode `root` at `path` of a snapshot, and everything below it. Reads one page of entries at a time, so
    /// that the job can be cancelled in between.
    pub async fn of(state: &ReplicatedState, snapshot: SnapshotId, root: Lin, path: FilePath) -> Result<Self> {
        let start = move |head: View| -> Result<Box<Walk>> {
            let (saved, unreadable) = (head.at_covered(snapshot)?, Unreadable::recorded(&head)?);
            let kind = saved.attributes(root)?.kind;
            let mut walk = Box::new(Walk { saved, unreadable, pending: Vec::new(), found: Self::default() });
            walk.visit(root, kind, path)?;
            Ok(walk)
        };
        let mut walk = state.read(start).await?;
        while let Some(directory) = walk.pending.pop() {
            walk = blocking(move || walk.read_page(&directory).map(|()| walk)).await?;
        }
        Ok(walk.found)
    }
}

/// A directory whose entries after `after` remain to be read.
struct Directory {
    lin: Lin,
    path: FilePath,
    after: Option<Name>,
}

/// A survey in progress. Its methods perform blocking I/O.
struct Walk {
    saved: View,
    unreadable: Unreadable,
    pending: Vec<Directory>,
    found: Survey,
}

impl Walk {
    fn read_page(&mut self, Directory { lin, path, after }: &Directory) -> Result<()> {
        let entries = self.saved.read_directory(*lin, after.as_ref(), PAGE)?;
        if let Some(last) = entries.get(PAGE - 1) {
            self.pending.push(Directory { lin: *lin, path: path.clone(), after: Some(last.name.clone()) });
        }
        entries.iter().try_for_each(|entry| self.visit(entry.lin, entry.kind, path.join(&entry.name)))
    }

    fn visit(&mut self, lin: Lin, kind: FileKind, path: FilePath) -> Result<()> {
        if kind == FileKind::Directory {
            self.pending.push(Directory { lin, path, after: None });
        } else if kind == FileKind::File {
            self.found.bytes = self.found.bytes.saturating_add(self.saved.attributes(lin)?.size);
            if self.unreadable.affects(&self.saved, lin)? {
                self.fail(&path);
            }
        }
        Ok(())
    }

    fn fail(&mut self, path: &FilePath) {
        self.found.failed += 1;
        if self.found.failures.len() < LISTED_MAX {
            let text =
                text!("{}: some of its data in the snapshot cannot be read: take it from a backup", Span::path(path));
            self.found.failures.push(ErrorCode::Unreadable.problem(text).remedy(Remedy::restore_over_path()).into());
        }
    }
}
