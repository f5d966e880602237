//! The change log of a file server, used as Samba uses it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{
    AttributeChanges, Change, Credentials, FileKind, FileOwner, Lin, Lock, LockKind, LockMode, LockRange, LogPosition,
    Protocol, Removal, Timestamp, XattrMode,
};
use vfs::{DirectoryReader, FileHandle, FrontEnd, NewFile, Node, Vfs, WriteMode};
use wire::{Endpoint, ErrorCode, Relay, Requester, v1};

use super::attribution::{Office, create_as, name, user};
use crate::harness::{content, get, get_lin, simulate};

const ROOT: Node = Node::head(Lin::ROOT);
const ANN: u32 = 1001;
const BOB: u32 = 1002;
const DOS_ATTRIBUTES: &str = "user.DOSATTRIB";
const DATA: &[u8] = b"data";

async fn serve(office: &Office) -> Arc<Vfs> {
    let client = office.daemons.client(0).await;
    let front_end = FrontEnd::SmbServer;
    let label = format!("test{}192.0.2.1", namespace::SMB_SERVER_LABEL);
    let vfs = Box::pin(Vfs::new(client, label, front_end, Clock::real(), Tasks::new("test"))).await.unwrap();
    vfs.forbid_new_sessions();
    vfs
}

fn client(uid: u32) -> Requester {
    let relay = Some(Relay { protocol: Protocol::Smb, uid: Some(uid), address: None, is_confined: true });
    Requester { relay, ..user(uid) }
}

/// Copies a file as Windows does, and leaves it open.
async fn copy_in(vfs: &Arc<Vfs>, uid: u32, text: &str) -> FileHandle {
    let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid, gid: uid });
    let (_, file) = client(uid).scope(Box::pin(vfs.create_and_open(ROOT, name(text), new))).await.unwrap();
    let node = file.node();
    let who = Credentials::new(uid, uid);
    let mark = vfs.set_xattr(node, DOS_ATTRIBUTES.into(), text.to_owned().into(), XattrMode::Any, &who);
    client(uid).scope(vfs.durably(Some(node), Box::pin(mark))).await.unwrap();
    let write = async {
        let size = AttributeChanges { size: Some(DATA.len() as u64), ..AttributeChanges::default() };
        vfs.set_attributes_through(&file, size).await.unwrap();
        vfs.write(&file, WriteMode::At(0), DATA).await.unwrap();
    };
    Requester::scope_of(client(uid).unconfined(), Box::pin(write)).await;
    let time = AttributeChanges { mtime: Some(Timestamp::default()), ..AttributeChanges::default() };
    client(uid).scope(vfs.durably(Some(node), Box::pin(vfs.set_attributes(node, time)))).await.unwrap();
    file
}

async fn close(vfs: &Arc<Vfs>, file: FileHandle) -> Result<(), Errno> {
    let flushed = Box::pin(vfs.flush(&file)).await;
    Box::pin(vfs.release(&file)).await;
    flushed.map_err(|error| error.0)
}

async fn calls(office: &Office, method: &str) -> u64 {
    office.daemons.metric(0, &format!("grpc_requests_total{{method=\"/holdfast.v1.{method}\"}}")).await.unwrap_or(0)
}

async fn dos_attributes(vfs: &Vfs, node: Node) -> Bytes {
    Box::pin(vfs.find_xattr(node, DOS_ATTRIBUTES.as_bytes())).await.unwrap().unwrap()
}

