//! Jobs on which all nodes work at once.
//!
//! Each node runs [`JobKind::run`], and the first one to return ends the job. The nodes divide the work by
//! [updating](Jobs::update) the job's value. A node that restarts continues from that value, so interruptions are not counted.

use namespace::{StoreError, View};
use types::{Condition, RecordUpdate, Stored};
use wire::{Failure, JobName};

use super::record::{Job, RecordName, current_request};
use super::{JobKind, Jobs};
use crate::{By, StateError};

/// A kind of job whose value also holds its progress.
pub trait SharedJob: JobKind + Clone + PartialEq {
    /// Returns unconditional puts of the records that follow from this value, such as locks. They change atomically with
    /// the value, and are deleted when the job ends.
    fn held_records(&self) -> RecordUpdate;

    /// Returns whether a cancellation would leave the cluster in a state that needs attention.
    fn must_finish(&self) -> bool;
}

/// The value of a job, and what has become of the job.
pub struct Listed<K> {
    /// The value after the last update.
    pub value: K,
    /// Whether the job is queued or running.
    pub is_open: bool,
    /// Whether it has failed in whole or in part, and has been neither dismissed nor superseded.
    pub needs_attention: bool,
    /// The ID of the request that started it.
    pub request: Option<String>,
}

fn key<K: JobKind>(number: u64) -> String {
    JobName { kind: K::NAME.to_owned(), number }.to_string()
}

/// Returns the value of a job, whether or not it has ended.
pub fn value<K: SharedJob>(view: &View, number: u64) -> Result<Option<K>, StoreError> {
    Ok(view.record::<Job<K>>(&key::<K>(number))?.map(|stored| stored.value.parameters))
}

/// Returns all jobs of a kind, newest first.
pub fn list<K: SharedJob>(view: &View) -> Result<Vec<Listed<K>>, StoreError> {
    let jobs = Job::<K>::of_kind(view, K::NAME)?;
    let listed = |job: &Job<K>| Listed {
        value: job.parameters.clone(),
        is_open: job.ended.is_none(),
        needs_attention: job.needs_attention(&jobs),
        request: job.request.clone(),
    };
    Ok(jobs.iter().map(listed).collect())
}

impl Jobs {
    /// Starts a job. The caller chooses a `number` above those of the jobs that it has
    /// [listed](list), so that no job which it has not seen can precede this one.
    ///
    /// # Errors
    /// `Conflict` if another job was started meanwhile, or too many are open.
    pub async fn start_shared<K: SharedJob>(&self, by: By, number: u64, value: &K) -> Result<(), Failure> {
        let held = value.held_records().writes;
        let job = Job {
            number,
            request: current_request(),
            held: held.iter().map(RecordName::of).collect(),
            must_finish: value.must_finish(),
            ..self.new_job(value)
        };
        let also = RecordUpdate { writes: held, audit: None };
        self.create(by, job, also, |_, other| other.is_of_current_request()).await.map(drop)
    }

    /// Changes the value of an open job atomically. `change` runs again after a concurrent update. Returns the new value
    /// and the result of `change`, or `None` if the job has ended.
    pub async fn update<K: SharedJob, T: Send>(
        &self,
        by: By,
        number: u64,
        change: impl Fn(&mut K) -> T + Send + Sync,
    ) -> Result<Option<(K, T)>, StateError> {
        let read = move |view: &View| view.record::<Job<K>>(&key::<K>(number));
        let plan = |stored: Option<Stored<Job<K>>>| {
            let mut update = RecordUpdate::default();
            let Some(stored) = stored.filter(|stored| stored.value.ended.is_none()) else { return Ok((update, None)) };
            let before = &stored.value;
            let mut job = before.clone();
            let result = change(&mut job.parameters);
            if job.parameters != before.parameters {
                let written = before.parameters.held_records().writes;
                let held = job.parameters.held_records().writes;
                job.held = held.iter().map(RecordName::of).collect();
                job.must_finish = job.parameters.must_finish();
                update.writes.extend(before.held.difference(&job.held).map(RecordName::deletion));
                update.writes.extend(held.into_iter().filter(|write| !written.contains(write)));
                update = update.put(&stored.name, &job, Condition::Unchanged(stored.modified));
            }
            Ok((update, Some((job.parameters, result))))
        };
        self.state.transact(by, read, plan).await
    }
}
