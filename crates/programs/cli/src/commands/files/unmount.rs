//! The end of a mount, which waits for its changes to be committed.
//!
//! Programs have been told that those changes are done, and may have removed the originals. So only a second signal or a long
//! stall ends the wait, and what remains then goes to the rescue directory.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use runtime::Clock;
use vfs::{Backlog, Vfs};

use crate::signals::StopSignals;
use crate::ui::{Format, notify, text};
use crate::{CliError, Result};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECKS_PER_NOTICE: u64 = 10;
/// A shorter `--timeout` would give up during an election or the recall of a lease.
const PATIENCE_MIN: Duration = Duration::from_secs(30);
/// How long an unmount that gives up waits for the cluster to raise its alert.
const REPORT_WAIT: Duration = Duration::from_secs(3);

/// The final flush of the mount on `path`.
pub struct Unmount<'a> {
    pub vfs: &'a Arc<Vfs>,
    pub path: &'a Path,
    /// How long the cluster may be unavailable.
    pub timeout: Duration,
    pub format: Format,
}

impl Unmount<'_> {
    /// Commits or rescues all changes. Fails unless all that the mount has ever accepted are in the cluster.
    pub async fn finish(&self, signals: &mut StopSignals) -> Result<()> {
        let gave_up = tokio::select! {
            biased;
            () = Box::pin(self.vfs.commit_all()) => None,
            () = signals.repeated() => Some((io::ErrorKind::Interrupted, "interrupted by a second signal")),
            () = self.report_until_stalled() => Some((io::ErrorKind::TimedOut, "the cluster has stopped accepting them")),
        };
        if let Some((kind, reason)) = gave_up {
            self.vfs.rescue_and_report(REPORT_WAIT).await;
            let source = io::Error::new(kind, format!("{reason}; look for the rest in the rescue directory"));
            return Err(CliError::local("commit all changes of", self.path, source));
        }
        let closed = tokio::select! {
            result = self.vfs.shutdown() => result.map_err(|error| io::Error::from(error.0)),
            () = signals.repeated() => Err(io::ErrorKind::Interrupted.into()),
        };
        // A signal may have cut the shutdown short while rescued changes were still only in memory.
        self.vfs.rescue_and_report(REPORT_WAIT).await;
        closed.map_err(|source| CliError::local("commit all changes and close the session of", self.path, source))
    }

    async fn report_until_stalled(&self) {
        let mut stall = Stall::default();
        for check in 0_u64.. {
            Clock::real().sleep(CHECK_INTERVAL).await;
            let backlog = self.vfs.backlog();
            if stall.check(backlog) >= self.timeout.max(PATIENCE_MIN) + self.vfs.upload_grace() {
                return;
            }
            if check.is_multiple_of(CHECKS_PER_NOTICE) {
                self.announce(backlog);
            }
        }
    }

    fn announce(&self, backlog: Backlog) {
        let notice = format!(
            "waiting for the cluster to commit {} and {} of data from {}; a second signal moves them to the rescue directory",
            text::plural(backlog.changes, "change"),
            text::bytes(backlog.bytes),
            self.path.display()
        );
        notify(self.format, &notice);
    }
}

/// Measures the time without progress. It counts checks, so a pause of this process does not count.
#[derive(Default)]
struct Stall {
    backlog: Backlog,
    length: Duration,
}

impl Stall {
    fn check(&mut self, backlog: Backlog) -> Duration {
        self.length = if backlog == self.backlog { self.length + CHECK_INTERVAL } else { Duration::ZERO };
        self.backlog = backlog;
        self.length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_progress_ends_a_stall() {
        let start = Backlog { changes: 5, bytes: 1000, stored_blocks: 0 };
        let stored = Backlog { stored_blocks: 1, ..start };
        let committed = Backlog { changes: 4, ..stored };
        let mut stall = Stall::default();
        let lengths = [start, start, start, stored, stored, committed].map(|backlog| stall.check(backlog).as_secs());
        assert_eq!(lengths, [0, 1, 2, 0, 1, 0]);
    }
}
