//! POSIX semantics of names and attributes.

use bytes::Bytes;
use namespace::StoredContent;
use types::{
    Append, AttributeChanges, Attributes, Change, Clearing, Content, Create, Device, FileKind, Lin, NameError,
    NewInode, OperationError, Outcome, RenameMode, Timestamp, XattrMode,
};

use crate::fixture::{Fixture, attributes, create, name, new_inode};

#[test]
fn new_store_has_empty_root() {
    let fixture = Fixture::new();
    let root = fixture.view().attributes(Lin::ROOT).unwrap();
    assert_eq!((root.kind, root.nlink, root.size, root.mode), (FileKind::Directory, 2, 0, 0o755));
    assert!(fixture.view().links(Lin::ROOT).unwrap().is_empty());
    fixture.check();
}

#[test]
fn directory_counts_entries_and_subdirectories() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    fixture.directory(a, "b");
    fixture.file(a, "f");
    let view = fixture.view();
    assert_eq!((view.attributes(a).unwrap().nlink, view.attributes(a).unwrap().size), (3, 2));
    assert_eq!(fixture.names(&view, a), ["b", "f"]);
    fixture.remove_directory(a, "b").unwrap();
    assert_eq!((fixture.view().attributes(a).unwrap().nlink, fixture.view().attributes(a).unwrap().size), (2, 1));
    fixture.check();
}

#[test]
fn unlink_and_rmdir_check_kind() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    let f = fixture.file(a, "f");
    assert_eq!(fixture.remove(Lin::ROOT, "a"), Err(OperationError::IsDirectory { lin: a }));
    assert_eq!(fixture.remove_directory(Lin::ROOT, "a"), Err(OperationError::NotEmpty { lin: a }));
    assert_eq!(fixture.remove_directory(a, "f"), Err(OperationError::NotDirectory { lin: f }));
    assert_eq!(fixture.remove(a, "g"), Err(OperationError::NoEntry { parent: a, name: "g".into() }));
    fixture.remove(a, "f").unwrap();
    assert_eq!(fixture.remove(a, "f"), Err(OperationError::NoEntry { parent: a, name: "f".into() }));
    fixture.remove_directory(Lin::ROOT, "a").unwrap();
    assert_eq!(fixture.change(create(a, "x", FileKind::File)), Err(OperationError::NoInode { lin: a }));
    assert_eq!(fixture.view().usage().inodes, 1);
    fixture.check();
}

#[test]
fn file_lives_until_last_link_is_removed() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    let f = fixture.file(a, "f");
    let linked = attributes(fixture.change(Change::Link { lin: f, parent: Lin::ROOT, name: name("g") }));
    assert_eq!(linked.nlink, 2);
    assert_eq!(fixture.view().links(f).unwrap(), [(Lin::ROOT, name("g")), (a, name("f"))]);
    fixture.remove(a, "f").unwrap();
    assert_eq!(fixture.view().attributes(f).unwrap().nlink, 1);
    fixture.remove(Lin::ROOT, "g").unwrap();
    assert!(fixture.view().attributes(f).is_err());
    let dir = fixture.change(Change::Link { lin: a, parent: Lin::ROOT, name: name("h") });
    assert_eq!(dir, Err(OperationError::DirectoryLink { lin: a }));
    fixture.check();
}

#[test]
fn create_replaces_only_non_directories_on_request() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    fixture.directory(Lin::ROOT, "d");
    let taken = OperationError::EntryExists { parent: Lin::ROOT, name: "f".into() };
    assert_eq!(fixture.change(create(Lin::ROOT, "f", FileKind::File)), Err(taken));
    let replacing = |text| Create { replace: true, ..Create::new(Lin::ROOT, name(text), new_inode(FileKind::Symlink)) };
    assert!(matches!(fixture.change(Change::Create(replacing("d"))), Err(OperationError::IsDirectory { .. })));
    let link = attributes(fixture.change(Change::Create(replacing("f"))));
    assert!(fixture.view().attributes(f).is_err());
    assert_eq!(fixture.view().content(link.lin).unwrap(), StoredContent::Target(Bytes::from_static(b"target")));
    assert_eq!(link.size, 6);
    fixture.check();
}

