//! Cluster records and backup jobs.

use bytes::Bytes;
use types::{
    CommitReference, CommitTicket, Epoch, Fence, Generation, Incarnation, Job, JobId, JobOperation, JobPhase, Lin,
    NewNode, NodeId, ObjectReport, Operation, OperationError, Outcome, Policy, PolicyId, PolicySpec, Registration,
    RepositoryId, Request, RequestKey, Schedule, ScheduleOperation, ScheduledRun, Shrinkage, Site, SiteId, SnapshotId,
    SnapshotSchedule, SnapshotState,
};
use uuid::Uuid;

use crate::fixture::Fixture;

fn register(fixture: &mut Fixture, registration: Registration) -> Result<Outcome, OperationError> {
    fixture.run(Operation::Register(registration))
}

fn step(fixture: &mut Fixture, operation: JobOperation) -> Result<Job, OperationError> {
    match fixture.run(Operation::Job(operation))? {
        Outcome::Job(job) => Ok(job),
        other => panic!("{other:?}"),
    }
}

fn add_site(fixture: &mut Fixture) -> Site {
    let site = Site::proposed("cloud".into(), "file:///cloud".into(), RepositoryId(Uuid::nil()), Generation(1));
    match register(fixture, Registration::AddSite(site.into())) {
        Ok(Outcome::Site(site)) => site,
        other => panic!("{other:?}"),
    }
}

fn add_policy(fixture: &mut Fixture, site: SiteId) -> Policy {
    match register(fixture, Registration::CreatePolicy(PolicySpec::new("daily", site, &["/"]))) {
        Ok(Outcome::Policy(policy)) => policy,
        other => panic!("{other:?}"),
    }
}

/// Creates a store with two nodes, a site and a policy.
fn prepared() -> (Fixture, SiteId, PolicyId) {
    let mut fixture = Fixture::new();
    fixture.add_node(1);
    fixture.add_node(2);
    let site = add_site(&mut fixture).id;
    let policy = add_policy(&mut fixture, site).id;
    register(&mut fixture, Registration::KitExported { site }).unwrap();
    (fixture, site, policy)
}

fn start(fixture: &mut Fixture, policy: PolicyId) -> Result<Job, OperationError> {
    step(fixture, JobOperation::Start { policy, coordinator: NodeId(1), shrinkage: Shrinkage::Reject, full: false })
}

fn ticket(number: u64) -> CommitTicket {
    CommitTicket {
        commit: CommitReference { number, name: format!("commits/{number}") },
        bytes: Bytes::from_static(b"sealed"),
        expired: Vec::new(),
    }
}

fn object(name: &str) -> ObjectReport {
    let units = vec!["unit".into()];
    ObjectReport {
        name: name.into(),
        size: 1,
        hash: [1; 32],
        node: NodeId(1),
        bytes_plain: 1,
        unreadable: Vec::new(),
        units,
    }
}

/// Runs a job to completion, committing on top of `parent`.
fn back_up(fixture: &mut Fixture, policy: PolicyId, parent: Option<u64>) -> Job {
    let Job { id: job, fence, .. } = start(fixture, policy).unwrap();
    step(fixture, JobOperation::Seal { job, fence }).unwrap();
    let ticket = ticket(parent.map_or(1, |parent| parent + 1));
    step(fixture, JobOperation::PrepareCommit { job, fence, parent, ticket }).unwrap();
    step(fixture, JobOperation::Confirm { job, fence }).unwrap()
}

#[test]
fn node_id_is_stable_and_incarnation_increases() {
    let mut fixture = Fixture::new();
    let first = fixture.add_node(1);
    let second = fixture.add_node(2);
    assert_eq!(first, NodeId(1), "Raft bootstraps with node 1");
    assert_eq!(fixture.add_node(1), first, "the same key is the same node");
    assert_ne!(first, second);
    let start = |fixture: &mut Fixture, node| match register(
        fixture,
        Registration::StartNode { node, name: "node".to_owned(), address: "n:1".into() },
    ) {
        Ok(Outcome::Incarnation(incarnation)) => incarnation,
        other => panic!("{other:?}"),
    };
    let one = start(&mut fixture, second);
    assert!(one > Incarnation(0) && start(&mut fixture, second) > one);
    assert_eq!(fixture.view().node(second).unwrap().address, "n:1");
    let fingerprint = fixture.view().node(second).unwrap().key_fingerprint;
    assert_eq!(fixture.view().node_by_fingerprint(&fingerprint).unwrap().unwrap().id, second);
    let missing = register(
        &mut fixture,
        Registration::StartNode { node: NodeId(99), name: "node".to_owned(), address: String::new() },
    );
    assert_eq!(missing, Err(OperationError::NoNode { node: NodeId(99) }));
    fixture.check();
}

