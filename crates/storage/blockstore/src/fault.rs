//! Shared fault state of a volume component.

use std::sync::Arc;

use parking_lot::Mutex;

/// Records the first fault until it is cleared. Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultLatch(Arc<Mutex<Option<String>>>);

impl FaultLatch {
    pub(crate) fn check<E>(&self, error: impl FnOnce(String) -> E) -> Result<(), E> {
        self.0.lock().clone().map(error).map_or(Ok(()), Err)
    }

    pub(crate) fn set(&self, reason: &str) {
        self.0.lock().get_or_insert_with(|| reason.to_owned());
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = None;
    }
}
