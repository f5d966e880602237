//! Cluster record corruption. The fixture has no site, policy or job, so the tests add them.

use types::{
    Account, Action, AuditEvent, AuditRecord, Epoch, Fence, Generation, Job, JobId, JobPhase, JobTotals, Limits,
    NodeId, PgId, Policy, PolicyId, PolicySpec, PoolId, ReplicaState, RepositoryId, Revision, SetDefinition, SetId,
    Shrinkage, Site, SiteId, SnapshotState, Timestamp,
};
use uuid::Uuid;

use super::fixture::{Fixture, Rows};
use crate::audit::{Class, length};
use crate::check::check;
use crate::schema::family::Family;
use crate::schema::keys::{NameKey, Named, PolicyJobKey};
use crate::schema::rows::AuditCounts;
use crate::schema::rows::{LastConsistencyCheck, Present, QuotaRow, encode};
use crate::schema::tables::{
    AuditClasses, AuditLog, Jobs, Names, Nodes, Pgs, Policies, PolicyJobs, Quotas, Sites, Snapshots,
};
use crate::storage::cache::RowCache;
use crate::storage::meta;
use crate::storage::overlay::Overlay;
use crate::storage::read::Read as _;

const SITE: SiteId = SiteId(900);
const POLICY: PolicyId = PolicyId(901);
const TARGET: types::TargetId = types::TargetId { policy: POLICY, site: SITE };
const JOB: JobId = JobId(902);

fn name(named: Named, name: &str) -> NameKey {
    NameKey { named, name: name.to_owned() }
}

/// Writes the audit records of creations, in a class that the fixture does not use.
fn put_records(rows: &mut Rows<'_>, creations: &[(u64, Action)]) {
    let mut counts = AuditCounts::default();
    for &(created, action) in creations {
        let revision = Revision(created);
        let event = AuditEvent { action, resource: String::new() };
        let principal = types::Principal::Operator(String::new());
        let author = Some(types::Author { principal, node: NodeId(1), request_id: None, origin: None });
        let record = AuditRecord { at: Timestamp::default(), author, event, error: None, observed: None };
        rows.put::<AuditLog>(&revision, &record);
        rows.edit_progress(|progress| progress.revision = revision);
        counts.records += 1;
        counts.bytes += length(revision, &record);
    }
    rows.put::<AuditClasses>(&Class::Operator, &counts);
}

/// Adds a policy based on the first snapshot, with an open job on the second.
fn put_backup(rows: &mut Rows<'_>, fixture: &Fixture) {
    put_records(rows, &[(SITE.0, Action::AddSite), (POLICY.0, Action::CreatePolicy), (JOB.0, Action::StartBackup)]);
    let proposed = Site::proposed("site".into(), "file:///s".into(), RepositoryId(Uuid::nil()), Generation(1));
    rows.put::<Sites>(&SITE, &Site { id: SITE, ..proposed });
    rows.put::<Names>(&name(Named::Site, "site"), &SITE.0);
    let base = Some(Epoch(1));
    let base_snapshot = Some(fixture.first);
    let set = SetId(POLICY.0);
    let target = types::Target { base, base_snapshot, open_job: Some(JOB), ..types::Target::new(SITE, set) };
    let policy = Policy::new(POLICY, PolicySpec::new("policy", SITE, &["/"]));
    rows.put::<Policies>(&POLICY, &Policy { targets: vec![target], ..policy });
    rows.put::<Names>(&name(Named::Policy, "policy"), &POLICY.0);
    let job = Job {
        id: JOB,
        policy: POLICY,
        site: SITE,
        set,
        definition: SetDefinition::default(),
        epoch: Epoch(2),
        fence: Fence(1),
        coordinator: NodeId(1),
        takeovers: 0,
        first_snapshot: None,
        snapshot: fixture.second,
        base,
        base_snapshot,
        shrinkage: Shrinkage::Reject,
        phase: JobPhase::Packing,
        totals: JobTotals::default(),
        started: Timestamp::default(),
        finished: None,
    };
    rows.put::<Jobs>(&JOB, &job);
    rows.edit_progress(|progress| progress.last_ids.job = JOB.0);
    rows.put::<PolicyJobs>(&PolicyJobKey { target: TARGET, job: JOB }, &Present);
    for (id, pins) in [(fixture.first, 2), (fixture.second, 1)] {
        let mut row = fixture.database.row::<Snapshots>(&id).unwrap().unwrap();
        row.snapshot.pins = pins;
        rows.put::<Snapshots>(&id, &row);
    }
}

/// Adds a running backup, then corrupts the store.
fn break_backup(fixture: &Fixture, what: impl FnOnce(&mut Rows<'_>), family: Family, reason: &str) {
    let broken = |rows: &mut Rows<'_>| {
        put_backup(rows, fixture);
        what(rows);
    };
    fixture.assert_detects(broken, family, reason);
}

#[test]
fn running_backup_is_consistent() {
    let fixture = Fixture::new();
    let mut rows = Rows(Overlay::new(&fixture.database, RowCache::default()));
    put_backup(&mut rows, &fixture);
    assert_eq!(check(&rows.0).unwrap(), []);
}

