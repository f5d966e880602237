//! Helpers for site requests: bounded concurrency, second reads, paginated listings and cached ranges.

use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use site::{Listed, Site, SiteError};

use crate::{RepoError, Result};

/// Requests in flight. Each takes a socket or a file descriptor.
pub const REQUESTS_MAX: usize = 32;

/// The objects under a prefix, in name order.
type Listing<'a> = BoxStream<'a, Result<Listed, SiteError>>;

/// Runs the futures, [`REQUESTS_MAX`] at a time, and returns their results in order or the first error.
///
/// Takes a `Vec` because a borrowing closure held across an await would keep callers from being `Send`.
pub async fn try_all<T, E>(futures: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    stream::iter(futures).buffered(REQUESTS_MAX).try_collect().await
}

/// Runs `read`, and if that finds damage, runs it again on a new connection
/// (docs/protocols/protection-repository.md#second-reads).
pub async fn confirming_damage<T, F: Future<Output = Result<T>>>(site: &Site, read: impl Fn() -> F) -> Result<T> {
    match read().await {
        Err(error) if error.is_damage() => site.reconnect(),
        result => return result,
    }
    read().await
}

/// Fails unless an object exists and has `expected` bytes.
pub async fn check_size(site: &Site, name: &str, expected: u64, needed_by: &str) -> Result<()> {
    let check = || async move {
        match site.size(name).await {
            Ok(size) if size == expected => Ok(()),
            Ok(size) => Err(RepoError::damaged(name, if size < expected { "truncated" } else { "too long" })),
            Err(error) => Err(RepoError::missing(error, needed_by)),
        }
    };
    confirming_damage(site, check).await
}

/// Streams the objects under a prefix in name order, requesting `page` names at a time as they are consumed.
pub fn list_all(site: &Site, prefix: String, page: usize) -> Listing<'_> {
    list_after(site, prefix, None, page)
}

/// Like [`list_all`], for the names that sort after `after`.
pub fn list_after(site: &Site, prefix: String, after: Option<String>, page: usize) -> Listing<'_> {
    let pages = stream::try_unfold(Some((prefix, after)), move |next| async move {
        let Some((prefix, after)) = next else { return Ok::<_, SiteError>(None) };
        let objects = site.list(&prefix, after.as_deref(), page).await?;
        let next = objects.last().filter(|_| objects.len() == page).map(|last| (prefix, Some(last.name.clone())));
        Ok(Some((stream::iter(objects).map(Ok), next)))
    });
    pages.try_flatten().boxed()
}

/// Returns `range` of an object of `size` bytes, if it is contained in `tail`, the object's last bytes.
pub fn slice_of_tail(tail: &Bytes, size: u64, range: &Range<u64>) -> Option<Bytes> {
    let start = size.checked_sub(tail.len() as u64)?;
    let index = |offset: u64| usize::try_from(offset.checked_sub(start)?).ok();
    tail.get(index(range.start)?..index(range.end)?).map(|slice| tail.slice_ref(slice))
}
