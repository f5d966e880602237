//! Applies Raft log entries to the state.
//!
//! [`Store`] is the entry point, and [`dispatch`] routes each operation to the module that implements it. An operation
//! gets the next revision, sees the writes of earlier operations in its batch
//! (docs/protocols/storage-cluster.md#revisions), and commits or rolls back as a unit. Its result and its audit record
//! go into the same write batch, so a retry always finds the original result
//! (docs/protocols/storage-cluster.md#idempotent-retries). An entry that exhausts its [budget](crate::storage::budget)
//! stops early.
//!
//! A request that conflicts with a directory lease or an allowance has no effect, and neither have those of the same origin that directly
//! follow it. Their rejections are not cached, so that the node can propose them again after a recall.
//!
//! Rejections are part of the state (cached results, audit log), so they hold numeric codes rather than messages: two
//! releases that word an error differently must still produce identical rows.

#![deny(clippy::wildcard_enum_match_arm, reason = "this module decides what is committed")]

mod dispatch;
mod store;

pub use store::{Applied, Entry, MembershipChange, PendingCheck, Prepared, Results, Store};

use types::{AuditEvent, Batch, JobOperation, Operation, OperationError, Outcome, Principal, Request, SessionId};

use crate::audit::audit_event;
use crate::error::{Failure, Result, StoreError};
use crate::file_audit;
use crate::session::{OperationResult, removals};
use crate::storage::budget::is_quick;
use crate::storage::genesis::GENESIS;
use crate::storage::{ApplyState, Database, Transaction, Writes};

/// A request's result, or a store failure.
type RequestResult = Result<OperationResult>;

/// Entries that have been executed, but not written.
struct Executed {
    /// The state for the batch after `writes`.
    state: ApplyState,
    writes: Writes,
    results: Vec<Results>,
}

/// Executes entries until their write batch is full, and always at least one. Calls `between` before each but the first.
fn execute_entries(database: &Database, state: ApplyState, entries: &[Entry], between: &dyn Fn()) -> Result<Executed> {
    let mut tx = Transaction::new(database, state);
    let mut results = Vec::with_capacity(entries.len());
    for entry in entries {
        if !results.is_empty() {
            between();
        }
        results.push(apply_entry(&mut tx, entry)?);
        if tx.is_full() {
            break;
        }
    }
    let (state, writes) = tx.finish();
    Ok(Executed { state, writes, results })
}

fn apply_entry(tx: &mut Transaction<'_>, entry: &Entry) -> Result<Results> {
    let progress = &mut tx.progress;
    // Index 0 is Raft's initial entry, which a new store has not applied yet.
    if entry.index <= progress.index && progress.position.is_some() {
        return Err(StoreError::OutOfOrder { index: entry.index, applied: progress.index });
    }
    progress.index = entry.index;
    progress.position = Some(entry.position.clone());
    if let Some(change) = &entry.membership {
        progress.membership = Some(change.record.clone());
        audit_membership_change(tx, change)?;
    }
    let results = entry.batch.as_ref().map_or_else(|| Ok(Vec::new()), |batch| apply_batch(tx, batch))?;
    tx.end_entry();
    Ok(results)
}

/// Writes the audit records of a membership change in the same entry as the change, so that they survive a leader
/// change. Skipped before the first operation, when state time is not yet initialized.
fn audit_membership_change(tx: &mut Transaction<'_>, change: &MembershipChange) -> Result<()> {
    if tx.revision() == GENESIS {
        return Ok(());
    }
    for event in &change.events {
        tx.begin(None);
        tx.record_event(change.author.as_ref(), event.clone(), None, &Ok(Outcome::Done))?;
        tx.commit();
    }
    Ok(())
}

/// A source of consecutive requests that depend on their order. Logged changes enforce theirs by their positions.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin<'a> {
    Session(SessionId),
    /// A restore job, by the name of its lock.
    Import(&'a str),
}

impl<'a> Origin<'a> {
    fn of(request: &'a Request) -> Option<Self> {
        if let Operation::Import(import) = &request.operation {
            return Some(Self::Import(&import.lock));
        }
        request.key.map(|key| Self::Session(key.session))
    }
}

