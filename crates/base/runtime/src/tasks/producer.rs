//! Channels from blocking work to async tasks.

use tokio::sync::mpsc::error::{SendError, TrySendError};
use tokio::sync::{Semaphore, mpsc};

use crate::host;

/// Creates a channel for [`send_blocking`] that holds `capacity` values.
///
/// In a simulation, nothing else runs during blocking work. The channel then holds everything that the producer sends.
pub fn producer_channel<T>(capacity: usize) -> (mpsc::Sender<T>, mpsc::Receiver<T>) {
    mpsc::channel(if host::current().is_some() { Semaphore::MAX_PERMITS } else { capacity })
}

/// Sends a value from blocking work, and blocks while the channel is full.
///
/// # Errors
/// The receiver has been dropped.
///
/// # Panics
/// In a simulation, if the channel is full, which means that it is not from [`producer_channel`].
#[expect(clippy::disallowed_methods, reason = "this is the approved wrapper")]
pub fn send_blocking<T>(sender: &mpsc::Sender<T>, value: T) -> Result<(), SendError<T>> {
    if host::current().is_none() {
        return sender.blocking_send(value);
    }
    sender.try_send(value).map_err(|error| {
        assert!(matches!(error, TrySendError::Closed(_)), "the channel is full: create it with producer_channel");
        SendError(error.into_inner())
    })
}
