//! A backend decorator that refuses, delays or counts requests.
//!
//! Under a bandwidth limit, a request waits for its turn and then runs at full speed, so no timeout depends on the limit.

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use runtime::Clock;
use types::ErrorKind;
use types::problem::Problem;

use crate::probe::PROBE_PREFIX;
use crate::{Backend, DefaultLock, Listed, Lock, Operation, Put, Recording, Reply, Result, Site, SiteError, ThawTier};

/// Why a request is not sent.
#[derive(Debug)]
pub struct Veto {
    /// The category of the resulting error.
    pub kind: ErrorKind,
    /// The cause, and what to do.
    pub reason: Problem,
}

impl Site {
    /// Returns the same site, on which every put and delete fails without a request.
    pub fn read_only(&self) -> Self {
        self.guarded(|operation| {
            let reason = "the site is read-only, because this cluster has not adopted its repository";
            matches!(operation, Operation::Put | Operation::Delete | Operation::GetLock | Operation::SetLock)
                .then(|| Veto { kind: ErrorKind::Conflict, reason: reason.into() })
        })
    }

    /// Returns the same site, which asks `veto` before each request. A veto of [`Operation::GetLock`] hides Object Lock.
    pub fn guarded(&self, veto: impl Fn(Operation) -> Option<Veto> + Send + Sync + 'static) -> Self {
        Self::over(self.url(), Arc::new(Guard { veto: Box::new(veto), ..Guard::of(self) }))
    }

    /// Returns the same site, on which each put first asks whether the name exists. That stands in for conditional writes,
    /// except between concurrent writers.
    pub fn with_checked_puts(&self) -> Self {
        Self::over(self.url(), Arc::new(Guard { checks_puts: true, ..Guard::of(self) }))
    }

    /// Returns the same site, [throttled](Self::throttled) to `limit` bytes per second.
    pub fn limited(&self, limit: NonZeroU64, clock: &Clock) -> Self {
        self.throttled(FixedLimit { limit, pacer: Mutex::default(), clock: clock.clone() })
    }

    /// Returns the same site, whose requests are counted. Apply it before [`Self::with_retries`], so that each attempt counts.
    pub fn recorded(&self, recording: &Recording) -> Self {
        Self::over(self.url(), Arc::new(Guard { recording: recording.clone(), ..Guard::of(self) }))
    }

    /// Returns the same site, whose puts and reads wait for `throttle`. Apply it after [`Self::with_retries`], so that the
    /// wait does not count against a deadline.
    pub fn throttled(&self, throttle: impl Throttle) -> Self {
        Self::over(self.url(), Arc::new(Guard { throttle: Some(Box::new(throttle)), ..Guard::of(self) }))
    }
}

#[derive(derive_more::Debug)]
#[debug("Guard({inner:?})")]
struct Guard {
    site: String,
    inner: Arc<dyn Backend>,
    veto: Box<dyn Fn(Operation) -> Option<Veto> + Send + Sync>,
    checks_puts: bool,
    throttle: Option<Box<dyn Throttle>>,
    recording: Recording,
}

impl Guard {
    fn of(site: &Site) -> Self {
        let veto = Box::new(|_| None);
        let recording = Recording::default();
        Self { site: site.url().to_owned(), inner: site.backend(), veto, checks_puts: false, throttle: None, recording }
    }

    fn send<'a, T: 'a>(&self, operation: Operation, name: &str, start: impl FnOnce() -> Reply<'a, T>) -> Reply<'a, T> {
        self.recording.count(operation);
        let Some(Veto { kind, reason }) = (self.veto)(operation) else { return start() };
        let error = SiteError::Request {
            site: self.site.clone(),
            name: name.to_owned(),
            operation,
            kind,
            reason: reason.into(),
        };
        Box::pin(async move { Err(error) })
    }

    /// Stores without Object Lock answer without a request.
    fn get_lock<'a, T: Send + 'a>(&'a self, request: impl FnOnce() -> Reply<'a, Option<T>>) -> Reply<'a, Option<T>> {
        let Some(reply) = (self.veto)(Operation::GetLock).is_none().then(request) else {
            return Box::pin(async { Ok(None) });
        };
        Box::pin(async move { Ok(reply.await?.inspect(|_| self.recording.count(Operation::GetLock))) })
    }

