//! A site backend that blocks uploads by name prefix.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use site::{Backend, Listed, Operation, Put, Reply, SiteError};

/// Fails uploads under a prefix while closed.
#[derive(Debug)]
pub struct Gate {
    prefix: &'static str,
    is_open: AtomicBool,
    rejected: AtomicU64,
    /// Number of uploads still to hang forever.
    to_hang: AtomicU64,
    /// Whether it reports a full site, and opens when an upload object is deleted.
    is_quota: bool,
    /// Whether listings omit the prefix.
    is_hiding: bool,
}

#[derive(Debug)]
struct Gated {
    gate: Arc<Gate>,
    inner: Arc<dyn Backend>,
}

impl Gate {
    pub fn closed(prefix: &'static str) -> Self {
        Self { prefix, is_open: false.into(), rejected: 0.into(), to_hang: 0.into(), is_quota: false, is_hiding: false }
    }

    /// Returns an open gate whose first `puts` uploads hang forever.
    pub fn with_hanging_puts(prefix: &'static str, puts: u64) -> Self {
        Self { is_open: true.into(), to_hang: puts.into(), ..Self::closed(prefix) }
    }

    /// Returns a gate that reports a full site until an upload object is deleted.
    pub fn full(prefix: &'static str) -> Self {
        Self { is_quota: true, ..Self::closed(prefix) }
    }

    /// Returns an open gate that serves the objects under the prefix, but does not list them.
    pub fn hiding(prefix: &'static str) -> Self {
        Self { is_open: true.into(), is_hiding: true, ..Self::closed(prefix) }
    }

    pub fn rejected(&self) -> u64 {
        self.rejected.load(Ordering::Relaxed)
    }

    pub fn puts_to_hang(&self) -> u64 {
        self.to_hang.load(Ordering::Relaxed)
    }

    fn hangs(&self, name: &str) -> bool {
        let one_less = |left: u64| left.checked_sub(1);
        name.starts_with(self.prefix)
            && self.to_hang.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    }

    pub fn open(&self) {
        self.is_open.store(true, Ordering::Relaxed);
    }

    pub fn wrap(self: &Arc<Self>, inner: Arc<dyn Backend>) -> Arc<dyn Backend> {
        Arc::new(Gated { gate: Arc::clone(self), inner })
    }
}

impl Backend for Gated {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        if self.gate.hangs(name) {
            return Box::pin(std::future::pending());
        }
        if self.gate.is_open.load(Ordering::Relaxed)
            || !name.trim_start_matches(repo::names::MIRROR_PREFIX).starts_with(self.gate.prefix)
        {
            return self.inner.put_new(name, bytes);
        }
        self.gate.rejected.fetch_add(1, Ordering::Relaxed);
        if self.gate.is_quota {
            let full = SiteError::Full { site: "gated".into(), name: name.into(), reason: "over quota".into() };
            return Box::pin(async { Err(full) });
        }
        let cause = Box::new(io::Error::new(io::ErrorKind::ConnectionReset, "the gate is closed"));
        let rejected = SiteError::Store { site: "gated".into(), name: name.into(), operation: Operation::Put, cause };
        Box::pin(async { Err(rejected) })
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.inner.get(name)
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        self.inner.get_range(name, range)
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.inner.size(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        if self.gate.is_hiding && prefix.trim_start_matches(repo::names::MIRROR_PREFIX).starts_with(self.gate.prefix) {
            return Box::pin(async { Ok(Vec::new()) });
        }
        self.inner.list(prefix, after, limit)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        if self.gate.is_quota && name.starts_with(repo::names::OBJECTS_PREFIX) {
            self.gate.open();
        }
        self.inner.delete(name)
    }
}
