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
}

#[derive(Debug)]
struct Gated {
    gate: Arc<Gate>,
    inner: Arc<dyn Backend>,
}

impl Gate {
    pub fn closed(prefix: &'static str) -> Self {
        Self { prefix, is_open: AtomicBool::new(false), rejected: AtomicU64::new(0), to_hang: AtomicU64::new(0) }
    }

    /// Returns an open gate whose first `puts` uploads hang forever.
    pub fn with_hanging_puts(prefix: &'static str, puts: u64) -> Self {
        Self { prefix, is_open: AtomicBool::new(true), rejected: AtomicU64::new(0), to_hang: AtomicU64::new(puts) }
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
        self.inner.list(prefix, after, limit)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.inner.delete(name)
    }
}
