//! Stopping a mount that has discarded changes, like ext4's `errors=remount-ro`.
//!
//! Programs such as `mv` and `cp` do not call `fsync`. They build on changes that they believe to be done, for example by
//! removing the original of a copy. So after a loss every change fails with `EROFS` and every sync with the loss's error, until
//! the file system is mounted again. Reads and locks keep working, and the writes that other files have buffered are committed.
//!
//! A gateway serves many clients and cannot be mounted again, so it does not stop. It has no change log, and reports a failed
//! write-back through the file concerned; see [`crate::log::Losses`].

mod paths;

use std::sync::Arc;
use std::time::Duration;

use client::ClientError;
use runtime::OnError;
use rustix::io::Errno;
use tokio::sync::watch;
use types::ErrorKind;
use wire::v1;

pub use self::paths::locations_of;
use self::paths::{Location, Resolver};
use crate::{Error, Result, Vfs};

/// The number of paths that the cluster's alert names.
const REPORTED_PATHS_MAX: usize = 8;
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How long the end of a mount waits for its losses to be reported.
const FINAL_REPORT_WAIT: Duration = Duration::from_secs(15);

/// The state of a client that stops after a loss.
pub struct FailStop {
    /// Identifies the mount to administrators.
    mount: String,
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The error of the first loss. The mount has stopped if there is one.
    error: Option<Error>,
    cause: String,
    /// What has lost changes. Nothing is accepted after a loss, so the size of the log and the open files bound it.
    locations: Vec<Location>,
    /// How many of the locations have been logged, and how many reported to the cluster.
    logged: usize,
    reported: usize,
}

impl Vfs {
    /// Makes the client refuse all changes once it has lost one that it had accepted, and report that to the cluster under the
    /// name `mount`.
    pub fn stop_after_loss(self: &Arc<Self>, mount: String) {
        self.fail_stop.get_or_init(|| FailStop { mount, state: watch::Sender::default() });
        let vfs = Arc::clone(self);
        self.tasks.spawn("report losses", OnError::Log, async move {
            if let Some(stop) = vfs.fail_stop.get() {
                vfs.tasks.shutdown().unless_cancelled(Box::pin(vfs.report_losses(stop))).await;
            }
        });
    }

    /// Returns the error of the loss that has stopped the mount, if any.
    pub(crate) fn stopped_by(&self) -> Option<Error> {
        self.fail_stop.get()?.state.borrow().error
    }

    /// Fails with `EROFS` if the mount has stopped.
    pub(crate) fn ensure_writable(&self) -> Result<()> {
        self.stopped_by().map_or(Ok(()), |_| Err(Errno::ROFS.into()))
    }

    /// Stops the mount, because the changes at `locations` have been discarded. Does nothing if there are none.
    pub(crate) fn stop(&self, locations: Vec<Location>, error: Error, cause: &str) {
        let Some(stop) = self.fail_stop.get().filter(|_| !locations.is_empty()) else { return };
        tracing::error!(
            mount = stop.mount,
            cause,
            "changes were lost: the mount is read-only until it is mounted again"
        );
        stop.state.send_modify(|state| {
            if state.error.is_none() {
                state.error = Some(error);
                cause.clone_into(&mut state.cause);
            }
            state.locations.extend(locations);
        });
    }

    /// Logs the path of everything that has lost changes, and tells the cluster. Both wait for the end of an outage.
    async fn report_losses(&self, stop: &FailStop) {
        let mut changes = stop.state.subscribe();
        let mut resolver = Resolver::new(self);
        let mut report = v1::ReportLossRequest { mount: stop.mount.clone(), ..Default::default() };
        while changes.wait_for(|state| state.reported < state.locations.len()).await.is_ok() {
            match self.report_once(stop, &mut resolver, &mut report).await {
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    self.clock.sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => tracing::error!(%error, "the cluster has no alert about the lost changes"),
                Ok(()) => {}
            }
            stop.state.send_modify(|state| state.reported = state.logged);
        }
    }

    async fn report_once(
        &self,
        stop: &FailStop,
        resolver: &mut Resolver<'_>,
        report: &mut v1::ReportLossRequest,
    ) -> Result<(), ClientError> {
        while let Some(location) = stop.next_to_log() {
            let path = resolver.path_of(&location).await?;
            stop.log(&path);
            report.path_count += 1;
            if report.paths.len() < REPORTED_PATHS_MAX {
                report.paths.push(path);
            }
        }
        report.cause.clone_from(&stop.state.borrow().cause);
        self.client.report_loss(report.clone()).await
    }

    /// Waits a limited time for the losses to be reported. Then logs the remaining ones without asking the cluster for paths.
    pub(crate) async fn finish_loss_reports(&self) {
        let Some(stop) = self.fail_stop.get() else { return };
        let mut changes = stop.state.subscribe();
        let reported = async { changes.wait_for(|state| state.reported == state.locations.len()).await.is_ok() };
        if self.clock.timeout(FINAL_REPORT_WAIT, reported).await.is_err() {
            while let Some(location) = stop.next_to_log() {
                stop.log(&location.to_string());
            }
        }
    }
}

impl FailStop {
    fn next_to_log(&self) -> Option<Location> {
        let state = self.state.borrow();
        state.locations.get(state.logged).cloned()
    }

    fn log(&self, path: &str) {
        tracing::error!(path, "lost changes");
        self.state.send_modify(|state| state.logged += 1);
    }
}
