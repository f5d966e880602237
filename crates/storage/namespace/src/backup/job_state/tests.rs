use std::sync::LazyLock;

use bytes::Bytes;
use types::{
    CommitReference, ErrorKind, Generation, PolicyId, PolicySpec, RepositoryId, Revision, SetId, SiteId, SnapshotState,
};
use uuid::Uuid;

use super::*;

static FULL: LazyLock<Problem> = LazyLock::new(|| "disk full".into());

const NOW: Timestamp = Timestamp { seconds: 100, nanoseconds: 0 };
const LATER: Timestamp = Timestamp { seconds: 200, nanoseconds: 0 };
const FIRST_BASE: SnapshotId = SnapshotId(11);

fn site() -> Site {
    let mut site = Site::proposed("s".into(), "file:///s".into(), RepositoryId(Uuid::nil()), Generation(1));
    site.id = SiteId(4);
    site.state.epoch = Epoch(6);
    site.state.fence = Fence(9);
    site.state.head = Some(reference(3));
    site
}

fn policy() -> PolicyTarget {
    PolicyTarget {
        minimum: None,
        protected_after: None,
        id: PolicyId(5),
        spec: PolicySpec::new("daily", SiteId(4), &["/"]),
        target: types::Target {
            site: SiteId(4),
            open_job: None,
            set: SetId(5),
            base_definition: None,
            base: Some(Epoch(6)),
            base_snapshot: Some(FIRST_BASE),
            base_lins: 70,
            base_unreadable: Vec::new(),
            needs_full: false,
            released: None,
        },
    }
}

fn reference(number: u64) -> CommitReference {
    CommitReference { number, name: format!("commits/{number}") }
}

fn ticket(number: u64) -> CommitTicket {
    CommitTicket { commit: reference(number), bytes: Bytes::from_static(b"sealed"), expired: Vec::new() }
}

fn started() -> Records {
    let snapshot = Snapshot {
        id: SnapshotId(20),
        name: snapshot_name(JobId(20), "daily", &site()),
        revision: Revision(20),
        created: NOW,
        state: SnapshotState::Live,
        pins: 0,
        locked_until: None,
        root: None,
    };
    start(JobId(20), NodeId(1), Shrinkage::Reject, false, &snapshot, site(), policy()).records
}

