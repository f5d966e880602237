//! Finds and thaws archived objects. The store alone knows what has been requested, so a thaw can be interrupted and repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use repo::Presence;
use repo::names::Name;
use runtime::Clock;
use site::{Site, SiteError, ThawTier};
use types::ErrorKind;

use crate::options::descriptor_share;

/// The pause between two looks at an object that is being thawed is a quarter of the time waited, within these bounds.
const POLL_MIN: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_mins(5);
/// How often a restore repeats its requests. That extends the life of the thawed copies, which is seven days on S3.
pub const RENEW_AFTER: Duration = Duration::from_hours(24);
/// How often a restore asks the wall clock whether that is due. The monotonic clock stops while a machine is suspended.
pub const RENEW_POLL: Duration = Duration::from_secs(10);

/// The sizes of objects in bytes, by name.
pub type Objects = BTreeMap<String, u64>;

/// Returns those of `objects` that cannot be read until they are thawed, at one request for each.
#[runtime::boxed]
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
#[runtime::boxed]
pub async fn thaw(
    site: &Site,
    mut objects: Objects,
    tier: ThawTier,
    report: &(dyn Fn(&Objects) + Sync),
) -> Result<(), SiteError> {
    let clock = Clock::real();
    let started = clock.now();
    let mut repeat_at = started;
    loop {
        objects = offline(site, objects).await?;
        let Some(last) = objects.keys().next_back() else { return Ok(()) };
        report(&objects);
        if clock.now() >= repeat_at {
            request(site, objects.clone(), tier).await?;
            repeat_at = clock.now() + RENEW_AFTER;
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

/// Asks for those of `objects` that are archived, whether or not they have a thawed copy, and does not wait.
#[runtime::boxed]
pub async fn renew(site: &Site, mut objects: Objects, tier: ThawTier) -> Result<(), SiteError> {
    let mut archived = listed_as_archived(site, &objects).await?;
    objects.retain(|name, _| !archived.contains_key(name));
    archived.extend(offline(site, objects).await?);
    request(site, archived, tier).await
}

async fn request(site: &Site, objects: Objects, tier: ThawTier) -> Result<(), SiteError> {
    let thaw = |name: String| async move { site.thaw(&name, tier).await };
    stream::iter(objects.into_keys()).map(thaw).buffer_unordered(requests_max()).try_collect().await
}

/// Returns those of `objects` that a listing shows in an offline storage class. It does not show all such classes.
pub(crate) async fn listed_as_archived(site: &Site, objects: &Objects) -> Result<Objects, SiteError> {
    let writer = |name: &str| if let Ok(Name::Object(writer)) = name.parse() { Some(writer) } else { None };
    let sizes = objects.iter().filter_map(|(name, size)| Some((writer(name)?, *size))).collect();
    let archived = Presence::of(site, sizes).await?.archived;
    let is_archived = |name: &str| writer(name).is_some_and(|writer| archived.contains(&writer));
    Ok(objects.clone().into_iter().filter(|(name, _)| is_archived(name)).collect())
}

pub(crate) fn requests_max() -> usize {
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