#[test]
fn node_ids_are_sequential() {
    let mut fixture = Fixture::new();
    for number in 1..=3 {
        fixture.tick(5);
        assert_eq!(fixture.add_node(number.into()), NodeId(number));
        assert_eq!(fixture.add_node(1), NodeId(1), "a retry allocates no id");
    }
    fixture.check();
}

#[test]
fn job_ids_are_sequential_and_never_reused() {
    let (mut fixture, site, policy) = prepared();
    start(&mut fixture, PolicyId(99)).unwrap_err();
    assert_eq!(back_up(&mut fixture, policy, None).id, JobId(1));
    register(&mut fixture, Registration::DeletePolicy { policy }).unwrap();
    let policy = add_policy(&mut fixture, site).id;
    assert_eq!(start(&mut fixture, policy).unwrap().id, JobId(2));
    fixture.check();
}

#[test]
fn pool_is_formed_once() {
    let mut fixture = Fixture::new();
    let nodes: Vec<NodeId> = (1..=3).map(|number| fixture.add_node(number)).collect();
    let form = |replicas, nodes: &[NodeId]| Registration::FormPool { replicas, groups: 6, nodes: nodes.to_vec() };
    assert!(matches!(register(&mut fixture, form(3, &nodes[..2])), Err(OperationError::OutOfRange { .. })));
    register(&mut fixture, form(3, &nodes)).unwrap();
    register(&mut fixture, form(1, &nodes)).unwrap();
    assert_eq!(fixture.view().pools().unwrap().len(), 1);
    assert_eq!(fixture.view().pools().unwrap()[0].replicas, 3);
    assert_eq!(fixture.view().placement_groups().unwrap().len(), 6);
    let empty =
        NewNode { name: "node".to_owned(), address: "n9".into(), volumes: Vec::new(), key_fingerprint: "9".into() };
    register(&mut fixture, Registration::AddNode(empty)).unwrap();
}

#[test]
fn sites_and_policies_are_indexed_and_referenced() {
    let (mut fixture, site, policy) = prepared();
    assert_eq!(fixture.view().site_by_name("cloud").unwrap().id, site);
    assert_eq!(fixture.view().policy_by_name("daily").unwrap().id, policy);
    let again = fixture.view().site(site).unwrap();
    assert!(matches!(
        register(&mut fixture, Registration::AddSite(again.into())),
        Err(OperationError::RecordExists { .. })
    ));
    assert!(matches!(register(&mut fixture, Registration::RemoveSite { site }), Err(OperationError::InUse { .. })));
    register(&mut fixture, Registration::DeletePolicy { policy }).unwrap();
    register(&mut fixture, Registration::RemoveSite { site }).unwrap();
    assert!(fixture.view().sites().unwrap().is_empty() && fixture.view().policies().unwrap().is_empty());
    add_site(&mut fixture);
}

#[test]
fn backup_requires_exported_recovery_kit() {
    let mut fixture = Fixture::new();
    fixture.add_node(1);
    let site = add_site(&mut fixture).id;
    let policy = add_policy(&mut fixture, site).id;
    let rejected = OperationError::NoRecoveryKit { site: "cloud".into() };
    assert_eq!(start(&mut fixture, policy), Err(rejected));
    assert_eq!(fixture.view().site(site).unwrap().state.epoch, Epoch(0));
    register(&mut fixture, Registration::KitExported { site }).unwrap();
    assert!(fixture.view().site(site).unwrap().state.kit_exported);
    start(&mut fixture, policy).unwrap();
}

#[test]
fn backup_advances_head_and_releases_old_base() {
    let (mut fixture, site, policy) = prepared();
    let first = back_up(&mut fixture, policy, None);
    fixture.file(Lin::ROOT, "f");
    let second = back_up(&mut fixture, policy, Some(1));
    assert_eq!((first.epoch, second.epoch), (Epoch(1), Epoch(2)));
    assert_eq!((second.base, second.base_snapshot), (Some(Epoch(1)), Some(first.snapshot)));
    let view = fixture.view();
    assert_eq!(view.site(site).unwrap().state.head.unwrap().number, 2);
    let stored = view.policy(policy).unwrap().targets.remove(0);
    assert_eq!((stored.base, stored.base_snapshot), (Some(Epoch(2)), Some(second.snapshot)));
    assert_eq!(view.snapshot(first.snapshot).unwrap().state, SnapshotState::Deleting);
    let base = view.snapshot(second.snapshot).unwrap();
    let name = format!("backup-daily-2-job-{}", second.id);
    assert_eq!((base.state, base.pins, &base.name[..]), (SnapshotState::Live, 1, &name[..]));
    assert!(fixture.view().open_jobs().unwrap().is_empty());
    fixture.check();
    register(&mut fixture, Registration::DeletePolicy { policy }).unwrap();
    assert_eq!(fixture.view().snapshot(second.snapshot).unwrap().state, SnapshotState::Deleting);
    assert!(fixture.view().jobs().next().is_none());
}

