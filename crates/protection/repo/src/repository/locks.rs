//! Keeps the objects that retained backups need under S3 Object Lock.
//!
//! The bucket's default retention locks each object when it is written, but backups go on needing it for longer. So
//! once a tenth of the period has passed, all of them are locked for a whole period again. The bootstrap object comes
//! last. Its lock therefore says when the previous extension began, and a lost [`LockCursor`] only repeats some work.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use site::{Lock, Site, SiteError};
use types::{Epoch, Timestamp};

use super::{Opened, Repository};
use crate::names::{BOOTSTRAP_NAME, Name};
use crate::requests::try_all;
use crate::{Head, Result, Writer};

/// How far an extension has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockCursor {
    /// The time until which it locks objects.
    until: Timestamp,
    /// The last name that it has dealt with.
    after: Option<String>,
}

/// An extension of the locks, which follows a listing of the whole site.
pub struct LockExtension {
    site: Site,
    lock: Lock,
    after: Option<String>,
    referenced: BTreeSet<Name>,
    /// The backups whose journals are retained.
    anchors: BTreeSet<Epoch>,
    /// The writer of the last prune commit. A later backup or prune may commit the objects that sort after it.
    pruned: Option<Writer>,
}

impl LockExtension {
    /// Begins an extension, or continues it at `cursor`. Returns `None` if none is due, or the bucket has no default retention.
    ///
    /// A wrong `now` cannot lock objects for too long, because S3 rejects requests signed with a wrong time.
    pub async fn begin(
        repository: Repository<Opened>,
        cursor: Option<LockCursor>,
        now: Timestamp,
    ) -> Result<Option<Self>> {
        let site = repository.site().clone();
        let Some(default) = site.default_lock().await? else { return Ok(None) };
        let in_tenths = |tenths: u32| now.plus(default.period / 10 * tenths);
        if site.lock_of(BOOTSTRAP_NAME).await?.is_some_and(|lock| lock.until >= in_tenths(9)) {
            return Ok(None);
        }
        let until = Timestamp { nanoseconds: 0, ..now.plus(default.period) };
        let cursor = cursor.filter(|cursor| (in_tenths(5)..=until).contains(&cursor.until));
        let LockCursor { until, after } = cursor.unwrap_or(LockCursor { until, after: None });
        let repository = Box::pin(repository.list()).await?;
        let referenced = Box::pin(repository.referenced()).await?;
        let anchors = repository.manifest().anchors();
        let pruned = repository.head_state().and_then(Head::last_prune).map(|prune| prune.writer);
        Ok(Some(Self { site, lock: Lock { mode: default.mode, until }, after, referenced, anchors, pruned }))
    }

    /// Extends the locks of one page of objects, at two requests each. Returns `None` when the extension is complete.
    pub async fn advance(&mut self) -> Result<Option<LockCursor>> {
        let limit = self.site.page_max();
        let page = self.site.list("", self.after.as_deref(), limit).await?;
        self.after = page.get(limit - 1).map(|last| last.name.clone());
        let mut extensions = Vec::new();
        for object in page {
            if object.name != BOOTSTRAP_NAME && Name::of_copy(&object.name).is_some_and(|name| self.is_needed(name)) {
                extensions.push(extend(&self.site, object.name, self.lock));
            }
        }
        try_all(extensions).await?;
        if self.after.is_none() {
            extend(&self.site, BOOTSTRAP_NAME.to_owned(), self.lock).await?;
        }
        Ok(self.after.is_some().then(|| LockCursor { until: self.lock.until, after: self.after.clone() }))
    }

    fn is_needed(&self, name: Name) -> bool {
        let Some(writer) = name.writer().filter(|_| !self.referenced.contains(&name)) else { return true };
        match name {
            _ if writer.is_journal() => self.anchors.contains(&writer.epoch),
            Name::Run { .. } | Name::Commit { .. } | Name::Manifest(_) | Name::State(_) => false,
            // The uploads and checkpoints of unfinished backups and prunes.
            _ => Some(writer) > self.pruned,
        }
    }
}

/// Skips a missing object, which verification reports.
async fn extend(site: &Site, name: String, lock: Lock) -> Result<(), SiteError> {
    match site.extend_lock(&name, lock).await {
        Err(SiteError::NotFound { .. }) => Ok(()),
        result => result,
    }
}

impl Repository {
    /// Returns the time until which everything that the retained backups need is locked, if it is locked at all.
    pub async fn locked_until(&self) -> Result<Option<Timestamp>> {
        let (site, Some(head)) = (self.site(), self.head()) else { return Ok(None) };
        // Objects newer than the last extension have the default retention, which may have been shortened since.
        let head = head.name().to_string();
        let (oldest, newest) = futures::try_join!(site.lock_of(BOOTSTRAP_NAME), site.lock_of(&head))?;
        Ok(oldest.zip(newest).map(|(oldest, newest)| oldest.until.min(newest.until)))
    }
}
