//! Runs the real `file://` backend, whose library uses Tokio's blocking threads, outside the simulation.

use std::panic::resume_unwind;
use std::path::Path;

use site::{Dir, Reply, SiteError};
use tokio::runtime::Builder;

use crate::interpose;

/// Opens a directory without the calling process's file hook. It stands for storage on another machine.
pub(super) fn open(path: &Path) -> Result<Dir, SiteError> {
    on_another_thread(|| Dir::open(path))
}

/// Runs a request to completion. The world waits, so it takes no virtual time.
pub(super) fn complete<T: Send>(request: Reply<'_, T>) -> Result<T, SiteError> {
    let elapsed = interpose::true_time().saturating_sub(interpose::EPOCH);
    on_another_thread(|| {
        // The request dates what it stores, and the true time of a new thread starts at the epoch.
        interpose::skip_true_time(elapsed);
        let runtime = Builder::new_current_thread().build().expect("a runtime without I/O needs no resources");
        runtime.block_on(request)
    })
}

fn on_another_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join()).unwrap_or_else(|cause| resume_unwind(cause))
}
