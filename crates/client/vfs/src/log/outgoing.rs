//! Records on their way to the cluster, for both the sender and the replay.

use std::collections::VecDeque;

use client::{ClientError, Published, Session, StagedUpdate};
use tokio::sync::oneshot;
use types::{Change, ErrorKind};

use super::queue::{Body, Queue, Record};

/// A record that is being sent.
pub struct Outgoing {
    pub record: Record,
    /// The blocks of a write, once they are stored.
    pub staged: Option<StagedUpdate>,
    /// Set if a batch has stored those blocks, and may be waiting for the result.
    pub report: Option<oneshot::Sender<Published>>,
}

impl Outgoing {
    pub const fn new(record: Record) -> Self {
        Self { record, staged: None, report: None }
    }

    /// Prepares records that have been taken from `log`, and takes their stored blocks too.
    pub fn all(log: &mut Queue, records: VecDeque<Record>) -> VecDeque<Self> {
        let prepare = |record: Record| match log.take_stored(&record) {
            Some(stored) => Self { record, staged: Some(stored.staged), report: Some(stored.report) },
            None => Self::new(record),
        };
        records.into_iter().map(prepare).collect()
    }

    /// Returns `None` for a write that has not been staged.
    pub fn change(&self) -> Option<Change> {
        match &self.record.body {
            Body::Change(change) => Some(change.clone()),
            Body::Write(_) => self.staged.as_ref().map(StagedUpdate::change),
        }
    }
}

/// Stores the blocks of the writes among the first `count` records. If that fails, tries the first record alone, which may not
/// be the cause.
pub async fn stage(session: &Session, records: &mut VecDeque<Outgoing>, count: usize) -> Result<(), ClientError> {
    match stage_first(session, records, count).await {
        Err(error) if count > 1 && error.kind() != ErrorKind::Unavailable => stage_first(session, records, 1).await,
        result => result,
    }
}

async fn stage_first(session: &Session, records: &mut VecDeque<Outgoing>, count: usize) -> Result<(), ClientError> {
    let mut updates = Vec::new();
    let mut slots = Vec::new();
    for Outgoing { record, staged, .. } in records.iter_mut().take(count) {
        if let (Body::Write(update), None) = (&record.body, &staged) {
            updates.push(update.clone());
            slots.push(staged);
        }
    }
    if updates.is_empty() {
        return Ok(());
    }
    let staged = session.stage(updates).await?;
    slots.into_iter().zip(staged).for_each(|(slot, staged)| *slot = Some(staged));
    Ok(())
}
