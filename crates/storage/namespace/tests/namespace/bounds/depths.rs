//! The directory depth limit and the cost of ancestor walks.

use std::collections::BTreeSet;

use runtime::Seed;
use types::{Change, FileKind, Lin, OperationError, Outcome, Removal, RenameMode};

use crate::fixture::{Fixture, create, iterator_seeks, name, rename};

/// Builds a directory chain of the given depth, root first, by moving short chains under each other.
fn chain(fixture: &mut Fixture, depth: usize) -> Vec<Lin> {
    let mut chain = vec![Lin::ROOT];
    while chain.len() <= depth {
        let end = *chain.last().unwrap();
        let top = fixture.directory(Lin::ROOT, "top");
        chain.push(top);
        for _ in 1..(depth + 2 - chain.len()).min(64) {
            chain.push(fixture.directory(*chain.last().unwrap(), "d"));
        }
        fixture.rename((Lin::ROOT, "top"), (end, "under"), RenameMode::NoReplace).unwrap();
    }
    chain
}

#[test]
fn directory_depth_is_limited() {
    let mut fixture = Fixture::new();
    let moved = fixture.directory(Lin::ROOT, "moved");
    fixture.directory(moved, "inner");
    let chain = chain(&mut fixture, 4097);
    assert_eq!(chain.len(), 4098);
    let deepest = chain[4096];
    let too_deep = chain[4097];
    let rejected = OperationError::TooDeep { lin: too_deep, limit: 4096 };
    assert_eq!(fixture.change(create(too_deep, "made", FileKind::Directory)), Err(rejected.clone()));
    fixture.directory(deepest, "made");
    for mode in [RenameMode::Replace, RenameMode::NoReplace] {
        assert_eq!(fixture.rename((Lin::ROOT, "moved"), (too_deep, "moved"), mode), Err(rejected.clone()));
    }
    // Descendants of a moved directory may exceed the limit.
    let couple = fixture.directory(Lin::ROOT, "couple");
    let other = fixture.directory(couple, "other");
    fixture.rename((Lin::ROOT, "couple"), (deepest, "couple"), RenameMode::Replace).unwrap();
    let rejected = OperationError::TooDeep { lin: couple, limit: 4096 };
    let exchanged = fixture.rename((Lin::ROOT, "moved"), (couple, "other"), RenameMode::Exchange);
    assert_eq!(exchanged, Err(rejected.clone()));
    let exchanged = fixture.rename((couple, "other"), (Lin::ROOT, "moved"), RenameMode::Exchange);
    assert_eq!(exchanged, Err(rejected), "in the reverse direction too");
    // Files are exempt, and a directory that is too deep can be moved up.
    fixture.file(other, "file");
    fixture.file(Lin::ROOT, "file");
    fixture.rename((Lin::ROOT, "file"), (too_deep, "file"), RenameMode::Replace).unwrap();
    fixture.rename((couple, "other"), (Lin::ROOT, "other"), RenameMode::Replace).unwrap();
    fixture.rename((Lin::ROOT, "moved"), (deepest, "moved"), RenameMode::Replace).unwrap();
    // A move invalidates the parent cache within the same entry.
    let above = fixture.directory(Lin::ROOT, "above");
    let made = |name| create(deepest, name, FileKind::Directory);
    let down = rename((Lin::ROOT, "under"), (above, "under"), RenameMode::Replace);
    let results = fixture.apply_changes([made("before"), down, made("after")]);
    assert_eq!(results[2], Err(OperationError::TooDeep { lin: deepest, limit: 4096 }));
    assert!(results[0].is_ok() && results[1].is_ok(), "{results:?}");
    fixture.check();
}

#[test]
fn ancestors_are_looked_up_once_per_entry() {
    let mut fixture = Fixture::new();
    let chain = chain(&mut fixture, 300);
    let end = chain[300];
    let other_end = chain[299];
    fixture.directory(end, "moved");
    let changes = (0..30).flat_map(|number| {
        let made = create(end, &number.to_string(), FileKind::Directory);
        let (from, to) = if number % 2 == 0 { (end, other_end) } else { (other_end, end) };
        [made, rename((from, "moved"), (to, "moved"), RenameMode::NoReplace)]
    });
    let changes: Vec<_> = changes.collect();
    let walks = iterator_seeks(|| assert!(fixture.apply_changes(changes).iter().all(Result::is_ok)));
    assert!((300..900).contains(&walks), "{walks} walks for 60 changes, 300 directories deep");
    fixture.check();
}

/// Returns a random change to existing or removed directories.
fn any_change(seed: &Seed, lins: &[Lin]) -> Change {
    let below = |bound: usize| usize::try_from(seed.below(bound as u64)).unwrap();
    let from = lins[below(lins.len())];
    let to = lins[below(lins.len())];
    let from_name = ["a", "b", "c"][below(3)];
    let to_name = ["a", "b", "c"][below(3)];
    match below(8) {
        0..=2 => create(from, from_name, FileKind::Directory),
        3 => Change::Remove { parent: from, name: name(from_name), expect: Removal::Directory },
        4 => rename((from, from_name), (to, to_name), RenameMode::Exchange),
        _ => rename((from, from_name), (to, to_name), RenameMode::Replace),
    }
}

#[test]
fn batched_and_separate_directory_changes_agree() {
    let seed = Seed::fixed(1);
    let mut together = Fixture::new();
    let mut apart = Fixture::new();
    let mut lins = vec![Lin::ROOT];
    let mut rejections = BTreeSet::new();
    for _ in 0..60 {
        let changes: Vec<_> = (0..20).map(|_| any_change(&seed, &lins)).collect();
        let one_by_one: Vec<_> = changes.iter().map(|change| apart.change(change.clone())).collect();
        for (one, other) in together.apply_changes(changes).into_iter().zip(one_by_one) {
            match (one, other) {
                (Ok(Outcome::Inode(made)), Ok(Outcome::Inode(again))) => {
                    assert_eq!(made.lin, again.lin);
                    lins.push(made.lin);
                }
                (one, other) => {
                    assert_eq!(one, other);
                    rejections.extend(one.err().map(|rejected| matches!(rejected, OperationError::Cycle { .. })));
                }
            }
        }
        together.check();
    }
    assert_eq!(rejections.len(), 2, "some renames must be rejected as cycles");
}
