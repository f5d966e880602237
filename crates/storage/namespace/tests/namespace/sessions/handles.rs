//! Open handles on unlinked files and directories.

use bytes::Bytes;
use namespace::{ChangeFlags, LEASE_TICKS, StoredContent};
use types::{
    Account, AttributeChanges, Change, Content, Create, FileKind, Limits, Lin, Operation, OperationError, Outcome,
    QuotaOperation, RenameMode, RequestKey, SessionId, SnapshotId,
};

use crate::clients::Clients;
use crate::fixture::{OperationResult, attributes, create, extent, name, new_inode};

impl Clients {
    fn hold(&mut self, session: SessionId, lin: Lin) -> OperationResult {
        self.call(session, Change::OpenHandle { lin })
    }

    fn release(&mut self, session: SessionId, lin: Lin) {
        assert_eq!(self.call(session, Change::CloseHandle { lin }), Ok(Outcome::Done));
    }

    /// Writes a 100-byte block at offset `100 * sequence`.
    fn write(&mut self, session: SessionId, lin: Lin, sequence: u64) -> OperationResult {
        let content = Content::Extents(vec![extent(session, sequence, sequence * 100, 100)]);
        self.call(session, Change::Write { lin, content, mtime: None })
    }

    fn exists(&self, lin: Lin) -> bool {
        self.fixture.view().attributes(lin).is_ok()
    }

    /// Returns the number of freed blocks.
    fn freed(&self) -> usize {
        let view = self.fixture.view();
        view.freed(view.nodes().unwrap()[0].id, None, usize::MAX).unwrap().len()
    }
}

#[test]
fn unlinked_file_survives_until_last_handle_closes() {
    let (mut clients, first) = Clients::new();
    let second = clients.fixture.open_session();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.write(first, lin, 1).unwrap();
    for session in [first, second, first] {
        clients.hold(session, lin).unwrap();
    }
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    clients.fixture.check();
    let view = clients.fixture.view();
    assert_eq!((view.attributes(lin).unwrap().nlink, view.links(lin).unwrap().len()), (0, 0));
    assert_eq!(view.extents(lin, 0, 10).unwrap().len(), 1, "it remains readable by LIN");
    clients.write(first, lin, 2).unwrap();
    clients.release(first, lin);
    clients.release(first, lin);
    assert!(clients.exists(lin), "a repeated close must not drop another session's handle");
    let again = clients.call(second, Change::Link { lin, parent: Lin::ROOT, name: name("b") });
    assert_eq!(again, Err(OperationError::Unlinked { lin }), "an unlinked file cannot be relinked");
    clients.release(second, lin);
    assert!(!clients.exists(lin));
    assert_eq!(clients.freed(), 2);
    clients.fixture.check();
}

/// Returns a request that creates and opens a file in the root.
fn create_and_open(text: &str) -> Create {
    Create { open: true, ..Create::new(Lin::ROOT, name(text), new_inode(FileKind::File)) }
}

#[test]
fn create_with_handle_survives_unlink() {
    let (mut clients, session) = Clients::new();
    let first = attributes(clients.call(session, Change::Create(create_and_open("a"))));
    assert_eq!((first.nlink, clients.fixture.view().sessions_with_handle(first.lin).unwrap()), (1, vec![session]));
    let second = clients.call(session, Change::Create(Create { replace: true, ..create_and_open("a") }));
    let second = attributes(second).lin;
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    clients.fixture.check();
    for lin in [first.lin, second] {
        assert!(clients.exists(lin));
        clients.release(session, lin);
        assert!(!clients.exists(lin));
    }
    clients.fixture.check();
}

#[test]
fn create_with_handle_needs_session() {
    let (mut clients, _) = Clients::new();
    let kept = clients.fixture.file(Lin::ROOT, "a");
    let rejected = clients.fixture.change(Change::Create(Create { replace: true, ..create_and_open("a") }));
    assert!(matches!(rejected, Err(OperationError::NoSession { .. })), "{rejected:?}");
    assert_eq!(clients.fixture.view().lookup(Lin::ROOT, &name("a")).unwrap().lin, kept);
    assert_eq!(clients.fixture.view().usage().inodes, 2);
    clients.fixture.check();
}

#[test]
fn unlinked_file_can_be_modified() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.hold(session, lin).unwrap();
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    clients.write(session, lin, 1).unwrap();
    let changes = AttributeChanges { size: Some(50), mode: Some(0o600), ..AttributeChanges::default() };
    let cut = attributes(clients.fixture.change(Change::SetAttributes { lin, changes }));
    assert_eq!((cut.size, cut.mode, cut.nlink), (50, 0o600, 0));
    clients.fixture.check();
    assert_eq!(clients.freed(), 1, "the truncated block");
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    assert!(!clients.exists(lin));
    clients.fixture.check();
}

