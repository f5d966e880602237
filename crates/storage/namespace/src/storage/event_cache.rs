//! What the file audit keeps in memory between batches. Neither rows nor the budget may depend on its contents.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::{FileEvent, Lin};

use crate::schema::keys::Stream;

/// Maximum cached paths; on overflow they are all dropped.
const PATHS_MAX: usize = 4096;

#[derive(Debug, Default)]
pub struct EventCache {
    /// The events of each open block that has been loaded, including those that the current entry has yet to store.
    /// An event is an operation's last step, so none is rolled back.
    pub open: BTreeMap<Stream, Vec<FileEvent>>,
    /// Must be cleared when a directory moves.
    pub paths: BTreeMap<Lin, DirectoryPath>,
}

/// A directory's path, shortened as in an event. The root's is empty.
#[derive(Clone, Debug, Default)]
pub struct DirectoryPath {
    pub path: Bytes,
    /// The number of its ancestors.
    pub depth: usize,
}

impl EventCache {
    pub fn insert_path(&mut self, directory: Lin, path: DirectoryPath) {
        if self.paths.len() >= PATHS_MAX {
            self.paths.clear();
        }
        self.paths.insert(directory, path);
    }
}
