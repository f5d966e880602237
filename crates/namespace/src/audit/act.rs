//! Which operations administer the cluster, and by what names admins know what they are done to.

use std::collections::BTreeSet;

use types::{
    Account, Act, Change, Deed, JobId, JobOperation, Lin, NodeId, Operation, PolicyId, QuotaOperation, Registration,
    ScheduleOperation, SeatChange, SiteId, SnapshotId,
};

use crate::error::StoreError;
use crate::history::Moment;
use crate::keys::{KeyRange, NameKey, Named};
use crate::read::Read as _;
use crate::tables::{Jobs, Names, Nodes, Policies, Pools, Sites, Snapshots};
use crate::transaction::Transaction;
use crate::tree;

/// The act that an operation is, named before it is carried out, because the names may be gone after it. `None` is what
/// clients do to files, what nodes do to keep things going, and what finds everything as it is to be.
///
/// What is not there has no name, and is called by its number.
pub fn act_of(tx: &Transaction<'_>, operation: &Operation) -> Result<Option<Act>, StoreError> {
    let (deed, object) = match operation {
        Operation::Register(registration) => return of_registration(tx, registration),
        Operation::Job(JobOperation::Start { policy, .. }) => (Deed::StartBackup, policy_name(tx, *policy)?),
        Operation::Job(JobOperation::Cancel { job }) => (Deed::CancelBackup, job_name(tx, *job)?),
        Operation::Change(Change::CreateSnapshot { name }) => (Deed::CreateSnapshot, name.clone()),
        Operation::Change(Change::DeleteSnapshot { snapshot }) => (Deed::DeleteSnapshot, snapshot_name(tx, *snapshot)?),
        Operation::Quota(QuotaOperation::Set { account, limits }) => {
            (Deed::SetQuota, format!("{}: {limits}", account_name(tx, *account)?))
        }
        Operation::Quota(QuotaOperation::Remove { account }) => (Deed::RemoveQuota, account_name(tx, *account)?),
        Operation::AcceptTime { shown } => (Deed::AcceptTime, format!("{} seconds since 1970", shown.seconds)),
        Operation::Schedule(ScheduleOperation::Create(new)) => (Deed::CreateSchedule, new.name.clone()),
        Operation::Schedule(ScheduleOperation::Update(new)) => (Deed::UpdateSchedule, new.name.clone()),
        Operation::Schedule(ScheduleOperation::Delete { name }) => (Deed::DeleteSchedule, name.clone()),
        // Scheduled runs would soon push the administrators' actions out of the bounded log.
        Operation::Schedule(ScheduleOperation::Run { .. } | ScheduleOperation::Notified { .. }) => return Ok(None),
        Operation::Note(act) => return Ok(Some(act.clone())),
        Operation::OpenSession { .. }
        | Operation::CloseSession { .. }
        | Operation::RaiseBlockMark { .. }
        | Operation::Change(_)
        | Operation::Job(_)
        | Operation::Quota(QuotaOperation::Count { .. })
        | Operation::Copies(_)
        | Operation::Tick { .. }
        | Operation::CountTime { .. }
        | Operation::Compare(_) => return Ok(None),
    };
    Ok(Some(Act { deed, object }))
}

fn of_registration(tx: &Transaction<'_>, registration: &Registration) -> Result<Option<Act>, StoreError> {
    let (deed, object) = match registration {
        Registration::AddNode(node) => {
            let key = NameKey { named: Named::Fingerprint, name: node.key_fingerprint.clone() };
            if tx.row::<Names>(&key)?.is_some() {
                return Ok(None);
            }
            (Deed::AddNode, node.address.clone())
        }
        Registration::StartNode { node, address } => match tx.row::<Nodes>(node)? {
            Some(known) if known.address != *address => (Deed::MoveNode, moved(*node, &known.address, address)),
            _ => return Ok(None),
        },
        Registration::FormPool { .. } if tx.rows::<Pools>(KeyRange::all()).next().transpose()?.is_some() => {
            return Ok(None);
        }
        Registration::FormPool { replicas, groups, nodes } => {
            (Deed::FormPool, format!("{groups} placement groups of {replicas} copies on {} nodes", nodes.len()))
        }
        Registration::ReplaceSeats { seats } => (Deed::ReplaceSeats, passed(seats)),
        Registration::AddSite(site) => (Deed::AddSite, site.name.clone()),
        Registration::UpdateSite { site, .. } => (Deed::UpdateSite, site_name(tx, *site)?),
        Registration::RemoveSite { site } => (Deed::RemoveSite, site_name(tx, *site)?),
        Registration::KitExported { site } => (Deed::ExportKit, site_name(tx, *site)?),
        Registration::CreatePolicy(spec) => (Deed::CreatePolicy, spec.name.clone()),
        Registration::UpdatePolicy(spec) => (Deed::UpdatePolicy, spec.name.clone()),
        Registration::DeletePolicy { policy } => (Deed::DeletePolicy, policy_name(tx, *policy)?),
    };
    Ok(Some(Act { deed, object }))
}

fn moved(node: NodeId, from: &str, to: &str) -> String {
    format!("node {node} from {from} to {to}")
}

/// Whose seats pass to whom, and how many placement groups that is about.
fn passed(seats: &[SeatChange]) -> String {
    let nodes = |node: fn(&SeatChange) -> NodeId| {
        let nodes: BTreeSet<NodeId> = seats.iter().map(node).collect();
        nodes.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ")
    };
    let (from, to) = (nodes(|seat| seat.from), nodes(|seat| seat.to));
    format!("{} placement groups from node {from} to {to}", seats.len())
}

fn site_name(tx: &Transaction<'_>, id: SiteId) -> Result<String, StoreError> {
    Ok(tx.row::<Sites>(&id)?.map_or_else(|| id.to_string(), |site| site.name))
}

fn policy_name(tx: &Transaction<'_>, id: PolicyId) -> Result<String, StoreError> {
    Ok(tx.row::<Policies>(&id)?.map_or_else(|| id.to_string(), |row| row.policy.spec.name))
}

fn snapshot_name(tx: &Transaction<'_>, id: SnapshotId) -> Result<String, StoreError> {
    Ok(tx.row::<Snapshots>(&id)?.map_or_else(|| id.to_string(), |row| row.snapshot.name))
}

fn job_name(tx: &Transaction<'_>, id: JobId) -> Result<String, StoreError> {
    let Some(job) = tx.row::<Jobs>(&id)? else { return Ok(id.to_string()) };
    Ok(format!("{}, job {id}", policy_name(tx, job.policy)?))
}

/// A user by number, or a directory by its path, if it has one that can be used.
fn account_name(tx: &Transaction<'_>, account: Account) -> Result<String, StoreError> {
    let Account::Directory(lin) = account else { return Ok(account.to_string()) };
    Ok(match tree::names_down_to(tx, Moment::Head, lin)? {
        Some(names) if !names.is_empty() => names.iter().map(|name| format!("/{name}")).collect(),
        _ if lin == Lin::ROOT => "/".to_owned(),
        _ => account.to_string(),
    })
}
