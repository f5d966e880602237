//! The background task that deletes what ended jobs leave behind.

use std::time::Duration;

use backup::sites::PendingPromotion;
use control::Task;
use control::job::shared;
use namespace::{StoreError, View};
use runtime::{Clock, blocking};

use crate::configure::kept;
use crate::job::{Job, running};
use crate::standby::snapshots;
use crate::{ImportContext, ImportError, Result, repeat};

const INTERVAL: Duration = Duration::from_millis(200);

/// Deletes the grants that are no longer needed, and the snapshots of a former standby or an incomplete recovery.
pub struct Cleanup {
    context: ImportContext,
    /// The log index of the state that was read last, if it left nothing to do.
    idle_at: Option<u64>,
}

impl Cleanup {
    /// Creates the task.
    pub const fn new(context: ImportContext) -> Self {
        Self { context, idle_at: None }
    }

    async fn clean_up(&self, id: u64) -> Result<()> {
        // The linearizable read rules out that this node merely lags.
        let read =
            move |view: View| Ok::<_, StoreError>((importing(&view)?, view.role()?, shared::value::<Job>(&view, id)?));
        let (importing, role, job) = self.context.state.read(read).await?;
        if importing.contains(&id) {
            return Ok(());
        }
        if role.is_none() && job.is_some_and(|job| job.standby().is_some()) {
            snapshots::delete_working(&self.context, |_| true).await?;
            // A later adoption compares it with the configuration at the site.
            if self.context.state.read(|view| view.records::<PendingPromotion>()).await?.is_empty() {
                kept::delete(&self.context, kept::PRIMARY).await?;
            }
            kept::delete(&self.context, kept::BEFORE_TEST).await?;
            kept::delete(&self.context, kept::BEFORE_RETURN).await?;
        }
        let keystore = self.context.keystore.clone();
        Ok(blocking(move || keystore.remove_grant(id)).await?)
    }
}

impl Task for Cleanup {
    type Error = ImportError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        let state = &self.context.state;
        if let Some(index) = self.idle_at.take() {
            state.idle_after(index).await;
        }
        let read = |view: View| Ok::<_, StoreError>((view.applied_index(), importing(&view)?));
        let (index, importing) = state.read_local(read).await?;
        let keystore = self.context.keystore.clone();
        for id in blocking(move || keystore.granted_jobs()).await? {
            if !importing.contains(&id) {
                self.clean_up(id).await?;
            }
        }
        repeat::delete_snapshots(&self.context).await?;
        self.idle_at = importing.is_empty().then_some(index);
        Ok(INTERVAL)
    }
}

/// Returns the jobs that need their grants.
fn importing(view: &View) -> Result<Vec<u64>, StoreError> {
    Ok(running(view)?.iter().filter(|job| job.is_importing()).map(|job| job.id).collect())
}
