//! Routes each operation to the module that implements it.

use std::time::Duration;

use types::{Change, Create, Operation, Outcome, Principal, Registration, ReplicaOperation, SessionId, Subject};

use crate::access::authorize_change;
use crate::backup::{job, policy, schedule, site};
use crate::blocks::replicas;
use crate::error::{Failure, Result};
use crate::fs::{access, clear, clone, create, import, link, rename, rewrite, set_attributes, write, xattr};
use crate::quota::enforcement::Enforcement;
use crate::schema::rows::LastConsistencyCheck;
use crate::schema::validate::check_label;
use crate::session::leases;
use crate::storage::Transaction;
use crate::topology::{backfill, pools, registry};
use crate::{quota, record, snapshot};

/// Applies an operation. On rejection the caller must roll back.
pub fn perform(tx: &mut Transaction<'_>, operation: &Operation) -> Result<Outcome, Failure> {
    match operation {
        Operation::OpenSession { label } => {
            check_label(label)?;
            return tx.open_session(label).map(Outcome::Session);
        }
        Operation::CloseSession { session } => close_session(tx, *session)?,
        Operation::RaiseBlockMark { session, mark } => tx.raise_block_mark(*session, *mark)?,
        Operation::Change(change) => {
            return tx.clear_way_for(change).and_then(|()| perform_change_as(tx, None, change));
        }
        Operation::ChangeAs { subject, change } => return perform_change_as(tx, Some(subject), change),
        Operation::Logged(logged) => {
            if tx.admit_logged(logged)? {
                return perform_change_as(tx, logged.subject.as_ref(), &logged.change);
            }
        }
        Operation::Guarded(guarded) => {
            // Leases come first, because a holder's buffered changes may invalidate the conditions.
            tx.check_leases(None, &guarded.change)?;
            crate::file_audit::check_expected(tx, &guarded.expected)?;
            // Its job has checked the quotas for the end result. The steps in between may exceed them.
            return perform_change(tx, &guarded.change, Enforcement::Skip);
        }
        Operation::FileAudit(operation) => return crate::file_audit::perform(tx, operation),
        Operation::Lease(operation) => return leases::perform(tx, operation),
        Operation::Register(registration) => return perform_registration(tx, registration),
        Operation::Job(operation) => return job::perform(tx, operation),
        Operation::Import(import) => return import::perform(tx, import),
        Operation::Tick { after } => tx.tick(*after),
        Operation::CountTime { after, length_ms } => {
            tx.progress.time.count(*after, Duration::from_millis((*length_ms).into()));
            tx.expire_audits()?;
        }
        Operation::AcceptTime { shown } => tx.progress.time.accept(*shown)?,
        Operation::RewindTime { actual } => tx.progress.time.rewind(*actual, tx.leader_clock, tx.revision())?,
        Operation::LockSnapshot { snapshot, period } => snapshot::lock(tx, *snapshot, *period)?,
        Operation::Schedule(operation) => schedule::perform(tx, operation)?,
        Operation::Records(update) => update.writes.iter().try_for_each(|write| record::write(tx, write))?,
        Operation::FenceSessions { sessions, update } => {
            update.writes.iter().try_for_each(|write| record::write(tx, write))?;
            sessions.iter().try_for_each(|session| tx.fence_session(*session))?;
        }
        Operation::Quota(operation) => return quota::perform(tx, operation),
        // Only writes an audit record.
        Operation::Audit(_) | Operation::Observed { .. } => {}
        Operation::Relocate(relocations) => return crate::blocks::location::relocate(tx, relocations),
        Operation::Pool(operation) => return pools::perform(tx, operation),
        Operation::Replicas(operation) => return perform_replica_operation(tx, operation),
        // `Store` captures the view once this entry is written.
        Operation::CheckConsistency(check) => {
            tx.consistency_check = Some(LastConsistencyCheck { index: tx.progress.index, check: check.clone() });
        }
    }
    Ok(Outcome::Done)
}

