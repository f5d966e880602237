//! Applying log entries: one write batch for all that are given, unless they are too much work for one (rules P1 to P3).
//!
//! Each operation is counted, carried out over what the batch has written so far, and kept or undone as a whole. Its
//! result is remembered in the same batch, so a request that comes again finds it wherever the first one was cut off. What
//! administers the cluster leaves a row in the audit log there, too. An entry that is too much work ends early: see
//! [`crate::allowance`].

use types::{Act, Batch, Operation, OperationError, Outcome, Request};

use crate::allowance::is_quick;
use crate::audit::act_of;
use crate::database::Database;
use crate::error::{Failure, StoreError};
use crate::genesis::GENESIS;
use crate::ops;
use crate::session::FirstResult;
use crate::store::{Entry, MembershipChange, Results};
use crate::transaction::{Carried, Transaction};

/// What became of a request: its result, or what is wrong with the store.
type Done = Result<FirstResult, StoreError>;

/// Applies entries to a store in one write batch, the first one at least, and the others until the batch is full. Gives what the
/// next ones go on from, and the results of those that were applied.
pub fn entries(
    database: &Database,
    carried: Carried,
    entries: &[Entry],
) -> Result<(Carried, Vec<Results>), StoreError> {
    let mut tx = Transaction::new(database, carried);
    let mut results = Vec::with_capacity(entries.len());
    for entry in entries {
        results.push(apply_entry(&mut tx, entry)?);
        if tx.is_full() {
            break;
        }
    }
    let (carried, batch) = tx.finish();
    database.write(batch)?;
    Ok((carried, results))
}

fn apply_entry(tx: &mut Transaction<'_>, entry: &Entry) -> Result<Results, StoreError> {
    let progress = &mut tx.progress;
    // Index 0 is the consensus' own first entry, which a new store has not seen yet.
    if entry.index <= progress.index && progress.position.is_some() {
        return Err(StoreError::OutOfOrder { index: entry.index, applied: progress.index });
    }
    progress.index = entry.index;
    progress.position = Some(entry.position.clone());
    if let Some(change) = &entry.membership {
        progress.membership = Some(change.record.clone());
        record_change(tx, change)?;
    }
    let results = entry.batch.as_ref().map_or_else(|| Ok(Vec::new()), |batch| apply_batch(tx, batch))?;
    tx.end_entry();
    Ok(results)
}

/// Records what was done to the nodes with a change of the membership: with the change itself, so that it is known
/// whoever leads next. Before the first operation there is no state time, and nothing to administer.
fn record_change(tx: &mut Transaction<'_>, change: &MembershipChange) -> Result<(), StoreError> {
    if tx.revision() == GENESIS {
        return Ok(());
    }
    for act in &change.acts {
        tx.begin(None);
        tx.record_act(change.author.as_ref(), act.clone(), &Ok(Outcome::Done))?;
        tx.commit();
    }
    Ok(())
}

fn apply_batch(tx: &mut Transaction<'_>, batch: &Batch) -> Result<Results, StoreError> {
    match tx.revision() {
        GENESIS => tx.progress.time.found(batch.proposed_at),
        _ => tx.progress.time.show(batch.proposed_at),
    }
    tx.leader_clock = batch.proposed_at;
    let mut results = Vec::with_capacity(batch.requests.len());
    for request in &batch.requests {
        if tx.allowance.left() == 0 && !is_quick(&request.operation) {
            break;
        }
        results.push(apply_request(tx, request)?);
    }
    ops::tidy_up(tx)?;
    tx.commit();
    Ok(results)
}

fn apply_request(tx: &mut Transaction<'_>, request: &Request) -> Done {
    tx.begin(request.key.map(|key| key.session));
    let Some(key) = request.key else { return attempt(tx, request) };
    match settle(tx, |tx| tx.admit(key))? {
        Ok(None) => {}
        Ok(Some(first)) => return Ok(first),
        Err(refused) => return Ok(Err(refused)),
    }
    let result = attempt(tx, request)?;
    settle(tx, |tx| tx.remember(key, &result))?.map_or_else(|refused| Ok(Err(refused)), |()| Ok(result))
}

fn attempt(tx: &mut Transaction<'_>, request: &Request) -> Done {
    match act_of(tx, &request.operation)? {
        Some(act) => administer(tx, request, act),
        None => settle(tx, |tx| ops::perform(tx, &request.operation)),
    }
}