#[test]
fn closed_files_share_a_commit_keep_their_authors_and_outlast_the_server() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        close(&vfs, copy_in(&vfs, ANN, "first").await).await.unwrap();
        let commits = async || calls(&office, "Leases/ApplyLog").await + calls(&office, "Namespace/Execute").await;
        let before = commits().await;
        for file in [copy_in(&vfs, ANN, "ann").await, copy_in(&vfs, BOB, "bob").await] {
            close(&vfs, file).await.unwrap();
        }
        assert_eq!(commits().await - before, 1);
        vfs.durably(None, Box::pin(vfs.remove(ROOT, name("first"), Removal::NotDirectory))).await.unwrap();

        let open = copy_in(&vfs, ANN, "open").await;
        let connection = Endpoint::Unix(office.daemons.node(0).socket()).connect().await.unwrap();
        connection.namespace().close_session(v1::CloseSessionRequest { session: vfs.session_id().0 }).await.unwrap();
        close(&vfs, open).await.unwrap_err();

        let successor = serve(&office).await;
        let entries = Box::pin(DirectoryReader::new(ROOT).read(&successor, 0)).await.unwrap().to_vec();
        assert_eq!(entries.len(), 2);
        let before = calls(&office, "Namespace/Describe").await;
        for entry in entries {
            assert_eq!(dos_attributes(&successor, entry.node).await, entry.name.as_bytes());
        }
        assert_eq!(calls(&office, "Namespace/Describe").await - before, 1);
        for (uid, text) in [(ANN, "ann"), (BOB, "bob")] {
            assert_eq!(get(&office.admin, text).await.unwrap(), DATA);
            assert_eq!(office.actor_of("create", &format!("/{text}")).await.uid, Some(uid));
        }
    });
}

#[test]
fn names_that_a_mount_has_just_created_need_no_lookup_after_a_listing() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let front_end = FrontEnd::Mount(types::LeaseMode::Exclusive);
        let client = office.daemons.client(0).await;
        let mount = Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test")).await.unwrap();
        let new = |kind| NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 });
        let folder = mount.create(ROOT, name("folder"), new(FileKind::Directory)).await.unwrap().node;
        for number in 0..10 {
            mount.create(folder, name(&number.to_string()), new(FileKind::File)).await.unwrap();
        }
        mount.sync_directory(folder).await.unwrap();

        let server = serve(&office).await;
        let (entries, _) = server.list(folder, None, 100).await.unwrap();
        assert_eq!(entries.len(), 10);
        let before = calls(&office, "Namespace/Lookup").await;
        for entry in entries {
            assert!(!server.name_ttl(folder, &entry.name, Some(entry.node)).is_zero());
            server.lookup(folder, &entry.name).await.unwrap();
        }
        assert_eq!(calls(&office, "Namespace/Lookup").await, before);
    });
}

#[test]
fn file_takes_one_commit_again_soon_after_another_clients_visit() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        close(&vfs, copy_in(&vfs, ANN, "first").await).await.unwrap();
        assert_eq!(get(&office.admin, "first").await.unwrap(), DATA);
        let other = office.admin.open_session("other").await.unwrap();
        create_as(&other, user(BOB), "visit").await.unwrap();
        Clock::real().sleep(Duration::from_secs(6)).await;

        let before = calls(&office, "Namespace/Execute").await;
        close(&vfs, copy_in(&vfs, ANN, "second").await).await.unwrap();
        assert_eq!(calls(&office, "Namespace/Execute").await - before, 0);
    });
}

/// Opens a file for a client that keeps `data` in its cache until its lease is broken, and runs `conflict`.
async fn cache_during(
    vfs: &Arc<Vfs>,
    breaks: &mut tokio::sync::mpsc::UnboundedReceiver<tokio::sync::oneshot::Sender<()>>,
    data: &[u8],
    conflict: impl Future<Output = ()>,
) {
    let node = vfs.lookup(ROOT, &name("cached")).await.unwrap().node;
    let (stat, file) = client(ANN).scope(vfs.open(node, vfs::OpenMode::Write)).await.unwrap();
    let answer_breaks = async {
        while let Some(_acknowledgement) = breaks.recv().await {
            vfs.write(&file, WriteMode::At(stat.attributes.size), data).await.unwrap();
        }
    };
    tokio::select! {
        biased;
        () = Box::pin(conflict) => {}
        () = Box::pin(answer_breaks) => {}
    }
    close(vfs, file).await.unwrap();
}

