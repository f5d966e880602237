//! Planner tests against a real store.

use std::collections::BTreeSet;

use types::{
    Change, Content, Epoch, Fence, FileKind, Job, JobId, JobPhase, JobTotals, Lin, NodeId, Operation, PolicyId,
    PolicySpec, Removal, SetDefinition, SetId, Shrinkage, SiteId, SnapshotId, Timestamp,
};

use super::Planner;
use crate::fixture::Fixture;
use crate::plan::{Item, PlanError, Unit, UnitOptions};

fn job(base: Option<SnapshotId>, snapshot: SnapshotId) -> Job {
    Job {
        id: JobId(1),
        policy: PolicyId(1),
        site: SiteId(1),
        set: SetId(1),
        definition: SetDefinition::default(),
        epoch: Epoch(1),
        fence: Fence(1),
        coordinator: NodeId(1),
        takeovers: 0,
        first_snapshot: None,
        snapshot,
        base: base.map(|_| Epoch(0)),
        base_snapshot: base,
        shrinkage: Shrinkage::Reject,
        phase: JobPhase::Packing,
        totals: JobTotals::default(),
        started: Timestamp::default(),
        finished: None,
    }
}

fn units(fixture: &Fixture, roots: &[&str], job: &Job, options: UnitOptions) -> Result<Vec<Unit>, PlanError> {
    let mut units = Vec::new();
    let mut emit = |unit| {
        units.push(unit);
        Ok(())
    };
    let policy = types::Policy::new(PolicyId(1), PolicySpec::new("nightly", SiteId(1), roots)).at(SiteId(1)).unwrap();
    let job = Job {
        definition: SetDefinition { paths: policy.spec.definition.paths.clone(), ..job.definition.clone() },
        ..job.clone()
    };
    Planner::new(&fixture.view(), &job, &policy, options, &mut emit)?.run()?;
    Ok(units)
}

fn nominated(fixture: &Fixture, roots: &[&str], base: Option<SnapshotId>, snapshot: SnapshotId) -> Vec<Lin> {
    let units = units(fixture, roots, &job(base, snapshot), UnitOptions::default()).unwrap();
    units.into_iter().flat_map(|unit| unit.items).map(|item| item.lin).collect()
}

fn set(lins: &[Lin]) -> BTreeSet<Lin> {
    lins.iter().copied().collect()
}

#[test]
fn file_with_many_names_and_huge_holes_is_one_item() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let moved = fixture.mkdir(Lin::ROOT, "moved");
    let file = fixture.create(moved, "file", FileKind::File, Content::Empty, i64::MAX.cast_unsigned());
    (0..70).for_each(|number| fixture.link(file, moved, &number.to_string()));
    let base = fixture.snapshot("base");
    fixture.rename(Lin::ROOT, "moved", inside, "moved");
    let snapshot = fixture.snapshot("now");
    for base in [None, Some(base)] {
        assert_eq!(nominated(&fixture, &["/in"], base, snapshot).iter().filter(|lin| **lin == file).count(), 1);
    }
}

#[test]
fn full_backup_nominates_set_once_in_directory_order() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let outside = fixture.mkdir(Lin::ROOT, "out");
    let b = fixture.mkdir(inside, "b");
    let below = fixture.file(b, "x", b"1");
    let a = fixture.file(inside, "a", b"2");
    fixture.file(outside, "no", b"3");
    fixture.link(a, b, "also");
    fixture.link(a, outside, "half");
    let snapshot = fixture.snapshot("s");
    assert_eq!(nominated(&fixture, &["/in"], None, snapshot), [Lin::ROOT, inside, a, b, below]);
}

#[test]
fn overlapping_roots_are_nominated_once() {
    let mut fixture = Fixture::new();
    let a = fixture.mkdir(Lin::ROOT, "a");
    let b = fixture.mkdir(a, "b");
    let file = fixture.file(b, "f", b"1");
    let alone = fixture.file(Lin::ROOT, "alone", b"2");
    let snapshot = fixture.snapshot("s");
    let all = nominated(&fixture, &["/a/b", "/a", "/alone"], None, snapshot);
    assert_eq!(set(&all), set(&[Lin::ROOT, a, b, file, alone]));
    assert_eq!(all.len(), 5);
}

