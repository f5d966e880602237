//! A backend that injects transient faults. The tests of `repo` and `backup` include this file too.

#![allow(dead_code, reason = "not every test program uses both kinds of faults")]

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use runtime::Seed;
use site::{Backend, Listed, Operation, Put, Reply, SiteError};

/// Fault rates, per thousand requests.
#[derive(Clone, Copy, Debug, Default)]
pub struct FaultPlan {
    /// Requests that fail without taking effect.
    pub rejected_per_mille: u64,
    /// Puts that take effect but report failure.
    pub reply_lost_per_mille: u64,
}

/// Forwards requests, and fails some of them deterministically.
#[derive(Debug)]
pub struct Faulty {
    inner: Arc<dyn Backend>,
    seed: Seed,
    plan: FaultPlan,
    /// How many attempts of each distinct request fail, whatever the plan says.
    first_failures: u64,
    /// How many of those have failed, by operation, name and further arguments.
    failed: Mutex<BTreeMap<String, u64>>,
}

impl Faulty {
    /// Wraps a backend whose requests then fail at random, according to `plan`.
    pub fn new(inner: Arc<dyn Backend>, seed: Seed, plan: FaultPlan) -> Self {
        Self { inner, seed, plan, first_failures: 0, failed: Mutex::default() }
    }

    /// Wraps a backend so that each distinct request fails `failures` times before it succeeds.
    pub fn flaky(inner: Arc<dyn Backend>, failures: u64) -> Self {
        Self { first_failures: failures, ..Self::new(inner, Seed::fixed(0), FaultPlan::default()) }
    }

    /// Returns the number of failures that a [`Self::flaky`] backend has injected so far.
    pub fn failed(&self) -> u64 {
        self.failed.lock().values().sum()
    }

    /// Always draws a number, so that the same request sequence gets the same faults.
    fn fail_at_random(&self, per_mille: u64, operation: Operation, name: &str) -> Result<(), SiteError> {
        if self.seed.below(1000) < per_mille { Err(injected(operation, name)) } else { Ok(()) }
    }

    /// Fails if a request is to be rejected. `arguments` tells requests with the same name apart.
    fn admit(&self, operation: Operation, name: &str, arguments: &str) -> Result<(), SiteError> {
        let mut failed = self.failed.lock();
        let count = failed.entry(format!("{operation:?} {name} {arguments}")).or_default();
        if *count < self.first_failures {
            *count += 1;
            return Err(injected(operation, name));
        }
        self.fail_at_random(self.plan.rejected_per_mille, operation, name)
    }
}

/// Returns a transient error.
fn injected(operation: Operation, name: &str) -> SiteError {
    let cause = Box::new(io::Error::new(io::ErrorKind::ConnectionReset, "injected fault"));
    SiteError::Store { site: "faulty".to_owned(), name: name.to_owned(), operation, cause }
}

impl Backend for Faulty {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        Box::pin(async move {
            self.admit(Operation::Put, name, "")?;
            let put = self.inner.put_new(name, bytes).await?;
            self.fail_at_random(self.plan.reply_lost_per_mille, Operation::Put, name).map(|()| put)
        })
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        Box::pin(async move {
            self.admit(Operation::Get, name, "")?;
            self.inner.get(name).await
        })
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        Box::pin(async move {
            self.admit(Operation::GetRange, name, &format!("{range:?}"))?;
            self.inner.get_range(name, range).await
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        Box::pin(async move {
            self.admit(Operation::Size, name, "")?;
            self.inner.size(name).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        Box::pin(async move {
            self.admit(Operation::List, prefix, &format!("{after:?} {limit}"))?;
            self.inner.list(prefix, after, limit).await
        })
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        Box::pin(async move {
            self.admit(Operation::Delete, name, "")?;
            self.inner.delete(name).await
        })
    }
}
