//! A backend that counts requests, to report or assert the cost of an operation.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::{Backend, DefaultLock, Listed, Lock, Operation, Put, Reply, ThawTier};

/// Request counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// Requests by type.
    pub requests: BTreeMap<Operation, u64>,
    /// Bytes uploaded.
    pub bytes_up: u64,
    /// Object bytes downloaded.
    pub bytes_down: u64,
}

impl Requests {
    /// Returns the number of requests of one type.
    pub fn of(&self, operation: Operation) -> u64 {
        self.requests.get(&operation).copied().unwrap_or(0)
    }

    /// Returns the total number of requests.
    pub fn total(&self) -> u64 {
        self.requests.values().sum()
    }
}

/// Forwards and counts requests.
#[derive(Debug)]
pub struct Recording {
    inner: Arc<dyn Backend>,
    requests: Arc<Mutex<Requests>>,
}

impl Recording {
    /// Wraps a backend.
    pub fn new(inner: Arc<dyn Backend>) -> Self {
        Self::sharing(inner, Arc::default())
    }

    /// Wraps a backend, and adds to counters that others may share.
    pub const fn sharing(inner: Arc<dyn Backend>, requests: Arc<Mutex<Requests>>) -> Self {
        Self { inner, requests }
    }

    /// Returns and resets the counters.
    pub fn take(&self) -> Requests {
        std::mem::take(&mut *self.requests.lock())
    }

    fn count(&self, operation: Operation, bytes_up: usize, bytes_down: usize) {
        let mut requests = self.requests.lock();
        *requests.requests.entry(operation).or_default() += 1;
        requests.bytes_up += bytes_up as u64;
        requests.bytes_down += bytes_down as u64;
    }
}

impl Backend for Recording {
    fn page_max(&self) -> usize {
        self.inner.page_max()
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.count(Operation::Put, bytes.len(), 0);
        self.inner.put_new(name, bytes)
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move {
            let bytes = self.inner.get(name).await;
            self.count(Operation::Get, 0, bytes.as_ref().map_or(0, Bytes::len));
            bytes
        }
        .boxed()
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        async move {
            let bytes = self.inner.get_range(name, range).await;
            self.count(Operation::GetRange, 0, bytes.as_ref().map_or(0, Bytes::len));
            bytes
        }
        .boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.count(Operation::Size, 0, 0);
        self.inner.size(name)
    }

    fn is_versioned<'a>(&'a self, name: &'a str) -> Reply<'a, bool> {
        self.count(Operation::Size, 0, 0);
        self.inner.is_versioned(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.count(Operation::List, 0, 0);
        self.inner.list(prefix, after, limit)
    }

    fn reconnect(&self) {
        self.inner.reconnect();
    }

    fn thaw<'a>(&'a self, name: &'a str, tier: ThawTier) -> Reply<'a, ()> {
        self.count(Operation::Thaw, 0, 0);
        self.inner.thaw(name, tier)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.count(Operation::Delete, 0, 0);
        self.inner.delete(name)
    }

    fn overwrite<'a>(&'a self, name: &'a str, bytes: &'static [u8]) -> Reply<'a, ()> {
        self.count(Operation::Put, bytes.len(), 0);
        self.inner.overwrite(name, bytes)
    }

    // Stores without Object Lock answer these two without a request.
    fn default_lock(&self) -> Reply<'_, Option<DefaultLock>> {
        async move { Ok(self.inner.default_lock().await?.inspect(|_| self.count(Operation::GetLock, 0, 0))) }.boxed()
    }

    fn lock_of<'a>(&'a self, name: &'a str) -> Reply<'a, Option<Lock>> {
        async move { Ok(self.inner.lock_of(name).await?.inspect(|_| self.count(Operation::GetLock, 0, 0))) }.boxed()
    }

    fn set_lock<'a>(&'a self, name: &'a str, lock: Lock) -> Reply<'a, ()> {
        self.count(Operation::SetLock, 0, 0);
        self.inner.set_lock(name, lock)
    }

    fn detects_stalls(&self) -> bool {
        self.inner.detects_stalls()
    }
}