#[test]
fn replaced_file_survives_while_open() {
    let (mut clients, session) = Clients::new();
    let [old, other] = ["old", "other"].map(|text| clients.fixture.file(Lin::ROOT, text));
    for lin in [old, other] {
        clients.hold(session, lin).unwrap();
    }
    clients.fixture.file(Lin::ROOT, "new");
    clients.fixture.rename((Lin::ROOT, "new"), (Lin::ROOT, "old"), RenameMode::Replace).unwrap();
    let replace = Create { replace: true, ..Create::new(Lin::ROOT, name("other"), new_inode(FileKind::File)) };
    clients.fixture.change(Change::Create(replace)).unwrap();
    assert!(clients.exists(old) && clients.exists(other));
    assert_eq!(clients.fixture.view().usage().inodes, 5, "the root, two linked files and two unlinked ones");
    clients.fixture.check();
    for lin in [old, other] {
        clients.release(session, lin);
        assert!(!clients.exists(lin));
    }
    clients.fixture.check();
}

#[test]
fn linked_file_survives_close() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.hold(session, lin).unwrap();
    assert_eq!(clients.fixture.view().sessions_with_handle(lin).unwrap(), [session]);
    clients.release(session, lin);
    assert!(clients.exists(lin) && clients.fixture.view().sessions_with_handle(lin).unwrap().is_empty());
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    assert!(!clients.exists(lin));
    clients.fixture.check();
}

#[test]
fn removed_open_directory_stays_empty() {
    let (mut clients, session) = Clients::new();
    let directory = clients.fixture.directory(Lin::ROOT, "d");
    let set = QuotaOperation::Set { account: Account::Directory(directory), limits: Limits::default() };
    clients.fixture.run(Operation::Quota(set.clone())).unwrap();
    clients.hold(session, directory).unwrap();
    clients.fixture.remove_directory(Lin::ROOT, "d").unwrap();
    clients.fixture.check();
    let view = clients.fixture.view();
    let root = view.attributes(Lin::ROOT).unwrap();
    let found = view.attributes(directory).unwrap();
    assert_eq!((root.nlink, found.nlink, found.size), (2, 0, 0));
    assert!(view.read_directory(directory, None, 10).unwrap().is_empty());
    assert!(view.links(directory).unwrap().is_empty(), "it has no `..`");
    assert_eq!(view.directory_path(directory).unwrap(), None);
    assert!(view.quotas(None, 10).unwrap().is_empty(), "its quota is gone");

    let rejected: OperationResult = Err(OperationError::Unlinked { lin: directory });
    for kind in [FileKind::File, FileKind::Directory] {
        assert_eq!(clients.fixture.change(create(directory, "x", kind)), rejected);
    }
    let lin = clients.fixture.file(Lin::ROOT, "f");
    assert_eq!(clients.fixture.change(Change::Link { lin, parent: directory, name: name("x") }), rejected);
    for mode in [RenameMode::Replace, RenameMode::NoReplace, RenameMode::Exchange] {
        assert_eq!(clients.fixture.rename((Lin::ROOT, "f"), (directory, "x"), mode), rejected);
    }
    assert_eq!(clients.fixture.run(Operation::Quota(set)), rejected);
    clients.release(session, directory);
    assert!(!clients.exists(directory));
    clients.fixture.check();
}

#[test]
fn replaced_directory_survives_while_open() {
    let (mut clients, session) = Clients::new();
    let [old, new] = ["old", "new"].map(|text| clients.fixture.directory(Lin::ROOT, text));
    for lin in [old, Lin::ROOT] {
        clients.hold(session, lin).unwrap();
    }
    clients.fixture.rename((Lin::ROOT, "new"), (Lin::ROOT, "old"), RenameMode::Replace).unwrap();
    clients.fixture.check();
    assert_eq!([old, new].map(|lin| clients.fixture.view().attributes(lin).unwrap().nlink), [0, 2]);
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!([old, new, Lin::ROOT].map(|lin| clients.exists(lin)), [false, true, true]);
    clients.fixture.check();
}

