//! Which reads are recorded.

use types::{Change, Condition, Export, Lin, RecordUpdate};

use super::{ALICE, actor};
use crate::fixture::{Fixture, name, rows_scanned};

#[test]
fn read_of_a_file_with_too_many_links_to_follow_is_recorded_at_a_bounded_cost() {
    let mut fixture = Fixture::new();
    let root = fixture.directory(Lin::ROOT, "books");
    let export = Export { root, path: "/books".to_owned(), audit_reads: true, ..Export::default() };
    fixture.run(RecordUpdate::default().put("books", &export, Condition::Any).into()).unwrap();
    let ledger = fixture.file(root, "ledger");
    let lin = fixture.file(Lin::ROOT, "other");
    let is_recorded =
        |fixture: &Fixture, lin| fixture.view().audited_read(&actor(ALICE), lin, false).unwrap().is_some();
    assert!(is_recorded(&fixture, ledger) && !is_recorded(&fixture, lin));

    for number in 0..1500 {
        let parent = fixture.directory(Lin::ROOT, &format!("copy-{number}"));
        fixture.change(Change::Link { lin, parent, name: name("link") }).unwrap();
    }
    let rows = rows_scanned(|| assert!(is_recorded(&fixture, lin)));
    assert!(rows < 1500, "{rows} rows were scanned");
}
