//! Backup policies and their sets.

use types::{JobId, OperationError, Outcome, Policy, PolicyId, PolicySpec, Quantity, RecordKind, SetId, UseKind};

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

/// Creates a policy and its backup set. Both use the current revision as their id.
pub fn create(tx: &mut Transaction<'_>, spec: &PolicySpec) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    let key = name_key(&spec.name);
    if tx.row::<Names>(&key)?.is_some() {
        return Err(record_exists(RecordKind::Policy, &spec.name).into());
    }
    let number = tx.revision().0;
    let policy = Policy::new(PolicyId(number), SetId(number), spec.clone());
    tx.put::<Names>(&key, &number);
    tx.put::<Policies>(&policy.id, &PolicyRow { policy: policy.clone(), open_job: None });
    schedule::configure(tx, policy.id.into(), None, &spec.schedule)?;
    Ok(Outcome::Policy(policy))
}

/// Replaces a policy's settings.
pub fn update(tx: &mut Transaction<'_>, spec: &PolicySpec) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    let id =
        PolicyId(tx.row::<Names>(&name_key(&spec.name))?.ok_or_else(|| no_record(RecordKind::Policy, &spec.name))?);
    let PolicyRow { mut policy, open_job } = existing(tx, id)?;
    schedule::configure(tx, id.into(), Some(&policy.spec.schedule), &spec.schedule)?;
    if policy.spec.site == spec.site {
        policy.spec = spec.clone();
    } else {
        if let Some(job) = open_job {
            return Err(in_use(policy, job).into());
        }
        if let Some(base) = policy.base_snapshot {
            snapshot::release(tx, base)?;
        }
        // A new set, because the site may hold rows from an earlier time that this policy used it.
        policy = Policy::new(id, SetId(tx.revision().0), spec.clone());
        schedule::modify(tx, id.into(), |state, _| state.last_success = None)?;
    }
    tx.put::<Policies>(&id, &PolicyRow { policy, open_job });
    Ok(Outcome::Done)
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
    site::existing(tx, spec.site)?;
    match spec.definition.paths.len() {
        1..=ROOTS_MAX => Ok(()),
        roots => Err(out_of_range(Quantity::Roots, roots, ROOTS_MAX).into()),
    }
}

/// Deletes a policy and its job records, and releases its base snapshot.
pub fn delete(tx: &mut Transaction<'_>, id: PolicyId) -> Result<Outcome, Failure> {
    let PolicyRow { policy, open_job } = existing(tx, id)?;
    if let Some(job) = open_job {
        return Err(in_use(policy, job).into());
    }
    if let Some(base) = policy.base_snapshot {
        snapshot::release(tx, base)?;
    }
    prune_jobs(tx, id, 0)?;
    tx.delete::<Names>(&name_key(&policy.spec.name));
    tx.delete::<Policies>(&id);
    tx.delete::<ScheduleStates>(&id.into());
    Ok(Outcome::Done)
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
    let (what, by) = (RecordKind::Policy, UseKind::RunningJob);
    OperationError::InUse { what, name: policy.spec.name, by, user: job.to_string() }
}

/// Loads a policy, or fails if it does not exist.
pub fn existing(tx: &Transaction<'_>, id: PolicyId) -> Result<PolicyRow, Failure> {
    Ok(tx.row::<Policies>(&id)?.ok_or_else(|| no_record(RecordKind::Policy, id))?)
}

fn name_key(name: &str) -> NameKey {
    NameKey { named: Named::Policy, name: name.to_owned() }
}