#[test]
fn special_files_hold_only_device_numbers() {
    let mut fixture = Fixture::new();
    let device = Device { major: 8, minor: u32::MAX };
    let kinds = [
        (FileKind::Pipe, Content::Empty, StoredContent::Nothing),
        (FileKind::Socket, Content::Empty, StoredContent::Nothing),
        (FileKind::CharDevice, Content::Device(device), StoredContent::Device(device)),
        (FileKind::BlockDevice, Content::Device(device), StoredContent::Device(device)),
    ];
    for (kind, content, stored) in kinds {
        let text = format!("{kind:?}");
        let inode = NewInode { content, size: 7, ..new_inode(kind) };
        let create = Create::new(Lin::ROOT, name(&text), inode);
        let made = attributes(fixture.change(Change::Create(create)));
        assert_eq!((made.kind, made.nlink, made.size, made.mode), (kind, 1, 0, 0o644));
        assert_eq!(fixture.view().content(made.lin).unwrap(), stored);
        assert_eq!(fixture.view().lookup(Lin::ROOT, &name(&text)).unwrap().kind, kind);
        let longer = AttributeChanges { size: Some(1), ..AttributeChanges::default() };
        let wrong = OperationError::WrongKind { lin: made.lin, kind };
        assert_eq!(fixture.change(Change::SetAttributes { lin: made.lin, changes: longer }), Err(wrong.clone()));
        assert_eq!(fixture.write(made.lin, Content::Inline(Bytes::from_static(b"x"))), Err(wrong));
        assert_eq!(
            fixture.remove_directory(Lin::ROOT, &text),
            Err(OperationError::NotDirectory { lin: made.lin }),
            "rmdir must not remove it"
        );
    }
    fixture.check();
    fixture.rename((Lin::ROOT, "Pipe"), (Lin::ROOT, "Socket"), RenameMode::Replace).unwrap();
    for text in ["Socket", "CharDevice", "BlockDevice"] {
        fixture.remove(Lin::ROOT, text).unwrap();
    }
    assert_eq!(fixture.view().usage().inodes, 1);
    fixture.check();
}

#[test]
fn rejects_content_of_wrong_kind() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let device = Content::Device(Device::default());
    let inline = Content::Inline(Bytes::from_static(b"x"));
    let rejected = [
        (FileKind::Pipe, inline.clone()),
        (FileKind::Socket, device.clone()),
        (FileKind::CharDevice, Content::Empty),
        (FileKind::BlockDevice, inline),
        (FileKind::File, device.clone()),
        (FileKind::Directory, device.clone()),
    ];
    for (kind, content) in rejected {
        let inode = NewInode { content, ..new_inode(kind) };
        let create = Change::Create(Create::new(Lin::ROOT, name("x"), inode));
        assert_eq!(fixture.change(create), Err(OperationError::WrongContent { kind }));
    }
    assert_eq!(fixture.write(f, device), Err(OperationError::WrongKind { lin: f, kind: FileKind::File }));
    assert_eq!(fixture.names(&fixture.view(), Lin::ROOT), ["f"]);
    fixture.check();
}

#[test]
fn rename_replaces_per_posix() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    let b = fixture.directory(Lin::ROOT, "b");
    let f = fixture.file(a, "f");
    let g = fixture.file(b, "g");
    let root = Lin::ROOT;
    let replace = RenameMode::Replace;
    assert_eq!(fixture.rename((root, "a"), (b, "g"), replace), Err(OperationError::NotDirectory { lin: g }));
    assert_eq!(fixture.rename((a, "f"), (root, "b"), replace), Err(OperationError::IsDirectory { lin: b }));
    assert_eq!(fixture.rename((root, "a"), (root, "b"), replace), Err(OperationError::NotEmpty { lin: b }));
    let taken = OperationError::EntryExists { parent: b, name: "g".into() };
    assert_eq!(fixture.rename((a, "f"), (b, "g"), RenameMode::NoReplace), Err(taken));
    fixture.rename((a, "f"), (b, "g"), replace).unwrap();
    assert!(fixture.view().attributes(g).is_err());
    assert_eq!(fixture.view().lookup(b, &name("g")).unwrap().lin, f);
    fixture.rename((root, "b"), (root, "a"), replace).unwrap();
    assert_eq!(fixture.names(&fixture.view(), root), ["a"]);
    assert_eq!(fixture.view().lookup(root, &name("a")).unwrap().lin, b);
    fixture.check();
}