#[test]
fn deleted_base_makes_the_next_backup_start_a_set_but_not_a_full_one() {
    let (mut fixture, _, policy) = prepared();
    let first = back_up(&mut fixture, policy, None);
    let target = |fixture: &Fixture| fixture.view().policy(policy).unwrap().targets.remove(0);
    let running = start(&mut fixture, policy).unwrap();
    for snapshot in [first.snapshot, running.snapshot] {
        let pinned = fixture.change(types::Change::DeleteSnapshot { snapshot });
        assert!(matches!(pinned, Err(OperationError::InUse { .. })));
    }
    step(&mut fixture, JobOperation::Cancel { job: running.id }).unwrap();

    fixture.drop_snapshot(first.snapshot, 100);
    fixture.check();
    assert_eq!(target(&fixture).base, Some(first.epoch));
    assert_eq!(target(&fixture).last_snapshot(), Some(first.snapshot));
    let failed = start(&mut fixture, policy).unwrap();
    step(&mut fixture, JobOperation::Fail { job: failed.id, fence: failed.fence, reason: "test".into() }).unwrap();
    assert!(!target(&fixture).needs_full);

    let next = back_up(&mut fixture, policy, Some(1));
    assert_eq!(next.base, None);
    assert_ne!(next.set, first.set);
    assert_eq!(target(&fixture).set, next.set);
    assert_eq!(target(&fixture).released, None);
    fixture.check();
}

#[test]
fn pinned_old_base_is_deleted_with_last_pin() {
    for reader_ends in [true, false] {
        let (mut fixture, _, policy) = prepared();
        let first = back_up(&mut fixture, policy, None);
        let session = fixture.open_session();
        let key = RequestKey { session, sequence: 1, low_water: 1 };
        let pin = types::Change::PinSnapshot { snapshot: first.snapshot, label: "reader".into() };
        fixture.run_in(key, Operation::Change(pin)).unwrap();
        back_up(&mut fixture, policy, Some(1));
        let state = |fixture: &Fixture| fixture.view().snapshot(first.snapshot).unwrap().state;
        assert_eq!(state(&fixture), SnapshotState::Live);
        fixture.check();
        if reader_ends {
            fixture.run(Operation::CloseSession { session }).unwrap();
        } else {
            let unpin = types::Change::UnpinSnapshot { snapshot: first.snapshot };
            fixture.run_in(RequestKey { sequence: 2, ..key }, Operation::Change(unpin)).unwrap();
        }
        assert_eq!(state(&fixture), SnapshotState::Deleting);
        fixture.check();
    }
}

#[test]
fn user_snapshot_name_does_not_block_backup() {
    let (mut fixture, _, policy) = prepared();
    for name in ["backup-daily-1", "backup-daily-1-job-1"] {
        fixture.change(types::Change::cluster_snapshot(name)).unwrap();
    }
    assert_eq!(start(&mut fixture, policy).unwrap().epoch, Epoch(1));
    fixture.check();
}

#[test]
fn cancel_releases_snapshot_and_policy() {
    let (mut fixture, site, policy) = prepared();
    let base = back_up(&mut fixture, policy, None);
    let job = start(&mut fixture, policy).unwrap();
    assert!(matches!(start(&mut fixture, policy), Err(OperationError::InUse { .. })), "one open job per policy");
    assert_eq!(fixture.view().snapshot(base.snapshot).unwrap().pins, 2);
    let cancelled = step(&mut fixture, JobOperation::Cancel { job: job.id }).unwrap();
    assert_eq!(cancelled.phase, JobPhase::Cancelled);
    assert_eq!(fixture.view().snapshot(job.snapshot).unwrap().state, SnapshotState::Deleting);
    assert_eq!(fixture.view().snapshot(base.snapshot).unwrap().pins, 1);
    let next = start(&mut fixture, policy).unwrap();
    assert_eq!(next.epoch, Epoch(3), "epochs are never reused");
    // A late retry for the old job must not affect the new one.
    step(&mut fixture, JobOperation::Cancel { job: job.id }).unwrap();
    assert_eq!(fixture.view().open_jobs().unwrap()[0].id, next.id);
    assert_eq!(fixture.view().site(site).unwrap().state.fence, Fence(3));
    fixture.check();
}

