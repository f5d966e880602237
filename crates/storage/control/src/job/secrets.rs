//! The keys that jobs need, which must not be replicated. They stay in the memory of the node that was asked, so no other
//! process can continue such a job.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use runtime::{OnError, Tasks};
use types::Principal;
use wire::{Failure, JobName, v1};

use super::{JobKind, Jobs};

/// A kind of job that needs a secret.
pub trait NeedsSecret: JobKind {
    /// The secret.
    type Secret: Send + Sync + 'static;

    /// Returns a random number that tells this job's secret from those of others.
    fn secret_id(&self) -> u64;
}

/// The secrets of this node's open jobs of one kind. Clones share them.
pub struct Secrets<K: NeedsSecret>(Arc<Mutex<BTreeMap<u64, Weak<K::Secret>>>>);

impl<K: NeedsSecret> Default for Secrets<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: NeedsSecret> Clone for Secrets<K> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: NeedsSecret> Secrets<K> {
    /// Starts a job, and a task in `tasks` that holds its secret until it has ended.
    ///
    /// # Errors
    /// As for [`Jobs::start`].
    pub async fn start(
        &self,
        jobs: Jobs,
        principal: Principal,
        kind: &K,
        secret: K::Secret,
        tasks: &Tasks,
    ) -> Result<v1::Job, Failure> {
        let secret = Arc::new(secret);
        self.0.lock().retain(|_, secret| secret.strong_count() > 0);
        self.0.lock().insert(kind.secret_id(), Arc::downgrade(&secret));
        let job = jobs.start(principal, kind).await?;
        let name: JobName = job.name.parse().expect("a job that was just started has a valid name");
        let shutdown = tasks.shutdown();
        tasks.spawn(&format!("{} keys", K::NAME), OnError::Log, async move {
            shutdown.unless_cancelled(jobs.ended(&name)).await;
            drop(secret);
        });
        Ok(job)
    }

    /// Returns the secret of a job, unless another process has started it.
    pub fn of(&self, kind: &K) -> Option<Arc<K::Secret>> {
        self.0.lock().get(&kind.secret_id()).and_then(Weak::upgrade)
    }
}