#[test]
fn rename_rejects_cycles() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    let b = fixture.directory(a, "b");
    let c = fixture.directory(b, "c");
    for (into, mode) in [(a, RenameMode::Replace), (c, RenameMode::NoReplace), (b, RenameMode::Replace)] {
        let rejected = fixture.rename((Lin::ROOT, "a"), (into, "x"), mode);
        assert_eq!(rejected, Err(OperationError::Cycle { lin: a }), "into {into}");
    }
    let exchanged = fixture.rename((Lin::ROOT, "a"), (b, "c"), RenameMode::Exchange);
    assert_eq!(exchanged, Err(OperationError::Cycle { lin: a }));
    let exchanged = fixture.rename((b, "c"), (Lin::ROOT, "a"), RenameMode::Exchange);
    assert_eq!(exchanged, Err(OperationError::Cycle { lin: a }));
    fixture.rename((b, "c"), (Lin::ROOT, "c"), RenameMode::NoReplace).unwrap();
    fixture.rename((Lin::ROOT, "a"), (c, "a"), RenameMode::NoReplace).unwrap();
    fixture.check();
}

/// POSIX does not specify which of several applicable errors is returned.
#[test]
fn error_precedence_matches_linux() {
    let mut fixture = Fixture::new();
    let d = fixture.directory(Lin::ROOT, "d");
    let f = fixture.file(d, "f");
    let taken = OperationError::EntryExists { parent: d, name: "f".into() };
    assert_eq!(fixture.change(Change::Link { lin: d, parent: d, name: name("f") }), Err(taken));
    let below = fixture.rename((Lin::ROOT, "d"), (d, "f"), RenameMode::Replace);
    assert_eq!(below, Err(OperationError::Cycle { lin: d }), "a cycle takes precedence over {f} not being a directory");
    let nowhere = NewInode { target: Bytes::new(), ..new_inode(FileKind::Symlink) };
    let nowhere = fixture.change(Change::Create(Create::new(d, name("f"), nowhere)));
    assert_eq!(nowhere, Err(NameError::Empty.into()));
    let name = Bytes::new();
    let value = Bytes::new();
    let unnamed = fixture.change(Change::SetXattr { lin: Lin(99), name, value, mode: XattrMode::Any });
    assert!(matches!(unnamed, Err(OperationError::OutOfRange { .. })), "{unnamed:?}");
    fixture.check();
}

#[test]
fn exchange_swaps_entries() {
    let mut fixture = Fixture::new();
    let a = fixture.directory(Lin::ROOT, "a");
    let f = fixture.file(a, "f");
    let d = fixture.directory(Lin::ROOT, "d");
    fixture.rename((a, "f"), (Lin::ROOT, "d"), RenameMode::Exchange).unwrap();
    let view = fixture.view();
    assert_eq!(view.lookup(a, &name("f")).unwrap().lin, d);
    assert_eq!(view.lookup(Lin::ROOT, &name("d")).unwrap().lin, f);
    assert_eq!((view.attributes(a).unwrap().nlink, view.attributes(Lin::ROOT).unwrap().nlink), (3, 3));
    let missing = OperationError::NoEntry { parent: a, name: "x".into() };
    assert_eq!(fixture.rename((a, "f"), (a, "x"), RenameMode::Exchange), Err(missing));
    fixture.check();
}

#[test]
fn rename_between_links_to_same_file_is_noop() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    fixture.change(Change::Link { lin: f, parent: Lin::ROOT, name: name("g") }).unwrap();
    fixture.rename((Lin::ROOT, "f"), (Lin::ROOT, "g"), RenameMode::Replace).unwrap();
    assert_eq!(fixture.names(&fixture.view(), Lin::ROOT), ["f", "g"]);
    fixture.rename((Lin::ROOT, "f"), (Lin::ROOT, "f"), RenameMode::Replace).unwrap();
    assert_eq!(fixture.view().attributes(f).unwrap().nlink, 2);
    fixture.check();
}

