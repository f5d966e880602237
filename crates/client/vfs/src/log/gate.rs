//! Lets a test keep changes in a mount's log for as long as it likes, while the cluster answers all other requests.
//!
//! This module is compiled only with debug assertions, so no setting enables it in a release build.

use std::path::Path;

use runtime::{Files, blocking};

/// If `HOLDFAST_TEST_LOG_GATE` names a FIFO that exists, waits until a writer has opened and closed it.
pub async fn pass() {
    if let Some(path) = std::env::var_os("HOLDFAST_TEST_LOG_GATE") {
        let _ = blocking(move || Files::real().read(Path::new(&path))).await;
    }
}