fn perform_change_as(tx: &mut Transaction<'_>, subject: Option<&Subject>, change: &Change) -> Result<Outcome, Failure> {
    tx.check_leases(subject, change)?;
    let Some(subject) = subject else { return perform_change(tx, change, Enforcement::Enforced) };
    tx.is_unprivileged = !subject.credentials.is_root();
    tx.caller_uid = Some(subject.credentials.uid);
    let change = authorize_change(tx, subject, change)?;
    tx.is_untrusted = matches!(subject.principal, Some(Principal::Client(_)));
    let outcome = perform_change(tx, &change, Enforcement::Enforced)?;
    let opens = matches!(change, Change::OpenHandle { .. } | Change::Create(Create { open: true, .. }));
    if let (true, Outcome::Inode(opened)) = (opens, &outcome) {
        tx.bind_handle(opened.lin, subject.root)?;
    }
    if matches!(change, Change::AcquireLeases { .. }) {
        tx.bind_leases(subject.root)?;
    }
    Ok(outcome)
}

fn perform_change(tx: &mut Transaction<'_>, change: &Change, mut enforcement: Enforcement) -> Result<Outcome, Failure> {
    if import::modifies_files(change) {
        import::check_writable(tx)?;
    }
    tx.check_precondition(change)?;
    tx.note_unlogged_change(change)?;
    let outcome = match change {
        Change::Create(create) => create::create(tx, create),
        Change::Link { lin, parent, name } => link::link(tx, *lin, *parent, name),
        Change::Remove { parent, name, expect } => link::remove(tx, *parent, name, *expect),
        Change::Rename(rename) => rename::rename_and_unmark(tx, rename),
        Change::SetAttributes { lin, changes } => set_attributes::set_attributes(tx, *lin, changes),
        Change::SetXattr { lin, name, value, mode } => xattr::set(tx, *lin, name, value, *mode),
        Change::RemoveXattr { lin, name } => xattr::remove(tx, *lin, name),
        Change::Write { lin, content, mtime } => write::write(tx, *lin, content, *mtime),
        Change::WriteInline { lin, bytes, mtime } => write::write_inline(tx, *lin, bytes, *mtime),
        Change::Patch { lin, pieces, mtime } => write::patch(tx, *lin, pieces, *mtime),
        Change::MarkRead { lin } => access::mark_read(tx, *lin),
        Change::CreateSnapshot { name, directory } => {
            let root = snapshot::resolve_root(tx, directory.as_bytes())?;
            snapshot::take(tx, name, snapshot::Origin { root, schedule: None }).map(Outcome::Snapshot)
        }
        Change::DeleteSnapshot { snapshot } => snapshot::delete(tx, *snapshot),
        Change::DropStep { snapshot, rows_max } => snapshot::drop_step(tx, *snapshot, *rows_max),
        Change::AcknowledgeFreed { node, replicas } => {
            tx.acknowledge_freed(*node, replicas);
            Ok(Outcome::Done)
        }
        Change::ClearRange { lin, offset, length, clearing, mtime } => {
            clear::clear(tx, *lin, (*offset, *length), *clearing, *mtime)
        }
        Change::Clone(clone) => clone::clone(tx, clone),
        Change::OpenHandle { lin } => tx.open_handle(*lin),
        Change::CloseHandle { lin } => tx.close_handle(*lin),
        Change::Append(append) => write::append(tx, append),
        Change::Rewrite(rewrite) => rewrite::rewrite(tx, rewrite),
        Change::Lock { lin, lock } => tx.lock(*lin, lock),
        Change::Unlock { lin, kind, owner, range } => tx.unlock(*lin, *kind, *owner, *range),
        Change::PinSnapshot { snapshot, label } => tx.pin_snapshot(*snapshot, label),
        Change::UnpinSnapshot { snapshot } => tx.unpin_snapshot(*snapshot),
        Change::ReserveLins { count } => tx.reserve_lins(*count).map(Outcome::Lin),
        // The holder would buffer changes that are then rejected.
        Change::AcquireLeases { .. } if import::is_recovering(tx)? => Ok(Outcome::Leases(Vec::new())),
        Change::AcquireLeases { directories, mode } => tx.acquire_leases(directories, *mode).map(Outcome::Leases),
        Change::ReleaseLeases { recalls } => tx.release_leases(recalls).map(|()| Outcome::Done),
    }?;
    tx.check_pools(change)?;
    if creates_recycle_bin(change) {
        enforcement = Enforcement::Skip;
    }
    if enforcement == Enforcement::Enforced && import::modifies_files(change) {
        enforcement = tx.spend_allowance(change)?;
    }
    tx.settle_accounts(enforcement)?;
    tx.free_unused_blocks()?;
    Ok(outcome)
}