#[test]
fn setattr_changes_only_given_fields_and_ctime() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let before = fixture.view().attributes(f).unwrap();
    let mtime = Some(Timestamp { seconds: -5, nanoseconds: 999_999_999 });
    let changes = AttributeChanges { mode: Some(0o10_4755), mtime, ..AttributeChanges::default() };
    let now = attributes(fixture.change(Change::SetAttributes { lin: f, changes }));
    assert_eq!((now.mode, now.uid, now.gid), (0o4755, 1, 2));
    assert_eq!(Some(now.mtime), mtime);
    assert_eq!(now.atime, before.atime);
    assert!(now.ctime > before.ctime);
}

#[test]
fn setting_atime_updates_ctime_but_reads_do_not() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let before = attributes(fixture.write(f, Content::Inline(Bytes::from_static(b"bytes"))));
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"bytes")));
    assert_eq!(fixture.view().attributes(f).unwrap(), before);
    let atime = Timestamp { seconds: 7, nanoseconds: 8 };
    let changes = AttributeChanges { atime: Some(atime), ..AttributeChanges::default() };
    let now = attributes(fixture.change(Change::SetAttributes { lin: f, changes }));
    assert!(now.ctime > before.ctime);
    assert_eq!(now, Attributes { atime, ctime: now.ctime, revision: now.revision, ..before });
}

#[test]
fn write_and_chown_clear_setid_and_capabilities() {
    let mut fixture = Fixture::new();
    let lin = fixture.file(Lin::ROOT, "program");
    let set = |changes| Change::SetAttributes { lin, changes };
    let mode = |mode| set(AttributeChanges { mode: Some(mode), ..AttributeChanges::default() });
    let bytes = Content::Inline(Bytes::from_static(b"new"));
    let clearing = Clearing::KeepLength;
    for change in [
        Change::Write { lin, content: bytes.clone(), mtime: None },
        Change::Append(Append { lin, content: bytes, mtime: None }),
        Change::ClearRange { lin, offset: 1, length: 1, clearing, mtime: None },
        set(AttributeChanges { size: Some(5), ..AttributeChanges::default() }),
        set(AttributeChanges { uid: Some(5), ..AttributeChanges::default() }),
        set(AttributeChanges { gid: Some(5), ..AttributeChanges::default() }),
    ] {
        for (before, after) in [(0o7755, 0o1755), (0o6744, 0o2744)] {
            fixture.change(mode(before)).unwrap();
            for name in ["security.capability", "user.kept"] {
                let name = Bytes::from(name);
                let value = Bytes::from_static(b"v");
                fixture.change(Change::SetXattr { lin, name, value, mode: XattrMode::Any }).unwrap();
            }
            // Only the superuser may give a file away; only it keeps the bits when it writes.
            let is_chown = matches!(&change, Change::SetAttributes { changes, .. } if changes.size.is_none());
            let credentials = types::Credentials { uid: u32::from(!is_chown), gid: 2, groups: Vec::new() };
            let subject = Box::new(types::Subject {
                root: Lin::ROOT,
                read_only: false,
                credentials,
                principal: None,
                skips_ancestors: false,
                hides_snapshots: false,
                unconfirmed_groups: Vec::new(),
            });
            fixture.run(types::Operation::ChangeAs { subject, change: change.clone() }).unwrap();
            assert_eq!(fixture.view().attributes(lin).unwrap().mode, after, "{change:?}");
            let kept = [(Bytes::from_static(b"user.kept"), Bytes::from_static(b"v"))];
            assert_eq!(fixture.view().xattrs(lin).unwrap(), kept, "{change:?}");
        }
    }
    let both = AttributeChanges { uid: Some(6), mode: Some(0o4755), ..AttributeChanges::default() };
    assert_eq!(attributes(fixture.change(set(both))).mode, 0o4755, "an explicit mode takes precedence");
    fixture.check();
}

