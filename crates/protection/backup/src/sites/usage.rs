//! The requests of the last days to each site. A node that crashes loses the counts of its last seconds.

use std::time::Duration;

use control::{By, StateError, Task};
use namespace::{StoreError, View};
use repo::Repository;
use runtime::Clock;
use serde::{Deserialize, Serialize};
use site::Usage;
use types::{Record, RepositoryId, SiteId};
use wire::{Failure, v1};

use super::{SiteAdmin, Verification};
use crate::BackupContext;
use crate::traffic::UsageByWork;

const DAYS: u64 = 30;
const SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Enough for about 100,000 objects.
const LISTING_TIMEOUT: Duration = Duration::from_secs(20);

/// The record's name is the repository ID, a slash, and the day modulo [`DAYS`], so new days replace old ones.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct DailyUsage {
    /// Days since 1970, in UTC.
    day: i64,
    work: UsageByWork,
}

impl Record for DailyUsage {
    const KIND: &'static str = "site usage";
}

fn today(context: &BackupContext) -> i64 {
    context.now().seconds / (24 * 3600)
}

fn add(sum: &mut UsageByWork, more: &UsageByWork) {
    more.iter().for_each(|(work, usage)| *sum.entry(work.clone()).or_default() += *usage);
}

/// Calls [`save_usage`] periodically.
pub(crate) struct UsageTask(pub BackupContext);

impl Task for UsageTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        save_usage(&self.0).await.map(|()| SAVE_INTERVAL)
    }
}

/// Adds this node's counts of requests to the records.
pub async fn save_usage(context: &BackupContext) -> Result<(), StateError> {
    for (repository, work) in context.sites.meter().take() {
        if context.state.peek(|view| is_counted(&view, repository))? {
            let day = today(context);
            let name = format!("{repository}/{}", day.unsigned_abs() % DAYS);
            let update = |record: &mut DailyUsage| {
                if std::mem::replace(&mut record.day, day) != day {
                    record.work.clear();
                }
                add(&mut record.work, &work);
            };
            context.state.update(&name, By::NODE, update).await?;
        }
    }
    Ok(())
}

fn is_counted(view: &View, repository: RepositoryId) -> Result<bool, StoreError> {
    Ok(view.sites()?.iter().any(|site| site.repository == repository))
}

impl SiteAdmin {
    /// Returns what a site stores, and the requests of the last 30 days.
    pub async fn usage(&self, id: SiteId) -> Result<v1::SiteUsage, Failure> {
        let context = self.context();
        let record = self.record(id).await?;
        let listing = async {
            let open = self.repositories().open(&record).await.ok()?;
            Repository::with_keys(&open.site, record.repository, &open.keys).stored_bytes().await.ok()
        };
        let listed = context.clock.timeout(LISTING_TIMEOUT, Box::pin(listing)).await.ok().flatten();
        Box::pin(save_usage(context)).await?;
        let read = move |view: View| {
            let days = view.records_with_prefix::<DailyUsage>(&format!("{}/", record.repository))?;
            Ok::<_, StateError>((days, Verification::of(&view, &record)?.object_bytes))
        };
        let (days, verified) = context.state.read(read).await?;
        let mut sum = UsageByWork::new();
        for recent in days.iter().filter(|stored| stored.value.day.abs_diff(today(context)) < DAYS) {
            add(&mut sum, &recent.value.work);
        }
        let work = sum.into_iter().map(|(kind, Usage { writes, reads, deletes, bytes_up, bytes_down })| {
            v1::site_usage::Work { kind, writes, reads, deletes, bytes_up, bytes_down }
        });
        let stored_bytes = listed.unwrap_or(verified);
        Ok(v1::SiteUsage { stored_bytes, is_estimate: listed.is_none(), work: work.collect() })
    }
}
