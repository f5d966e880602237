//! Access tracking: which files have been read, for tiering.
//!
//! Reads cost no commit. The files are collected and reported in the background, each at most once an hour. Reports are
//! best effort. Changes need no tracking here, because the cluster records them in `ctime` and its change index.

use std::mem;
use std::time::Duration;

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use tokio::time::Instant;
use types::{Change, Lin};

use crate::Vfs;

const RESOLUTION: Duration = Duration::from_secs(3600);
pub const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// The number of files that are remembered as reported, and that may wait for a report.
const FILES_MAX: usize = 65_536;

pub struct AccessTracker {
    reported: Cache<Lin, Instant>,
    queue: Mutex<Vec<Lin>>,
}

impl AccessTracker {
    pub fn new() -> Self {
        Self { reported: Cache::new(FILES_MAX), queue: Mutex::default() }
    }

    pub fn record_read(&self, lin: Lin, now: Instant) {
        if self.reported.get(&lin).is_some_and(|reported| now < reported + RESOLUTION) {
            return;
        }
        let mut queue = self.queue.lock();
        if queue.len() < FILES_MAX {
            queue.push(lin);
            self.reported.insert(lin, now);
        }
    }
}

impl Vfs {
    pub(crate) async fn report_reads(&self) {
        let files = mem::take(&mut *self.accesses.queue.lock());
        if files.is_empty() {
            return;
        }
        let changes = &files.into_iter().map(|lin| Change::MarkRead { lin }).collect::<Vec<_>>();
        // Files that have been deleted meanwhile are rejected individually.
        let _ = self.sessions.run(|session| async move { session.execute(changes.clone()).await }).await;
    }
}