#[test]
fn empty_write_is_noop() {
    let mut fixture = Fixture::new();
    let lin = fixture.file(Lin::ROOT, "f");
    let before = fixture.view().file(lin).unwrap();
    for content in [Content::Empty, Content::Inline(Bytes::new()), Content::Extents(Vec::new())] {
        assert_eq!(attributes(fixture.append(lin, content)), before.attributes);
    }
    assert_eq!(attributes(fixture.write(lin, Content::Extents(Vec::new()))), before.attributes);
    let clear = Change::ClearRange { lin, offset: 9, length: 0, clearing: Clearing::Extend, mtime: None };
    assert_eq!(fixture.change(clear), Ok(Outcome::Remaining(0)));
    assert_eq!(fixture.view().file(lin).unwrap(), before, "POSIX: no other results");
}

#[test]
fn rejects_invalid_nanoseconds() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let beyond = Some(Timestamp { seconds: 0, nanoseconds: 1_000_000_000 });
    let changes = AttributeChanges { atime: beyond, ..AttributeChanges::default() };
    let mut inode = new_inode(FileKind::File);
    inode.mtime = beyond;
    let create = Create::new(Lin::ROOT, name("g"), inode);
    for rejected in [
        Change::SetAttributes { lin: f, changes },
        Change::Create(create),
        Change::Write { lin: f, content: Content::Empty, mtime: beyond },
    ] {
        assert!(matches!(fixture.change(rejected), Err(OperationError::OutOfRange { .. })));
    }
}

#[test]
fn total_size_may_overflow_u64() {
    let mut fixture = Fixture::new();
    let longest = AttributeChanges { size: Some(i64::MAX.unsigned_abs()), ..AttributeChanges::default() };
    for text in ["a", "b", "c"] {
        let lin = fixture.file(Lin::ROOT, text);
        fixture.change(Change::SetAttributes { lin, changes: longest.clone() }).unwrap();
    }
    fixture.check();
    for text in ["a", "b", "c"] {
        fixture.remove(Lin::ROOT, text).unwrap();
    }
    assert_eq!(fixture.view().usage().bytes, 0);
}

#[test]
fn inline_data_follows_truncate_and_extend() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let inline = |text: &'static [u8]| Content::Inline(Bytes::from_static(text));
    assert_eq!(attributes(fixture.write(f, inline(b"hello"))).size, 5);
    let resize = |size| AttributeChanges { size: Some(size), ..AttributeChanges::default() };
    attributes(fixture.change(Change::SetAttributes { lin: f, changes: resize(1 << 20) }));
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"hello")));
    assert_eq!(fixture.view().usage().bytes, 1 << 20);
    attributes(fixture.change(Change::SetAttributes { lin: f, changes: resize(3) }));
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Inline(Bytes::from_static(b"hel")));
    attributes(fixture.change(Change::SetAttributes { lin: f, changes: resize(0) }));
    assert_eq!(fixture.view().content(f).unwrap(), StoredContent::Extents);
    let long = Content::Inline(Bytes::from(vec![0; 4097]));
    assert!(matches!(fixture.write(f, long), Err(OperationError::OutOfRange { .. })));
    let d = fixture.directory(Lin::ROOT, "d");
    let rejected = fixture.change(Change::SetAttributes { lin: d, changes: resize(3) });
    assert_eq!(rejected, Err(OperationError::IsDirectory { lin: d }));
    fixture.check();
}

#[test]
fn xattr_modes_are_honoured() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let xattr = Bytes::from_static(b"user.a");
    let set = |value: &'static [u8], mode| Change::SetXattr {
        lin: f,
        name: Bytes::from_static(b"user.a"),
        value: Bytes::from_static(value),
        mode,
    };
    let missing = OperationError::NoXattr { lin: f, name: "user.a".into() };
    assert_eq!(fixture.change(set(b"1", XattrMode::Replace)), Err(missing.clone()));
    fixture.change(set(b"1", XattrMode::Create)).unwrap();
    let there = OperationError::XattrExists { lin: f, name: "user.a".into() };
    assert_eq!(fixture.change(set(b"2", XattrMode::Create)), Err(there));
    fixture.change(set(b"3", XattrMode::Any)).unwrap();
    assert_eq!(fixture.view().xattr(f, &xattr).unwrap(), "3");
    assert_eq!(fixture.view().xattrs(f).unwrap(), [(xattr.clone(), Bytes::from_static(b"3"))]);
    fixture.change(Change::RemoveXattr { lin: f, name: xattr.clone() }).unwrap();
    assert_eq!(fixture.change(Change::RemoveXattr { lin: f, name: xattr }), Err(missing));
    fixture.check();
}