fn apply_batch(tx: &mut Transaction<'_>, batch: &Batch) -> Result<Results> {
    match tx.revision() {
        GENESIS => tx.progress.time.reset(batch.proposed_at),
        _ => tx.progress.time.observe(batch.proposed_at),
    }
    tx.leader_clock = batch.proposed_at;
    let mut results = Vec::with_capacity(batch.requests.len());
    // The origin of the preceding request, if that has to wait for a lease.
    let mut waiting = None;
    for request in &batch.requests {
        let origin = Origin::of(request);
        // Regardless of the budget: a later entry would not know that they must not overtake it.
        if origin.is_some() && origin == waiting {
            results.push(Err(OperationError::Deferred));
            continue;
        }
        if tx.budget.remaining() == 0 && !is_quick(&request.operation) {
            break;
        }
        let result = apply_request(tx, request)?;
        waiting = origin.filter(|_| needs_recall(&result));
        results.push(result);
    }
    dispatch::run_deferred_work(tx)?;
    tx.commit();
    Ok(results)
}

const fn needs_recall(result: &OperationResult) -> bool {
    matches!(result, Err(OperationError::Leased(_) | OperationError::Reserved { .. }))
}

fn apply_request(tx: &mut Transaction<'_>, request: &Request) -> RequestResult {
    tx.begin(if let Operation::Logged(logged) = &request.operation {
        Some(logged.session)
    } else {
        request.key.map(|key| key.session)
    });
    let Some(key) = request.key else { return execute(tx, request) };
    if let Some(answer) = atomically(tx, |tx| tx.admit(key))?.transpose() {
        return Ok(answer.flatten());
    }
    let result = execute(tx, request)?;
    if needs_recall(&result) {
        return Ok(result);
    }
    Ok(atomically(tx, |tx| tx.cache_result(key, &result))?.and(result))
}

fn execute(tx: &mut Transaction<'_>, request: &Request) -> RequestResult {
    match audit_event(tx, &request.operation)? {
        Some(event) => apply_admin(tx, request, event),
        None => atomically(tx, |tx| {
            if let (Operation::OpenSession { .. }, Some(author)) = (&request.operation, &request.author) {
                tx.check_session_reserve(&author.principal)?;
            }
            if removals::is_repeated(tx, request)? {
                return Ok(Outcome::Done);
            }
            let outcome = file_audit::audited(tx, request, dispatch::perform)?;
            if let (Outcome::Session(session), Some(author)) = (&outcome, &request.author) {
                tx.set_session_owner(*session, &author.principal)?;
            }
            if let (Some(types::Change::Lock { .. }), Some(author)) = (request.operation.change(), &request.author) {
                tx.set_gateway(author.node)?;
            }
            Ok(outcome)
        }),
    }
}

/// Runs an admin operation and audits its outcome. A retried request returns its original result.
fn apply_admin(tx: &mut Transaction<'_>, request: &Request, event: AuditEvent) -> RequestResult {
    let author = request.author.as_ref();
    // A note reports an action performed outside the state machine, so it is recorded even if its request id was seen
    // before.
    if !matches!(request.operation, Operation::Audit(_) | Operation::Observed { .. })
        && let Some(first) = tx.original_result(author, &event, &request.operation)?
    {
        return Ok(first);
    }
    let result = atomically(tx, |tx| {
        let outcome = dispatch::perform(tx, &request.operation)?;
        if let (Operation::Job(JobOperation::Start { .. }), Outcome::Job(job)) = (&request.operation, &outcome)
            && author.is_some_and(|author| matches!(author.principal, Principal::Operator(_)))
        {
            crate::snapshot::mark_by_operator(tx, job.snapshot)?;
        }
        Ok(outcome)
    })?;
    let observed =
        if let Operation::Observed { occurrences, .. } = &request.operation { Some(&**occurrences) } else { None };
    tx.record_event(author, event, observed, &result)?;
    tx.commit();
    Ok(result)
}

