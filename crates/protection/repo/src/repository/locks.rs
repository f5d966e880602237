//! Keeps the objects that retained backups need under S3 Object Lock.
//!
//! The bucket's default retention locks each object when it is written, but backups go on needing it for longer. So
//! once a tenth of the period has passed, all of them are locked for a whole period again. The bootstrap object comes
//! last. Its lock therefore says when the previous extension completed, and no other state is needed: after a crash the
//! next backup simply repeats the work.

use futures::{StreamExt, TryStreamExt, stream};
use site::{Lock, Site, SiteError};
use types::{RepositoryId, Timestamp};

use super::{Listed, Repository};
use crate::names::{BOOTSTRAP_NAME, KEYS_PREFIX, Name, OWNER_PREFIX};
use crate::requests::REQUESTS_MAX;
use crate::{RepoError, WriterKeys, mirror};

/// Extends the locks if that is due. Returns whether the bucket has a default retention, and if not, takes one request.
///
/// A wrong `now` cannot lock objects for too long, because S3 rejects requests signed with a wrong time.
pub async fn extend_locks(site: &Site, id: RepositoryId, keys: &WriterKeys, now: Timestamp) -> Result<bool, RepoError> {
    let Some(default) = site.default_lock().await? else { return Ok(false) };
    let is_recent = |lock: Lock| lock.until >= now.plus(default.period / 10 * 9);
    if site.lock_of(BOOTSTRAP_NAME).await?.is_some_and(is_recent) {
        return Ok(true);
    }
    let lock = Lock { mode: default.mode, until: Timestamp { nanoseconds: 0, ..now.plus(default.period) } };
    let repository = Box::pin(Repository::with_keys(site, id, keys).list()).await?;
    let mut names = Vec::new();
    for name in Box::pin(repository.referenced()).await? {
        let copies = if matches!(name, Name::Object(_)) { 1 } else { 2 };
        names.extend(mirror::names(&name.to_string()).into_iter().take(copies));
    }
    for prefix in [KEYS_PREFIX, OWNER_PREFIX] {
        names.extend(mirror::list(site, prefix).await?.keys().flat_map(|name| mirror::names(name)));
    }
    let [bootstrap, mirror] = mirror::names(BOOTSTRAP_NAME);
    let extensions = stream::iter(names).chain(stream::iter([mirror])).map(|name| extend(site, name, lock));
    extensions.buffer_unordered(REQUESTS_MAX).try_collect::<()>().await?;
    extend(site, bootstrap, lock).await?;
    Ok(true)
}

/// Skips a missing object, which verification reports.
async fn extend(site: &Site, name: String, lock: Lock) -> Result<(), SiteError> {
    match site.extend_lock(&name, lock).await {
        Err(SiteError::NotFound { .. }) => Ok(()),
        result => result,
    }
}

impl Repository<Listed> {
    /// Returns the time until which everything that the retained backups need is locked, if it is locked at all.
    pub async fn locked_until(&self) -> Result<Option<Timestamp>, RepoError> {
        let (site, Some(head)) = (self.site(), self.head()) else { return Ok(None) };
        // Objects newer than the last extension have the default retention, which may have been shortened since.
        let head = head.name().to_string();
        let (oldest, newest) = futures::try_join!(site.lock_of(BOOTSTRAP_NAME), site.lock_of(&head))?;
        Ok(oldest.zip(newest).map(|(oldest, newest)| oldest.until.min(newest.until)))
    }
}