#[test]
fn clients_cache_ends_before_another_session_reads_changes_or_locks_the_file() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        let file = copy_in(&vfs, ANN, "cached").await;
        let lin = file.node().lin;
        close(&vfs, file).await.unwrap();
        let (sender, mut breaks) = tokio::sync::mpsc::unbounded_channel();
        let break_leases: vfs::BreakLeases = Arc::new(move |_| {
            let (acknowledgement, acknowledged) = tokio::sync::oneshot::channel();
            let _ = sender.send(acknowledgement);
            Box::pin(async move {
                acknowledged.await.unwrap_or_default();
                BTreeSet::new()
            })
        });
        vfs.allow_client_caches([client(ANN).export].into(), break_leases);

        // From the second round on, the directory has just been recalled.
        let other = office.admin.open_session("other").await.unwrap();
        for data in [b"1", b"2"] {
            let append = async { other.append(lin, Bytes::from_static(b"+")).await.map(drop).unwrap() };
            Box::pin(cache_during(&vfs, &mut breaks, data, append)).await;
        }
        let lock = Lock { kind: LockKind::Range, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        let read_under_lock = async {
            other.execute_one("lock", Change::Lock { lin, lock }).await.unwrap();
            assert_eq!(get(&office.admin, "cached").await.unwrap(), b"data1+2+3".as_slice());
        };
        Box::pin(cache_during(&vfs, &mut breaks, b"3", read_under_lock)).await;

        // In the second round, the mount has a lease of its own.
        let mount = Box::pin(office.mount(Endpoint::Unix(office.daemons.node(0).socket()))).await;
        for data in [b"4", b"5"] {
            let read = async || {
                let node = mount.lookup(ROOT, &name("cached")).await.unwrap().node;
                let (_, file) = mount.open(node, vfs::OpenMode::Read).await.unwrap();
                assert!(mount.read(&file, 0, 100).await.unwrap().concat().ends_with(data));
                mount.release(&file).await;
            };
            Box::pin(cache_during(&vfs, &mut breaks, data, read())).await;
            Clock::real().sleep(Duration::from_secs(6)).await;
            Box::pin(read()).await;
        }
    });
}

#[test]
fn client_does_not_keep_its_cache_of_a_file_that_no_lease_covers() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        let mut files = Vec::new();
        for (text, links) in [("two", 2), ("three", 3)] {
            let file = copy_in(&vfs, ANN, text).await;
            let node = file.node();
            close(&vfs, file).await.unwrap();
            for number in 1..links {
                vfs.link(node, ROOT, name(&format!("{text}-{number}"))).await.unwrap();
            }
            files.push(node);
        }
        let (sender, broken) = std::sync::mpsc::channel();
        let break_leases: vfs::BreakLeases = Arc::new(move |files| {
            sender.send(files).unwrap_or_default();
            Box::pin(std::future::ready(BTreeSet::new()))
        });
        vfs.allow_client_caches([client(ANN).export].into(), break_leases);

        for node in &files {
            client(ANN).scope(vfs.open(*node, vfs::OpenMode::Write)).await.unwrap();
        }
        Clock::real().sleep(Duration::from_secs(3)).await;
        assert_eq!(broken.try_iter().flatten().collect::<BTreeSet<_>>(), [files[1].lin].into());
    });
}