#[test]
fn detects_name_index_mismatch() {
    let fixture = Fixture::new();
    let node = fixture.database.row::<Nodes>(&NodeId(1)).unwrap().unwrap();
    let names = [
        (name(Named::Snapshot, "first"), Family::Snapshot),
        (name(Named::Site, "site"), Family::Site),
        (name(Named::Policy, "policy"), Family::Policy),
        (name(Named::Fingerprint, &node.key_fingerprint), Family::Node),
    ];
    for (key, family) in names {
        break_backup(&fixture, |rows| rows.delete::<Names>(&key), family, "record is missing from the name index");
        let other = NameKey { name: "another".into(), ..key };
        let more = |rows: &mut Rows<'_>| rows.put::<Names>(&other, &1);
        break_backup(&fixture, more, Family::Name, "no record has this name");
    }
}

fn edit_policy(rows: &mut Rows<'_>, what: impl FnOnce(&mut Policy)) {
    let mut row = rows.0.row::<Policies>(&POLICY).unwrap().unwrap();
    what(&mut row);
    rows.put::<Policies>(&POLICY, &row);
}

#[test]
fn detects_policy_job_mismatch() {
    let fixture = Fixture::new();
    let idle = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.targets[0].open_job = None);
    break_backup(&fixture, idle, Family::Job, "policy's open job does not match the job's phase");
    let busy = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.targets[0].open_job = Some(JobId(999)));
    break_backup(&fixture, busy, Family::Policy, "open job does not exist");
    let no_site = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.targets[0].site = SiteId(999));
    break_backup(&fixture, no_site, Family::Policy, "site does not exist");
    let no_target = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.spec.sites.push(SiteId(999)));
    break_backup(&fixture, no_target, Family::Policy, "targets do not match the sites");
    let listed = PolicyJobKey { target: TARGET, job: JOB };
    let unlisted = |rows: &mut Rows<'_>| rows.delete::<PolicyJobs>(&listed);
    break_backup(&fixture, unlisted, Family::Job, "job is missing from its policy's job list");
    let unknown = |rows: &mut Rows<'_>| rows.put::<PolicyJobs>(&PolicyJobKey { job: JobId(999), ..listed }, &Present);
    break_backup(&fixture, unknown, Family::PolicyJob, "policy has no such job");
}

#[test]
fn detects_unallocated_ids() {
    let fixture = Fixture::new();
    let reason = "id was never allocated";
    break_backup(&fixture, |rows| rows.edit_progress(|progress| progress.last_ids.node -= 1), Family::Node, reason);
    break_backup(&fixture, |rows| rows.edit_progress(|progress| progress.last_ids.job -= 1), Family::Job, reason);
}

#[test]
fn detects_missing_creation_record() {
    let fixture = Fixture::new();
    let reason = "no audit record of its creation";
    for (created, family) in [(SITE.0, Family::Site), (POLICY.0, Family::Policy)] {
        break_backup(&fixture, |rows| rows.delete::<AuditLog>(&Revision(created)), family, reason);
    }
    break_backup(&fixture, |rows| put_records(rows, &[(POLICY.0, Action::CreateTokens)]), Family::Policy, reason);
    // A revision without an audit record.
    let other = Revision(fixture.session.0);
    let quota = QuotaRow::new(Limits::default(), other);
    fixture.assert_detects(|rows| rows.put::<Quotas>(&Account::User(1), &quota), Family::Quota, reason);
}

#[test]
fn detects_wrong_snapshot_reference_count() {
    let fixture = Fixture::new();
    let forgotten = |rows: &mut Rows<'_>| {
        let mut row = rows.0.row::<Snapshots>(&fixture.first).unwrap().unwrap();
        row.snapshot.pins = 1;
        rows.put::<Snapshots>(&fixture.first, &row);
    };
    break_backup(&fixture, forgotten, Family::Snapshot, "policies and jobs hold 2");
    let gone = |rows: &mut Rows<'_>| rows.delete::<Snapshots>(&fixture.second);
    break_backup(&fixture, gone, Family::Snapshot, "snapshot is referenced by a policy or job but does not exist");
}

#[test]
fn detects_referenced_dying_snapshot() {
    let fixture = Fixture::new();
    let dying = |rows: &mut Rows<'_>| {
        let mut row = rows.0.row::<Snapshots>(&fixture.second).unwrap().unwrap();
        row.snapshot.state = SnapshotState::Deleting;
        rows.put::<Snapshots>(&fixture.second, &row);
    };
    break_backup(&fixture, dying, Family::Snapshot, "dying snapshot is still referenced");
}

#[test]
fn detects_invalid_placement_group() {
    let fixture = Fixture::new();
    let group = fixture.database.row::<Pgs>(&PgId(1)).unwrap().unwrap();
    let break_group = |broken, reason| {
        fixture.assert_detects(|rows| rows.put::<Pgs>(&PgId(1), &broken), Family::Pg, reason);
    };
    let mut twice = group.clone();
    twice.replicas[1] = twice.replicas[0].clone();
    break_group(twice, "two replicas on one node");
    let mut empty = group.clone();
    empty.replicas.iter_mut().for_each(|replica| replica.state = ReplicaState::Backfilling);
    break_group(empty, "no active replica");
    let mut alone = group;
    alone.pool = PoolId(9);
    break_group(alone, "pool does not exist");
}

#[test]
fn detects_future_consistency_check() {
    let fixture = Fixture::new();
    let future = |rows: &mut Rows<'_>| {
        let last = LastConsistencyCheck { index: u64::MAX, ..LastConsistencyCheck::default() };
        rows.0.write(Family::Meta, meta::CONSISTENCY_CHECK_KEY.to_vec(), Some(encode(&last)));
    };
    fixture.assert_detects(future, Family::Meta, "consistency check index is beyond the applied index");
}
