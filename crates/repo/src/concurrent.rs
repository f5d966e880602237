//! Bounded concurrency for metadata requests.

use futures::{StreamExt, TryStreamExt, stream};

/// Requests in flight. Each takes a socket or a file descriptor.
pub(crate) const REQUESTS_MAX: usize = 32;

/// Runs the futures, [`REQUESTS_MAX`] at a time, and returns their results in order or the first error.
///
/// Takes a `Vec` because a borrowing closure held across an await would keep callers from being `Send`.
pub(crate) async fn try_all<T, E>(futures: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    stream::iter(futures).buffered(REQUESTS_MAX).try_collect().await
}
