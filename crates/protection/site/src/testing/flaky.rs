//! A backend that fails the first attempts of every request.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use super::faulty::injected;
use crate::{Backend, Listed, Operation, Put, Reply, SiteError};

/// Fails each distinct request a fixed number of times, then forwards it.
#[derive(Debug)]
pub struct Flaky {
    inner: Arc<dyn Backend>,
    failures: u32,
    attempts: Mutex<BTreeMap<(Operation, String), u32>>,
}

impl Flaky {
    /// Wraps a backend. Each request fails `failures` times before it succeeds.
    pub fn new(inner: Arc<dyn Backend>, failures: u32) -> Self {
        Self { inner, failures, attempts: Mutex::default() }
    }

    /// Returns the number of failures injected so far.
    pub fn failed(&self) -> u64 {
        let attempts = self.attempts.lock();
        attempts.values().map(|tries| u64::from(*tries)).sum()
    }

    fn inject(&self, operation: Operation, name: &str, arguments: &str) -> Result<(), SiteError> {
        let mut attempts = self.attempts.lock();
        let tries = attempts.entry((operation, format!("{name}{arguments}"))).or_default();
        if *tries >= self.failures {
            return Ok(());
        }
        *tries += 1;
        Err(injected(operation, name))
    }
}

impl Backend for Flaky {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        async move {
            self.inject(Operation::Put, name, "")?;
            self.inner.put_new(name, bytes).await
        }
        .boxed()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move {
            self.inject(Operation::Get, name, "")?;
            self.inner.get(name).await
        }
        .boxed()
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        async move {
            self.inject(Operation::GetRange, name, &format!(" {range:?}"))?;
            self.inner.get_range(name, range).await
        }
        .boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        async move {
            self.inject(Operation::Size, name, "")?;
            self.inner.size(name).await
        }
        .boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        async move {
            self.inject(Operation::List, prefix, &format!(" {after:?} {limit}"))?;
            self.inner.list(prefix, after, limit).await
        }
        .boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        async move {
            self.inject(Operation::Delete, name, "")?;
            self.inner.delete(name).await
        }
        .boxed()
    }
}
