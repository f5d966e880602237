use namespace::{Entry, Store};
use types::{Attributes, Batch, Change, Create, NewInode, Operation, Outcome, Request, Timestamp, XattrMode};

use super::*;

/// A state store to which changes are applied directly.
struct Fixture {
    store: Store,
    _dir: tempfile::TempDir,
    index: u64,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { store: Store::open(dir.path().join("state")).unwrap(), _dir: dir, index: 0 }
    }

    fn view(&self) -> View {
        self.store.view().unwrap()
    }

    fn run(&mut self, changes: Vec<Change>) -> Vec<Outcome> {
        self.index += 1;
        let request = |change| Request { key: None, author: None, operation: Operation::Change(change) };
        let requests = changes.into_iter().map(request).collect();
        let batch = Some(Batch { proposed_at: Timestamp::default(), requests });
        let entry = Entry { index: self.index, position: Bytes::new(), membership: None, batch };
        self.store.apply(&[entry]).unwrap().remove(0).into_iter().map(Result::unwrap).collect()
    }

    fn create(&mut self, name: &str) -> Attributes {
        match self.run(vec![create(name)]).remove(0) {
            Outcome::Inode(attributes) => attributes,
            other => panic!("{other:?}"),
        }
    }

    /// Creates a file with `count` extended attributes of 64 KiB.
    fn file_with_xattrs(&mut self, name: &str, count: usize) -> Lin {
        let lin = self.create(name).lin;
        let value = Bytes::from(vec![7; 65_536]);
        let set = |number| Change::SetXattr { lin, name: xattr(number), value: value.clone(), mode: XattrMode::Any };
        self.run((0..count).map(set).collect());
        lin
    }
}

fn xattr(number: usize) -> Bytes {
    format!("user.{number:04}").into()
}

fn create(name: &str) -> Change {
    let inode = NewInode::new(FileKind::File, 0o644);
    Change::Create(Create::new(Lin::ROOT, Name::new(name.to_owned()).unwrap(), inode))
}

fn describe_xattrs(view: &View, lins: &[Lin], xattrs_after: Bytes) -> (Vec<v1::Inode>, u32) {
    let lins = lins.iter().map(|lin| lin.get()).collect();
    let request = v1::DescribeRequest { lins, with_xattrs: true, xattrs_after, ..Default::default() };
    let response = describe(view, &Admission::default(), &request).unwrap();
    assert!(response.encoded_len() < 2 * RESPONSE_BYTES, "response has {} bytes", response.encoded_len());
    let inode = |result: v1::DescribeResult| match result.result {
        Some(v1::describe_result::Result::Inode(inode)) => inode,
        other => panic!("{other:?}"),
    };
    (response.results.into_iter().map(inode).collect(), response.remaining)
}

#[test]
fn large_xattrs_are_paginated() {
    let mut fixture = Fixture::new();
    let lin = fixture.file_with_xattrs("file", 200);
    let view = fixture.view();
    let mut names = Vec::new();
    let mut after = Bytes::new();
    loop {
        let (inodes, remaining) = describe_xattrs(&view, &[lin], after);
        let [inode] = &inodes[..] else { panic!("{} inodes", inodes.len()) };
        assert_eq!(remaining, 0);
        names.extend(inode.xattrs.iter().map(|xattr| xattr.name.clone()));
        after = names.last().unwrap().clone();
        if !inode.more_xattrs {
            break;
        }
    }
    assert_eq!(names, (0..200).map(xattr).collect::<Vec<_>>());
}

#[test]
fn inodes_that_do_not_fit_are_left_for_next_request() {
    let mut fixture = Fixture::new();
    let lins = ["a", "b", "c", "d"].map(|name| fixture.file_with_xattrs(name, 40));
    let view = fixture.view();
    let (inodes, remaining) = describe_xattrs(&view, &lins, Bytes::new());
    assert_eq!((inodes.len(), remaining), (2, 2), "each has 2.5 MiB, so the second is truncated");
    assert_eq!((inodes[0].more_xattrs, inodes[1].more_xattrs), (false, true));
}

#[test]
fn directory_pages_are_bounded() {
    let mut fixture = Fixture::new();
    // Names of the maximum length.
    let name = |number: usize| format!("{number:0>255}");
    for begin in (0..5000).step_by(1000) {
        fixture.run((begin..begin + 1000).map(|number| create(&name(number))).collect());
    }
    let view = fixture.view();
    let request = v1::ReadDirectoryRequest { lin: Lin::ROOT.0, with_attributes: true, ..Default::default() };
    let mut after = None;
    let mut names = Vec::new();
    loop {
        let page = directory(&view, &Admission::default(), &request, after.as_ref(), 1024).unwrap();
        assert!(page.entries.len() <= 1024 && page.encoded_len() < 512 << 10, "{} bytes", page.encoded_len());
        names.extend(page.entries.into_iter().map(|entry| entry.name));
        after = names.last().map(|name| Name::new(name.clone()).unwrap());
        if !page.more {
            break;
        }
    }
    assert_eq!(names, (0..5000).map(|number| Bytes::from(name(number))).collect::<Vec<_>>());
}
