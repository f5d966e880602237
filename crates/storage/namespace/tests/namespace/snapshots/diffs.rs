//! Snapshot diffs.

use bytes::Bytes;
use namespace::{ChangeFlags, ChangePage, View};
use types::{AttributeChanges, Change, Content, Lin, RenameMode, Snapshot, SnapshotId};

use crate::fixture::Fixture;

fn all(view: &View, base: Option<SnapshotId>, to: &Snapshot, limit: usize) -> (Vec<(Lin, ChangeFlags)>, u64) {
    let mut changes = Vec::new();
    let mut rows = 0;
    let mut after = None;
    loop {
        let page: ChangePage = view.changed_since(base, to.id, after, limit).unwrap();
        changes.extend(page.changes.iter().map(|change| (change.lin, change.flags)));
        rows += page.rows_read;
        after = page.next;
        if after.is_none() {
            changes.sort_by_key(|change| change.0);
            return (changes, rows);
        }
    }
}

#[test]
fn diff_without_base_lists_everything_as_created() {
    let mut fixture = Fixture::new();
    let a = fixture.file(Lin::ROOT, "a");
    let b = fixture.file(Lin::ROOT, "b");
    let to = fixture.snapshot("to");
    fixture.remove(Lin::ROOT, "a").unwrap();
    fixture.file(Lin::ROOT, "c");
    for limit in [1, 2, 3, 100] {
        let (changes, _) = all(&fixture.view(), None, &to, limit);
        assert_eq!(changes.iter().map(|(lin, _)| *lin).collect::<Vec<_>>(), [Lin::ROOT, a, b]);
        assert!(changes.iter().all(|(_, flags)| flags.contains(ChangeFlags::CREATED)));
    }
}

#[test]
fn diff_lists_exactly_the_changed_lins() {
    let mut fixture = Fixture::new();
    let d = fixture.directory(Lin::ROOT, "d");
    let [kept, written, moved, removed, later] =
        ["kept", "written", "moved", "removed", "later"].map(|text| fixture.file(d, text));
    let base = fixture.snapshot("base");
    fixture.write(written, Content::Inline(Bytes::from_static(b"x"))).unwrap();
    fixture.rename((d, "moved"), (d, "elsewhere"), RenameMode::NoReplace).unwrap();
    fixture.remove(d, "removed").unwrap();
    let made = fixture.file(d, "made");
    fixture.file(d, "short-lived");
    fixture.remove(d, "short-lived").unwrap();
    let to = fixture.snapshot("to");
    fixture.write(later, Content::Inline(Bytes::from_static(b"x"))).unwrap();
    fixture.write(written, Content::Inline(Bytes::from_static(b"y"))).unwrap();
    fixture.file(d, "after");
    fixture.remove(d, "kept").unwrap();
    let _ = kept;
    for limit in [1, 3, 100] {
        let (changes, _) = all(&fixture.view(), Some(base.id), &to, limit);
        let lins: Vec<Lin> = changes.iter().map(|(lin, _)| *lin).collect();
        assert_eq!(lins, [d, written, moved, removed, made], "pages of {limit}");
        let flags = |lin| changes.iter().find(|(of, _)| *of == lin).unwrap().1;
        assert!(flags(written).contains(ChangeFlags::CONTENT));
        assert!(flags(moved).contains(ChangeFlags::LINKS));
        assert!(flags(removed).contains(ChangeFlags::REMOVED));
        assert!(flags(made).contains(ChangeFlags::CREATED));
        assert!(!flags(written).contains(ChangeFlags::CREATED));
        assert_eq!(flags(d), ChangeFlags::ATTRIBUTES);
    }
    fixture.check();
}

#[test]
fn flags_cover_every_live_base() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let first = fixture.snapshot("first");
    fixture.write(f, Content::Inline(Bytes::from_static(b"x"))).unwrap();
    let second = fixture.snapshot("second");
    let changes = AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() };
    fixture.change(Change::SetAttributes { lin: f, changes: changes.clone() }).unwrap();
    let third = fixture.snapshot("third");
    let flags = |fixture: &Fixture, base: &Snapshot| all(&fixture.view(), Some(base.id), &third, 10).0[0].1;
    assert!(flags(&fixture, &first).contains(ChangeFlags::CONTENT));
    // With no older snapshot left, moving the row clears the old flags.
    fixture.drop_snapshot(first.id, 100);
    fixture.drop_snapshot(second.id, 100);
    fixture.change(Change::SetAttributes { lin: f, changes }).unwrap();
    let fourth = fixture.snapshot("fourth");
    let (changes, _) = all(&fixture.view(), Some(third.id), &fourth, 10);
    assert_eq!(changes, [(f, ChangeFlags::ATTRIBUTES)]);
    fixture.check();
}

#[test]
fn diff_cost_is_proportional_to_changes() {
    let mut fixture = Fixture::new();
    let d = fixture.directory(Lin::ROOT, "d");
    let files: Vec<Lin> = (0..1000).map(|number| fixture.file(d, &number.to_string())).collect();
    let base = fixture.snapshot("base");
    for _ in 0..3 {
        for lin in &files[..10] {
            fixture.write(*lin, Content::Inline(Bytes::from_static(b"x"))).unwrap();
        }
    }
    let to = fixture.snapshot("to");
    let (changes, rows) = all(&fixture.view(), Some(base.id), &to, 4);
    assert_eq!((changes.len(), rows), (10, 10));
    let (changes, rows) = all(&fixture.view(), Some(to.id), &to, 4);
    assert_eq!((changes.len(), rows), (0, 0));
}

#[test]
fn rejects_newer_or_missing_base() {
    let mut fixture = Fixture::new();
    let first = fixture.snapshot("first");
    let second = fixture.snapshot("second");
    assert!(fixture.view().changed_since(Some(second.id), first.id, None, 10).is_err());
    fixture.drop_snapshot(first.id, 10);
    assert!(fixture.view().changed_since(Some(first.id), second.id, None, 10).is_err());
}
