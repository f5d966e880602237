//! Drives the metadata work that is too large for one operation. Runs on the leader.
//!
//! The pending work is recorded in the replicated state and done in bounded steps, so a new leader simply continues.

use std::time::Duration;

use control::Task;
use runtime::Clock;
use types::{Change, JobOperation, LeaseOperation, Operation, Outcome, QuotaOperation};

use crate::{ClusterError, ReplicatedState, Result};

const INTERVAL: Duration = Duration::from_secs(2);
/// Small, because each step delays the client operations that follow it in the log.
const ROWS_PER_STEP: u32 = 1000;
/// Deleted snapshots that need only one operation each are finished together, because the next step reads all snapshots again.
const SNAPSHOTS_PER_STEP: usize = 128;
/// Operations per interval for deferred cleanup, which is never urgent.
const CLEANUP_STEPS: usize = 16;

/// The task that deletes snapshots, counts quotas, and cleans up after jobs, sessions and nodes.
pub struct Housekeeper {
    /// The state to maintain.
    pub state: ReplicatedState,
}

impl Task for Housekeeper {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let had_work = [
            self.delete_unlocked_snapshot().await?,
            self.delete_snapshot_rows().await?,
            self.delete_job_objects().await?,
            self.count_quota_usage().await?,
            self.release_session_handles().await?,
            self.delete_lease_cooldowns().await?,
            self.acknowledge_for_replaced_node().await?,
        ];
        self.run_deferred_cleanup().await?;
        Ok(if had_work.contains(&true) { Duration::ZERO } else { INTERVAL })
    }

    fn on_error(&self, error: &ClusterError) -> Duration {
        tracing::info!(%error, "housekeeping failed");
        INTERVAL
    }
}

/// The methods that return `bool` do one step and report whether there was work.
impl Housekeeper {
    async fn delete_unlocked_snapshot(&self) -> Result<bool> {
        let due = self.state.read_local(|view| view.snapshot_due_for_deletion()).await?;
        let Some(snapshot) = due else { return Ok(false) };
        self.state.propose(Operation::Change(Change::DeleteSnapshot { snapshot })).await?;
        Ok(true)
    }

    async fn delete_snapshot_rows(&self) -> Result<bool> {
        let deleted = self.state.read_local(|view| view.deleted_snapshots(SNAPSHOTS_PER_STEP)).await?;
        for &snapshot in &deleted {
            let step = Change::DropStep { snapshot, rows_max: ROWS_PER_STEP };
            let Outcome::Remaining(0) = self.state.propose(Operation::Change(step)).await? else { break };
            tracing::info!(%snapshot, "finished deleting snapshot");
        }
        Ok(!deleted.is_empty())
    }

    async fn delete_job_objects(&self) -> Result<bool> {
        let Some(job) = self.state.read_local(|view| view.job_pending_cleanup()).await? else { return Ok(false) };
        let step = JobOperation::ForgetObjects { job, rows_max: ROWS_PER_STEP };
        if let Outcome::Remaining(0) = self.state.propose(Operation::Job(step)).await? {
            tracing::info!(%job, "deleted the object records of a finished job");
        }
        Ok(true)
    }

    /// Updates the accounting after a quota on a directory or group was set or removed.
    async fn count_quota_usage(&self) -> Result<bool> {
        if !self.state.read_local(|view| Ok::<_, ClusterError>(view.has_pending_recount())).await? {
            return Ok(false);
        }
        let step = QuotaOperation::Count { entries_max: ROWS_PER_STEP };
        if let Outcome::Remaining(0) = self.state.propose(Operation::Quota(step)).await? {
            tracing::info!("finished counting quota usage");
        }
        Ok(true)
    }

    /// Closing a session releases a bounded number of open handles, so it is repeated until none is left.
    async fn release_session_handles(&self) -> Result<bool> {
        let pending = self.state.read_local(|view| view.session_pending_cleanup()).await?;
        let Some(session) = pending else { return Ok(false) };
        self.state.propose(Operation::CloseSession { session }).await?;
        Ok(true)
    }

    async fn delete_lease_cooldowns(&self) -> Result<bool> {
        let directories = self.state.read_local(|view| view.finished_cooldowns(ROWS_PER_STEP as usize)).await?;
        if directories.is_empty() {
            return Ok(false);
        }
        self.state.propose(Operation::Lease(LeaseOperation::EndCooldowns(directories))).await?;
        Ok(true)
    }

    /// A replaced node may never return to acknowledge its freed replicas.
    async fn acknowledge_for_replaced_node(&self) -> Result<bool> {
        let freed = self.state.read_local(|view| view.freed_on_replaced_node(ROWS_PER_STEP as usize)).await?;
        let Some((node, replicas)) = freed else { return Ok(false) };
        self.state.propose(Operation::Change(Change::AcknowledgeFreed { node, replicas })).await?;
        Ok(true)
    }

    /// Deferred cleanup piggybacks on later operations, so an idle cluster needs no-ops to finish it.
    async fn run_deferred_cleanup(&self) -> Result<()> {
        let is_pending = || self.state.read_local(|view| Ok::<_, ClusterError>(view.has_deferred_work()));
        let no_op = Change::AcknowledgeFreed { node: self.state.node, replicas: Vec::new() };
        run_bounded(is_pending, || self.state.propose(Operation::Change(no_op.clone()))).await
    }
}

async fn run_bounded<P, S>(is_pending: impl Fn() -> P, step: impl Fn() -> S) -> Result<()>
where
    P: Future<Output = Result<bool>>,
    S: Future<Output = Result<Outcome>>,
{
    for _ in 0..CLEANUP_STEPS {
        if !is_pending().await? {
            break;
        }
        step().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use super::*;

    #[tokio::test]
    async fn cleanup_is_bounded_and_stops_when_done() {
        let left = Cell::new(CLEANUP_STEPS + 3);
        let is_pending = || ready(Ok(left.get() > 0));
        let step = || {
            left.set(left.get() - 1);
            ready(Ok(Outcome::Done))
        };
        let mut after = Vec::new();
        for _ in 0..3 {
            run_bounded(is_pending, step).await.unwrap();
            after.push(left.get());
        }
        assert_eq!(after, [3, 0, 0]);
    }
}
