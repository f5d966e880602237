//! The dirty pages of shared mappings, at the end of a mount.

use std::pin::pin;
use std::time::Duration;

use runtime::Clock;

use super::Filesystem;
use super::inodes::Stale;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The kernel writes one page at a time, and in an outage each would wait for the whole timeout.
const CHECKS_WITHOUT_CONTACT: u32 = 120;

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
