//! Background defragmentation of the files that this client has overwritten.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use client::FileUpdate;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::Lin;
use wire::Requester;

use crate::Vfs;

/// A file is defragmented after this many writes, or once it has not been written for this long.
const WRITES_DUE: usize = 128;
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Writes beyond these bounds are not tracked. A later write to the same part of the file catches up.
const WRITES_MAX: usize = 16_384;
const FILES_MAX: usize = 4096;

#[derive(Default)]
pub struct Fragments {
    files: Mutex<HashMap<Lin, Written>>,
    is_due: Notify,
}

struct Written {
    ranges: Vec<Range<u64>>,
    requester: Option<Requester>,
    last: Instant,
}

impl Fragments {
    /// Records a committed write.
    pub fn record(&self, update: &FileUpdate, requester: Option<&Requester>, now: Instant) {
        let mut files = self.files.lock();
        // The first write of a file leaves nothing to merge.
        if update.created_in.is_some() || (files.len() >= FILES_MAX && !files.contains_key(&update.lin)) {
            return;
        }
        let new = || Written { ranges: Vec::new(), requester: requester.cloned(), last: now };
        let file = files.entry(update.lin).or_insert_with(new);
        file.last = now;
        let room = WRITES_MAX - file.ranges.len();
        file.ranges.extend(update.ranges.iter().take(room).map(client::Piece::range));
        if file.ranges.len() >= WRITES_DUE {
            self.is_due.notify_one();
        }
    }

    fn take_due(&self, now: Instant) -> Vec<(Lin, Written)> {
        self.files
            .lock()
            .extract_if(|_, file| file.ranges.len() >= WRITES_DUE || file.last + QUIET_TIME <= now)
            .collect()
    }
}

impl Vfs {
    pub(crate) async fn defragment_in_background(self: Arc<Self>) {
        let rounds = async {
            loop {
                let _ = self.clock.timeout(QUIET_TIME / 2, self.fragments.is_due.notified()).await;
                for (lin, Written { ranges, requester, .. }) in self.fragments.take_due(self.clock.now()) {
                    Requester::scope_of(requester, Box::pin(self.sessions.current().defragment(lin, ranges))).await;
                }
            }
        };
        let _: Option<()> = self.tasks.shutdown().unless_cancelled(rounds).await;
    }
}
