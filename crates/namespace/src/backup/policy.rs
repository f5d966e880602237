//! Backup policies and their sets.

use types::{
    Copies, JobId, OperationError, Outcome, Policy, PolicyId, PolicySpec, Quantity, RecordKind, SetId, SiteId, UseKind,
};

use super::destinations::records;
use super::{schedule, site};
use crate::error::{Failure, no_record, out_of_range, record_exists};
use crate::schema::keys::{Key as _, KeyRange, NameKey, Named, PolicyJobKey};
use crate::schema::rows::PolicyRow;
use crate::schema::tables::{Jobs, Names, Policies, PolicyJobs, ScheduleStates};
use crate::schema::validate::check_name_prefix;
use crate::snapshot;
use crate::storage::read::Read as _;
use crate::storage::transaction::Transaction;

/// Maximum root paths per backup set; every link is matched against all of them.
const ROOTS_MAX: usize = 1024;
/// Jobs retained per policy.
const ENDED_JOBS_MAX: usize = 100;

/// Creates a policy, with a record and a backup set for each site. The primary record's id is the current revision.
pub fn create(tx: &mut Transaction<'_>, spec: &PolicySpec) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    if tx.row::<Names>(&name_key(&spec.name))?.is_some() {
        return Err(record_exists(RecordKind::Policy, &spec.name).into());
    }
    let sites = spec.sites();
    for &site in sites.iter().skip(1) {
        let id = spare_id(tx);
        add_record(tx, id, PolicySpec { site, ..spec.clone() });
    }
    let id = PolicyId(tx.revision().0);
    let site = sites.first().copied().unwrap_or(spec.site);
    let policy = add_record(tx, id, PolicySpec { site, ..spec.clone() });
    tx.put::<Names>(&name_key(&spec.name), &id.0);
    schedule::configure(tx, id.into(), None, &spec.schedule)?;
    Ok(Outcome::Policy(policy))
}

/// Replaces a policy's settings. The sites that it keeps also keep their bases.
pub fn update(tx: &mut Transaction<'_>, spec: &PolicySpec) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    let key = name_key(&spec.name);
    let primary = PolicyId(tx.row::<Names>(&key)?.ok_or_else(|| no_record(RecordKind::Policy, &spec.name))?);
    let previous = existing(tx, primary)?.policy.spec.schedule;
    schedule::configure(tx, primary.into(), Some(&previous), &spec.schedule)?;
    let sites = spec.sites();
    let (kept, mut dropped): (Vec<_>, Vec<_>) =
        records(&*tx, primary)?.into_iter().partition(|row| sites.contains(&row.policy.spec.site));
    dropped.iter().try_for_each(|row| release(tx, row))?;
    if kept.is_empty() {
        schedule::modify(tx, primary.into(), |state, _| state.last_success = None)?;
    }
    let mut ids = Vec::new();
    for site in sites {
        let spec = PolicySpec { site, ..spec.clone() };
        if let Some(PolicyRow { policy, open_job }) = kept.iter().find(|row| row.policy.spec.site == site).cloned() {
            let id = policy.id;
            tx.put::<Policies>(&id, &PolicyRow { policy: Policy { spec, ..policy }, open_job });
            ids.push(id);
        } else {
            let id = dropped.pop().map_or_else(|| spare_id(tx), |row| row.policy.id);
            ids.push(add_record(tx, id, spec).id);
        }
    }
    if let Some(&first) = ids.first().filter(|first| **first != primary) {
        tx.put::<Names>(&key, &first.0);
        let state = tx.row::<ScheduleStates>(&primary.into())?.unwrap_or_default();
        tx.delete::<ScheduleStates>(&primary.into());
        tx.put::<ScheduleStates>(&first.into(), &state);
    }
    dropped.iter().try_for_each(|row| delete_record(tx, row.policy.id))?;
    Ok(Outcome::Done)
}

/// Stores a record without a base. Its set is new, because the site may hold rows from an earlier use by the policy.
fn add_record(tx: &mut Transaction<'_>, id: PolicyId, spec: PolicySpec) -> Policy {
    let policy = Policy::new(id, SetId(tx.revision().0), spec);
    tx.put::<Policies>(&id, &PolicyRow { policy: policy.clone(), open_job: None });
    policy
}

/// Returns the current revision as an id, and moves the operation on to the next one.
fn spare_id(tx: &mut Transaction<'_>) -> PolicyId {
    let revision = tx.revision();
    tx.progress.revision = revision.next();
    PolicyId(revision.0)
}

/// Makes the idle policies of a site start new sets there.
pub fn drop_bases(tx: &mut Transaction<'_>, site: SiteId) -> Result<(), Failure> {
    for row in at_site(tx, site)?.into_iter().filter(|row| row.open_job.is_none()) {
        release(tx, &row)?;
        add_record(tx, row.policy.id, row.policy.spec);
    }
    Ok(())
}

