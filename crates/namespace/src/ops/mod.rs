//! Routes each operation to the module that implements it.

mod append;
mod clear;
mod clone;
mod create;
mod job;
mod link;
mod policy;
pub mod quota;
mod registry;
mod remove;
mod rename;
mod rewrite;
mod schedule;
mod set_attributes;
mod site;
pub mod snapshot;
mod write;
mod xattr;

use std::time::Duration;

use types::{Change, Operation, OperationError, Outcome, Quantity, RecordKind, Registration, SessionId, Timestamp};

use crate::accounts::Judgement;
use crate::comparison::LastComparison;
use crate::copies;
use crate::error::{Failure, StoreError};
use crate::joining;
use crate::transaction::Transaction;

/// The largest valid nanoseconds field.
const NANOSECONDS_MAX: u32 = 999_999_999;
/// Maximum bytes of a session or pin label.
const LABEL_LENGTH_MAX: usize = 255;
/// Maximum bytes of a record name.
pub const RECORD_NAME_LENGTH_MAX: usize = 255;
/// Maximum bytes of a policy or schedule name.
const NAME_PREFIX_LENGTH_MAX: usize = 128;

/// Applies an operation. On rejection the caller must roll back.
pub fn perform(tx: &mut Transaction<'_>, operation: &Operation) -> Result<Outcome, Failure> {
    match operation {
        Operation::OpenSession { label } => {
            check_label(label)?;
            tx.open_session(label).map(Outcome::Session)
        }
        Operation::CloseSession { session } => close_session(tx, *session),
        Operation::RaiseBlockMark { session, mark } => tx.raise_block_mark(*session, *mark).map(|()| Outcome::Done),
        Operation::Change(change) => perform_change(tx, change),
        Operation::Register(registration) => perform_registration(tx, registration),
        Operation::Job(operation) => job::perform(tx, operation),
        Operation::Tick { after } => {
            tx.tick(*after);
            Ok(Outcome::Done)
        }
        Operation::CountTime { after, length_ms } => {
            tx.progress.time.count(*after, Duration::from_millis((*length_ms).into()));
            Ok(Outcome::Done)
        }
        Operation::AcceptTime { shown } => {
            tx.progress.time.accept(*shown)?;
            Ok(Outcome::Done)
        }
        Operation::Schedule(operation) => schedule::perform(tx, operation).map(|()| Outcome::Done),
        Operation::Quota(operation) => quota::perform(tx, operation),
        // Only writes an audit record.
        Operation::Note(_) => Ok(Outcome::Done),
        Operation::Copies(operation) => copies::perform(tx, operation),
        // `Store` captures the view once this entry is written.
        Operation::Compare(check) => {
            tx.consistency_check = Some(LastComparison { index: tx.progress.index, check: check.clone() });
            Ok(Outcome::Done)
        }
    }
}

fn perform_change(tx: &mut Transaction<'_>, change: &Change) -> Result<Outcome, Failure> {
    let outcome = match change {
        Change::Create(create) => create::create(tx, create),
        Change::Link { lin, parent, name } => link::link(tx, *lin, *parent, name),
        Change::Remove { parent, name, expect } => remove::remove(tx, *parent, name, *expect),
        Change::Rename(rename) => rename::rename(tx, rename),
        Change::SetAttributes { lin, changes } => set_attributes::set_attributes(tx, *lin, changes),
        Change::SetXattr { lin, name, value, mode } => xattr::set(tx, *lin, name, value, *mode),
        Change::RemoveXattr { lin, name } => xattr::remove(tx, *lin, name),
        Change::Write { lin, content, mtime } => write::write(tx, *lin, content, *mtime),
        Change::CreateSnapshot { name } => snapshot::create(tx, name),
        Change::DeleteSnapshot { snapshot } => snapshot::delete(tx, *snapshot),
        Change::DropStep { snapshot, rows_max } => snapshot::drop_step(tx, *snapshot, *rows_max),
        Change::AcknowledgeFreed { node, copies } => {
            tx.acknowledge_freed(*node, copies);
            Ok(Outcome::Done)
        }
        Change::ClearRange { lin, offset, length, clearing, mtime } => {
            clear::clear(tx, *lin, (*offset, *length), *clearing, *mtime)
        }
        Change::Clone(clone) => clone::clone(tx, clone),
        Change::Hold { lin } => tx.open_handle(*lin),
        Change::Release { lin } => tx.close_handle(*lin),
        Change::Append(append) => append::append(tx, append),
        Change::Rewrite(rewrite) => rewrite::rewrite(tx, rewrite),
        Change::Lock { lin, lock } => tx.lock(*lin, lock),
        Change::Unlock { lin, kind, owner, range } => tx.unlock(*lin, *kind, *owner, *range),
        Change::PinSnapshot { snapshot, label } => tx.pin_snapshot(*snapshot, label),
        Change::UnpinSnapshot { snapshot } => tx.unpin_snapshot(*snapshot),
    }?;
    tx.settle_accounts(Judgement::Enforced)?;
    tx.free_unused_blocks()?;
    Ok(outcome)
}