#[test]
fn incremental_nominates_only_changes_in_set() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let outside = fixture.mkdir(Lin::ROOT, "out");
    let kept = fixture.file(inside, "kept", b"1");
    let changed = fixture.file(inside, "changed", b"1");
    let gone = fixture.file(inside, "gone", b"1");
    let other = fixture.file(outside, "other", b"1");
    let base = fixture.snapshot("base");
    fixture.chmod(changed, 0o600);
    fixture.chmod(other, 0o600);
    fixture.remove(inside, "gone", Removal::NotDirectory);
    let new = fixture.create(inside, "new", FileKind::Symlink, Content::Empty, 0);
    let temporary = fixture.file(inside, "fleeting", b"1");
    fixture.remove(inside, "fleeting", Removal::NotDirectory);
    let snapshot = fixture.snapshot("s");
    fixture.chmod(kept, 0o600);
    let lins = set(&nominated(&fixture, &["/in"], Some(base), snapshot));
    assert_eq!(lins, set(&[inside, changed, gone, new]));
    assert!(!lins.contains(&temporary));
}

#[test]
fn directory_crossing_set_boundary_nominates_subtree() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let outside = fixture.mkdir(Lin::ROOT, "out");
    let entering = fixture.mkdir(outside, "entering");
    let entering_below = fixture.mkdir(entering, "d");
    let entering_file = fixture.file(entering_below, "f", b"1");
    let leaving = fixture.mkdir(inside, "leaving");
    let leaving_file = fixture.file(leaving, "f", b"1");
    let staying = fixture.mkdir(inside, "staying");
    let staying_file = fixture.file(staying, "f", b"1");
    let base = fixture.snapshot("base");
    fixture.rename(outside, "entering", inside, "entered");
    fixture.rename(inside, "leaving", outside, "left");
    fixture.rename(inside, "staying", inside, "stayed");
    let snapshot = fixture.snapshot("s");
    let lins = set(&nominated(&fixture, &["/in"], Some(base), snapshot));
    assert_eq!(lins, set(&[inside, entering, entering_below, entering_file, leaving, leaving_file, staying]));
    assert!(!lins.contains(&staying_file), "a rename within the set costs one LIN");
}

#[test]
fn combined_moves_nominate_each_inode_once() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let outside = fixture.mkdir(Lin::ROOT, "out");
    let a = fixture.mkdir(outside, "a");
    let b = fixture.mkdir(a, "b");
    let c = fixture.mkdir(b, "c");
    let file = fixture.file(c, "f", b"1");
    fixture.link(file, b, "f2");
    let leaving = fixture.mkdir(inside, "leaving");
    fixture.link(file, leaving, "f3");
    let base = fixture.snapshot("base");
    fixture.rename(outside, "a", inside, "a");
    fixture.rename(inside, "leaving", outside, "left");
    fixture.chmod(b, 0o700);
    let snapshot = fixture.snapshot("s");
    let lins = nominated(&fixture, &["/in"], Some(base), snapshot);
    assert_eq!(set(&lins), set(&[inside, a, b, c, file, leaving]));
    assert_eq!(lins.len(), 6);
}

#[test]
fn unlinking_last_name_in_set_nominates_file() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let outside = fixture.mkdir(Lin::ROOT, "out");
    let half = fixture.file(inside, "half", b"1");
    fixture.link(half, outside, "half");
    let base = fixture.snapshot("base");
    fixture.remove(inside, "half", Removal::NotDirectory);
    let left = fixture.snapshot("left");
    fixture.link(half, inside, "again");
    let back = fixture.snapshot("back");
    assert_eq!(set(&nominated(&fixture, &["/in"], Some(base), left)), set(&[inside, half]));
    assert_eq!(set(&nominated(&fixture, &["/in"], Some(left), back)), set(&[inside, half]));
}

#[test]
fn open_unlinked_file_is_not_in_set() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let held = fixture.file(inside, "held", b"1");
    let root = fixture.file(Lin::ROOT, "root", b"1");
    let base = fixture.snapshot("base");
    let temporary = fixture.file(inside, "fleeting", b"1");
    for (parent, name, lin) in [(inside, "held", held), (inside, "fleeting", temporary), (Lin::ROOT, "root", root)] {
        fixture.open_handle(lin);
        fixture.remove(parent, name, Removal::NotDirectory);
        fixture.chmod(lin, 0o600);
    }
    let snapshot = fixture.snapshot("s");
    assert_eq!(nominated(&fixture, &["/in"], None, snapshot), [Lin::ROOT, inside]);
    let changed = set(&nominated(&fixture, &["/in"], Some(base), snapshot));
    assert_eq!(changed, set(&[Lin::ROOT, inside, held]), "a file in the base is nominated as deleted");
    let result = units(&fixture, &["/in", "/root"], &job(Some(base), snapshot), UnitOptions::default());
    assert!(matches!(result, Err(PlanError::MissingRoot { ref path, .. }) if path == "/root"), "{result:?}");
}