#[test]
fn large_xattrs_are_dropped_in_steps() {
    let mut fixture = Fixture::new();
    let lin = fixture.file(Lin::ROOT, "f");
    for number in 0..80 {
        let name = Bytes::from(format!("user.{number:02}"));
        let value = vec![7; 65_536].into();
        fixture.change(Change::SetXattr { lin, name, value, mode: XattrMode::Any }).unwrap();
    }
    let snapshot = fixture.snapshot("before").id;
    let rows_in = |fixture: &Fixture, family: &str| {
        let counts = fixture.view().row_counts().unwrap();
        counts.into_iter().find(|(found, _)| found.name() == family).unwrap().1
    };
    fixture.remove(Lin::ROOT, "f").unwrap();
    let mut left = rows_in(&fixture, "xattr");
    assert!((40..80).contains(&left), "{left}");
    while left > 0 {
        fixture.check();
        assert_eq!(fixture.view().at(snapshot).unwrap().xattrs(lin).unwrap().len(), 80);
        fixture.remove(Lin::ROOT, "nothing").unwrap_err();
        let now = rows_in(&fixture, "xattr");
        assert!(now < left && now + 16 >= left, "{left}, then {now}");
        left = now;
    }
    fixture.drop_snapshot(snapshot, 10_000);
    assert_eq!(["orphan", "xattr_history"].map(|family| rows_in(&fixture, family)), [0, 0]);
    fixture.check();
}

#[test]
fn directory_is_paged_in_byte_order() {
    let mut fixture = Fixture::new();
    for text in ["b", "a\u{1}", "a", "é", "aa"] {
        fixture.file(Lin::ROOT, text);
    }
    let view = fixture.view();
    let mut names = Vec::new();
    loop {
        let page = view.read_directory(Lin::ROOT, names.last(), 2).unwrap();
        if page.is_empty() {
            break;
        }
        names.extend(page.into_iter().map(|entry| entry.name));
    }
    assert_eq!(names, ["a", "a\u{1}", "aa", "b", "é"].map(name));
}

#[test]
fn rejected_operation_rolls_back_but_consumes_revision() {
    let mut fixture = Fixture::new();
    let f = fixture.file(Lin::ROOT, "f");
    let before = fixture.view();
    let mut inode = new_inode(FileKind::File);
    inode.size = u64::MAX;
    // The existing entry is unlinked before the size is validated.
    let rejected = fixture.change(Change::Create(Create { replace: true, ..Create::new(Lin::ROOT, name("f"), inode) }));
    assert!(matches!(rejected, Err(OperationError::OutOfRange { .. })), "{rejected:?}");
    let after = fixture.view();
    assert_eq!(after.attributes(f).unwrap(), before.attributes(f).unwrap());
    assert_eq!(after.attributes(Lin::ROOT).unwrap(), before.attributes(Lin::ROOT).unwrap());
    assert_eq!(after.usage(), before.usage());
    assert_eq!(after.revision(), before.revision().next());
    fixture.check();
}

#[test]
fn directory_of_a_recycle_bin_loses_its_mark_when_it_moves() {
    let mut fixture = Fixture::new();
    let bin = fixture.directory(Lin::ROOT, "bin");
    let lins = [(bin, "renamed"), (bin, "moved"), (bin, "left"), (Lin::ROOT, "right")].map(|(parent, text)| {
        let xattrs = vec![(types::Export::RECYCLE_MARK.into(), Bytes::new())];
        let inode = NewInode { xattrs, ..new_inode(FileKind::Directory) };
        attributes(fixture.change(Change::Create(Create::new(parent, name(text), inode)))).lin
    });
    fixture.rename((bin, "renamed"), (bin, "renamed (2)"), RenameMode::NoReplace).unwrap();
    fixture.rename((bin, "moved"), (Lin::ROOT, "moved"), RenameMode::NoReplace).unwrap();
    fixture.rename((bin, "left"), (Lin::ROOT, "right"), RenameMode::Exchange).unwrap();
    let marks = lins.map(|lin| fixture.view().xattrs(lin).unwrap().len());
    assert_eq!(marks, [1, 0, 0, 0]);
    fixture.check();
}
