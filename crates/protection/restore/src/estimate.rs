//! What a dry run learns from the site: which objects must be thawed, and how fast the others arrive.

use std::cmp::Reverse;
use std::num::NonZeroU64;
use std::time::Duration;

use futures::future::try_join_all;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use site::{Site, SiteError};

use crate::Summary;
use crate::archive::{Objects, listed_as_archived, offline, requests_max};

/// Of more objects than this, only those are probed that a listing shows as archived.
const PROBED_MAX: usize = 1000;
/// Concurrent reads in each round of the sample.
const SAMPLE_READS: usize = 8;
/// The bytes of each read, round by round.
const SAMPLE_LENGTHS: [u64; 5] = [32 << 10, 128 << 10, 512 << 10, 2 << 20, 8 << 20];
/// A round that takes this long is the last.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// What downloading the file data of a restore takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Estimate {
    /// The number of range requests.
    pub requests: u64,
    /// The bytes that they return.
    pub bytes: u64,
    /// The number of objects that must be thawed first.
    pub archived_objects: u64,
    /// Their size in bytes.
    pub archived_bytes: u64,
    /// The time after that; `None` if no sample could be read and there is no limit.
    pub milliseconds: Option<u64>,
}

impl Summary {
    /// Returns the objects that must be thawed.
    pub async fn archived(&self, site: &Site) -> Result<Objects, SiteError> {
        let all = &self.objects;
        offline(site, if all.len() > PROBED_MAX { listed_as_archived(site, all).await? } else { all.clone() }).await
    }

    /// Estimates the download under a `limit` in bytes per second. Reads a sample of at most 86 MiB, and thaws nothing.
    #[runtime::boxed]
    pub async fn estimate(&self, site: &Site, archived: &Objects, limit: Option<NonZeroU64>) -> Estimate {
        let sampled = self.sample(site, archived).await.and_then(|time| u64::try_from(time.as_millis()).ok());
        let at_limit = limit.map(|limit| self.bytes_fetched.saturating_mul(1000) / limit);
        Estimate {
            requests: self.requests,
            bytes: self.bytes_fetched,
            archived_objects: archived.len() as u64,
            archived_bytes: archived.values().sum(),
            milliseconds: sampled.max(at_limit).or((self.requests == 0).then_some(0)),
        }
    }

    /// Measures latency and throughput on the largest objects. The slower of the two limits the restore.
    async fn sample(&self, site: &Site, archived: &Objects) -> Option<Duration> {
        let mut online: Vec<_> = self.objects.iter().filter(|(name, _)| !archived.contains_key(*name)).collect();
        online.sort_by_key(|(_, size)| Reverse(**size));
        let clock = Clock::real();
        let started = clock.now();
        site.get_range(online.first()?.0, 0..1).await.ok()?;
        let latency = clock.now() - started;
        let mut transfer = Duration::ZERO;
        for length in SAMPLE_LENGTHS {
            let started = clock.now();
            let objects = online.iter().cycle().take(SAMPLE_READS);
            let reads: Vec<_> = objects.map(|(name, size)| site.get_range(name, 0..length.min(**size))).collect();
            let bytes: u64 = try_join_all(reads).await.ok()?.iter().map(|bytes| bytes.len() as u64).sum();
            let elapsed = clock.now() - started;
            transfer = elapsed.mul_f64(self.bytes_fetched as f64 / bytes.max(1) as f64);
            if elapsed >= SAMPLE_TIME || 8 * bytes >= self.bytes_fetched {
                break;
            }
        }
        let round_trips = self.requests.div_ceil(requests_max() as u64);
        Some(transfer.max(latency.mul_f64(round_trips as f64)))
    }
}
