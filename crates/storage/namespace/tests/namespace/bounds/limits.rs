//! POSIX and Linux limits, tested at and just above the boundary.

use bytes::Bytes;
use types::{
    AttributeChanges, Change, Content, Create, FileKind, Lin, NameError, NewInode, Operation, OperationError,
    RequestKey, XattrMode,
};

use crate::fixture::{Fixture, attributes, extent, name, new_inode};

/// The largest `off_t`.
const LENGTH_MAX: u64 = i64::MAX.unsigned_abs();

fn is_out_of_range<T>(result: &Result<T, OperationError>, most: u64) -> bool {
    matches!(result, Err(OperationError::OutOfRange { limit, .. }) if *limit == most)
}

fn make(text: &str, inode: NewInode) -> Change {
    Change::Create(Create::new(Lin::ROOT, name(text), inode))
}

fn set_xattr(lin: Lin, name: impl Into<Bytes>, length: usize) -> Change {
    Change::SetXattr { lin, name: name.into(), value: vec![7; length].into(), mode: XattrMode::Any }
}

#[test]
fn xattr_name_and_value_lengths_are_limited() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    fixture.change(set_xattr(f, vec![b'x'; 255], 65_536)).unwrap();
    for name in [Bytes::new(), vec![b'x'; 256].into()] {
        assert!(is_out_of_range(&fixture.change(set_xattr(f, name.clone(), 1)), 255));
        assert!(is_out_of_range(&fixture.change(Change::RemoveXattr { lin: f, name }), 255));
    }
    assert!(is_out_of_range(&fixture.change(set_xattr(f, "user.a", 65_537)), 65_536));
    let reserved = fixture.change(set_xattr(f, &b"user.\0"[..], 1));
    assert!(matches!(reserved, Err(OperationError::Name(NameError::Reserved { .. }))), "{reserved:?}");
    let xattrs = vec![(Bytes::from_static(b"user.a"), vec![7; 65_537].into())];
    assert!(is_out_of_range(&fixture.change(make("g", NewInode { xattrs, ..new_inode(FileKind::File) })), 65_536));
    assert_eq!(fixture.view().xattrs(f).unwrap().len(), 1);
    fixture.check();
}

#[test]
fn xattr_count_is_limited() {
    let mut fixture = Fixture::new();
    let xattrs = |count: usize| {
        let xattrs = (0..count).map(|number| (Bytes::from(format!("user.{number}")), Bytes::new())).collect();
        NewInode { xattrs, ..new_inode(FileKind::File) }
    };
    assert!(is_out_of_range(&fixture.change(make("f", xattrs(1025))), 1024));
    let f = attributes(fixture.change(make("f", xattrs(1024)))).lin;
    assert!(is_out_of_range(&fixture.change(set_xattr(f, "user.more", 1)), 1024));
    fixture.change(set_xattr(f, "user.0", 1)).unwrap();
    fixture.change(Change::RemoveXattr { lin: f, name: Bytes::from_static(b"user.0") }).unwrap();
    fixture.change(set_xattr(f, "user.more", 1)).unwrap();
    fixture.check();
}

#[test]
fn symlink_target_length_is_limited() {
    let mut fixture = Fixture::new();
    let link = |length| NewInode { target: vec![b't'; length].into(), ..new_inode(FileKind::Symlink) };
    assert_eq!(attributes(fixture.change(make("l", link(4095)))).size, 4095);
    assert!(is_out_of_range(&fixture.change(make("m", link(4096))), 4095));
    assert_eq!(fixture.change(make("m", link(0))), Err(NameError::Empty.into()));
}

#[test]
fn file_size_is_limited() {
    let (mut fixture, session) = Fixture::with_pool();
    let file = |size| NewInode { size, ..new_inode(FileKind::File) };
    assert!(is_out_of_range(&fixture.change(make("f", file(LENGTH_MAX + 1))), LENGTH_MAX));
    let f = attributes(fixture.change(make("f", file(LENGTH_MAX)))).lin;
    let resize = |size| {
        let changes = AttributeChanges { size: Some(size), ..AttributeChanges::default() };
        Change::SetAttributes { lin: f, changes }
    };
    for size in [LENGTH_MAX + 1, u64::MAX] {
        assert!(is_out_of_range(&fixture.change(resize(size)), LENGTH_MAX));
    }
    assert!(is_out_of_range(&fixture.append(f, Content::Inline(Bytes::from_static(b"x"))), LENGTH_MAX));
    fixture.write(f, Content::Extents(vec![extent(session, 1, LENGTH_MAX - 10, 10)])).unwrap();
    for (sequence, offset) in [(2, LENGTH_MAX - 9), (3, u64::MAX - 5)] {
        let beyond = fixture.write(f, Content::Extents(vec![extent(session, sequence, offset, 10)]));
        assert!(is_out_of_range(&beyond, LENGTH_MAX), "{beyond:?}");
    }
    let beyond = fixture.append(f, Content::Extents(vec![extent(session, 4, 0, 1)]));
    assert!(is_out_of_range(&beyond, LENGTH_MAX), "{beyond:?}");
    assert_eq!(fixture.view().attributes(f).unwrap().size, LENGTH_MAX);
    fixture.check();
}

#[test]
fn record_names_and_labels_are_limited() {
    let mut fixture = Fixture::new();
    let snapshot = |name: String| Change::cluster_snapshot(name);
    fixture.change(snapshot("s".repeat(255))).unwrap();
    assert!(is_out_of_range(&fixture.change(snapshot("s".repeat(256))), 255));
    assert_eq!(fixture.change(snapshot(String::new())), Err(NameError::Empty.into()));
    let reserved = fixture.change(snapshot("a\0".to_owned()));
    assert!(matches!(reserved, Err(OperationError::Name(NameError::Reserved { .. }))), "{reserved:?}");
    assert!(is_out_of_range(&fixture.run(Operation::OpenSession { label: "l".repeat(256) }), 255));
    let session = fixture.open_session();
    let taken = fixture.snapshot("taken").id;
    let pin = |length| Operation::Change(Change::PinSnapshot { snapshot: taken, label: "l".repeat(length) });
    let key = |sequence| RequestKey { session, sequence, low_water: 1 };
    assert!(is_out_of_range(&fixture.run_in(key(1), pin(256)), 255));
    fixture.run_in(key(2), pin(255)).unwrap();
    fixture.check();
}
