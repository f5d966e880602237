//! The narrow trait behind a site.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{Listed, Put, SiteError};

/// An answer that takes time.
pub type Reply<'a, T> = BoxFuture<'a, Result<T, SiteError>>;

/// What an object store must be able to do to keep a repository.
///
/// Promises of an implementation, checked by [`crate::conformance`]:
/// - an object appears whole or not at all, and is durable when [`Medium::put_new`] returns;
/// - of two concurrent puts of one name exactly one gives [`Put::Created`], if the store has conditional writes;
/// - whatever was put is seen at once by every read and every listing.
pub trait Medium: fmt::Debug + Send + Sync {
    /// Puts an object, unless there is one of that name.
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put>;

    /// Reads a whole object; fails for one that is longer than [`crate::READ_LENGTH_MAX`] without reading it.
    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes>;

    /// Reads exactly that range of an object.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes>;

    /// Gives an object's size in bytes.
    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64>;

    /// Gives the first `limit` objects in the order of their names' bytes, of those that begin with `prefix` and come
    /// after `after`. A foreign name never fails a listing; it is listed, or skipped if it names no readable object.
    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>>;

    /// The largest `limit` of [`Medium::list`].
    fn page_max(&self) -> usize {
        crate::LIST_LIMIT_MAX
    }

    /// Deletes an object; one that is not there is no error.
    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()>;

    /// Replaces an object. Only the probe calls it, to learn whether stolen credentials could; test doubles need not.
    fn overwrite<'a>(&'a self, _name: &'a str, _bytes: &'static [u8]) -> Reply<'a, ()> {
        Box::pin(async move {
            Err(SiteError::Probe { site: std::any::type_name::<Self>().to_owned(), broken: "it cannot be probed" })
        })
    }

    /// Whether requests fail by themselves when they stop making progress. They then get no deadline, which a large
    /// object on a slow link might never meet.
    fn detects_stalls(&self) -> bool {
        false
    }
}
