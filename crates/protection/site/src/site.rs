//! [`Site`], a backend and its URL.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::problem::Span;
use types::{Timestamp, text};

use crate::cloud::{Cloud, VersionsAt};
use crate::retry::Retrying;
use crate::{Backend, Config, Dir, Location, Provider, Result, Retry, SiteError};

/// The prefix of file data objects. Only these use the site's storage class; metadata uses the default class.
pub const DATA_PREFIX: &str = "objects/";

/// Objects per listing page, as in the major object stores.
pub const LIST_LIMIT_MAX: usize = 1000;

/// The largest single read in bytes. Repository reads are far smaller, so a larger object is rejected without loading
/// it.
pub const READ_LENGTH_MAX: u64 = 1 << 30;

/// The outcome of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Put {
    /// The object was created and is durable.
    Created,
    /// The object already existed and is unchanged. After a retry it may be the caller's own; [`Site::put_same`] checks
    /// that.
    AlreadyExists,
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its name.
    pub name: String,
    /// Its size in bytes.
    pub size: u64,
    /// When it was stored, by the store's own clock, in seconds since 1970. Writers cannot choose it.
    pub modified: Option<i64>,
    /// Whether it is in an offline storage class, even if a thawed copy is readable. Listings do not show the archive
    /// tiers of S3 Intelligent-Tiering, so a read of any object can fail with [`SiteError::Archived`].
    pub archived: bool,
}

/// How urgently an archived object is retrieved. Azure has one priority for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display, serde::Serialize, serde::Deserialize)]
pub enum ThawTier {
    /// The cheapest retrieval: up to 12 hours from S3 Glacier, and 48 from Deep Archive.
    Bulk,
    /// Up to 5 hours from S3 Glacier, and 12 from Deep Archive.
    Standard,
}

/// Opens sites in a simulation, which provides it through [`runtime::host::service`].
pub trait Connector: Send + Sync {
    /// Returns the backend for a location.
    ///
    /// # Errors
    /// As for [`Site::connect`].
    fn connect(&self, location: &Location) -> Result<Arc<dyn Backend>>;
}

/// A backup destination. Clones share the backend.
#[derive(Clone, derive_more::Debug)]
#[debug("Site({url})")]
pub struct Site {
    url: Arc<str>,
    backend: Arc<dyn Backend>,
}

impl Site {
    /// Opens a site with default settings and this process's own credentials.
    pub fn open(url: &str) -> Result<Self> {
        Self::connect(&url.parse()?, || Ok(Config::default()))
    }

    /// Opens a site. It blocks on files, but sends no request.
    ///
    /// An object store calls `load` now and again, on a blocking thread, after each failed request. That is how long
    /// operations pick up rotated credentials and changed settings.
    pub fn connect(location: &Location, load: impl Fn() -> Result<Config> + Send + Sync + 'static) -> Result<Self> {
        if let Some(connector) = runtime::host::service::<dyn Connector>() {
            return Ok(Self::over(&location.to_string(), connector.connect(location)?));
        }
        let backend: Arc<dyn Backend> = match location {
            Location::File(path) => Arc::new(Dir::open(path)?),
            Location::Bucket(bucket) => Arc::new(Cloud::open(bucket.clone(), Arc::new(load))?),
        };
        Ok(Self::over(&location.to_string(), backend))
    }

    /// Like [`Self::connect`], but opens a versioned S3 bucket read-only, as it was at `time`.
    ///
    /// # Errors
    /// The site is not on S3, or as [`Self::connect`].
    pub fn connect_at(
        location: &Location,
        time: Timestamp,
        load: impl Fn() -> Result<Config> + Send + Sync + 'static,
    ) -> Result<Self> {
        match location {
            Location::Bucket(bucket) if bucket.provider == Provider::S3 => {
                let backend = VersionsAt::new(Cloud::open(bucket.clone(), Arc::new(load))?, time);
                Ok(Self::over(&location.to_string(), Arc::new(backend)))
            }
            _ => Err(SiteError::config(text!("{} applies only to s3:// repositories", Span::setting("version-at")))),
        }
    }

    /// Creates a site from a backend, for tests and decorators.
    pub fn over(url: &str, backend: Arc<dyn Backend>) -> Self {
        Self { url: url.into(), backend }
    }

