//! Retries with exponential backoff and jitter, and timeouts for single requests.
//!
//! A backup or a restore makes thousands of requests, so each is retried on its own. A retried put may find its own
//! object, which [`crate::Site::put_same`] recognizes. A put that timed out may still land later, with the same bytes.
//! A thread that hangs on a mount cannot be cancelled and is abandoned.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use backon::{BackoffBuilder as _, ExponentialBuilder};
use bytes::Bytes;
use runtime::Clock;
use tracing::warn;
use types::ErrorKind;

use crate::{Backend, DefaultLock, Listed, Lock, Operation, Put, Reply, Result, SiteError, ThawTier};

const DELAY_MAX: Duration = Duration::from_mins(1);

/// A retry policy.
#[derive(Clone, Debug)]
pub struct Retry {
    clock: Clock,
    times: u32,
    times_before_contact: u32,
    first: Duration,
    any_error: bool,
}

impl Retry {
    /// Retries transient errors up to `times` times. The mean delay doubles from `first` up to a minute.
    pub fn new(clock: &Clock, times: u32, first: Duration) -> Self {
        Self { clock: clock.clone(), times, times_before_contact: times, first, any_error: false }
    }

    /// Retries permanent errors too, for a step that must not be abandoned.
    #[must_use]
    pub fn after_any_error(self) -> Self {
        Self { any_error: true, ..self }
    }

    /// Retries only `times` times until a request to the site has succeeded, so that a wrong address fails early.
    #[must_use]
    pub fn before_contact(self, times: u32) -> Self {
        Self { times_before_contact: times, ..self }
    }

    fn given_contact(&self, contacted: bool) -> Self {
        Self { times: if contacted { self.times } else { self.times_before_contact }, ..self.clone() }
    }

    /// Runs `attempt` until it succeeds, fails permanently, or the retries are used up.
    pub async fn run<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(
        &self,
        step: &str,
        kind: impl Fn(&E) -> ErrorKind,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, E> {
        let backoff = ExponentialBuilder::new().with_min_delay(self.first).with_max_delay(DELAY_MAX).with_jitter();
        // The jitter adds half on average.
        let mut delays = backoff.with_max_times(self.times as usize).build().map(|delay| delay * 2 / 3);
        loop {
            let error = match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) => error,
            };
            let transient = matches!(kind(&error), ErrorKind::Unavailable | ErrorKind::NotLeader | ErrorKind::NoSpace);
            let Some(delay) = delays.next().filter(|_| transient || self.any_error) else { return Err(error) };
            warn!(step, ?delay, %error, "retrying");
            self.clock.sleep(delay).await;
        }
    }
}

/// Adds a deadline and retries to every request.
#[derive(Debug)]
pub struct Retrying {
    pub(crate) site: Arc<str>,
    pub(crate) inner: Arc<dyn Backend>,
    pub(crate) deadline: Duration,
    pub(crate) retry: Retry,
    /// Whether any request has succeeded.
    pub(crate) contacted: AtomicBool,
}

impl Retrying {
    async fn request<'a, T>(&self, operation: Operation, name: &str, request: impl Fn() -> Reply<'a, T>) -> Result<T> {
        let attempt = || async {
            if self.inner.detects_stalls() {
                return request().await;
            }
            let result = self.retry.clock.timeout(self.deadline, request()).await;
            result.unwrap_or_else(|_| Err(self.timeout_error(operation, name)))
        };
        let retry = self.retry.given_contact(self.contacted.load(Ordering::Relaxed));
        // A site stays full until someone acts.
        let kind = |error: &SiteError| if error.is_full() { ErrorKind::OverQuota } else { error.kind() };
        let result = retry.run(&format!("{operation} {name}"), kind, attempt).await;
        result.inspect(|_| self.contacted.store(true, Ordering::Relaxed))
    }

    fn timeout_error(&self, operation: Operation, name: &str) -> SiteError {
        let reason = format!("timed out after {:?}", self.deadline);
        SiteError::store(&self.site, name, operation, io::Error::new(io::ErrorKind::TimedOut, reason))
    }
}

impl Backend for Retrying {
    fn page_max(&self) -> usize {
        self.inner.page_max()
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        Box::pin(self.request(Operation::Put, name, move || self.inner.put_new(name, bytes.clone())))
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        Box::pin(self.request(Operation::Put, name, move || self.inner.overwrite(name, bytes)))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        Box::pin(self.request(Operation::Get, name, || self.inner.get(name)))
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(self.request(Operation::GetRange, name, move || self.inner.get_range(name, range.clone())))
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        Box::pin(self.request(Operation::Size, name, || self.inner.size(name)))
    }

    fn is_versioned<'a>(&'a self, name: &'a str) -> Reply<'a, bool> {
        Box::pin(self.request(Operation::Size, name, || self.inner.is_versioned(name)))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        Box::pin(self.request(Operation::List, prefix, move || self.inner.list(prefix, after, limit)))
    }

    fn reconnect(&self) {
        self.inner.reconnect();
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        Box::pin(self.request(Operation::Thaw, name, move || self.inner.thaw(name, tier)))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        Box::pin(self.request(Operation::Delete, name, || self.inner.delete(name)))
    }

    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        Box::pin(self.request(Operation::GetLock, "the bucket", || self.inner.default_lock()))
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        Box::pin(self.request(Operation::GetLock, name, || self.inner.lock_of(name)))
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        Box::pin(self.request(Operation::SetLock, name, move || self.inner.set_lock(name, lock)))
    }
}
