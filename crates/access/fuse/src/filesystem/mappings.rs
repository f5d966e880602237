//! The dirty pages of shared mappings, after a conflict and at the end of a mount.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use runtime::Clock;
use vfs::Stat;

use super::inodes::Stale;
use super::{Filesystem, State};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel writes one page at a time, and in an outage each would wait for the whole timeout.
const CHECKS_WITHOUT_CONTACT: u32 = 120;

impl State {
    /// Makes the kernel write the dirty pages that belong in a conflict copy, before an entry tells it the size of the other
    /// client's version. It would discard those beyond that size.
    pub(super) async fn collect_conflicting_pages(self: &Arc<Self>, stat: &Stat) {
        if self.vfs.may_divert_pages(stat.node)
            && let Ok(ino) = self.numbers.number(stat.node)
            && self.inodes.is_open_for_writing(ino)
        {
            self.revalidate(ino, stat).await;
        }
    }
}

impl Filesystem {
    /// Makes the kernel write its dirty pages, which it does before it drops them. `syncfs` would not wait for that.
    pub async fn write_back_mappings(&self, interruption: impl Future<Output = ()> + Send) {
        let mut written = pin!(async {
            for ino in self.0.inodes.open_for_writing() {
                self.0.invalidate(ino, Stale::AttributesAndPages).await;
            }
        });
        tokio::select! {
            biased;
            () = &mut written => return,
            () = interruption => {}
            () = self.long_outage() => {}
        }
        tracing::error!("giving up on the files that are still open: changes to their shared mappings may be lost");
        // A process cannot exit while one of its threads waits in the kernel for a request that it has to answer.
        self.0.abandoned.cancel();
        written.await;
    }

    async fn long_outage(&self) {
        let mut checks = 0;
        while checks < CHECKS_WITHOUT_CONTACT {
            Clock::real().sleep(CHECK_INTERVAL).await;
            checks = if self.0.vfs.is_connected() { 0 } else { checks + 1 };
        }
    }
}
