//! A site backend that fails requests at random, and stalls a chosen write so that a test can crash its sender.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use runtime::{Clock, Seed};
use site::{Backend, Listed, Put, Reply};

use crate::faulty::{FaultPlan, Faulty};

const DISARMED: i64 = i64::MAX;

#[derive(Debug)]
pub struct Tripwire {
    inner: Arc<dyn Backend>,
    faulty: Faulty,
    is_faulty: AtomicBool,
    /// Counts down twice per put or delete: before and after it takes effect.
    countdown: AtomicI64,
}

impl Tripwire {
    pub fn new(inner: Arc<dyn Backend>, seed: Seed) -> Self {
        let plan = FaultPlan { rejected_per_mille: 30, reply_lost_per_mille: 50 };
        Self {
            faulty: Faulty::new(Arc::clone(&inner), seed, plan),
            inner,
            is_faulty: false.into(),
            countdown: DISARMED.into(),
        }
    }

    /// Enables random faults, and stalls all writes after `steps` steps.
    pub fn arm(&self, is_faulty: bool, steps: Option<u64>) {
        self.is_faulty.store(is_faulty, Ordering::Relaxed);
        self.countdown.store(steps.map_or(DISARMED, u64::cast_signed), Ordering::Relaxed);
    }

    pub fn disarm(&self) {
        self.arm(false, None);
    }

    /// Completes when a write has stalled.
    pub async fn tripped(&self) {
        self.until(|countdown| countdown < 0).await;
    }

    async fn until(&self, condition: fn(i64) -> bool) {
        while !condition(self.countdown.load(Ordering::Relaxed)) {
            Clock::real().sleep(Duration::from_millis(2)).await;
        }
    }

    fn backend(&self) -> &dyn Backend {
        if self.is_faulty.load(Ordering::Relaxed) { &self.faulty } else { &*self.inner }
    }

    async fn step(&self) {
        self.countdown.fetch_sub(1, Ordering::Relaxed);
        self.until(|countdown| countdown >= 0).await;
    }

    fn write<'a, T: Send + 'a>(&'a self, request: Reply<'a, T>) -> Reply<'a, T> {
        Box::pin(async move {
            self.step().await;
            let result = request.await;
            self.step().await;
            result
        })
    }
}

impl Backend for Tripwire {
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.write(self.backend().put_new(name, bytes))
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.backend().get(name)
    }

    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        self.backend().get_range(name, range)
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.backend().size(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<Listed>> {
        self.backend().list(prefix, after, limit)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.write(self.backend().delete(name))
    }
}
