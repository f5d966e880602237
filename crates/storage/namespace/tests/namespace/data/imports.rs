//! Imported extents that share the block of another.

use types::{
    Anchor, Condition, Content, ExtentSource, FileKind, Import, ImportLock, ImportStep, Lin, NewExtent, NewInode,
    Operation, OperationError, Outcome, RecordUpdate, SharedExtent,
};

use crate::fixture::{Fixture, OperationResult, extent, freed, layout, name, part};

const LOCK: &str = "restore-1";
const SIZE: u64 = 100 << 20;

fn import(fixture: &mut Fixture, step: ImportStep) -> OperationResult {
    let import = Import { lock: LOCK.into(), step, tiered: Vec::new(), overwrite: false, coded: Vec::new() };
    fixture.run(Operation::Import(Box::new(import)))
}

/// Takes the lock of a restore, and returns two unused LINs.
fn reserve(fixture: &mut Fixture) -> [Lin; 2] {
    fixture.run(RecordUpdate::default().put(LOCK, &ImportLock, Condition::Absent).into()).unwrap();
    let Ok(Outcome::Lin(before)) = import(fixture, ImportStep::ReserveLins { count: 2 }) else { panic!("no LIN") };
    [before.next(), before.next().next()]
}

fn create(fixture: &mut Fixture, lin: Lin, content: Content, shared: Vec<SharedExtent>) -> OperationResult {
    let inode = NewInode { content, size: SIZE, ..NewInode::new(FileKind::File, 0o644) };
    let (ctime, anchor) = (fixture.next_time(), Anchor::Entry(Lin::ROOT, name(&lin.to_string())));
    import(fixture, ImportStep::Create { lin, inode, ctime, anchor, shared })
}

/// Returns 100 bytes of the block that the extent `first` of the file `lin` has.
const fn share(lin: Lin, first: &NewExtent, offset: u64, block_offset: u32) -> SharedExtent {
    let source = ExtentSource { lin, snapshot: None, offset: first.extent.offset };
    SharedExtent { offset, length: 100, block_offset, digest: first.extent.digest, source }
}

#[test]
fn shared_block_lives_until_its_last_extent_is_gone() {
    let (mut fixture, session) = Fixture::with_pool();
    let [image, clone] = reserve(&mut fixture);
    let packed = part(session, 1, 0, (0, 100, 1000));
    let content = Content::Extents(vec![packed.clone(), extent(session, 2, 5000, 100)]);
    create(&mut fixture, image, content, vec![share(image, &packed, 50 << 20, 100)]).unwrap();
    // The clone has a part of the block that the image has overwritten.
    create(&mut fixture, clone, Content::Empty, vec![share(image, &packed, 70 << 20, 900)]).unwrap();
    assert_eq!(layout(&fixture, image), [(0, 100, 1, 0), (5000, 100, 2, 0), (50 << 20, 100, 1, 100)]);
    assert_eq!(layout(&fixture, clone), [(70 << 20, 100, 1, 900)]);
    assert_eq!([image, clone].map(|lin| fixture.view().attributes(lin).unwrap().allocated), [300, 100]);
    fixture.check();

    fixture.remove(Lin::ROOT, &image.to_string()).unwrap();
    assert_eq!(freed(&fixture), [2]);
    fixture.check();
    fixture.remove(Lin::ROOT, &clone.to_string()).unwrap();
    assert_eq!(freed(&fixture), [1, 2]);
    fixture.check();
}

#[test]
fn shared_extent_may_extend_the_mapping_of_its_source() {
    let (mut fixture, session) = Fixture::with_pool();
    let [image, _] = reserve(&mut fixture);
    let first = part(session, 1, 0, (0, 100, 1000));
    let content = Content::Extents(vec![first.clone(), part(session, 1, 5000, (100, 100, 1000))]);
    create(&mut fixture, image, content, vec![share(image, &first, 500, 500)]).unwrap();
    let overwrites = vec![extent(session, 2, 0, 100), extent(session, 3, 5000, 100)];
    fixture.write(image, Content::Extents(overwrites)).unwrap();
    assert!(freed(&fixture).is_empty());
    fixture.check();
}

#[test]
fn file_is_not_created_if_its_source_has_changed_or_its_range_is_wrong() {
    let (mut fixture, session) = Fixture::with_pool();
    let [image, clone] = reserve(&mut fixture);
    let first = extent(session, 1, 0, 1000);
    create(&mut fixture, image, Content::Extents(vec![first.clone()]), Vec::new()).unwrap();
    let beyond_block = create(&mut fixture, clone, Content::Empty, vec![share(image, &first, 0, 901)]);
    assert!(matches!(beyond_block, Err(OperationError::MalformedExtents { .. })), "{beyond_block:?}");
    let beyond_file = create(&mut fixture, clone, Content::Empty, vec![share(image, &first, SIZE - 99, 0)]);
    assert!(matches!(beyond_file, Err(OperationError::OutOfRange { .. })), "{beyond_file:?}");

    let changed = Err(OperationError::RangeChanged { lin: image, offset: 0 });
    fixture.write(image, Content::Extents(vec![extent(session, 2, 0, 1000)])).unwrap();
    assert_eq!(create(&mut fixture, clone, Content::Empty, vec![share(image, &first, 0, 0)]), changed);
    fixture.remove(Lin::ROOT, &image.to_string()).unwrap();
    assert_eq!(create(&mut fixture, clone, Content::Empty, vec![share(image, &first, 0, 0)]), changed);
    assert!(fixture.view().attributes(clone).is_err());
    fixture.check();
}