/// Ends a session and deletes the unlinked files that only it had open.
fn close_session(tx: &mut Transaction<'_>, session: SessionId) -> Result<Outcome, Failure> {
    tx.close_session(session)?;
    tx.settle_accounts(Judgement::Counted)?;
    tx.free_unused_blocks()?;
    Ok(Outcome::Done)
}

/// Runs the entry's share of deferred work, even if all its operations were rejected.
pub fn tidy_up(tx: &mut Transaction<'_>) -> Result<(), StoreError> {
    let share = tx.allowance.deferred_share();
    tx.set_budget(share);
    while tx.progress.has_leftovers() && tx.allowance.left() > 0 {
        // Charge every round so that the loop terminates.
        tx.allowance.take(1);
        tx.drop_orphans()?;
        tx.free_unused_blocks()?;
        tx.search_on()?;
    }
    Ok(())
}

fn perform_registration(tx: &mut Transaction<'_>, registration: &Registration) -> Result<Outcome, Failure> {
    match registration {
        Registration::AddNode(node) => registry::add_node(tx, node),
        Registration::StartNode { node, address } => registry::start_node(tx, *node, address),
        Registration::FormPool { replicas, groups, nodes } => registry::form_pool(tx, *replicas, *groups, nodes),
        Registration::ReassignReplicas { replicas } => joining::reassign_replicas(tx, replicas),
        Registration::AddSite(site) => site::add(tx, site),
        Registration::UpdateSite { site, organisation, location, settings, credentials } => {
            site::update(tx, *site, organisation, location, settings, *credentials)
        }
        Registration::RemoveSite { site } => site::remove(tx, *site),
        Registration::KitExported { site } => site::kit_exported(tx, *site),
        Registration::CreatePolicy(spec) => policy::create(tx, spec),
        Registration::UpdatePolicy(spec) => policy::update(tx, spec),
        Registration::DeletePolicy { policy } => policy::delete(tx, *policy),
    }
}

/// Returns the error for a missing record.
pub fn no_record(what: RecordKind, name: impl ToString) -> OperationError {
    OperationError::NoRecord { what, name: name.to_string() }
}

/// Returns the error for a duplicate record name.
fn record_exists(what: RecordKind, name: &str) -> OperationError {
    OperationError::RecordExists { what, name: name.to_owned() }
}

/// Returns the error for a value above its limit.
pub const fn out_of_range(what: Quantity, value: usize, limit: usize) -> OperationError {
    OperationError::OutOfRange { what, value: value as u64, limit: limit as u64 }
}

/// Rejects timestamps with a second or more of nanoseconds.
fn check_times(times: &[Option<Timestamp>]) -> Result<(), OperationError> {
    match times.iter().flatten().find(|time| time.nanoseconds > NANOSECONDS_MAX) {
        Some(time) => Err(OperationError::OutOfRange {
            what: Quantity::Nanoseconds,
            value: time.nanoseconds.into(),
            limit: NANOSECONDS_MAX.into(),
        }),
        None => Ok(()),
    }
}

/// Validates a session or pin label.
pub fn check_label(label: &str) -> Result<(), OperationError> {
    match label.len() {
        0..=LABEL_LENGTH_MAX => Ok(()),
        length => Err(out_of_range(Quantity::LabelLength, length, LABEL_LENGTH_MAX)),
    }
}

/// Validates a policy or schedule name, which becomes part of snapshot names.
fn check_name_prefix(name: &str) -> Result<(), OperationError> {
    match name.len() {
        0..=NAME_PREFIX_LENGTH_MAX => check_record_name(name),
        length => Err(out_of_range(Quantity::NameLength, length, NAME_PREFIX_LENGTH_MAX)),
    }
}

/// Validates a record name.
fn check_record_name(name: &str) -> Result<(), OperationError> {
    match name.len() {
        0 => Err(types::NameError::Empty.into()),
        1..=RECORD_NAME_LENGTH_MAX if name.contains('\0') => {
            Err(types::NameError::Reserved { name: name.escape_default().to_string() }.into())
        }
        1..=RECORD_NAME_LENGTH_MAX => Ok(()),
        length => Err(out_of_range(Quantity::NameLength, length, RECORD_NAME_LENGTH_MAX)),
    }
}