#[test]
fn writes_after_an_unanswered_break_go_to_a_copy_only_if_the_file_is_contested() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        vfs.report_conflicts_as("server".to_owned());
        vfs.allow_client_caches([client(ANN).export].into(), Arc::new(|files| Box::pin(std::future::ready(files))));
        let changed = copy_in(&vfs, ANN, "changed").await;
        let locked = copy_in(&vfs, ANN, "locked").await;
        let removed = copy_in(&vfs, ANN, "removed").await;
        let spared = copy_in(&vfs, ANN, "spared").await;
        vfs.flush_all().await.unwrap();

        let other = office.admin.open_session("other").await.unwrap();
        Box::pin(other.append(changed.node().lin, Bytes::from_static(b"+"))).await.unwrap();
        let lock = Lock { kind: LockKind::Range, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        Box::pin(other.lock(locked.node().lin, lock)).await.unwrap();
        let remove = Change::Remove { parent: Lin::ROOT, name: name("removed"), expect: Removal::NotDirectory };
        Box::pin(other.execute_one("remove", remove)).await.unwrap();
        let mut results = Vec::new();
        for file in [changed, locked, removed, spared] {
            Requester::scope_of(client(ANN).unconfined(), vfs.write(&file, WriteMode::At(4), b"!")).await.unwrap();
            results.push(close(&vfs, file).await);
        }
        assert_eq!(results, [Err(Errno::IO), Err(Errno::IO), Err(Errno::IO), Ok(())]);

        let mut files = Vec::new();
        for entry in Box::pin(office.admin.read_directory(Lin::ROOT, None, None)).await.unwrap().0 {
            files.push(String::from_utf8(Box::pin(get_lin(&office.admin, entry.lin)).await.unwrap()).unwrap());
        }
        assert_eq!(files, ["data+", "data!", "data", "data!", "data!", "data!"], "each copy follows its original");
        let is_reported = || async {
            let alerts = format!("{:?}", office.admin.alerts().await.unwrap());
            if alerts.contains("/removed.conflict-") { Ok(()) } else { Err(alerts) }
        };
        Box::pin(office.daemons.until("the alert", is_reported)).await;
    });
}

#[test]
fn lock_of_a_whole_file_and_flock_exclude_each_other() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        let file = copy_in(&vfs, ANN, "locked").await;
        vfs.flush(&file).await.unwrap();
        let mount = office.admin.open_session("mount").await.unwrap();
        let flock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        let whole = Lock { kind: LockKind::Range, range: LockRange { start: 0, end: u64::MAX / 2 }, ..flock };
        Box::pin(vfs.try_lock(&file, whole, ANN)).await.unwrap();
        Box::pin(mount.lock(file.node().lin, flock)).await.unwrap_err();
        Box::pin(vfs.unlock(&file, whole.kind, whole.owner, whole.range)).await.unwrap();
        Box::pin(mount.lock(file.node().lin, flock)).await.unwrap();
        assert_eq!(Box::pin(vfs.try_lock(&file, whole, ANN)).await, Err(Errno::AGAIN.into()));
    });
}

#[test]
fn free_space_is_fetched_once_a_second() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        for fetches in 1..=2 {
            for _ in 0..3 {
                Box::pin(vfs.stat_fs(ROOT)).await.unwrap();
            }
            assert_eq!(calls(&office, "Namespace/StatFs").await, fetches);
            Clock::real().sleep(vfs::CACHE_TTL).await;
        }
    });
}

#[test]
fn removal_commits_a_copy_that_is_still_open() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        close(&vfs, copy_in(&vfs, ANN, "original").await).await.unwrap();
        let copy = copy_in(&vfs, ANN, "copy").await;
        let write = vfs.write(&copy, WriteMode::At(0), b"the last write");
        Requester::scope_of(client(ANN).unconfined(), Box::pin(write)).await.unwrap();
        let remove = vfs.remove(ROOT, name("original"), Removal::NotDirectory);
        client(ANN).scope(vfs.durably(None, Box::pin(remove))).await.unwrap();

        let connection = Endpoint::Unix(office.daemons.node(0).socket()).connect().await.unwrap();
        connection.namespace().close_session(v1::CloseSessionRequest { session: vfs.session_id().0 }).await.unwrap();
        assert_eq!(get(&office.admin, "copy").await.unwrap(), b"the last write".as_slice());
    });
}

