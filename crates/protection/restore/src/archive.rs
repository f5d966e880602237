//! Finds and thaws archived objects. The store alone knows what has been requested, so a thaw can be interrupted and repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use runtime::Clock;
use site::{Site, SiteError, ThawTier};
use types::ErrorKind;

use crate::options::descriptor_share;

/// The pause between two looks at an object that is being thawed is a quarter of the time waited, within these bounds.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_mins(5);
/// Requests are repeated after this time, in case a thawed copy has expired unseen.
const REPEAT_AFTER: Duration = Duration::from_hours(24);

/// The sizes of objects in bytes, by name.
pub type Objects = BTreeMap<String, u64>;

/// Returns those of `objects` that cannot be read until they are thawed, at one request for each.
pub async fn offline(site: &Site, objects: Objects) -> Result<Objects, SiteError> {
    let probe = |(name, size): (String, u64)| async move {
        Ok::<_, SiteError>(is_offline(site, &name).await?.then_some((name, size)))
    };
    let found: Vec<_> = stream::iter(objects).map(probe).buffer_unordered(requests_max()).try_collect().await?;
    Ok(found.into_iter().flatten().collect())
}

/// Asks for those of `objects` that are offline, and waits until all are readable. Calls `report` with the remaining ones.
///
/// # Errors
/// A request failed, for example without the permission `s3:RestoreObject`.
#[runtime::boxed(?Send)]
pub async fn thaw(
    site: &Site,
    mut objects: Objects,
    tier: ThawTier,
    report: &dyn Fn(&Objects),
) -> Result<(), SiteError> {
    let clock = Clock::real();
    let started = clock.now();
    let mut repeat_at = started;
    loop {
        objects = offline(site, objects).await?;
        let Some(last) = objects.keys().next_back() else { return Ok(()) };
        report(&objects);
        if clock.now() >= repeat_at {
            stream::iter(objects.keys())
                .map(Ok)
                .try_for_each_concurrent(requests_max(), |name| site.thaw(name, tier))
                .await?;
            repeat_at = clock.now() + REPEAT_AFTER;
        }
        // The object that was requested last stands for all. An outage does not end the wait.
        while clock.now() < repeat_at {
            clock.sleep(((clock.now() - started) / 4).clamp(POLL_MIN, POLL_MAX)).await;
            if !is_offline(site, last).await.unwrap_or_else(|error| error.kind() == ErrorKind::Unavailable) {
                break;
            }
        }
    }
}

fn requests_max() -> usize {
    descriptor_share(16, 32)
}

async fn is_offline(site: &Site, name: &str) -> Result<bool, SiteError> {
    match site.get_range(name, 0..1).await {
        Err(SiteError::Archived { .. }) => Ok(true),
        // The restore reports damage, with the files that it affects.
        Ok(_) | Err(SiteError::NotFound { .. } | SiteError::OutOfRange { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
