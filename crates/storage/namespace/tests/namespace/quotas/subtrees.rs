//! Moves of directories with contents between quotas.

use types::{Account, Change, FileKind, Lin, RenameMode, Resource};

use super::enforcement::{bytes, count_all, crosses, neighbours, over, set, sized, used};
use crate::fixture::{Fixture, OperationResult, create, name};

fn move_tree(fixture: &mut Fixture, from: Lin, to: Lin) -> OperationResult {
    fixture.rename((from, "tree"), (to, "tree"), RenameMode::NoReplace)
}

#[test]
fn directory_moves_with_its_usage_if_that_fits() {
    let mut fixture = Fixture::new();
    let (one, other, free) = neighbours(&mut fixture);
    let usage = |fixture: &Fixture| [one, other].map(|lin| used(&fixture.view(), Account::Directory(lin)));
    let tree = fixture.directory(one, "tree");
    let deep = fixture.directory(tree, "deep");
    let nested = fixture.directory(deep, "nested");
    set(&mut fixture, Account::Directory(nested), bytes(500));
    sized(&mut fixture, nested, "file", 30);
    sized(&mut fixture, deep, "excess", 11);
    let lin = sized(&mut fixture, deep, "file", 60);
    for parent in [tree, one] {
        fixture.change(Change::Link { lin, parent, name: name("link") }).unwrap();
    }
    crosses(&move_tree(&mut fixture, one, other));
    fixture.remove(one, "link").unwrap();
    assert_eq!(over(&move_tree(&mut fixture, one, other)), (Account::Directory(other), Resource::Bytes, 0, 101, 100));
    assert_eq!(usage(&fixture), [(101, 6), (0, 0)]);
    fixture.remove(deep, "excess").unwrap();
    for (from, to, expected) in
        [(one, other, [(0, 0), (90, 5)]), (other, free, [(0, 0); 2]), (free, one, [(90, 5), (0, 0)])]
    {
        move_tree(&mut fixture, from, to).unwrap();
        assert_eq!(usage(&fixture), expected);
        assert!(!fixture.view().has_pending_recount());
        fixture.check();
    }
}

#[test]
fn large_directory_needs_a_quota_of_its_own() {
    let mut fixture = Fixture::new();
    let target = fixture.directory(Lin::ROOT, "target");
    set(&mut fixture, Account::Directory(target), bytes(1 << 30));
    let tree = fixture.directory(Lin::ROOT, "tree");
    fixture.apply_changes((0..32_768).map(|number| create(tree, &number.to_string(), FileKind::File)));
    move_tree(&mut fixture, Lin::ROOT, target).unwrap();
    assert_eq!(used(&fixture.view(), Account::Directory(target)), (0, 32_769));
    fixture.file(tree, "one more");
    crosses(&move_tree(&mut fixture, target, Lin::ROOT));
    set(&mut fixture, Account::Directory(tree), bytes(1 << 30));
    count_all(&mut fixture);
    move_tree(&mut fixture, target, Lin::ROOT).unwrap();
}
