//! The cluster's records. The store that is broken has no site, policy or job: the tests put one of each first.

use types::{
    Account, Act, Action, AuditRecord, Epoch, Fence, Generation, Job, JobId, JobPhase, JobTotals, Limits, NodeId, PgId,
    Policy, PolicyId, PolicySpec, PoolId, ReplicaState, RepositoryId, Revision, SetDefinition, SetId, Shrinkage, Site,
    SiteId, SnapshotState, Timestamp, VolumeId,
};
use uuid::Uuid;

use super::world::{Rows, World};
use crate::audit::length;
use crate::check::check;
use crate::comparison::LastComparison;
use crate::family::Family;
use crate::keys::{KeyRange, NameKey, Named, PolicyJobKey};
use crate::known::KnownRows;
use crate::meta;
use crate::overlay::Overlay;
use crate::read::Read as _;
use crate::rows::{JoiningRow, Noted, PolicyRow, Present, QuotaRow, encode};
use crate::tables::{AuditLog, Jobs, Joinings, Names, Nodes, Pgs, Policies, PolicyJobs, Quotas, Sites, Snapshots};

const SITE: SiteId = SiteId(900);
const POLICY: PolicyId = PolicyId(901);
const JOB: JobId = JobId(902);

fn name(named: Named, name: &str) -> NameKey {
    NameKey { named, name: name.to_owned() }
}

/// What an operation that made something leaves in the audit log.
fn put_record(rows: &mut Rows<'_>, made: u64, action: Action) {
    let (revision, act) = (Revision(made), Act { action, object: String::new() });
    let record = AuditRecord { at: Timestamp::default(), author: None, act, refused: None };
    rows.put::<AuditLog>(&revision, &record);
    rows.edit_progress(|progress| {
        progress.revision = revision;
        progress.audit.records += 1;
        progress.audit.bytes += length(revision, &record);
    });
}

/// A policy whose base is the first snapshot, and its open job, which has the second one.
fn put_backup(rows: &mut Rows<'_>, world: &World) {
    for (made, action) in [(SITE.0, Action::AddSite), (POLICY.0, Action::CreatePolicy), (JOB.0, Action::StartBackup)] {
        put_record(rows, made, action);
    }
    let proposed = Site::proposed("site".into(), "file:///s".into(), RepositoryId(Uuid::nil()), Generation(1));
    rows.put::<Sites>(&SITE, &Site { id: SITE, ..proposed });
    rows.put::<Names>(&name(Named::Site, "site"), &SITE.0);
    let (base, base_snapshot) = (Some(Epoch(1)), Some(world.first));
    let set = SetId(POLICY.0);
    let policy = Policy { base, base_snapshot, ..Policy::new(POLICY, set, PolicySpec::new("policy", SITE, &["/"])) };
    rows.put::<Policies>(&POLICY, &PolicyRow { policy, open_job: Some(JOB) });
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
        snapshot: world.second,
        base,
        base_snapshot,
        shrinkage: Shrinkage::Refuse,
        phase: JobPhase::Packing,
        totals: JobTotals::default(),
        started: Timestamp::default(),
        finished: None,
    };
    rows.put::<Jobs>(&JOB, &job);
    rows.put::<PolicyJobs>(&PolicyJobKey { policy: POLICY, job: JOB }, &Present);
    for (id, pins) in [(world.first, 2), (world.second, 1)] {
        let mut row = world.database.row::<Snapshots>(&id).unwrap().unwrap();
        row.snapshot.pins = pins;
        rows.put::<Snapshots>(&id, &row);
    }
}

/// Breaks something of a store that has a backup under way.
fn break_backup(world: &World, what: impl FnOnce(&mut Rows<'_>), family: Family, reason: &str) {
    let broken = |rows: &mut Rows<'_>| {
        put_backup(rows, world);
        what(rows);
    };
    world.break_rows(broken, family, reason);
}

#[test]
fn a_backup_under_way_is_no_fault() {
    let world = World::new();
    let mut rows = Rows(Overlay::new(&world.database, KnownRows::default()));
    put_backup(&mut rows, &world);
    assert_eq!(check(&rows.0).unwrap(), []);
}

#[test]
fn a_name_leads_to_the_record_that_has_it() {
    let world = World::new();
    let node = world.database.row::<Nodes>(&NodeId(1)).unwrap().unwrap();
    let names = [
        (name(Named::Snapshot, "first"), Family::Snapshot),
        (name(Named::Site, "site"), Family::Site),
        (name(Named::Policy, "policy"), Family::Policy),
        (name(Named::Fingerprint, &node.key_fingerprint), Family::Node),
    ];
    for (key, family) in names {
        break_backup(&world, |rows| rows.delete::<Names>(&key), family, "its name does not lead to it");
        let other = NameKey { name: "another".into(), ..key };
        let more = |rows: &mut Rows<'_>| rows.put::<Names>(&other, &1);
        break_backup(&world, more, Family::Name, "it leads to no record of that name");
    }
}

fn edit_policy(rows: &mut Rows<'_>, what: impl FnOnce(&mut PolicyRow)) {
    let mut row = rows.0.row::<Policies>(&POLICY).unwrap().unwrap();
    what(&mut row);
    rows.put::<Policies>(&POLICY, &row);
}