    /// Adds retries to every request, and a `deadline` to each attempt unless the backend detects stalls itself.
    pub fn with_retries(&self, deadline: Duration, retry: Retry) -> Self {
        let site = Arc::clone(&self.url);
        let backend = Arc::new(Retrying { site, inner: self.backend(), deadline, retry, contacted: false.into() });
        Self { url: Arc::clone(&self.url), backend }
    }

    /// Returns the site's URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the backend, for wrapping in a decorator.
    pub fn backend(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.backend)
    }

    /// Durably creates an object unless the name exists.
    ///
    /// # Errors
    /// The request failed. The object may have been created anyway.
    pub async fn put_new(&self, name: &str, bytes: Bytes) -> Result<Put> {
        self.backend.put_new(name, bytes).await
    }

    /// Creates an object, or verifies that the existing one is identical. This makes a put safe to retry after a lost
    /// response, as backup commits require (docs/protocols/protection-repository.md#commit-protocol).
    ///
    /// # Errors
    /// [`SiteError::Different`] if the object has other content, or the request failed.
    pub async fn put_same(&self, name: &str, bytes: Bytes) -> Result<Put> {
        let put = self.backend.put_new(name, bytes.clone()).await?;
        if put != Put::AlreadyExists || self.backend.get(name).await? == bytes {
            return Ok(put);
        }
        // One wrong answer is no evidence of another writer.
        self.reconnect();
        if self.backend.get(name).await? != bytes {
            return Err(SiteError::Different { site: self.url.to_string(), name: name.to_owned() });
        }
        Ok(put)
    }

    /// Reads an object.
    ///
    /// # Errors
    /// [`SiteError::NotFound`], [`SiteError::TooLong`], or the request failed.
    pub async fn get(&self, name: &str) -> Result<Bytes> {
        self.backend.get(name).await
    }

    /// Reads exactly `range` of an object.
    ///
    /// # Errors
    /// [`SiteError::NotFound`], [`SiteError::OutOfRange`] if the object is too short, [`SiteError::TooLong`] if the
    /// range exceeds [`READ_LENGTH_MAX`], or the request failed.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let length = range.end.saturating_sub(range.start);
        if length > READ_LENGTH_MAX {
            return Err(SiteError::TooLong { site: self.url.to_string(), name: name.to_owned(), length });
        }
        self.backend.get_range(name, range).await
    }

    /// Returns an object's size in bytes.
    ///
    /// # Errors
    /// [`SiteError::NotFound`], or the request failed.
    pub async fn size(&self, name: &str) -> Result<u64> {
        self.backend.size(name).await
    }

    /// Lists objects after `after` in name order, up to the smaller of `limit` and [`Site::page_max`]. A shorter result
    /// is the last page.
    pub async fn list(&self, prefix: &str, after: Option<&str>, limit: usize) -> Result<Vec<Listed>> {
        self.backend.list(prefix, after, limit.min(self.page_max())).await
    }

    /// Asks the store to make an archived object readable, which takes hours. Repeating the request is harmless.
    pub async fn thaw(&self, name: &str, tier: ThawTier) -> Result<()> {
        self.backend.thaw(name, tier).await
    }

    /// Returns the largest page size: [`LIST_LIMIT_MAX`] for object stores, more for a directory or an unordered store.
    pub fn page_max(&self) -> usize {
        self.backend.page_max()
    }

    /// Makes later requests use new connections, since a wrong answer may have come from one faulty proxy or server.
    pub fn reconnect(&self) {
        self.backend.reconnect();
    }

    /// Deletes an object. Backups never call this (writers need no delete permission).
    ///
    /// # Errors
    /// The request failed; with [`types::ErrorKind::Denied`] if the object is locked.
    pub async fn delete(&self, name: &str) -> Result<()> {
        self.check_unlocked(name).await?;
        self.backend.delete(name).await
    }

    /// Deletes a corrupt object, and stores `bytes` under its name. A lock is no obstacle: the store keeps the locked version.
    ///
    /// # Errors
    /// A request failed, after which the object may be missing.
    pub async fn replace(&self, name: &str, bytes: Bytes) -> Result<Put> {
        self.backend.delete(name).await?;
        self.put_same(name, bytes).await
    }

    /// Returns whether the store would keep this object as a noncurrent version if it were deleted.
    pub async fn is_versioned(&self, name: &str) -> Result<bool> {
        self.backend.is_versioned(name).await
    }
}