#[test]
fn stale_coordinator_is_fenced() {
    let (mut fixture, _, policy) = prepared();
    let Job { id: job, fence, .. } = start(&mut fixture, policy).unwrap();
    let nobody = step(&mut fixture, JobOperation::TakeOver { job, fence, coordinator: NodeId(99) });
    assert_eq!(nobody, Err(OperationError::NoNode { node: NodeId(99) }));
    let second = fixture.view().nodes().unwrap()[1].id;
    let taken = step(&mut fixture, JobOperation::TakeOver { job, fence, coordinator: second }).unwrap();
    assert_eq!((taken.fence, taken.coordinator), (Fence(2), second));
    let fenced = OperationError::Fenced { job, given: fence, current: Fence(2) };
    let report = JobOperation::Report { job, fence, object: object("objects/1") };
    assert_eq!(fixture.run(Operation::Job(report)), Err(fenced.clone()));
    assert_eq!(step(&mut fixture, JobOperation::Seal { job, fence }), Err(fenced.clone()));
    let failed = JobOperation::Fail { job, fence, reason: "late".into() };
    assert_eq!(step(&mut fixture, failed), Err(fenced));
    let missing = step(&mut fixture, JobOperation::Seal { job: JobId(99), fence });
    assert!(matches!(missing, Err(OperationError::NoRecord { .. })));
}

#[test]
fn object_reports_are_idempotent_until_sealed() {
    let (mut fixture, _, policy) = prepared();
    let Job { id: job, fence, .. } = start(&mut fixture, policy).unwrap();
    let mut report = |object: ObjectReport| fixture.run(Operation::Job(JobOperation::Report { job, fence, object }));
    report(object("objects/1")).unwrap();
    report(object("objects/1")).unwrap();
    report(object("objects/2")).unwrap();
    let other = ObjectReport { hash: [2; 32], ..object("objects/1") };
    assert!(matches!(report(other), Err(OperationError::WrongPhase { .. })));
    let names = |fixture: &Fixture, after: Option<&str>| {
        let objects = fixture.view().job_objects(job, after, 10).unwrap();
        objects.into_iter().map(|object| object.name).collect::<Vec<_>>()
    };
    assert_eq!(names(&fixture, None), ["objects/1", "objects/2"]);
    assert_eq!(names(&fixture, Some("objects/1")), ["objects/2"]);
    step(&mut fixture, JobOperation::Seal { job, fence }).unwrap();
    let mut report = |object: ObjectReport| fixture.run(Operation::Job(JobOperation::Report { job, fence, object }));
    report(object("objects/2")).unwrap();
    assert!(matches!(report(object("objects/3")), Err(OperationError::WrongPhase { .. })));
    step(&mut fixture, JobOperation::PrepareCommit { job, fence, parent: None, ticket: ticket(1) }).unwrap();
    step(&mut fixture, JobOperation::Confirm { job, fence }).unwrap();
    assert!(names(&fixture, None).is_empty(), "object rows are deleted on commit");
}

