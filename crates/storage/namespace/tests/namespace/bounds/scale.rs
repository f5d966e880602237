//! A scale test with timings. For a million inodes, run `HOLDFAST_INODES=1000000 cargo test -p holdfast-namespace --
//! --nocapture scale`.

use std::time::Instant;

use bytes::Bytes;
use types::{Change, Content, Create, FileKind, Lin, Operation, Request};

use crate::fixture::{Fixture, name, new_inode};

const PER_DIRECTORY: u64 = 1000;
const PER_ENTRY: u64 = 500;

#[test]
fn diff_of_large_tree_reads_only_changes() {
    let inodes = testkit::number("HOLDFAST_INODES", 10_000);
    let mut fixture = Fixture::new();
    let files = timed("create", inodes, || fill(&mut fixture, inodes));
    timed("flush", 1, || fixture.store.flush().unwrap());
    let copy = fixture.dir.path().join("copy");
    timed("checkpoint", 1, || fixture.store.checkpoint(&copy).unwrap());
    let base = timed("snapshot", 1, || fixture.snapshot("base"));
    let changed: Vec<Lin> = files.iter().step_by(files.len().div_ceil(100)).copied().collect();
    timed("write", changed.len() as u64, || {
        for lin in &changed {
            fixture.write(*lin, Content::Inline(Bytes::from_static(b"changed"))).unwrap();
        }
    });
    let to = fixture.snapshot("to");
    let view = fixture.view();
    let page = timed("difference", changed.len() as u64, || {
        view.changed_since(Some(base.id), to.id, None, usize::MAX).unwrap()
    });
    assert_eq!(page.changes.len(), changed.len());
    assert_eq!(page.rows_read, changed.len() as u64, "cost must be proportional to the changes");
    let then = view.at(base.id).unwrap();
    let seen = timed("walk a snapshot", inodes, || then.lins(None, usize::MAX).unwrap().len());
    assert_eq!(seen as u64, view.usage().inodes);
}

fn fill(fixture: &mut Fixture, inodes: u64) -> Vec<Lin> {
    let mut files = Vec::new();
    for directory in 0..inodes.div_ceil(PER_DIRECTORY) {
        let parent = fixture.directory(Lin::ROOT, &format!("d{directory}"));
        for entry in 0..PER_DIRECTORY / PER_ENTRY {
            let requests = (0..PER_ENTRY).map(|file| {
                let name = name(&format!("f{}", entry * PER_ENTRY + file));
                let inode = new_inode(FileKind::File);
                let create = Change::Create(Create::new(parent, name, inode));
                Request { key: None, author: None, operation: Operation::Change(create) }
            });
            let results = fixture.apply(requests.collect());
            files.extend(results.into_iter().map(|result| crate::fixture::attributes(result).lin));
        }
    }
    files
}

#[expect(clippy::disallowed_methods, reason = "a measurement needs the real clock")]
fn timed<T>(what: &str, count: u64, work: impl FnOnce() -> T) -> T {
    let start = Instant::now();
    let done = work();
    let elapsed = start.elapsed();
    println!("{what}: {:.3} s, {:.1} µs each", elapsed.as_secs_f64(), elapsed.as_secs_f64() * 1e6 / count as f64);
    done
}
