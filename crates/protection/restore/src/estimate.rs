//! What a dry run learns from the site: which objects must be thawed, and how fast the others arrive.

use std::cmp::Reverse;
use std::time::Duration;

use futures::future::try_join_all;
use runtime::Clock;
use site::{DATA_PREFIX, Site, SiteError};

use crate::archive::{Objects, offline};
use crate::{Plan, Summary};

/// Of more objects than this, only those are probed that a listing shows as archived.
const PROBED_MAX: usize = 1000;
/// Concurrent reads in each round of the sample.
const SAMPLE_READS: usize = 8;
/// The bytes of each read, round by round.
const SAMPLE_LENGTHS: [u64; 5] = [32 << 10, 128 << 10, 512 << 10, 2 << 20, 8 << 20];
/// A round that takes this long is the last.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// What stands between a plan and its files.
#[derive(Debug)]
pub struct Estimate {
    /// The objects that must be thawed.
    pub archived: Objects,
    /// The time that downloading the file data takes after that; `None` if no sample could be read.
    pub download_time: Option<Duration>,
}

impl Plan {
    /// Completes a summary of this plan. Downloads a sample of at most 86 MiB, and thaws nothing.
    #[runtime::boxed(?Send)]
    pub async fn estimate(&self, site: &Site, summary: &Summary) -> Result<Estimate, SiteError> {
        let objects = &summary.objects;
        let suspects =
            if objects.len() > PROBED_MAX { listed_as_archived(site, objects).await? } else { objects.clone() };
        let archived = offline(site, suspects).await?;
        let download_time =
            self.sample(site, summary, &archived).await.or(objects.is_empty().then_some(Duration::ZERO));
        Ok(Estimate { archived, download_time })
    }

    /// Measures latency and throughput on the largest objects. The slower of the two limits the restore.
    async fn sample(&self, site: &Site, summary: &Summary, archived: &Objects) -> Option<Duration> {
        let mut online: Vec<_> = summary.objects.iter().filter(|(name, _)| !archived.contains_key(*name)).collect();
        online.sort_by_key(|(_, size)| Reverse(**size));
        let clock = Clock::real();
        let started = clock.now();
        site.get_range(online.first()?.0, 0..1).await.ok()?;
        let latency = clock.now() - started;
        let mut transfer = Duration::ZERO;
        for length in SAMPLE_LENGTHS {
            let started = clock.now();
            let reads = online
                .iter()
                .cycle()
                .take(SAMPLE_READS)
                .map(|(name, size)| site.get_range(name, 0..length.min(**size)));
            let bytes: u64 = try_join_all(reads).await.ok()?.iter().map(|bytes| bytes.len() as u64).sum();
            let elapsed = clock.now() - started;
            transfer = elapsed.mul_f64(summary.bytes_fetched as f64 / bytes.max(1) as f64);
            if elapsed >= SAMPLE_TIME || 8 * bytes >= summary.bytes_fetched {
                break;
            }
        }
        let round_trips = summary.requests.div_ceil(self.options.reads.reads_max as u64);
        Some(transfer.max(latency.mul_f64(round_trips as f64)))
    }
}

async fn listed_as_archived(site: &Site, objects: &Objects) -> Result<Objects, SiteError> {
    let mut found = Objects::new();
    let mut after = None::<String>;
    loop {
        let page = site.list(DATA_PREFIX, after.as_deref(), site.page_max()).await?;
        let Some(last) = page.last() else { return Ok(found) };
        after = Some(last.name.clone());
        let archived = page.into_iter().filter(|object| object.archived && objects.contains_key(&object.name));
        found.extend(archived.map(|object| (object.name, object.size)));
    }
}