/// Returns whether a change creates a directory of a recycle bin, without which a user who is over quota could not delete.
fn creates_recycle_bin(change: &Change) -> bool {
    let Change::Create(Create { inode, .. }) = change else { return false };
    let is_marked = inode.xattrs.iter().any(|(name, _)| &name[..] == types::Export::RECYCLE_MARK);
    is_marked && inode.kind == types::FileKind::Directory
}

/// Ends a session and deletes the unlinked files that only it had open.
fn close_session(tx: &mut Transaction<'_>, session: SessionId) -> Result<(), Failure> {
    tx.close_session(session)?;
    tx.settle_accounts(Enforcement::Skip)?;
    Ok(tx.free_unused_blocks()?)
}

/// Runs the entry's share of deferred work, even if all its operations were rejected.
pub fn run_deferred_work(tx: &mut Transaction<'_>) -> Result<()> {
    let share = tx.budget.deferred_share();
    tx.set_budget(share);
    while tx.progress.has_deferred_work() && tx.budget.remaining() > 0 {
        // Charge every round so that the loop terminates.
        tx.budget.charge(1);
        tx.drop_orphans()?;
        tx.free_unused_blocks()?;
        tx.resume_searches()?;
    }
    tx.finish_file_audit()
}

fn perform_registration(tx: &mut Transaction<'_>, registration: &Registration) -> Result<Outcome, Failure> {
    if let Registration::CreatePolicy(_)
    | Registration::UpdatePolicy { .. }
    | Registration::DeletePolicy { .. }
    | Registration::RemoveSite { .. } = registration
    {
        crate::fs::standby::reject_in_test(tx, types::RecordKind::File, "/")?;
    }
    match registration {
        Registration::AddNode(node) => registry::add_node(tx, node),
        Registration::StartNode { node, name, address } => registry::start_node(tx, *node, name, address),
        Registration::RemoveNode { node } => registry::remove_node(tx, *node),
        Registration::AddVolume { node, volume } => registry::add_volume(tx, *node, *volume),
        Registration::RemoveVolume { node, volume } => registry::remove_volume(tx, *node, *volume),
        Registration::ReplaceNodeKey { node, key_fingerprint } => registry::replace_key(tx, *node, key_fingerprint),
        Registration::FormPool { replicas, groups, nodes } => registry::form_pool(tx, *replicas, *groups, nodes),
        Registration::AddSite(site) => site::add(tx, site),
        Registration::UpdateSite { site, organization, location, settings, credentials, modified } => {
            site::update(tx, *site, organization, location, settings, *credentials, *modified)
        }
        Registration::RemoveSite { site } => site::remove(tx, *site),
        Registration::KitExported { site } => site::kit_exported(tx, *site),
        Registration::CreatePolicy(spec) => policy::create(tx, spec),
        Registration::UpdatePolicy { spec, modified } => policy::update(tx, spec, *modified),
        Registration::DeletePolicy { policy } => policy::delete(tx, *policy),
    }
}

fn perform_replica_operation(tx: &mut Transaction<'_>, operation: &ReplicaOperation) -> Result<Outcome, Failure> {
    match operation {
        ReplicaOperation::Repaired { node, volume, blocks } => {
            replicas::check_count(blocks)?;
            for &block in blocks {
                tx.record_repair(block, types::NodeVolume { node: *node, volume: *volume })?;
            }
        }
        ReplicaOperation::Lost { node, blocks } => {
            replicas::check_count(blocks)?;
            blocks.iter().try_for_each(|&block| tx.record_loss(block, *node))?;
            tx.mark_losses(*node)?;
        }
        ReplicaOperation::Backfill { groups, blocks_max } => return backfill::backfill_step(tx, groups, *blocks_max),
        ReplicaOperation::CopyDigests { extents_max } => return Ok(tx.copy_digests(*extents_max)?),
    }
    Ok(Outcome::Done)
}
