//! S3, Azure Blob Storage and Google Cloud Storage, through `object_store`.
//!
//! Every object is one PUT: ours are far below the providers' limit of about 5 GiB. So there are no part sizes to agree
//! on, and no abandoned multipart uploads to clean up.

mod azure;
mod fault;
mod listing;
mod providers;
mod s3;
mod transport;
mod versions;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{GetOptions, ObjectStoreExt as _, PutMode};
use parking_lot::Mutex;
use runtime::{Clock, blocking};
use types::problem::Problem;
use types::{ErrorKind, SiteSettings};

use self::fault::{Class, Fault};
use self::providers::Client;
pub use self::versions::VersionsAt;
use crate::probe::PROBE_PREFIX;
use crate::{
    Backend, Bucket, Credentials, DATA_PREFIX, DefaultLock, Listed, Lock, Operation, Put, Reply, Result, SiteError,
    ThawTier,
};

/// The delay before each attempt with reloaded credentials. The second gives a rotation time to reach this node.
const REFRESH_DELAYS: [Duration; 2] = [Duration::ZERO, Duration::from_millis(300)];

/// The configuration of an object store, apart from its URL.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Config {
    /// Non-secret settings.
    pub settings: SiteSettings,
    /// Secrets.
    pub credentials: Credentials,
}

type Load = Arc<dyn Fn() -> Result<Config> + Send + Sync>;

#[derive(derive_more::Debug)]
#[debug("Cloud({bucket})")]
pub struct Cloud {
    bucket: Bucket,
    load: Load,
    client: Mutex<Arc<Client>>,
    /// Whether any request has succeeded. From then on, an expired token is worth waiting for.
    authenticated: AtomicBool,
    /// Whether the store answers a conditional PUT with 501.
    rejects_conditions: AtomicBool,
    order: listing::Order,
}

impl Cloud {
    pub fn open(bucket: Bucket, load: Load) -> Result<Self> {
        let client = Mutex::new(Arc::new(Client::new(&bucket, load()?, false)?));
        let order = listing::Order::default();
        Ok(Self { bucket, load, client, authenticated: false.into(), rejects_conditions: false.into(), order })
    }

    /// Sends a request, and repeats it with fresh credentials if they are rejected.
    async fn request<T, F>(&self, operation: Operation, name: &str, send: impl Fn(Arc<Client>) -> F) -> Result<T>
    where
        F: Future<Output = Result<T, Fault>>,
    {
        let mut delays = REFRESH_DELAYS.into_iter();
        loop {
            let client = Arc::clone(&self.client.lock());
            let fault = match send(Arc::clone(&client)).await {
                Ok(value) => {
                    self.authenticated.store(true, Ordering::Relaxed);
                    return Ok(value);
                }
                Err(fault) => fault,
            };
            let is_refusal = !matches!(fault.class, Class::Transient | Class::NoToken | Class::NoObject);
            if is_refusal && Box::pin(self.try_virtual_host(&client)).await {
                continue;
            }
            if let (Class::Denied | Class::NoToken, Some(delay)) = (fault.class, delays.next()) {
                Clock::real().sleep(delay).await;
                // Even if nothing has changed: the old client caches its token.
                self.reload(None).await;
                continue;
            }
            if fault.class == Class::BareNotFound {
                client.pool.clear();
            }
            if fault.class != Class::NoObject {
                self.reload(Some(client.config.clone())).await;
            }
            return Err(self.error(operation, name, fault, &client));
        }
    }

    /// Switches to virtual-hosted requests if path-style ones have never worked, and the bucket can be listed that way.
    /// Returns whether the request that `failed` has sent is worth repeating. Each store refuses with a code of its own.
    async fn try_virtual_host(&self, failed: &Client) -> bool {
        if failed.is_virtual_hosted || providers::virtual_endpoint(&self.bucket, &failed.config.settings).is_none() {
            return false;
        }
        let bucket = self.bucket.clone();
        let config = failed.config.clone();
        if !self.authenticated.load(Ordering::Relaxed)
            && let Ok(client) = blocking(move || Client::new(&bucket, config, true)).await
            && listing::list(&*client.store, &self.order, &self.bucket.prefix, PROBE_PREFIX, None, 1).await.is_ok()
        {
            *self.client.lock() = Arc::new(client);
        }
        self.client.lock().is_virtual_hosted
    }

