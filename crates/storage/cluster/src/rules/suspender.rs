//! Suspends the best-effort rules whose pools accept no writes, and resumes them.
//!
//! Resuming a rule requests a check of its tree in the same operation, which moves what was written meanwhile. Writers
//! learn of either change from the failure of their next write.

use std::time::Duration;

use control::Task;
use runtime::Clock;
use types::{Condition, PlacementCheck, PlacementRule, Pool, RecordUpdate};

use crate::balance::observe;
use crate::net::Survey;
use crate::{ClusterError, ReplicatedState, Result};

/// Far below the time for which clients retry a write.
const INTERVAL: Duration = Duration::from_secs(2);

/// The leader's task that lets best-effort rules give way to writes.
#[derive(derive_more::Constructor)]
pub struct RuleSuspender {
    state: ReplicatedState,
    survey: Survey,
}

impl Task for RuleSuspender {
    type Error = ClusterError;

    async fn step(&mut self, _: &Clock) -> Result<Duration> {
        if !self.state.consensus.is_leader() {
            return Ok(INTERVAL);
        }
        let mut rules = self.state.read_local(|view| view.records::<PlacementRule>()).await?;
        rules.retain(|stored| stored.value.best_effort);
        if rules.is_empty() {
            return Ok(INTERVAL);
        }
        let topology = observe(&self.survey).await?;
        for stored in rules {
            // One writable group suffices, because a writer tries them in turn.
            let is_writable = |pool: &Pool| topology.groups_of(pool).any(|group| topology.is_writable(pool, group));
            let is_suspended = !topology.pool(stored.value.pool).is_some_and(is_writable);
            if is_suspended == stored.value.is_suspended {
                continue;
            }
            tracing::info!(directory = stored.name, is_suspended, "changing the state of a best-effort rule");
            let rule = PlacementRule { is_suspended, ..stored.value };
            let mut update = RecordUpdate::default().put(&stored.name, &rule, Condition::Unchanged(stored.modified));
            if !is_suspended {
                update = update.put(&stored.name, &PlacementCheck::default(), Condition::Any);
            }
            // If an administrator has changed the rule, the next step sees that.
            self.state.update_if_current(update).await?;
        }
        Ok(INTERVAL)
    }
}