#[test]
fn entries_moved_out_of_removed_open_directory_count_once() {
    let (mut clients, session) = Clients::new();
    let quota = |clients: &mut Clients, operation| clients.fixture.run(Operation::Quota(operation)).unwrap();
    let set = |lin| QuotaOperation::Set { account: Account::Directory(lin), limits: Limits::default() };
    let outer = clients.fixture.directory(Lin::ROOT, "outer");
    quota(&mut clients, set(outer));
    let inner = clients.fixture.directory(outer, "inner");
    quota(&mut clients, set(inner));
    let part = clients.fixture.directory(inner, "part");
    clients.fixture.file(part, "file");
    quota(&mut clients, QuotaOperation::Remove { account: Account::Directory(inner) });
    // The file is still charged to `inner`, and through it to `outer`.
    clients.fixture.rename((inner, "part"), (outer, "part"), RenameMode::Replace).unwrap();
    clients.hold(session, inner).unwrap();
    clients.fixture.remove_directory(outer, "inner").unwrap();
    let used = |clients: &Clients| clients.fixture.view().quota(Account::Directory(outer)).unwrap().used_inodes;
    assert_eq!(used(&clients), 3);
    clients.fixture.check();
    while quota(&mut clients, QuotaOperation::Count { entries_max: 1 }) != Outcome::Remaining(0) {
        clients.fixture.check();
    }
    assert_eq!(used(&clients), 3);
    clients.fixture.check();
    clients.release(session, inner);
    assert_eq!(used(&clients), 2);
    clients.fixture.check();
}

#[test]
fn handle_needs_inode_and_session() {
    let (mut clients, session) = Clients::new();
    assert_eq!(clients.hold(session, Lin(99)), Err(OperationError::NoInode { lin: Lin(99) }));
    let lin = clients.fixture.file(Lin::ROOT, "a");
    for change in [Change::OpenHandle { lin }, Change::CloseHandle { lin }] {
        assert!(matches!(clients.fixture.change(change), Err(OperationError::NoSession { .. })));
    }
}

#[test]
fn ended_session_closes_handles_in_steps() {
    const FILES: usize = 40;
    let (mut clients, session) = Clients::new();
    let keeper = clients.fixture.open_session();
    let lins: Vec<Lin> = (0..FILES).map(|file| clients.fixture.file(Lin::ROOT, &format!("f{file}"))).collect();
    for &lin in &lins {
        clients.hold(session, lin).unwrap();
    }
    clients.hold(keeper, lins[FILES - 1]).unwrap();
    for file in 0..FILES {
        clients.fixture.remove(Lin::ROOT, &format!("f{file}")).unwrap();
    }
    let mut left = vec![clients.fixture.view().usage().inodes];
    let mut ended = Some(session);
    while let Some(session) = ended {
        clients.fixture.run(Operation::CloseSession { session }).unwrap();
        clients.fixture.check();
        assert!(
            matches!(clients.hold(session, lins[0]), Err(OperationError::NoSession { .. })),
            "the session ends immediately"
        );
        left.push(clients.fixture.view().usage().inodes);
        ended = clients.fixture.view().session_pending_cleanup().unwrap();
    }
    assert_eq!(left, [41, 25, 9, 2], "each step deletes 16 files, except those open elsewhere");
    clients.release(keeper, lins[FILES - 1]);
    assert_eq!(clients.fixture.view().usage().inodes, 1);
    clients.fixture.check();
}

#[test]
fn expired_session_keeps_handles_until_closed() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.hold(session, lin).unwrap();
    clients.fixture.tick(LEASE_TICKS + 1);
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    assert!(clients.exists(lin));
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    assert!(!clients.exists(lin));
    clients.fixture.check();
}

#[test]
fn snapshot_retains_unlinked_file() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    clients.write(session, lin, 1).unwrap();
    let named = clients.fixture.snapshot("named");
    clients.hold(session, lin).unwrap();
    clients.fixture.remove(Lin::ROOT, "a").unwrap();
    let unlinked = clients.fixture.snapshot("nameless");
    clients.release(session, lin);
    let gone = clients.fixture.snapshot("gone");
    clients.fixture.check();

    let view = clients.fixture.view();
    let then = view.at(unlinked.id).unwrap();
    assert_eq!((then.attributes(lin).unwrap().nlink, then.links(lin).unwrap().len()), (0, 0), "it has no links");
    assert!(matches!(then.file(lin).unwrap().content, StoredContent::Extents));
    assert_eq!(then.extents(lin, 0, 10).unwrap().len(), 1);
    assert_eq!(view.at(named.id).unwrap().links(lin).unwrap().len(), 1);
    let flags = |base: SnapshotId, to: SnapshotId| {
        let page = view.changed_since(Some(base), to, None, 100).unwrap();
        page.changes.into_iter().find(|change| change.lin == lin).map(|change| change.flags)
    };
    let lost_name = flags(named.id, unlinked.id).unwrap();
    assert!(lost_name.contains(ChangeFlags::LINKS) && !lost_name.contains(ChangeFlags::REMOVED), "{lost_name:?}");
    assert!(flags(unlinked.id, gone.id).unwrap().contains(ChangeFlags::REMOVED));
    drop((then, view));

    for (dropped, freed) in [(named, 0), (unlinked, 1), (gone, 1)] {
        clients.fixture.drop_snapshot(dropped.id, 3);
        clients.fixture.check();
        assert_eq!(clients.freed(), freed, "after {} was dropped", dropped.name);
    }
}