    /// Replaces the client with one for the current configuration, unless that equals `unless`.
    async fn reload(&self, unless: Option<Config>) {
        let load = Arc::clone(&self.load);
        let bucket = self.bucket.clone();
        let is_virtual_hosted = self.client.lock().is_virtual_hosted;
        let build = move || {
            let config = load()?;
            (Some(&config) != unless.as_ref()).then(|| Client::new(&bucket, config, is_virtual_hosted)).transpose()
        };
        match blocking(build).await {
            Ok(Some(client)) if self.client.lock().is_virtual_hosted == is_virtual_hosted => {
                *self.client.lock() = Arc::new(client)
            }
            Ok(_) => {}
            Err(error) => tracing::warn!(site = %self.bucket, %error, "cannot reload the site's configuration"),
        }
    }

    fn error(&self, operation: Operation, name: &str, fault: Fault, client: &Client) -> SiteError {
        let site = self.bucket.to_string();
        let name = name.to_owned();
        let kind = match fault.class {
            Class::NoObject if !matches!(operation, Operation::Put | Operation::List) => {
                return SiteError::NotFound { site, name };
            }
            Class::Archived => return SiteError::Archived { site, name },
            Class::TooLong(length) => return SiteError::TooLong { site, name, length },
            Class::NoObject | Class::NoBucket => ErrorKind::NotFound,
            Class::Transient | Class::BareNotFound => ErrorKind::Unavailable,
            Class::NoToken if self.authenticated.load(Ordering::Relaxed) => ErrorKind::Unavailable,
            Class::NoToken | Class::Denied | Class::Exists => ErrorKind::Denied,
            Class::OverQuota => ErrorKind::OverQuota,
            Class::NotImplemented | Class::Misconfigured | Class::OutOfRange => ErrorKind::InvalidRequest,
        };
        // A very short value would match ordinary words.
        let secrets = client.identity.values().into_iter().filter(|value| value.len() >= 8);
        let reason = secrets.fold(fault.message, |text, secret| text.replace(secret, "[redacted]"));
        if fault.class == Class::OverQuota && operation == Operation::Put {
            return SiteError::Full { site, name, reason };
        }
        let reason = Box::new(Problem::join(
            [reason.into(), *fault.advice].into_iter().filter(|part| !part.text.is_empty()),
            "; ",
        ));
        SiteError::Request { site, name, operation, kind, reason }
    }

    /// [`Self::request`] for one object.
    async fn on_object<T, S, F>(&self, operation: Operation, name: &str, send: S) -> Result<T>
    where
        S: Fn(Arc<Client>, Path) -> F,
        F: Future<Output = Result<T, Fault>>,
    {
        let key = format!("{}{name}", self.bucket.prefix);
        let path = Path::parse(&key).ok().filter(|path| path.as_ref() == key && !name.is_empty());
        let path = path.ok_or_else(|| SiteError::BadName { site: self.bucket.to_string(), name: name.to_owned() })?;
        self.request(operation, name, |client| send(client, path.clone())).await
    }

    /// Reads a version of an object; by default the current one.
    async fn get_version(&self, name: &str, version: Option<&str>) -> Result<Bytes> {
        let read = self.on_object(Operation::Get, name, |client, path| async move {
            Ok(client.store.get_opts(&path, GetOptions::new().with_version(version)).await?.bytes().await?)
        });
        read.await
    }

    async fn get_version_range(&self, name: &str, version: Option<&str>, range: Range<u64>) -> Result<Bytes> {
        let Range { start, end } = range;
        let read = self.on_object(Operation::GetRange, name, move |client, path| async move {
            let options = GetOptions::new().with_version(version).with_range(Some(start..end));
            match async { client.store.get_opts(&path, options).await?.bytes().await }.await.map_err(Fault::from) {
                Ok(bytes) => Ok((bytes.len() as u64 == end - start).then_some(bytes)),
                Err(fault) if fault.class == Class::OutOfRange || start >= end => Ok(None),
                Err(fault) => Err(fault),
            }
        });
        read.await?.ok_or_else(|| SiteError::OutOfRange { site: self.bucket.to_string(), name: name.to_owned(), range })
    }