#[test]
fn open_unlinked_directory_is_not_in_set() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let held = fixture.mkdir(inside, "held");
    let file = fixture.file(held, "f", b"1");
    let base = fixture.snapshot("base");
    fixture.open_handle(held);
    fixture.remove(held, "f", Removal::NotDirectory);
    fixture.remove(inside, "held", Removal::Directory);
    let snapshot = fixture.snapshot("s");
    assert_eq!(nominated(&fixture, &["/in"], None, snapshot), [Lin::ROOT, inside]);
    let changed = nominated(&fixture, &["/in"], Some(base), snapshot);
    assert_eq!((set(&changed), changed.len()), (set(&[inside, held, file]), 3));
    let result = units(&fixture, &["/in/held"], &job(Some(base), snapshot), UnitOptions::default());
    assert!(matches!(result, Err(PlanError::MissingRoot { ref path, .. }) if path == "/in/held"), "{result:?}");
}

#[test]
fn missing_root_fails_with_its_path() {
    let mut fixture = Fixture::new();
    fixture.mkdir(Lin::ROOT, "in");
    fixture.remove(Lin::ROOT, "in", Removal::Directory);
    let snapshot = fixture.snapshot("s");
    let result = units(&fixture, &["/in"], &job(None, snapshot), UnitOptions::default());
    assert!(matches!(result, Err(PlanError::MissingRoot { path, .. }) if path == "/in"));
}

#[test]
fn changes_after_snapshot_do_not_affect_plan() {
    let mut fixture = Fixture::new();
    let root = fixture.mkdir(Lin::ROOT, "in");
    let files: Vec<_> = (0..50).map(|number| fixture.file(root, &format!("f{number}"), b"1")).collect();
    let base = fixture.snapshot("base");
    files.iter().step_by(2).for_each(|&lin| fixture.chmod(lin, 0o600));
    let snapshot = fixture.snapshot("s");
    let options = UnitOptions { items_max: 7, ..UnitOptions::default() };
    let first = units(&fixture, &["/in"], &job(Some(base), snapshot), options).unwrap();
    files.iter().for_each(|&lin| fixture.chmod(lin, 0o644));
    let again = units(&fixture, &["/in"], &job(Some(base), snapshot), options).unwrap();
    assert_eq!(first, again);
    assert_eq!(first.iter().map(|unit| unit.items.len()).sum::<usize>(), 25);
}

#[test]
fn large_file_spans_several_units() {
    let mut fixture = Fixture::new();
    let root = fixture.mkdir(Lin::ROOT, "in");
    let large = fixture.file(root, "large", &[1; 600]);
    let snapshot = fixture.snapshot("s");
    let options = UnitOptions { bytes_target: 64, range_length: 256, ..UnitOptions::default() };
    let units = units(&fixture, &["/in"], &job(None, snapshot), options).unwrap();
    let items: Vec<_> = units.iter().flat_map(|unit| &unit.items).filter(|item| item.lin == large).collect();
    assert_eq!(items.len(), 3);
    assert!(units.len() >= 3);
    assert_eq!(items[2], &Item { lin: large, from: 512, until: None });
}

#[test]
fn rewritten_nested_cache_tags_nominate_directories_once() {
    let mut fixture = Fixture::new();
    let outer = fixture.mkdir(Lin::ROOT, "outer");
    let inner = fixture.mkdir(outer, "inner");
    let tags = [outer, inner].map(|directory| fixture.file(directory, "CACHEDIR.TAG", b""));
    let blob = fixture.file(inner, "blob", b"1");
    fixture.file(Lin::ROOT, "unaffected", b"1");
    let base = fixture.snapshot("base");
    for lin in tags {
        let content = Content::Inline("Signature: 8a477f597d28d172789f06886806bc55".into());
        fixture.apply(Operation::Change(Change::Write { lin, content, mtime: None }));
    }
    let mut job = job(Some(base), fixture.snapshot("s"));
    job.definition.exclude_caches = true;
    let units = units(&fixture, &["/"], &job, UnitOptions::default()).unwrap();
    let lins: Vec<_> = units[0].items.iter().map(|item| item.lin).collect();
    assert_eq!(lins, [outer, tags[0], inner, tags[1], blob]);
}

#[test]
fn plan_takes_no_lookup_for_each_file() {
    let mut fixture = Fixture::new();
    let inside = fixture.mkdir(Lin::ROOT, "in");
    let base = fixture.snapshot("base");
    for number in 0..300 {
        fixture.file(inside, &number.to_string(), b"content");
    }
    let snapshot = fixture.snapshot("now");
    for base in [None, Some(base)] {
        fixture.view().take_lookups();
        assert!(nominated(&fixture, &["/in"], base, snapshot).len() > 300);
        let lookups = fixture.view().take_lookups();
        assert!(lookups < 60, "{lookups} lookups since {base:?}");
    }
}