/// Carries out what administers the cluster, and records what came of it; what was done before is not done again.
fn administer(tx: &mut Transaction<'_>, request: &Request, act: Act) -> Done {
    let author = request.author.as_ref();
    // What is noted has been done by then, each time, whatever its request is called.
    if !matches!(request.operation, Operation::Note(_))
        && let Some(first) = tx.first_result(author, &act, &request.operation)?
    {
        return Ok(first);
    }
    let result = settle(tx, |tx| ops::perform(tx, &request.operation))?;
    tx.record_act(author, act, &result)?;
    tx.commit();
    Ok(result)
}

/// Keeps what a step wrote, or undoes it if the step was refused.
fn settle<T>(
    tx: &mut Transaction<'_>,
    step: impl FnOnce(&mut Transaction<'_>) -> Result<T, Failure>,
) -> Result<Result<T, OperationError>, StoreError> {
    match step(tx) {
        Ok(done) => {
            tx.commit();
            Ok(Ok(done))
        }
        Err(Failure::Refused(refused)) => {
            tx.rollback();
            Ok(Err(refused))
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
    use crate::meta;
    use crate::session::tests::{apply, store_with_session};

    fn request(change: Change) -> Request {
        Request { key: None, author: None, operation: Operation::Change(change) }
    }

    fn entry(index: u64, requests: Vec<Request>) -> Entry {
        let batch = Some(Batch { proposed_at: Timestamp::default(), requests });
        Entry { index, position: Bytes::from_static(b"position"), membership: None, batch }
    }

    #[test]
    fn a_write_batch_ends_behind_an_entry_that_was_much_work() {
        let (_dir, store, session) = store_with_session();
        let create = Create::new(Lin::ROOT, Name::new("log").unwrap(), NewInode::new(FileKind::File, 0o644));
        let Ok(Outcome::Inode(made)) = apply(&store, 2, request(Change::Create(create))).0 else { panic!("no file") };
        let (lin, content) = (made.lin, Content::Inline(vec![7; TAIL_LENGTH_MAX].into()));
        apply(&store, 3, request(Change::Append(Append { lin, content, mtime: None }))).0.unwrap();
        // It looks at the whole tail, which is shorter than the range.
        let length = u32::try_from(TAIL_LENGTH_MAX).unwrap() + 1;
        let (block, digest) = (BlockId { session, sequence: 1 }, Digest::default());
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(1) };
        let extents = vec![NewExtent { extent, pg_version: PgVersion(1), acknowledged: ReplicaSet(1) }];
        let as_of = store.view().unwrap().revision();
        let much = request(Change::Rewrite(Rewrite { lin, offset: 0, length: length.into(), as_of, extents }));
        let little = request(Change::SetAttributes { lin, changes: AttributeChanges::default() });

        let heavy = |index| entry(index, vec![much.clone(); 1300]);
        let results = store.apply(&[heavy(4), heavy(5), heavy(6)]).unwrap();
        assert!(results.len() == 3 && results.iter().all(|results| (900..1300).contains(&results.len())));

        let in_one_batch = |given: &[Entry]| {
            let carried = Carried::new(meta::progress(store.database()).unwrap());
            entries(store.database(), carried, given).unwrap().1.len()
        };
        assert_eq!(in_one_batch(&[heavy(7), heavy(8), heavy(9)]), 1);
        let light = |index| entry(index, vec![little.clone()]);
        assert_eq!(in_one_batch(&[light(10), light(11), light(12)]), 3);
    }

    #[test]
    fn a_write_batch_ends_behind_an_entry_whose_short_requests_wrote_many_bytes() {
        let (_dir, store, _) = store_with_session();
        let inode = NewInode {
            content: Content::Inline(vec![7; 4096].into()),
            size: 4096,
            ..NewInode::new(FileKind::File, 0o644)
        };
        let create = Create::new(Lin::ROOT, Name::new("inline").unwrap(), inode);
        let Ok(Outcome::Inode(made)) = apply(&store, 2, request(Change::Create(create))).0 else { panic!("no file") };
        let chmod = |mode| {
            let changes = AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
            request(Change::SetAttributes { lin: made.lin, changes })
        };
        // Each writes 8 MiB.
        let given: Vec<_> = (3..9).map(|index| entry(index, (0..2048).map(chmod).collect())).collect();
        let carried = Carried::new(meta::progress(store.database()).unwrap());
        assert_eq!(entries(store.database(), carried, &given).unwrap().1.len(), 4);
    }
}