/// Returns the records of all policies for one site.
pub fn at_site(tx: &Transaction<'_>, site: SiteId) -> Result<Vec<PolicyRow>, Failure> {
    let rows = tx.rows::<Policies>(KeyRange::all()).collect::<Result<Vec<_>, _>>()?;
    Ok(rows.into_iter().map(|(_, row)| row).filter(|row| row.policy.spec.site == site).collect())
}

/// Gives a recovered policy the set and base of `recovered`, unless it has a base.
pub fn set_base(tx: &mut Transaction<'_>, recovered: &Policy, taken: types::Timestamp) -> Result<(), Failure> {
    let PolicyRow { policy, open_job } = existing(tx, recovered.id)?;
    let Some(snapshot) = recovered.base_snapshot.filter(|_| policy.base.is_none() && open_job.is_none()) else {
        return Ok(());
    };
    snapshot::pin(tx, snapshot)?;
    let policy = Policy { spec: policy.spec, ..recovered.clone() };
    tx.put::<Policies>(&recovered.id, &PolicyRow { policy, open_job });
    schedule::modify(tx, recovered.id.into(), |state, _| state.last_success = Some(taken))
}

fn check(tx: &Transaction<'_>, spec: &PolicySpec) -> Result<(), Failure> {
    check_name_prefix(&spec.name)?;
    // The API rejects longer lists and duplicates.
    let sites = spec.sites();
    for (index, &id) in sites.iter().enumerate() {
        let site = site::existing(tx, id)?;
        if index >= Copies::SITES_MAX || sites.iter().take(index).any(|earlier| *earlier == id) {
            return Err(record_exists(RecordKind::Site, &site.name).into());
        }
    }
    match spec.definition.paths.len() {
        1..=ROOTS_MAX => Ok(()),
        roots => Err(out_of_range(Quantity::Roots, roots, ROOTS_MAX).into()),
    }
}

/// Deletes a policy and its job records, and releases its base snapshots.
pub fn delete(tx: &mut Transaction<'_>, id: PolicyId) -> Result<Outcome, Failure> {
    let name = existing(tx, id)?.policy.spec.name;
    for row in records(&*tx, id)? {
        release(tx, &row)?;
        delete_record(tx, row.policy.id)?;
    }
    tx.delete::<Names>(&name_key(&name));
    Ok(Outcome::Done)
}

/// Releases the base of a record that is about to be replaced or deleted. Fails if it has an open job.
fn release(tx: &mut Transaction<'_>, row: &PolicyRow) -> Result<(), Failure> {
    if let Some(job) = row.open_job {
        return Err(in_use(row.policy.clone(), job).into());
    }
    row.policy.base_snapshot.map_or(Ok(()), |base| snapshot::release(tx, base))
}

fn delete_record(tx: &mut Transaction<'_>, id: PolicyId) -> Result<(), Failure> {
    prune_jobs(tx, id, 0)?;
    tx.delete::<Policies>(&id);
    tx.delete::<ScheduleStates>(&id.into());
    Ok(())
}

/// Deletes a policy's oldest jobs beyond the retention limit.
pub fn prune_old_jobs(tx: &mut Transaction<'_>, policy: PolicyId) -> Result<(), Failure> {
    prune_jobs(tx, policy, ENDED_JOBS_MAX)
}

fn prune_jobs(tx: &mut Transaction<'_>, policy: PolicyId, kept: usize) -> Result<(), Failure> {
    let jobs = tx.rows::<PolicyJobs>(KeyRange::prefix(policy.encode())).map(|row| row.map(|(key, _)| key));
    let jobs: Vec<PolicyJobKey> = jobs.collect::<Result<_, _>>()?;
    let surplus = jobs.len().saturating_sub(kept);
    for key in jobs.iter().take(surplus) {
        tx.delete::<Jobs>(&key.job);
        tx.delete::<PolicyJobs>(key);
    }
    Ok(())
}

/// Returns the error for a policy with an open job.
pub fn in_use(policy: Policy, job: JobId) -> OperationError {
    let what = RecordKind::Policy;
    let by = UseKind::RunningJob;
    OperationError::InUse { what, name: policy.spec.name, by, user: job.to_string() }
}

/// Loads a policy, or fails if it does not exist.
pub fn existing(tx: &Transaction<'_>, id: PolicyId) -> Result<PolicyRow, Failure> {
    Ok(tx.row::<Policies>(&id)?.ok_or_else(|| no_record(RecordKind::Policy, id))?)
}

fn name_key(name: &str) -> NameKey {
    NameKey { named: Named::Policy, name: name.to_owned() }
}
