//! Tells this node's defragmenter which windows of files have been written, so that it need not search large files.
//!
//! The feed is not part of the replicated state. It may lose entries, or have some of changes that did not apply.

use parking_lot::Mutex;
use types::{Lin, Revision};

/// Bounds the feed to 2.5 MiB.
const WINDOWS_MAX: usize = 65_536;

/// A window of a file that one change may have fragmented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrittenWindow {
    /// The file.
    pub lin: Lin,
    /// The file offset at which the window starts.
    pub offset: u64,
    /// Roughly how many extents the change has added or cut.
    pub weight: u64,
    /// Whether it has added tails.
    pub has_tails: bool,
    /// Its revision.
    pub revision: Revision,
}

/// The result of [`crate::View::take_writes`].
#[derive(Debug, Default)]
pub struct RecentWrites {
    /// The windows, possibly repeated.
    pub windows: Vec<WrittenWindow>,
    /// Whether some were dropped because nobody took them in time.
    pub has_gap: bool,
}

#[derive(Default)]
pub struct WriteFeed(Mutex<RecentWrites>);

impl WriteFeed {
    pub fn extend(&self, windows: impl ExactSizeIterator<Item = WrittenWindow>) {
        let mut recent = self.0.lock();
        let room = WINDOWS_MAX.saturating_sub(recent.windows.len());
        recent.has_gap |= windows.len() > room;
        recent.windows.extend(windows.take(room));
    }

    /// Removes the windows of the changes up to a revision. Later ones may not be readable yet.
    pub fn take_through(&self, revision: Revision) -> RecentWrites {
        let mut recent = self.0.lock();
        let windows = recent.windows.extract_if(.., |window| window.revision <= revision).collect();
        RecentWrites { windows, has_gap: std::mem::take(&mut recent.has_gap) }
    }
}