    async fn admit(&self, operation: Operation, name: &str, bytes: u64) {
        if let Some(throttle) = &self.throttle {
            throttle.admit(operation, name, bytes).await;
        }
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<Put> {
        self.admit(Operation::Put, name, bytes.len() as u64).await;
        // A probe must see what the store itself does.
        if self.checks_puts && !name.starts_with(PROBE_PREFIX) {
            match self.inner.size(name).await {
                Err(SiteError::NotFound { .. }) => {}
                found => return found.map(|_| Put::AlreadyExists),
            }
        }
        self.recording.0.lock().bytes_up += bytes.len() as u64;
        self.inner.put_new(name, bytes).await
    }
}

impl Backend for Guard {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.send(Operation::Put, name, || Box::pin(self.put(name, bytes)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        let get = async move {
            let bytes = self.inner.get(name).await?;
            self.recording.0.lock().bytes_down += bytes.len() as u64;
            self.admit(Operation::Get, name, bytes.len() as u64).await;
            Ok(bytes)
        };
        self.send(Operation::Get, name, || Box::pin(get))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        let get = async move {
            self.admit(Operation::GetRange, name, range.end.saturating_sub(range.start)).await;
            let result = self.inner.get_range(name, range).await;
            result.inspect(|read| self.recording.0.lock().bytes_down += read.len() as u64)
        };
        self.send(Operation::GetRange, name, || Box::pin(get))
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.send(Operation::Size, name, || self.inner.size(name))
    }

    fn is_versioned<'a>(&'a self, name: &'a str) -> Reply<'a, bool> {
        self.send(Operation::Size, name, || self.inner.is_versioned(name))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.send(Operation::List, prefix, || self.inner.list(prefix, after, limit))
    }

    fn page_max(&self) -> usize {
        self.inner.page_max()
    }

    fn reconnect(&self) {
        self.inner.reconnect();
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        self.send(Operation::Thaw, name, || self.inner.thaw(name, tier))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.send(Operation::Delete, name, || self.inner.delete(name))
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        self.recording.0.lock().bytes_up += bytes.len() as u64;
        self.send(Operation::Put, name, || self.inner.overwrite(name, bytes))
    }

    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        self.get_lock(|| self.inner.default_lock())
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        self.get_lock(|| self.inner.lock_of(name))
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        self.send(Operation::SetLock, name, || self.inner.set_lock(name, lock))
    }

    fn detects_stalls(&self) -> bool {
        self.inner.detects_stalls()
    }
}

/// Maximum idle time credited to later transfers, so that time spent transferring does not lower the rate.
const CREDIT_MAX: Duration = Duration::from_secs(1);

/// Delays the puts and reads of a [throttled](Site::throttled) site.
pub trait Throttle: Send + Sync + 'static {
    /// Waits until `bytes` of the object `name` may be transferred.
    fn admit<'a>(&'a self, operation: Operation, name: &'a str, bytes: u64) -> BoxFuture<'a, ()>;
}

/// Schedules the transfers that share a limit, first come first served.
#[derive(Debug, Default)]
pub struct Pacer {
    /// When the last reservation is due.
    due: Option<Instant>,
}

impl Pacer {
    /// Returns how long to wait before transferring `bytes`, given a limit in bytes per second.
    pub fn reserve(&mut self, bytes: u64, limit: NonZeroU64, clock: &Clock) -> Duration {
        let now = clock.now().into_std();
        let start = self.due.map_or(now, |due| due.max(now.checked_sub(CREDIT_MAX).unwrap_or(now)));
        let due = start + Duration::from_micros(bytes.saturating_mul(1_000_000) / limit);
        self.due.insert(due).saturating_duration_since(now)
    }
}

struct FixedLimit {
    limit: NonZeroU64,
    pacer: Mutex<Pacer>,
    clock: Clock,
}

impl Throttle for FixedLimit {
    fn admit<'a>(&'a self, _: Operation, _: &'a str, bytes: u64) -> BoxFuture<'a, ()> {
        let wait = self.pacer.lock().reserve(bytes, self.limit, &self.clock);
        Box::pin(self.clock.sleep(wait))
    }
}
