//! Extends Object Lock in the background, on the leader (docs/protocols/protection-repository.md#object-lock).
//!
//! The cursor is saved after each page of objects, so another leader continues where this one has stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use control::{StateError, Supervisor, Task};
use namespace::View;
use repo::{LockCheck, LockExtension, LockFailure, LockState, RepoError};
use runtime::Clock;
use site::{Operation, SiteError};
use types::{ErrorKind, SiteId};

use super::session::ClaimedSite;
use super::{Maintainer, MaintenanceError, Result};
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

/// Includes a site that has lost its default retention, until that has been accepted.
fn locked_sites(view: View) -> Result<BTreeMap<SiteId, ()>, StateError> {
    let mut sites = BTreeMap::new();
    for site in view.sites()?.into_iter().filter(|site| !site.is_read_only()) {
        if SiteHistory::of(&view, site.id)?.has_object_lock || Verification::of(&view, &site)?.locks.needs_checks() {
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
            let failure = Box::pin(self.extend_locks(id)).await.err().as_ref().map(describe);
            Verification::update(&self.context, &site, |record| record.locks.set_failure(failure.clone())).await?;
            // A commit, a move and new credentials each end the wait, because the bucket's retention may have changed.
            let is_same = |now: types::Site| {
                now.state.head == site.state.head
                    && now.generation == site.generation
                    && now.credentials == site.credentials
            };
            let due = clock.now() + if failure.is_none() { CHECK_INTERVAL } else { RETRY_INTERVAL };
            while clock.now() < due && is_same(state.read_local(read).await?) {
                clock.sleep(self.options.poll * 5).await;
            }
        }
    }

    /// Checks the locks, and extends them if that is due.
    async fn extend_locks(&self, id: SiteId) -> Result<()> {
        let session = Box::pin(ClaimedSite::open(self, id)).await?;
        match session.check_owner().await {
            Err(MaintenanceError::Repository(RepoError::Fenced { .. })) => {
                return session.update_locks(LockState::forget_extensions).await.map(drop);
            }
            result => result?,
        }
        let Some(mut extension) = Box::pin(session.check_locks()).await? else { return Ok(()) };
        loop {
            let cursor = extension.advance().await?;
            session.update_locks(|locks| locks.record(session.record.generation, &cursor)).await?;
            if cursor.is_at_end() {
                // The default retention may have been lowered meanwhile. A further extension waits for the next check.
                return Box::pin(session.check_locks()).await.map(drop);
            }
        }
    }
}

fn describe(error: &MaintenanceError) -> LockFailure {
    let is_refusal = matches!(
        error,
        MaintenanceError::Repository(RepoError::Site(SiteError::Request {
            operation: Operation::GetLock | Operation::SetLock,
            kind: ErrorKind::Denied,
            ..
        }))
    );
    LockFailure { reason: error.to_string(), is_refusal }
}

impl ClaimedSite {
    /// Records the weakest lock, and returns the extension that is due. The status is right from here on,
    /// however long that extension takes and even if it fails.
    async fn check_locks(&self) -> Result<Option<LockExtension>> {
        let generation = self.record.generation;
        let time = self.maintainer.context.now();
        let repository = Box::pin(self.repository().list()).await?;
        let default = self.site.default_lock().await?;
        if default.is_some() {
            SiteHistory::note_object_lock(&self.maintainer.context, self.record.id, true).await;
        }
        let check = LockCheck { time, generation, default, sample: repository.sample_locks().await? };
        let locks = self.update_locks(|locks| locks.observe(&check)).await?;
        let Some((cursor, default)) = locks.due(&check).zip(default) else { return Ok(None) };
        Ok(Some(Box::pin(LockExtension::open(&repository, cursor, default.mode)).await?))
    }

    async fn update_locks(&self, change: impl Fn(&mut LockState) + Send + Sync) -> Result<LockState> {
        Ok(Verification::update(&self.maintainer.context, &self.record, |record| change(&mut record.locks))
            .await?
            .locks)
    }
}
