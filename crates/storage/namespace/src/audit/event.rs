//! Maps admin operations to audit events.

use types::{
    Account, Action, AuditEvent, Change, FileAuditOperation, JobId, JobOperation, Lin, NewLocation, NodeId, Operation,
    PolicyId, PoolOperation, QuotaOperation, Registration, ScheduleOperation, SiteId, Snapshot, SnapshotId,
};

use crate::error::Result;
use crate::schema::keys::Named;
use crate::schema::tables::{Jobs, Names, Nodes, Policies, Pools, Sites, Snapshots};
use crate::storage::{Read as _, ReadPoint, Transaction, tree};

/// Returns the audit event for an operation, or `None` for file operations, internal housekeeping and no-ops.
///
/// Call this before applying the operation, which may delete the names it looks up. An unknown resource is identified
/// by its id.
pub fn audit_event(tx: &Transaction<'_>, operation: &Operation) -> Result<Option<AuditEvent>> {
    let (action, resource) = match operation {
        Operation::Register(registration) => return registration_event(tx, registration),
        Operation::Job(JobOperation::Start { policy, .. }) => (Action::StartBackup, policy_name(tx, *policy)?),
        Operation::Job(JobOperation::Cancel { job }) => (Action::CancelBackup, job_name(tx, *job)?),
        Operation::Change(Change::CreateSnapshot { name, directory }) => {
            let resource = if directory.is_root() { name.clone() } else { format!("{name}: {directory}") };
            return Ok(snapshot_event(Action::CreateSnapshot, resource));
        }
        Operation::Change(Change::DeleteSnapshot { snapshot }) => {
            return Ok(snapshot_event(Action::DeleteSnapshot, snapshot_name(tx, *snapshot)?));
        }
        Operation::LockSnapshot { snapshot, period } => {
            (Action::LockSnapshot, format!("{}: {} s", snapshot_name(tx, *snapshot)?, period.as_secs()))
        }
        Operation::Quota(QuotaOperation::Set { account, limits }) => {
            (Action::SetQuota, format!("{}: {limits}", account_name(tx, *account)?))
        }
        Operation::Quota(QuotaOperation::Remove { account }) => (Action::RemoveQuota, account_name(tx, *account)?),
        Operation::AcceptTime { shown } => (Action::AcceptTime, format!("{} seconds since 1970", shown.seconds)),
        Operation::RewindTime { actual } => (Action::RewindTime, format!("{} seconds since 1970", actual.seconds)),
        Operation::Schedule(ScheduleOperation::Create(new)) => (Action::CreateSchedule, new.name.clone()),
        Operation::Schedule(ScheduleOperation::Update(new)) => (Action::UpdateSchedule, new.name.clone()),
        Operation::Schedule(ScheduleOperation::Delete { name }) => (Action::DeleteSchedule, name.clone()),
        // Scheduled runs would soon push the administrators' actions out of the bounded log.
        Operation::Schedule(ScheduleOperation::Run { .. }) => return Ok(None),
        Operation::Records(update) => return Ok(update.audit.clone()),
        Operation::Import(import) => match &import.step {
            types::ImportStep::AttachSite(site) => (Action::AddSite, site.name.clone()),
            _ => return Ok(None),
        },
        Operation::Pool(PoolOperation::SetReplicas { pool, replicas, fixed: true }) => {
            let name = tx.row::<Pools>(pool)?.map_or_else(|| pool.to_string(), |pool| pool.name());
            (Action::UpdatePool, format!("{name}: {replicas} replicas"))
        }
        Operation::Pool(PoolOperation::SetErasure { pool, erasure }) => {
            let setting = erasure.map_or("off".to_owned(), |policy| {
                let exemption = if policy.without_backup { ", also without a backup" } else { "" };
                format!("{} after {}s{exemption}", policy.scheme, policy.after_seconds)
            });
            (Action::UpdatePool, format!("{}: erasure {setting}", pool.name()))
        }
        Operation::Relocate(moves) if moves.iter().any(|relocation| relocation.to == NewLocation::Lost) => {
            (Action::AcceptLoss, format!("lost blocks: {}", moves.len()))
        }
        Operation::FileAudit(operation) => match **operation {
            FileAuditOperation::Resize { bytes } => (Action::ResizeFileAudit, format!("{bytes} bytes")),
            FileAuditOperation::Observe { .. } => return Ok(None),
        },
        Operation::Audit(event) | Operation::Observed { event, .. } => return Ok(Some(event.clone())),
        Operation::OpenSession { .. }
        | Operation::CloseSession { .. }
        | Operation::FenceSessions { .. }
        | Operation::RaiseBlockMark { .. }
        | Operation::Change(_)
        | Operation::ChangeAs { .. }
        | Operation::Logged(_)
        | Operation::Guarded(_)
        | Operation::Lease(_)
        | Operation::Job(_)
        | Operation::Quota(QuotaOperation::Count { .. } | QuotaOperation::Exempt { .. })
        | Operation::Replicas(_)
        | Operation::Relocate(_)
        | Operation::Pool(_)
        | Operation::Tick { .. }
        | Operation::CountTime { .. }
        | Operation::CheckConsistency(_) => return Ok(None),
    };
    Ok(Some(AuditEvent { action, resource }))
}