/// Commits the step's writes, or rolls them back if it is rejected.
fn atomically<T>(
    tx: &mut Transaction<'_>,
    step: impl FnOnce(&mut Transaction<'_>) -> Result<T, Failure>,
) -> Result<Result<T, OperationError>> {
    match step(tx) {
        Ok(done) => {
            tx.commit();
            Ok(Ok(done))
        }
        Err(Failure::Rejected(rejection)) => {
            tx.rollback();
            Ok(Err(rejection))
        }
        Err(Failure::Store(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{
        Append, AttributeChanges, BlockId, Change, Content, Create, Digest, Extent, FileKind, Lin, Name, NewExtent,
        NewInode, PgId, PgVersion, ReplicaSet, Rewrite, TAIL_LENGTH_MAX, Timestamp,
    };

    use super::*;
    use crate::session::tests::{apply, store_with_session};
    use crate::storage::meta;

    fn request(change: Change) -> Request {
        Request { key: None, author: None, operation: Operation::Change(change) }
    }

    fn entry(index: u64, requests: Vec<Request>) -> Entry {
        let batch = Some(Batch { proposed_at: Timestamp::default(), requests });
        Entry { index, position: Bytes::from_static(b"position"), membership: None, batch }
    }

    /// Returns how many of the entries fit into one write batch.
    fn write_batch(store: &Store, state: ApplyState, entries: &[Entry]) -> usize {
        let executed = execute_entries(store.database(), state, entries, &|| {}).unwrap();
        executed.writes.write(store.database()).unwrap();
        executed.results.len()
    }

    #[test]
    fn write_batch_closes_after_expensive_entry() {
        let (_dir, store, session) = store_with_session();
        let create = Create::new(Lin::ROOT, Name::new("log").unwrap(), NewInode::new(FileKind::File, 0o644));
        let Ok(Outcome::Inode(created)) = apply(&store, 2, request(Change::Create(create))).0 else {
            panic!("no file")
        };
        let lin = created.lin;
        let content = Content::Inline(vec![7; TAIL_LENGTH_MAX].into());
        apply(&store, 3, request(Change::Append(Append { lin, content, mtime: None }))).0.unwrap();
        // Scans the entire tail, which is shorter than the range.
        let length = u32::try_from(TAIL_LENGTH_MAX).unwrap() + 1;
        let block = BlockId { session, sequence: 1 };
        let digest = Digest::default();
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) };
        let extents = vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(1) }];
        let as_of = store.view().unwrap().revision();
        let expensive = request(Change::Rewrite(Rewrite { lin, offset: 0, length: length.into(), as_of, extents }));
        let cheap = request(Change::SetAttributes { lin, changes: AttributeChanges::default() });

        let heavy = |index| entry(index, vec![expensive.clone(); 1300]);
        let results = store.apply(&[heavy(4), heavy(5), heavy(6)]).unwrap();
        assert!(results.len() == 3 && results.iter().all(|results| (900..1300).contains(&results.len())));

        let in_one_batch = |given: &[Entry]| {
            let state = ApplyState::new(meta::progress(store.database()).unwrap());
            write_batch(&store, state, given)
        };
        assert_eq!(in_one_batch(&[heavy(7), heavy(8), heavy(9)]), 1);
        let light = |index| entry(index, vec![cheap.clone()]);
        assert_eq!(in_one_batch(&[light(10), light(11), light(12)]), 3);
    }

    #[test]
    fn write_batch_closes_at_byte_limit() {
        let (_dir, store, _) = store_with_session();
        let inode = NewInode {
            content: Content::Inline(vec![7; 4096].into()),
            size: 4096,
            ..NewInode::new(FileKind::File, 0o644)
        };
        let create = Create::new(Lin::ROOT, Name::new("inline").unwrap(), inode);
        let Ok(Outcome::Inode(created)) = apply(&store, 2, request(Change::Create(create))).0 else {
            panic!("no file")
        };
        let chmod = |mode| {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            request(Change::SetAttributes { lin: created.lin, changes })
        };
        // Each entry writes 8 MiB.
        let given: Vec<_> = (3..9).map(|index| entry(index, (0..2048).map(chmod).collect())).collect();
        let state = ApplyState::new(meta::progress(store.database()).unwrap());
        assert_eq!(write_batch(&store, state, &given), 4);
    }
}
