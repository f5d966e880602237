//! Backup policies and their sets.

use types::{
    Copies, JobId, OperationError, Outcome, Policy, PolicyId, PolicySpec, PolicyTarget, Quantity, RecordKind,
    ReleasedBase, Revision, SetId, SiteId, Snapshot, Target, TargetId, Timestamp, UseKind,
};

use super::{minimum_retention, schedule, site};
use crate::error::{Failure, Result, no_record, out_of_range, record_exists, record_modified};
use crate::schema::keys::Named;
use crate::schema::tables::{JobObjects, Jobs, Names, Policies, PolicyJobs, ScheduleStates};
use crate::schema::validate::check_name_prefix;
use crate::snapshot;
use crate::storage::{Read, Transaction};

/// Maximum root paths per backup set; every link is matched against all of them.
const ROOTS_MAX: usize = 1024;
/// Jobs retained per target.
pub const ENDED_JOBS_MAX: usize = 100;

/// Creates a policy, with a backup set at each site. Its id is the current revision.
pub fn create(tx: &mut Transaction<'_>, spec: &PolicySpec) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    if tx.row::<Names>(&Named::Policy.key(&spec.name))?.is_some() {
        return Err(record_exists(RecordKind::Policy, &spec.name).into());
    }
    let id = PolicyId(tx.revision().0);
    let policy = Policy::new(id, spec.clone());
    tx.put::<Policies>(&id, &policy);
    tx.put::<Names>(&Named::Policy.key(&spec.name), &id.0);
    schedule::configure(tx, id.into(), None, &spec.schedule)?;
    Ok(Outcome::Policy(policy))
}

/// Replaces the settings that a policy has had since the revision `modified`. The sites that it keeps also keep their
/// bases.
pub fn update(tx: &mut Transaction<'_>, spec: &PolicySpec, modified: Revision) -> Result<Outcome, Failure> {
    check(tx, spec)?;
    let id =
        tx.row::<Names>(&Named::Policy.key(&spec.name))?.ok_or_else(|| no_record(RecordKind::Policy, &spec.name))?;
    let old = existing(&*tx, PolicyId(id))?;
    if old.modified != modified {
        return Err(record_modified(RecordKind::Policy, &spec.name).into());
    }
    schedule::configure(tx, old.id.into(), Some(&old.spec.schedule), &spec.schedule)?;
    if spec.keep_within < old.spec.keep_within {
        minimum_retention::lower(tx, &old.spec)?;
    }
    for dropped in old.targets.iter().filter(|target| !spec.sites.contains(&target.site)) {
        delete_target(tx, &old, dropped)?;
    }
    if spec.sites.iter().all(|site| old.target(*site).is_none()) {
        schedule::modify(tx, old.id.into(), |state, _| state.last_success = None)?;
    }
    let targets = spec.sites.iter().map(|&site| old.target(site).cloned().unwrap_or_else(|| new_target(tx, site)));
    let policy = Policy { id: old.id, spec: spec.clone(), modified: tx.revision(), targets: targets.collect() };
    tx.put::<Policies>(&policy.id, &policy);
    Ok(Outcome::Done)
}

/// Returns a target without a base. Its set is new, because the site may hold rows from an earlier use by the policy.
fn new_target(tx: &Transaction<'_>, site: SiteId) -> Target {
    Target::new(site, SetId(tx.revision().0))
}

/// Replaces the target of a policy at the same site.
pub fn put_target(tx: &mut Transaction<'_>, id: PolicyId, new: Target) -> Result<(), Failure> {
    let mut policy = existing(&*tx, id)?;
    if let Some(target) = policy.target_mut(new.site).filter(|target| **target != new) {
        *target = new;
        tx.put::<Policies>(&id, &policy);
    }
    Ok(())
}

/// Makes the idle policies of a site start new sets there.
pub fn drop_bases(tx: &mut Transaction<'_>, site: SiteId) -> Result<(), Failure> {
    for PolicyTarget { id, target, .. } in at_site(&*tx, site)? {
        if target.open_job.is_none() {
            release_base(tx, &target)?;
            let new = new_target(tx, site);
            put_target(tx, id, new)?;
            // The next policy must not get the same set.
            tx.skip_revisions(1)?;
        }
    }
    Ok(())
}

