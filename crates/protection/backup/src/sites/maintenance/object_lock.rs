//! Extends Object Lock in the background, on the leader (docs/protocols/protection-repository.md#object-lock).
//!
//! The cursor is saved after each page of objects, so another leader continues where this one has stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use control::{StateError, Supervisor, Task};
use namespace::View;
use repo::{LockExtension, RepoError};
use runtime::Clock;
use types::{SiteId, Timestamp};

use super::session::ClaimedSite;
use super::{Maintainer, MaintenanceError, Result};
use crate::sites::upkeep::SiteUpkeep;
use crate::sites::{SiteHistory, Verification};

/// The longest time between two looks at a site's locks. The shortest retention is a day.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// The same after a failure.
const RETRY_INTERVAL: Duration = Duration::from_mins(5);

/// Watches each site in which a backup has found Object Lock.
pub(crate) struct ObjectLockTask {
    pub maintainer: Maintainer,
    pub sites: Supervisor<SiteId>,
}

impl Task for ObjectLockTask {
    type Error = StateError;

    async fn step(&mut self, _: &Clock) -> Result<Duration, StateError> {
        let Self { maintainer, sites } = self;
        let state = &maintainer.context.state;
        let wanted = if state.is_leader() { state.read_local(locked_sites).await? } else { BTreeMap::new() };
        sites.reconcile(wanted, |id, ()| (format!("object-lock-{id}"), maintainer.clone().keep_locked(*id)));
        Ok(maintainer.options.poll * 25)
    }
}

/// Includes a site that has lost its default retention, until its status no longer shows a lock or a failure.
fn locked_sites(view: View) -> Result<BTreeMap<SiteId, ()>, StateError> {
    let mut sites = BTreeMap::new();
    for site in view.sites()?.into_iter().filter(|site| !site.is_read_only()) {
        let is_shown = |record: Verification| record.locked_until.is_some() || record.lock_failure.is_some();
        if SiteHistory::of(&view, site.id)?.has_object_lock || is_shown(Verification::of(&view, &site)?) {
            sites.insert(site.id, ());
        }
    }
    Ok(sites)
}

impl Maintainer {
    async fn keep_locked(self, id: SiteId) -> Result<(), StateError> {
        let crate::BackupContext { state, clock, .. } = &self.context;
        let read = move |view: View| view.site(id);
        loop {
            let site = state.read_local(read).await?;
            let result = Box::pin(self.extend_locks(id)).await.map_err(|error| error.to_string());
            let note = |record: &mut Verification| match &result {
                Ok(until) => (record.locked_until, record.lock_failure) = (*until, None),
                Err(reason) => record.lock_failure = Some(reason.clone()),
            };
            Verification::update(&self.context, &site, note).await?;
            // Each commit ends the wait, because the bucket's retention may have changed.
            let due = clock.now() + if result.is_ok() { CHECK_INTERVAL } else { RETRY_INTERVAL };
            while clock.now() < due && state.read_local(read).await?.state.head == site.state.head {
                clock.sleep(self.options.poll * 5).await;
            }
        }
    }

    /// Extends the locks if that is due, and returns the earliest expiry.
    async fn extend_locks(&self, id: SiteId) -> Result<Option<Timestamp>> {
        let session = Box::pin(ClaimedSite::open(self, id)).await?;
        match session.check_owner().await {
            Err(MaintenanceError::Repository(RepoError::Fenced { .. })) => return Ok(None),
            result => result?,
        }
        let cursor = session.state().read(move |view| SiteUpkeep::of(&view, id)).await?.lock_cursor;
        let mut running = Box::pin(LockExtension::begin(session.repository(), cursor, self.context.now())).await?;
        while let Some(mut extension) = running {
            let cursor = extension.advance().await?;
            SiteUpkeep::update(session.state(), id, |record| record.lock_cursor.clone_from(&cursor)).await?;
            running = cursor.map(|_| extension);
        }
        Ok(Box::pin(session.repository().list()).await?.locked_until().await?)
    }
}