#[test]
fn object_rows_of_a_cancelled_job_last_until_a_success_and_are_deleted_in_steps() {
    let (mut fixture, _, policy) = prepared();
    let Job { id: job, fence, .. } = start(&mut fixture, policy).unwrap();
    let report = |number: u32| {
        let object = object(&format!("objects/{number:05}"));
        Request { key: None, author: None, operation: Operation::Job(JobOperation::Report { job, fence, object }) }
    };
    fixture.apply((0..2500).map(report).collect());
    let left = |fixture: &Fixture| fixture.view().job_objects(job, None, 10_000).unwrap().len();
    let forget =
        |fixture: &mut Fixture| fixture.run(Operation::Job(JobOperation::ForgetObjects { job, rows_max: 1000 }));
    assert!(matches!(forget(&mut fixture), Err(OperationError::WrongPhase { .. })), "the job is open");
    assert_eq!((left(&fixture), fixture.view().job_pending_cleanup().unwrap()), (2500, None));

    step(&mut fixture, JobOperation::Cancel { job }).unwrap();
    for _ in 0..101 {
        let later = start(&mut fixture, policy).unwrap();
        step(&mut fixture, JobOperation::Cancel { job: later.id }).unwrap();
        while fixture.change(types::Change::DropStep { snapshot: later.snapshot, rows_max: 100 })
            != Ok(Outcome::Remaining(0))
        {}
    }
    let cancelled = fixture.view().job(job).expect("the job outlasts the limit of the history");
    assert_eq!(fixture.view().resumable_jobs(cancelled.site).unwrap(), std::slice::from_ref(&cancelled));
    assert_eq!((left(&fixture), fixture.view().job_pending_cleanup().unwrap()), (2500, None));

    let Job { id: next, fence, .. } = start(&mut fixture, policy).unwrap();
    step(&mut fixture, JobOperation::Seal { job: next, fence }).unwrap();
    step(&mut fixture, JobOperation::PrepareCommit { job: next, fence, parent: None, ticket: ticket(1) }).unwrap();
    step(&mut fixture, JobOperation::Confirm { job: next, fence }).unwrap();
    assert_eq!(fixture.view().resumable_jobs(cancelled.site).unwrap(), []);
    let other = start(&mut fixture, policy).unwrap();
    let open = JobOperation::Report { job: other.id, fence: other.fence, object: object("objects/1") };
    fixture.run(Operation::Job(open)).unwrap();
    assert_eq!(fixture.view().job_pending_cleanup().unwrap(), Some(job));
    assert_eq!((forget(&mut fixture), left(&fixture)), (Ok(Outcome::Remaining(1)), 1500));
    assert_eq!((forget(&mut fixture), left(&fixture)), (Ok(Outcome::Remaining(1)), 500));
    assert_eq!((forget(&mut fixture), left(&fixture)), (Ok(Outcome::Remaining(0)), 0));
    assert_eq!(fixture.view().job_pending_cleanup().unwrap(), None, "only an open job has objects");
    assert_eq!(forget(&mut fixture), Ok(Outcome::Remaining(0)));
    fixture.check();
}

#[test]
fn policy_retains_newest_100_jobs() {
    let (mut fixture, _, policy) = prepared();
    for _ in 0..103 {
        let job = start(&mut fixture, policy).unwrap();
        step(&mut fixture, JobOperation::Cancel { job: job.id }).unwrap();
        while fixture.change(types::Change::DropStep { snapshot: job.snapshot, rows_max: 100 })
            != Ok(Outcome::Remaining(0))
        {}
    }
    let jobs: Vec<_> = fixture.view().jobs().map(Result::unwrap).collect();
    assert_eq!((jobs.len(), jobs[0].epoch, jobs[99].epoch), (100, Epoch(4), Epoch(103)));
    assert_eq!(
        fixture.view().snapshot(SnapshotId(jobs[0].snapshot.0)).map_err(|error| error.kind()),
        Err(types::ErrorKind::NotFound)
    );
    fixture.check();
}

#[test]
fn slot_proposed_twice_runs_once() {
    let mut fixture = Fixture::new();
    let hourly = SnapshotSchedule { name: "hourly".into(), ..SnapshotSchedule::default() };
    fixture.run(Operation::Schedule(ScheduleOperation::Create(hourly))).unwrap();
    let Schedule { id: schedule, state, .. } = fixture.view().schedules().unwrap().remove(0);
    for name in ["new leader", "old leader"] {
        let run = ScheduledRun::Snapshot { name: name.into(), expired: Vec::new() };
        let run = ScheduleOperation::Run { schedule, version: state.version, at: state.cursor, run };
        fixture.run(Operation::Schedule(run)).unwrap();
    }
    let taken = fixture.view().scheduled_snapshots(schedule).unwrap();
    assert_eq!(taken.iter().map(|snapshot| &snapshot.name).collect::<Vec<_>>(), ["new leader"]);
    assert_eq!(fixture.view().check().unwrap(), []);
}

#[test]
fn policies_that_lose_their_bases_get_different_sets() {
    let (mut fixture, site, _) = prepared();
    register(&mut fixture, Registration::CreatePolicy(PolicySpec::new("weekly", site, &["/"]))).unwrap();
    let sets = |fixture: &Fixture| fixture.view().policies_at(site).unwrap().into_iter().map(|at| at.target.set);
    let mut seen: std::collections::BTreeSet<_> = sets(&fixture).collect();
    fixture.run(Operation::Job(JobOperation::Maintain { site, step: types::MaintenanceStep::DropBases })).unwrap();
    seen.extend(sets(&fixture));
    assert_eq!(seen.len(), 4);
    assert_eq!(fixture.view().check().unwrap(), []);
}