#[test]
fn unlinked_file_counts_toward_its_quotas() {
    let (mut clients, session) = Clients::new();
    let directory = clients.fixture.directory(Lin::ROOT, "d");
    let directory_account = Account::Directory(directory);
    let owner = Account::User(1);
    for account in [directory_account, owner] {
        let limits = Limits { bytes: Some(100), inodes: None };
        clients.fixture.run(Operation::Quota(QuotaOperation::Set { account, limits })).unwrap();
    }
    let lin = clients.fixture.file(directory, "a");
    let content = Content::Inline(Bytes::from_static(&[1; 60]));
    clients.call(session, Change::Write { lin, content: content.clone(), mtime: None }).unwrap();
    clients.hold(session, lin).unwrap();
    clients.fixture.remove(directory, "a").unwrap();
    clients.fixture.check();
    let used = |clients: &Clients, account| clients.fixture.view().quota(account).unwrap().used_bytes;
    assert_eq!((used(&clients, directory_account), used(&clients, owner)), (60, 60));
    let other = clients.fixture.file(directory, "b");
    let rejected = clients.fixture.write(other, content);
    assert!(
        matches!(rejected, Err(OperationError::OverQuota { account, .. }) if account == directory_account),
        "{rejected:?}"
    );
    clients.fixture.remove(directory, "b").unwrap();
    clients.fixture.remove_directory(Lin::ROOT, "d").unwrap();
    clients.fixture.check();
    clients.fixture.run(Operation::CloseSession { session }).unwrap();
    assert_eq!(used(&clients, owner), 0);
    clients.fixture.check();
}

#[test]
fn unlinked_inodes_stay_charged_to_outer_quota_without_their_directories() {
    let (mut clients, session) = Clients::new();
    let outer = clients.fixture.directory(Lin::ROOT, "outer");
    let inner = clients.fixture.directory(outer, "inner");
    for account in [outer, inner].map(Account::Directory) {
        clients.fixture.run(Operation::Quota(QuotaOperation::Set { account, limits: Limits::default() })).unwrap();
    }
    clients.fixture.run(Operation::Quota(QuotaOperation::Count { entries_max: 100 })).unwrap();
    let lin = clients.fixture.file(inner, "a");
    clients.fixture.write(lin, Content::Inline(Bytes::from_static(&[1; 60]))).unwrap();
    let used = |clients: &Clients| {
        clients.fixture.check();
        let quota = clients.fixture.view().quota(Account::Directory(outer)).unwrap();
        (quota.used_bytes, quota.used_inodes)
    };
    for held in [lin, inner] {
        clients.hold(session, held).unwrap();
    }
    clients.fixture.remove(inner, "a").unwrap();
    clients.fixture.remove_directory(outer, "inner").unwrap();
    assert_eq!(used(&clients), (60, 2));
    clients.call(session, Change::CloseHandle { lin: inner }).unwrap();
    assert_eq!(used(&clients), (60, 1));
    clients.call(session, Change::CloseHandle { lin }).unwrap();
    assert_eq!(used(&clients), (0, 0));
}

#[test]
fn retried_open_does_not_reopen() {
    let (mut clients, session) = Clients::new();
    let lin = clients.fixture.file(Lin::ROOT, "a");
    let key = RequestKey { session, sequence: 1, low_water: 1 };
    let hold = Operation::Change(Change::OpenHandle { lin });
    let first = clients.fixture.run_in(key, hold.clone());
    let release = Operation::Change(Change::CloseHandle { lin });
    clients.fixture.run_in(RequestKey { sequence: 2, ..key }, release).unwrap();
    clients.fixture.change(create(Lin::ROOT, "b", FileKind::Pipe)).unwrap();
    assert_eq!(clients.fixture.run_in(key, hold), first);
    assert!(clients.fixture.view().sessions_with_handle(lin).unwrap().is_empty());
    clients.fixture.check();
}
