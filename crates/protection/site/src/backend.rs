//! The interface that storage backends implement.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{DefaultLock, Listed, Lock, Put, Result, SiteError, ThawTier};

/// The result of a backend request.
pub type Reply<'a, T> = BoxFuture<'a, Result<T>>;

/// An object store that can hold a repository.
///
/// Implementations must provide these guarantees, which `tests/conformance` checks:
/// - Objects are created atomically, and are durable when [`Backend::put_new`] returns.
/// - Of concurrent puts to one name, exactly one returns [`Put::Created`], if the store has conditional writes.
/// - Reads and listings are strongly consistent.
pub trait Backend: fmt::Debug + Send + Sync {
    /// Creates an object unless the name exists.
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put>;

    /// Reads an object. Fails without reading it if it exceeds [`crate::READ_LENGTH_MAX`].
    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes>;

    /// Reads exactly `range` of an object.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes>;

    /// Returns an object's size in bytes.
    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64>;

    /// Lists the first `limit` objects after `after` that start with `prefix`, in byte order. Foreign names never fail
    /// a listing: they are listed, or skipped if they are not readable objects.
    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>>;

    /// Returns the largest `limit` that [`Backend::list`] accepts. It may grow, but never shrinks.
    fn page_max(&self) -> usize {
        crate::LIST_LIMIT_MAX
    }

    /// Deletes an object. A missing object is not an error.
    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()>;

    /// Replaces an object. Only the probe uses this, to test what stolen credentials could do; test doubles may omit
    /// it.
    fn overwrite<'a>(&'a self, _name: &'a str, _bytes: &'static [u8]) -> Reply<'a, ()> {
        Box::pin(async move {
            Err(SiteError::Probe { site: std::any::type_name::<Self>().to_owned(), broken: "probing is not supported" })
        })
    }

    /// Returns the retention that new objects get, if the store has Object Lock.
    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        Box::pin(async { Ok(None) })
    }

    /// Returns an object's retention, if the store has Object Lock.
    fn lock_of<'a>(&'a self, _name: &'a str) -> Reply<'a, Option<Lock>> {
        Box::pin(async { Ok(None) })
    }

    /// Sets an object's retention.
    fn set_lock<'a>(&'a self, _name: &'a str, _lock: Lock) -> Reply<'a, ()> {
        Box::pin(async { Err(SiteError::config("only S3 sites have Object Lock")) })
    }

    /// Starts the retrieval of an archived object. It is no error if one is under way.
    fn thaw<'a>(&'a self, _name: &'a str, _tier: ThawTier) -> Reply<'a, ()> {
        Box::pin(async { Err(SiteError::config("only S3 and Azure sites can thaw objects")) })
    }

    /// Returns whether the store would keep this object as a noncurrent version if it were deleted.
    fn is_versioned<'a>(&'a self, _name: &'a str) -> Reply<'a, bool> {
        Box::pin(async { Ok(false) })
    }

    /// Makes later requests use new connections, if the backend has any.
    fn reconnect(&self) {}

    /// Returns whether the backend fails stalled requests itself. If so it gets no overall deadline, which a large
    /// object on a slow link might never meet.
    fn detects_stalls(&self) -> bool {
        false
    }
}