/// Makes the idle targets whose base is `snapshot` do without it, and returns their number. The caller must drop that many
/// references (docs/protocols/protection-backups.md#base-snapshot).
pub fn give_up_base(tx: &mut Transaction<'_>, snapshot: &Snapshot) -> Result<u32, Failure> {
    let policies = tx.all::<Policies>().collect::<Result<Vec<_>, _>>()?;
    let mut count = 0;
    for (id, policy) in policies {
        for target in policy.targets {
            if target.base_snapshot != Some(snapshot.id) || target.open_job.is_some() {
                continue;
            }
            if count > 0 {
                // Recovered policies can share a snapshot and a site, but must not get the same set.
                tx.skip_revisions(1)?;
            }
            let next_set = SetId(tx.revision().0);
            let released = Some(ReleasedBase { snapshot: snapshot.id, created: snapshot.created, next_set });
            put_target(tx, id, Target { base_snapshot: None, released, ..target })?;
            count += 1;
        }
    }
    Ok(count)
}

/// Returns the policies that use a site.
pub fn at_site(rows: &impl Read, site: SiteId) -> Result<Vec<PolicyTarget>> {
    rows.all::<Policies>().filter_map(|row| row.map(|(_, policy)| policy.at(site)).transpose()).collect()
}

/// Gives a recovered policy the set and base of `recovered`, unless it has a base at that site.
pub fn set_base(tx: &mut Transaction<'_>, id: PolicyId, recovered: &Target, taken: Timestamp) -> Result<(), Failure> {
    let policy = existing(&*tx, id)?;
    let is_new = policy.target(recovered.site).is_some_and(|target| target.base.is_none() && target.open_job.is_none());
    let Some(snapshot) = recovered.base_snapshot.filter(|_| is_new) else {
        if let Some(target) = policy.target(recovered.site).filter(|_| is_new && recovered.needs_full) {
            put_target(tx, id, Target { needs_full: true, ..target.clone() })?;
        }
        return Ok(());
    };
    snapshot::pin(tx, snapshot)?;
    put_target(tx, id, Target { open_job: None, released: None, ..recovered.clone() })?;
    schedule::modify(tx, id.into(), |state, _| state.last_success = Some(taken))
}

fn check(tx: &Transaction<'_>, spec: &PolicySpec) -> Result<(), Failure> {
    check_name_prefix(&spec.name)?;
    // The API rejects empty and longer lists, and duplicates.
    let sites = &spec.sites;
    if sites.is_empty() {
        return Err(no_record(RecordKind::Site, format!("of policy {}", spec.name)).into());
    }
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
    let policy = existing(&*tx, id)?;
    policy.targets.iter().try_for_each(|target| delete_target(tx, &policy, target))?;
    minimum_retention::lower(tx, &policy.spec)?;
    tx.delete::<Policies>(&id);
    tx.delete::<ScheduleStates>(&id.into());
    tx.delete::<Names>(&Named::Policy.key(&policy.spec.name));
    Ok(Outcome::Done)
}

/// Releases the base of a target and deletes its job records. Fails if it has an open job.
fn delete_target(tx: &mut Transaction<'_>, policy: &Policy, target: &Target) -> Result<(), Failure> {
    if let Some(job) = target.open_job {
        return Err(in_use(policy, job).into());
    }
    release_base(tx, target)?;
    prune_jobs(tx, TargetId { policy: policy.id, site: target.site }, 0)
}

fn release_base(tx: &mut Transaction<'_>, target: &Target) -> Result<(), Failure> {
    target.base_snapshot.map_or(Ok(()), |base| snapshot::release(tx, base))
}

/// Deletes a target's jobs but the newest `kept`. Unless that is 0, those whose objects later jobs may reuse stay too.
pub fn prune_jobs(tx: &mut Transaction<'_>, target: TargetId, kept: usize) -> Result<(), Failure> {
    let jobs = tx.rows_of::<PolicyJobs>(target).collect::<Result<Vec<_>>>()?;
    let surplus = jobs.len().saturating_sub(kept);
    for (key, _) in jobs.iter().take(surplus) {
        if kept > 0 && tx.rows_of::<JobObjects>(key.job).next().transpose()?.is_some() {
            continue;
        }
        tx.delete::<Jobs>(&key.job);
        tx.delete::<PolicyJobs>(key);
    }
    Ok(())
}

/// Returns the error for a policy with an open job.
pub fn in_use(policy: &Policy, job: JobId) -> OperationError {
    let name = policy.spec.name.clone();
    OperationError::InUse { what: RecordKind::Policy, name, by: UseKind::RunningJob, user: format!("backup-{job}") }
}

/// Loads a policy, or fails if it does not exist.
pub fn existing(rows: &impl Read, id: PolicyId) -> Result<Policy, Failure> {
    Ok(rows.row::<Policies>(&id)?.ok_or_else(|| no_record(RecordKind::Policy, id))?)
}

/// Loads a policy at one site, or fails if it does not exist or no longer uses the site.
pub fn existing_target(rows: &impl Read, id: TargetId) -> Result<PolicyTarget, Failure> {
    Ok(existing(rows, id.policy)?.at(id.site).ok_or_else(|| no_record(RecordKind::Site, id.site))?)
}