#[test]
fn removal_fails_if_an_open_copy_has_lost_its_writes() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        close(&vfs, copy_in(&vfs, ANN, "original").await).await.unwrap();
        office.admin.block_user(&ANN.to_string(), true).await.unwrap();
        let _copy = copy_in(&vfs, ANN, "copy").await;
        Clock::real().sleep(Duration::from_secs(5)).await;
        office.admin.block_user(&ANN.to_string(), false).await.unwrap();
        Clock::real().sleep(Duration::from_secs(10)).await;

        let remove = async || {
            let remove = vfs.remove(ROOT, name("original"), Removal::NotDirectory);
            client(ANN).scope(vfs.durably(None, Box::pin(remove))).await
        };
        remove().await.unwrap_err();
        assert_eq!(get(&office.admin, "original").await.unwrap(), DATA);
        remove().await.unwrap();
    });
}

#[test]
fn reordered_writes_are_cut_into_the_same_blocks() {
    const MIB: usize = 1 << 20;
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        let data = content(1, 10 * MIB);
        let mut offsets = Vec::new();
        for (text, order) in
            [("ordered", [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]), ("reordered", [0, 1, 2, 3, 4, 5, 6, 8, 7, 9])]
        {
            let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid: 0, gid: 0 });
            let (stat, file) = Box::pin(vfs.create_and_open(ROOT, name(text), new)).await.unwrap();
            for start in order.map(|index| index * MIB) {
                Box::pin(vfs.write(&file, WriteMode::At(start as u64), &data[start..start + MIB])).await.unwrap();
            }
            close(&vfs, file).await.unwrap();
            assert!(get(&office.admin, text).await.unwrap() == data);
            let page = office.admin.list_extents(stat.node.lin, 0, None).await.unwrap();
            offsets.push(page.extents.iter().map(types::FileExtent::offset).collect::<Vec<_>>());
        }
        assert_eq!(offsets[0], offsets[1]);
    });
}

#[test]
fn refusal_reaches_only_the_client_concerned() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        close(&vfs, copy_in(&vfs, ANN, "first").await).await.unwrap();
        office.admin.block_user(&BOB.to_string(), true).await.unwrap();
        // The server has yet to learn of the block, and has cached all that these changes need.
        let innocent = copy_in(&vfs, ANN, "ann").await;
        let refused = copy_in(&vfs, BOB, "bob").await;
        let who = Credentials::new(BOB, BOB);
        let mark = vfs.set_xattr(innocent.node(), DOS_ATTRIBUTES.into(), "bob".into(), XattrMode::Any, &who);
        let marked = client(BOB).scope(vfs.durably(Some(innocent.node()), Box::pin(mark))).await;
        assert_eq!(marked.unwrap_err().0, Errno::ACCESS);
        assert_eq!(close(&vfs, refused).await, Err(Errno::ACCESS));
        assert_eq!(dos_attributes(&vfs, innocent.node()).await, "ann");
        close(&vfs, innocent).await.unwrap();
        for text in ["first", "ann"] {
            assert_eq!(get(&office.admin, text).await.unwrap(), DATA);
        }

        let remote = office.attach(office.enrol("eve", None).await).await.open_session("eve").await.unwrap();
        let unconfined = vec![v1::LogRequester::new(None, 0)];
        let result = remote.apply_logged(unconfined, LogPosition::default(), Vec::new()).await;
        assert_eq!(result.unwrap_err().code(), ErrorCode::Denied);
    });
}

#[test]
fn close_fails_if_another_client_has_taken_the_name() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let vfs = serve(&office).await;
        let other = office.admin.open_session("other").await.unwrap();
        let connection = Endpoint::Unix(office.daemons.node(0).socket()).connect().await.unwrap();
        let file = copy_in(&vfs, ANN, "report").await;
        let reset = v1::ResetLeasesRequest { session: vfs.session_id().0, ..Default::default() };
        connection.leases().reset(reset).await.unwrap();
        // The replay and the other client race for the name, and only one may be told that it has won.
        let is_taken = create_as(&other, user(BOB), "report").await.is_ok();
        assert_eq!(close(&vfs, file).await, if is_taken { Err(Errno::IO) } else { Ok(()) });
    });
}
