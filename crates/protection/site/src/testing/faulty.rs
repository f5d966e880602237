//! A backend that injects random faults.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use runtime::Seed;

use crate::{Backend, Listed, Operation, Put, Reply, SiteError};

/// Fault rates, per thousand requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultPlan {
    /// Requests that fail without taking effect.
    pub rejected_per_mille: u64,
    /// Puts that take effect but report failure.
    pub reply_lost_per_mille: u64,
}

/// Forwards requests, failing some according to a [`FaultPlan`]. The seed makes this deterministic.
#[derive(Debug)]
pub struct Faulty {
    inner: Arc<dyn Backend>,
    seed: Seed,
    plan: FaultPlan,
}

impl Faulty {
    /// Wraps a backend.
    pub fn new(inner: Arc<dyn Backend>, seed: Seed, plan: FaultPlan) -> Self {
        Self { inner, seed, plan }
    }

    fn should_fail(&self, per_mille: u64) -> bool {
        self.seed.below(1000) < per_mille
    }

    /// Always draws a number, so that the same request sequence gets the same faults.
    fn inject(&self, operation: Operation, name: &str) -> Result<(), SiteError> {
        if self.should_fail(self.plan.rejected_per_mille) { Err(injected(operation, name)) } else { Ok(()) }
    }
}

/// Returns a transient error.
pub(crate) fn injected(operation: Operation, name: &str) -> SiteError {
    let cause = Box::new(io::Error::new(io::ErrorKind::ConnectionReset, "injected fault"));
    SiteError::Store { site: "faulty".into(), name: name.to_owned(), operation, cause }
}

impl Backend for Faulty {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        async move {
            self.inject(Operation::Put, name)?;
            let put = self.inner.put_new(name, bytes).await?;
            if self.should_fail(self.plan.reply_lost_per_mille) { Err(injected(Operation::Put, name)) } else { Ok(put) }
        }
        .boxed()
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        async move {
            self.inject(Operation::Get, name)?;
            self.inner.get(name).await
        }
        .boxed()
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        async move {
            self.inject(Operation::GetRange, name)?;
            self.inner.get_range(name, range).await
        }
        .boxed()
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        async move {
            self.inject(Operation::Size, name)?;
            self.inner.size(name).await
        }
        .boxed()
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        async move {
            self.inject(Operation::List, prefix)?;
            self.inner.list(prefix, after, limit).await
        }
        .boxed()
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        async move {
            self.inject(Operation::Delete, name)?;
            self.inner.delete(name).await
        }
        .boxed()
    }
}
