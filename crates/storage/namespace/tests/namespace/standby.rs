//! The steps of a standby.

use types::{
    Account, Anchor, Change, ClusterRole, Condition, FileKind, Import, ImportLock, ImportStep, Limits, Lin, NewInode,
    Operation, OperationError, Outcome, QuotaOperation, RecordUpdate, SnapshotId, StandbyStep, UseKind,
};

use crate::fixture::{Fixture, create, name};

const LOCK: &str = "standby-1-1";

fn import(fixture: &mut Fixture, step: ImportStep) -> Outcome {
    let import = Import { lock: LOCK.into(), step, tiered: Vec::new(), overwrite: false, coded: Vec::new() };
    fixture.run(Operation::Import(Box::new(import))).unwrap()
}

/// Checks that every diff between two of the snapshots lists `lin` once if they see different versions of it.
fn assert_listed_once(fixture: &Fixture, snapshots: &[SnapshotId], lin: Lin) {
    let view = fixture.view();
    let version = |id| view.at(id).unwrap().attributes(lin).ok().map(|inode| inode.revision);
    for (index, &base) in snapshots.iter().enumerate() {
        for &to in &snapshots[index..] {
            let changes = view.changed_since(Some(base), to, None, 1000).unwrap().changes;
            let listed = changes.iter().filter(|change| change.lin == lin).count();
            assert_eq!(listed, usize::from(version(base) != version(to)), "from {base} to {to}: {changes:?}");
        }
    }
}

#[test]
fn lin_that_is_created_again_is_listed_once_in_every_diff() {
    let seed = testkit::seed();
    let mut fixture = Fixture::new();
    fixture.run(RecordUpdate::default().put(LOCK, &ImportLock, Condition::Absent).into()).unwrap();
    let Outcome::Lin(before) = import(&mut fixture, ImportStep::ReserveLins { count: 1 }) else { panic!("no LIN") };
    let lin = before.next();
    let mut snapshots = Vec::new();
    for round in 0..400 {
        let exists = fixture.view().attributes(lin).is_ok();
        match seed.below(5) {
            0 if snapshots.len() < 5 => snapshots.push(fixture.snapshot(&format!("s{round}")).id),
            0 | 1 if !snapshots.is_empty() => {
                fixture.drop_snapshot(snapshots.remove(seed.below(snapshots.len() as u64) as usize), 100);
            }
            2 if exists => {
                let xattrs = vec![("user.round".into(), Some(round.to_string().into()))];
                import(&mut fixture, ImportStep::Standby(StandbyStep::SetXattrs { lin, xattrs }));
            }
            3 if exists => {
                import(
                    &mut fixture,
                    ImportStep::Standby(StandbyStep::Remove { parent: Lin::ROOT, name: name("file") }),
                );
            }
            _ if exists => snapshots.push(fixture.snapshot(&format!("s{round}")).id),
            _ => {
                let inode = NewInode::new(FileKind::File, 0o644);
                let anchor = Anchor::Entry(Lin::ROOT, name("file"));
                let ctime = fixture.next_time();
                import(&mut fixture, ImportStep::Create { lin, inode, ctime, anchor, shared: Vec::new() });
            }
        }
        if snapshots.len() > 6 {
            fixture.drop_snapshot(snapshots.remove(seed.below(6) as usize), 100);
        }
        fixture.check();
        assert_listed_once(&fixture, &snapshots, lin);
    }
}

#[test]
fn standby_serves_its_snapshot_and_refuses_what_would_disturb_it() {
    let mut fixture = Fixture::new();
    let snapshot = fixture.snapshot("served").id;
    fixture.file(Lin::ROOT, "later");
    let role = ClusterRole::Standby { served: Some(snapshot), is_settled: false };
    fixture.run(role.assume(Condition::Absent, Condition::Absent).into()).unwrap();
    assert!(fixture.names(&fixture.view().served().unwrap(), Lin::ROOT).is_empty());
    let refused = [
        (create(Lin::ROOT, "new", FileKind::File), UseKind::NotPrimary),
        (Change::cluster_snapshot("between"), UseKind::Following),
        (Change::DeleteSnapshot { snapshot }, UseKind::Served),
    ];
    for (change, reason) in refused {
        let result = fixture.change(change);
        assert!(matches!(result, Err(OperationError::InUse { by, .. }) if by == reason), "{result:?}");
    }
}

#[test]
fn directory_that_a_standby_moves_into_a_quota_is_consistent_before_its_recount() {
    let mut fixture = Fixture::new();
    let limited = fixture.directory(Lin::ROOT, "limited");
    let set = QuotaOperation::Set { account: Account::Directory(limited), limits: Limits::default() };
    fixture.run(Operation::Quota(set)).unwrap();
    let moved = fixture.directory(Lin::ROOT, "moved");
    fixture.file(moved, "file");
    fixture.run(RecordUpdate::default().put(LOCK, &ImportLock, Condition::Absent).into()).unwrap();
    let role = ClusterRole::Standby { served: None, is_settled: false };
    fixture.run(role.assume(Condition::Absent, Condition::Absent).into()).unwrap();

    let step = StandbyStep::MoveDirectory { lin: moved, parent: limited, name: name("moved") };
    import(&mut fixture, ImportStep::Standby(step));
    assert!(fixture.view().has_pending_recount());
    fixture.check();
    fixture.run(Operation::Quota(QuotaOperation::Count { entries_max: 10 })).unwrap();
    assert!(!fixture.view().has_pending_recount());
    fixture.check();
}