#[test]
fn a_policy_and_its_jobs_know_of_each_other() {
    let world = World::new();
    let idle = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.open_job = None);
    break_backup(&world, idle, Family::Job, "its policy does not know whether it is open");
    let busy = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.open_job = Some(JobId(999)));
    break_backup(&world, busy, Family::Policy, "its open job is not there");
    let homeless = |rows: &mut Rows<'_>| edit_policy(rows, |row| row.policy.spec.site = SiteId(999));
    break_backup(&world, homeless, Family::Policy, "its site is not there");
    let listed = PolicyJobKey { policy: POLICY, job: JOB };
    let unlisted = |rows: &mut Rows<'_>| rows.delete::<PolicyJobs>(&listed);
    break_backup(&world, unlisted, Family::Job, "it is not on the list of its policy");
    let unknown = |rows: &mut Rows<'_>| rows.put::<PolicyJobs>(&PolicyJobKey { job: JobId(999), ..listed }, &Present);
    break_backup(&world, unknown, Family::PolicyJob, "the policy has no such job");
}

#[test]
fn what_administers_has_a_record_under_the_number_of_what_it_made() {
    let world = World::new();
    let reason = "the audit log does not have who made it";
    for (made, family) in [(SITE.0, Family::Site), (POLICY.0, Family::Policy)] {
        break_backup(&world, |rows| rows.delete::<AuditLog>(&Revision(made)), family, reason);
    }
    let (node, _) = world.database.rows::<Nodes>(KeyRange::all()).nth(1).unwrap().unwrap();
    let (made, family) = (node.0, Family::Node);
    world.break_rows(|rows| rows.delete::<AuditLog>(&Revision(made)), family, reason);
    world.break_rows(|rows| put_record(rows, made, Action::MakeTokens), family, reason);
    // An operation that administers nothing.
    let other = Revision(world.session.0);
    let quota = QuotaRow { limits: Limits::default(), since: other };
    world.break_rows(|rows| rows.put::<Quotas>(&Account::User(1), &quota), Family::Quota, reason);
    let joining = JoiningRow { replicas: [(PgId(1), NodeId(1))].into(), noted: Noted::All };
    world.break_rows(|rows| rows.put::<Joinings>(&other, &joining), Family::Joining, reason);
}

#[test]
fn a_snapshot_is_held_as_often_as_policies_and_jobs_need_it() {
    let world = World::new();
    let forgotten = |rows: &mut Rows<'_>| {
        let mut row = rows.0.row::<Snapshots>(&world.first).unwrap().unwrap();
        row.snapshot.pins = 1;
        rows.put::<Snapshots>(&world.first, &row);
    };
    break_backup(&world, forgotten, Family::Snapshot, "policies and jobs hold it 2 times");
    let gone = |rows: &mut Rows<'_>| rows.delete::<Snapshots>(&world.second);
    break_backup(&world, gone, Family::Snapshot, "a policy or a job holds it, and it is not there");
}

#[test]
fn a_snapshot_that_is_being_dropped_is_needed_by_nobody() {
    let world = World::new();
    let dying = |rows: &mut Rows<'_>| {
        let mut row = rows.0.row::<Snapshots>(&world.second).unwrap().unwrap();
        row.snapshot.state = SnapshotState::Dying;
        rows.put::<Snapshots>(&world.second, &row);
    };
    break_backup(&world, dying, Family::Snapshot, "it is being dropped, and somebody needs it");
}

#[test]
fn a_placement_group_has_its_replicas_on_volumes_of_different_nodes() {
    let world = World::new();
    let group = world.database.row::<Pgs>(&PgId(1)).unwrap().unwrap();
    let break_group = |broken, reason| {
        world.break_rows(|rows| rows.put::<Pgs>(&PgId(1), &broken), Family::Pg, reason);
    };
    let mut twice = group.clone();
    twice.replicas[1] = twice.replicas[0].clone();
    break_group(twice, "a node has two of its replicas");
    let mut nowhere = group.clone();
    nowhere.replicas[0].volume = VolumeId(Uuid::nil());
    break_group(nowhere, "the volume of a replica is not there");
    let copies = "it has not as many replicas as its pool has copies";
    let mut short = group.clone();
    short.replicas.truncate(2);
    break_group(short, copies);
    let mut empty = group.clone();
    empty.replicas.iter_mut().for_each(|replica| replica.state = ReplicaState::Joining);
    break_group(empty, "none of its replicas is full");
    let mut alone = group;
    alone.pool = PoolId(9);
    break_group(alone, copies);
}

#[test]
fn the_last_comparison_was_asked_for_by_an_entry_that_is_applied() {
    let world = World::new();
    let to_come = |rows: &mut Rows<'_>| {
        let last = LastComparison { index: u64::MAX, ..LastComparison::default() };
        rows.0.write(Family::Meta, meta::COMPARISON_KEY.to_vec(), Some(encode(&last)));
    };
    world.break_rows(to_come, Family::Meta, "no entry that is applied asked for it");
}
