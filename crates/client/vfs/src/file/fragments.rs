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

/// A file is defragmented after this many writes or bytes, or once it has not been written for this long. Each time costs a
/// listing of its extents, but must free the room for patches before that runs out.
const WRITES_DUE: usize = 512;
const BYTES_DUE: u64 = types::FILE_TAILS_LENGTH_MAX / 2;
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
    /// The bytes that were written as patches.
    bytes: u64,
    last: Instant,
}

impl Written {
    const fn is_large(&self) -> bool {
        self.ranges.len() >= WRITES_DUE || self.bytes >= BYTES_DUE
    }
}

impl Fragments {
    /// Records a committed write.
    pub fn record(&self, update: &FileUpdate, requester: Option<&Requester>, now: Instant) {
        let mut files = self.files.lock();
        // The first write of a file leaves nothing to merge.
        if update.created_in.is_some() || (files.len() >= FILES_MAX && !files.contains_key(&update.lin)) {
            return;
        }
        let new = || Written { ranges: Vec::new(), requester: requester.cloned(), bytes: 0, last: now };
        let file = files.entry(update.lin).or_insert_with(new);
        file.last = now;
        let room = WRITES_MAX - file.ranges.len();
        file.ranges.extend(update.ranges.iter().take(room).map(client::Piece::range));
        file.bytes += update.patch_length() as u64;
        if file.is_large() {
            self.is_due.notify_one();
        }
    }

    fn take_due(&self, now: Instant) -> Vec<(Lin, Written)> {
        self.files.lock().extract_if(|_, file| file.is_large() || file.last + QUIET_TIME <= now).collect()
    }
}

impl Vfs {
    pub(crate) async fn defragment_in_background(self: Arc<Self>) {
        loop {
            let _ = self.clock.timeout(QUIET_TIME / 2, self.fragments.is_due.notified()).await;
            for (lin, Written { ranges, requester, .. }) in self.fragments.take_due(self.clock.now()) {
                Requester::scope_of(requester, Box::pin(self.sessions.current().defragment(lin, ranges))).await;
            }
        }
    }
}