fn after(steps: &[Step<'_>]) -> Records {
    let taken = |records, taken: &Step<'_>| step(records, taken, LATER).expect("the steps are in order").records;
    steps.iter().fold(started(), taken)
}

fn committing() -> Records {
    after(&[Step::Seal, Step::PrepareCommit(Some(3), &ticket(4))])
}

#[test]
fn start_assigns_next_epoch_and_fence() {
    let records = started();
    assert_eq!((records.job.epoch, records.job.fence), (Epoch(7), Fence(10)));
    assert_eq!((records.site.state.epoch, records.site.state.fence), (Epoch(7), Fence(10)));
    assert_eq!((records.job.base, records.job.base_snapshot), (Some(Epoch(6)), Some(FIRST_BASE)));
    assert_eq!(snapshot_name(JobId(20), "daily", &site()), "backup-daily-7-job-20");
}

#[test]
fn takeover_advances_fence_and_keeps_phase() {
    for records in [after(&[]), after(&[Step::Seal]), committing()] {
        let taken = step(records.clone(), &Step::TakeOver(NodeId(3)), LATER).unwrap().records;
        assert_eq!((taken.job.fence, taken.job.coordinator), (Fence(11), NodeId(3)));
        assert_eq!(taken.job.phase, records.job.phase);
        assert_eq!(check_fence(&taken.job, Fence(11)), Ok(()));
        let old = OperationError::Fenced { job: JobId(20), given: Fence(10), current: Fence(11) };
        assert_eq!(check_fence(&taken.job, Fence(10)), Err(old));
    }
}

#[test]
fn each_phase_allows_only_its_steps() {
    let totals = JobTotals::default();
    let ticket = ticket(4);
    let steps = [
        Step::TakeOver(NodeId(2)),
        Step::Progress(&totals),
        Step::Seal,
        Step::PrepareCommit(Some(3), &ticket),
        Step::Confirm,
        Step::Fail(&FULL),
        Step::Cancel,
    ];
    let succeeded = step(committing(), &Step::Confirm, LATER).unwrap().records;
    let table = [
        ("packing", after(&[]), [true, true, true, false, false, true, true]),
        ("coalescing", after(&[Step::Seal]), [true, false, true, true, false, true, true]),
        ("committing", committing(), [true, false, false, true, true, false, false]),
        ("succeeded", succeeded, [false, false, false, false, true, false, false]),
        ("failed", after(&[Step::Fail(&FULL)]), [false, false, false, false, false, true, false]),
        ("cancelled", after(&[Step::Cancel]), [false, false, false, false, false, false, true]),
    ];
    for (phase, records, allowed) in table {
        for (taken, allowed) in steps.iter().zip(allowed) {
            let outcome = step(records.clone(), taken, LATER);
            assert_eq!(outcome.is_ok(), allowed, "{phase}: {taken:?} returned {outcome:?}");
        }
    }
}

#[test]
fn confirm_updates_site_head_and_policy_base() {
    let totals = JobTotals { lins_in_set: 80, ..JobTotals::default() };
    let counted = after(&[Step::Progress(&totals), Step::Seal, Step::PrepareCommit(Some(3), &ticket(4))]);
    let Transition { records, snapshots } = step(counted, &Step::Confirm, LATER).unwrap();
    assert_eq!(records.policy.target.base_lins, 80);
    assert_eq!(records.site.state.head, Some(reference(4)));
    assert_eq!(records.site.state.pending, None);
    assert_eq!(
        (records.policy.target.base, records.policy.target.base_snapshot),
        (Some(Epoch(7)), Some(SnapshotId(20)))
    );
    assert_eq!(records.job.phase, JobPhase::Succeeded(reference(4)));
    assert_eq!(records.job.finished, Some(LATER));
    assert_eq!(snapshots, [SnapshotStep::Unpin(FIRST_BASE), SnapshotStep::Release(FIRST_BASE)]);
}

#[test]
fn failure_releases_snapshot_and_keeps_base() {
    for ending in [Step::Fail(&FULL), Step::Cancel] {
        let Transition { records, snapshots } = step(after(&[Step::Seal]), &ending, LATER).unwrap();
        assert_eq!(
            (records.policy.target.base, records.policy.target.base_snapshot),
            (Some(Epoch(6)), Some(FIRST_BASE))
        );
        assert_eq!(snapshots, [SnapshotStep::Release(SnapshotId(20)), SnapshotStep::Unpin(FIRST_BASE)]);
        assert_eq!(records.site.state.epoch, Epoch(7), "epochs are never reused");
    }
}

#[test]
fn repeated_step_is_noop() {
    let fix = ticket(4);
    let confirmed = step(committing(), &Step::Confirm, LATER).unwrap().records;
    for (records, again) in [
        (after(&[Step::Seal]), Step::Seal),
        (committing(), Step::PrepareCommit(Some(3), &fix)),
        (confirmed, Step::Confirm),
        (after(&[Step::Cancel]), Step::Cancel),
    ] {
        let transition = step(records.clone(), &again, NOW).unwrap();
        assert_eq!(transition, Transition { records, snapshots: Vec::new() });
    }
}

#[test]
fn commit_must_follow_base_and_head() {
    let sealed = after(&[Step::Seal]);
    let rejection = |records: Records, parent, number| {
        let error = step(records, &Step::PrepareCommit(parent, &ticket(number)), LATER).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
        error.to_string()
    };
    let mut pending = sealed.clone();
    pending.site.state.pending = Some(JobId(19));
    assert!(rejection(pending, Some(3), 4).contains("the commit of job 19 is pending"));
    let mut moved = sealed.clone();
    moved.policy.target.base = Some(Epoch(8));
    assert!(rejection(moved, Some(3), 4).contains("its base backup is 6, expected 8"));
    assert!(rejection(sealed.clone(), Some(2), 3).contains("its parent commit is 2, expected 3"));
    assert!(rejection(sealed.clone(), None, 1).contains("its parent commit is none, expected 3"));
    assert!(rejection(sealed, Some(3), 5).contains("its number is 5, expected 4"));
    assert!(rejection(after(&[]), Some(3), 4).contains("still packing"));
    let error = step(committing(), &Step::PrepareCommit(Some(3), &ticket(5)), LATER).unwrap_err();
    assert!(error.to_string().contains("already committing"), "{error}");
}