    async fn thaw_version(&self, name: &str, version: Option<&str>, tier: ThawTier) -> Result<()> {
        let request = self.on_object(Operation::Thaw, name, |client, path| async move {
            let result = match &client.azure {
                Some(azure) => azure.rehydrate(&self.bucket.name, &path).await.map_err(Fault::from),
                None => client.s3()?.thaw(path.as_ref(), version, tier).await,
            };
            match result {
                // A retrieval is under way, or has just ended.
                Err(Fault { class: Class::Archived, .. }) => Ok(()),
                result => result,
            }
        });
        request.await
    }

    async fn create(&self, client: Arc<Client>, path: Path, name: &str, bytes: Bytes) -> Result<Put, Fault> {
        // The probe stands in for data, so that a wrong class fails when it is set and not in the next backup.
        let is_data = name.starts_with(DATA_PREFIX) || name.starts_with(PROBE_PREFIX);
        let class = client.config.settings.storage_class.as_deref().filter(|_| is_data);
        if !self.rejects_conditions.load(Ordering::Relaxed) {
            match client.put(&path, bytes.clone(), PutMode::Create, class).await {
                Err(Fault { class: Class::NotImplemented, .. }) => {}
                Err(Fault { class: Class::Exists, .. }) => return Ok(Put::AlreadyExists),
                result => return result.map(|()| Put::Created),
            }
        }
        // No worse than a store that ignores the condition, and the probe reports both alike.
        client.put(&path, bytes, PutMode::Overwrite, class).await?;
        self.rejects_conditions.store(true, Ordering::Relaxed);
        Ok(Put::Created)
    }
}

impl Backend for Cloud {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        let create = move |client, path| self.create(client, path, name, bytes.clone());
        Box::pin(self.on_object(Operation::Put, name, create))
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        Box::pin(self.on_object(Operation::Put, name, move |client, path| async move {
            client.put(&path, bytes.into(), PutMode::Overwrite, None).await
        }))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        Box::pin(self.get_version(name, None))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(self.get_version_range(name, None, range))
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        Box::pin(self.on_object(Operation::Size, name, |client, path| async move {
            match client.store.head(&path).await.map_err(Fault::from) {
                // A HEAD response has no body to say whether the token has expired, or the object is archived or missing.
                Err(Fault { class: Class::Denied | Class::Misconfigured | Class::BareNotFound, .. }) => {
                    let first_byte = GetOptions::new().with_range(Some(0..1));
                    Ok(client.store.get_opts(&path, first_byte).await?.meta.size)
                }
                result => Ok(result?.size),
            }
        }))
    }

    fn is_versioned<'a>(&'a self, name: &'a str) -> Reply<'a, bool> {
        // Google gives every object a generation, with or without versioning.
        let has_version_ids = self.bucket.provider != crate::Provider::Google;
        Box::pin(self.on_object(Operation::Size, name, move |client, path| async move {
            Ok(has_version_ids && client.store.head(&path).await?.version.is_some_and(|version| version != "null"))
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        Box::pin(self.request(Operation::List, prefix, move |client| async move {
            listing::list(&*client.store, &self.order, &self.bucket.prefix, prefix, after, limit).await
        }))
    }

    fn page_max(&self) -> usize {
        self.order.page_max()
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        Box::pin(self.thaw_version(name, None, tier))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        Box::pin(self.on_object(Operation::Delete, name, move |client, path| async move {
            let deleted = match &client.azure {
                Some(azure) => azure.delete(&self.bucket.name, &path).await,
                None => client.store.delete(&path).await,
            };
            match deleted.map_err(Fault::from) {
                Err(Fault { class: Class::NoObject, .. }) => Ok(()),
                result => result,
            }
        }))
    }

    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        Box::pin(self.request(Operation::GetLock, "the bucket", |client| async move {
            let Some(s3) = &client.s3 else { return Ok(None) };
            s3.default_lock().await
        }))
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        Box::pin(self.on_object(Operation::GetLock, name, |client, path| async move {
            let Some(s3) = &client.s3 else { return Ok(None) };
            s3.lock_of(path.as_ref()).await
        }))
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        Box::pin(self.on_object(Operation::SetLock, name, move |client, path| async move {
            client.s3()?.set_lock(path.as_ref(), lock).await
        }))
    }

    fn reconnect(&self) {
        self.client.lock().pool.clear();
    }

    fn detects_stalls(&self) -> bool {
        true
    }
}
