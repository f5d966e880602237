//! File, handle and lock operations.

use bytes::Bytes;
use types::{
    Append, AttributeChanges, Change, Clearing, CloneRange, Content, FileKind, Lin, Lock, LockKind, LockMode,
    LockRange, Name, Operation, Removal, Rename, RenameMode, Rewrite, XattrMode,
};

use crate::{BLOCK_LENGTH, Fixture, Prepare};

fn of_file(fixture: &mut Fixture, change: impl FnOnce(&mut Fixture, Lin, Name) -> Change) -> Operation {
    let (file, name) = fixture.file();
    Operation::Change(change(fixture, file.lin, name))
}

pub const OPERATIONS: &[(&str, Prepare)] = &[
    ("create a small file", |fixture| {
        Operation::Change(fixture.create(FileKind::File, Content::Inline(Bytes::from_static(&[7; 200])), 200))
    }),
    ("create a file with an extent", |fixture| {
        let content = fixture.extent();
        Operation::Change(fixture.create(FileKind::File, content, BLOCK_LENGTH.into()))
    }),
    ("create a directory", |fixture| Operation::Change(fixture.create(FileKind::Directory, Content::Empty, 0))),
    ("link", |fixture| {
        of_file(fixture, |fixture, lin, _| Change::Link { lin, parent: Lin::ROOT, name: fixture.name() })
    }),
    ("remove", |fixture| {
        of_file(fixture, |_, _, name| Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory })
    }),
    ("rename", |fixture| {
        of_file(fixture, |fixture, _, from_name| {
            let from_parent = Lin::ROOT;
            let to_parent = Lin::ROOT;
            Change::Rename(Rename {
                from_parent,
                from_name,
                to_parent,
                to_name: fixture.name(),
                mode: RenameMode::Replace,
            })
        })
    }),
    ("set attributes", |fixture| {
        let changes = AttributeChanges { mode: Some(0o600), ..AttributeChanges::default() };
        of_file(fixture, |_, lin, _| Change::SetAttributes { lin, changes })
    }),
    ("set an extended attribute", |fixture| {
        of_file(fixture, |_, lin, _| {
            let name = Bytes::from_static(b"user.bench");
            let value = Bytes::from_static(&[5; 40]);
            Change::SetXattr { lin, name, value, mode: XattrMode::Any }
        })
    }),
    ("remove an extended attribute", |fixture| {
        of_file(fixture, |fixture, lin, _| {
            let name = Bytes::from_static(b"user.bench");
            let value = Bytes::from_static(&[5; 40]);
            fixture.change(Change::SetXattr { lin, name: name.clone(), value, mode: XattrMode::Any });
            Change::RemoveXattr { lin, name }
        })
    }),
    ("write inline", |fixture| {
        let content = Content::Inline(Bytes::from_static(&[8; 300]));
        of_file(fixture, |_, lin, _| Change::Write { lin, content, mtime: None })
    }),
    ("write an extent", |fixture| {
        of_file(fixture, |fixture, lin, _| Change::Write { lin, content: fixture.extent(), mtime: None })
    }),
    ("clear a range", |fixture| {
        let (file, _) = fixture.file_of_a_block();
        let length = BLOCK_LENGTH.into();
        let clearing = Clearing::KeepLength;
        Operation::Change(Change::ClearRange { lin: file.lin, offset: 0, length, clearing, mtime: None })
    }),
    ("append some bytes", |fixture| {
        let content = Content::Inline(Bytes::from_static(&[8; 100]));
        of_file(fixture, |_, lin, _| Change::Append(Append { lin, content, mtime: None }))
    }),
    ("clone a file of one extent", |fixture| {
        let (from, _) = fixture.file_of_a_block();
        of_file(fixture, |_, to, _| {
            let snapshot = None;
            let mtime = None;
            let length = BLOCK_LENGTH.into();
            Change::Clone(CloneRange { from: from.lin, snapshot, from_offset: 0, to, to_offset: 0, length, mtime })
        })
    }),
    ("rewrite a block", |fixture| {
        let (file, _) = fixture.file_of_a_block();
        let offset = 0;
        let length = BLOCK_LENGTH.into();
        let as_of = fixture.view().revision();
        let extents = vec![fixture.new_extent()];
        Operation::Change(Change::Rewrite(Rewrite { lin: file.lin, offset, length, as_of, extents }))
    }),
    ("open a handle", |fixture| {
        let lin = fixture.long_lived;
        fixture.change(Change::CloseHandle { lin });
        Operation::Change(Change::OpenHandle { lin })
    }),
    ("close a handle", |fixture| {
        let lin = fixture.long_lived;
        fixture.change(Change::OpenHandle { lin });
        Operation::Change(Change::CloseHandle { lin })
    }),
    ("lock a range", |fixture| {
        fixture.change(unlock(fixture.long_lived));
        Operation::Change(lock(fixture.long_lived))
    }),
    ("unlock a range", |fixture| {
        fixture.change(lock(fixture.long_lived));
        Operation::Change(unlock(fixture.long_lived))
    }),
    ("acknowledge a freed replica", |fixture| {
        let (_, name) = fixture.file_of_a_block();
        fixture.change(Change::Remove { parent: Lin::ROOT, name, expect: Removal::NotDirectory });
        let replicas = fixture.view().freed(fixture.node, None, 1).unwrap();
        assert_eq!(replicas.len(), 1, "the file's block is freed");
        Operation::Change(Change::AcknowledgeFreed { node: fixture.node, replicas })
    }),
];

const RANGE: LockRange = LockRange { start: 10, end: 20 };

fn lock(lin: Lin) -> Change {
    let lock = Lock { kind: LockKind::Range, owner: 1, range: RANGE, mode: LockMode::Exclusive };
    Change::Lock { lin, lock }
}

fn unlock(lin: Lin) -> Change {
    Change::Unlock { lin, kind: LockKind::Range, owner: 1, range: RANGE }
}