fn registration_event(tx: &Transaction<'_>, registration: &Registration) -> Result<Option<AuditEvent>> {
    let (action, resource) = match registration {
        Registration::AddNode(node) => match tx.row::<Names>(&Named::Fingerprint.key(&node.key_fingerprint))? {
            Some(_) => return Ok(None),
            None => (Action::AddNode, node.address.clone()),
        },
        Registration::StartNode { node, address, .. } => match tx.row::<Nodes>(node)? {
            Some(known) if known.address != *address => {
                (Action::MoveNode, format!("node {node} from {} to {address}", known.address))
            }
            _ => return Ok(None),
        },
        Registration::FormPool { .. } if tx.all::<Pools>().next().transpose()?.is_some() => {
            return Ok(None);
        }
        Registration::FormPool { replicas, groups, nodes } => {
            (Action::FormPool, format!("{groups} placement groups with {replicas} replicas on {} nodes", nodes.len()))
        }
        Registration::RemoveNode { node } => (Action::RemoveNode, node_name(tx, *node)?),
        Registration::ReplaceNodeKey { node, .. } => {
            (Action::AddNode, format!("{}: imported from its disks", node_name(tx, *node)?))
        }
        Registration::AddVolume { node, volume } => {
            (Action::AddVolume, format!("{volume} on {}", node_name(tx, *node)?))
        }
        Registration::RemoveVolume { node, volume } => {
            (Action::RemoveVolume, format!("{volume} on {}", node_name(tx, *node)?))
        }
        Registration::AddSite(site) => (Action::AddSite, site.name.clone()),
        Registration::UpdateSite { site, .. } => (Action::UpdateSite, site_name(tx, *site)?),
        Registration::RemoveSite { site } => (Action::RemoveSite, site_name(tx, *site)?),
        Registration::KitExported { site } => (Action::ExportKit, site_name(tx, *site)?),
        Registration::CreatePolicy(spec) => (Action::CreatePolicy, spec.name.clone()),
        Registration::UpdatePolicy { spec, .. } => (Action::UpdatePolicy, spec.name.clone()),
        Registration::DeletePolicy { policy } => (Action::DeletePolicy, policy_name(tx, *policy)?),
    };
    Ok(Some(AuditEvent { action, resource }))
}

fn node_name(tx: &Transaction<'_>, id: NodeId) -> Result<String> {
    Ok(tx.row::<Nodes>(&id)?.map_or_else(|| id.to_string(), |node| node.name))
}

fn site_name(tx: &Transaction<'_>, id: SiteId) -> Result<String> {
    Ok(tx.row::<Sites>(&id)?.map_or_else(|| id.to_string(), |site| site.name))
}

fn policy_name(tx: &Transaction<'_>, id: PolicyId) -> Result<String> {
    Ok(tx.row::<Policies>(&id)?.map_or_else(|| id.to_string(), |policy| policy.spec.name))
}

/// Leaves out the snapshots of journals, which come and go every few seconds.
fn snapshot_event(action: Action, resource: String) -> Option<AuditEvent> {
    (!resource.starts_with(Snapshot::JOURNAL_PREFIX)).then_some(AuditEvent { action, resource })
}

fn snapshot_name(tx: &Transaction<'_>, id: SnapshotId) -> Result<String> {
    Ok(tx.row::<Snapshots>(&id)?.map_or_else(|| id.to_string(), |row| row.snapshot.name))
}

fn job_name(tx: &Transaction<'_>, id: JobId) -> Result<String> {
    let Some(job) = tx.row::<Jobs>(&id)? else { return Ok(id.to_string()) };
    Ok(format!("{}, job {id}", policy_name(tx, job.policy)?))
}

/// Names a user by uid and a directory by its path, or by LIN if it has no usable path.
fn account_name(tx: &Transaction<'_>, account: Account) -> Result<String> {
    let Account::Directory(lin) = account else { return Ok(account.to_string()) };
    Ok(match tree::path_components(tx, ReadPoint::Head, lin)? {
        Some(names) if !names.is_empty() => names.iter().map(|name| format!("/{name}")).collect(),
        _ if lin == Lin::ROOT => "/".to_owned(),
        _ => account.to_string(),
    })
}
