//! The node attributes changes to their callers, refuses blocked users, and keeps `.snapshot` genuine.

use std::sync::Arc;
use std::time::Duration;

use auth::NodeKey;
use client::{Client, ClientError, FilePath, LastLink, Session};
use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{
    AttributeChanges, Change, CloneRange, Create, Credentials, FileKind, FileOwner, LeaseMode, Lin, LogPosition, Name,
    NewInode, Protocol, Removal, Rename, RenameMode, Timestamp,
};
use vfs::{FileHandle, FrontEnd, NewFile, Node, Vfs, WriteMode};
use wire::{Endpoint, ErrorCode, Identity, Relay, Requester, v1};
use zeroize::Zeroizing;

use crate::api::listeners::{self, endpoint_at};
use crate::harness::{Daemons, get, new_file, put, simulate};
use crate::proxy::Proxy;

const EXPORT: &str = "all";

/// One node that exports its world-writable root, and audits reads.
pub struct Office {
    pub daemons: Daemons,
    cluster: v1::InitializeResponse,
    pub admin: Client,
}

impl Office {
    pub async fn new() -> Self {
        let daemons = Daemons::start(1);
        let cluster = daemons.form().await;
        let admin = daemons.client(0).await;
        let export = v1::CreateExportRequest {
            name: EXPORT.to_owned(),
            root: Lin::ROOT.0,
            path: "/".to_owned(),
            audit_reads: true,
            ..Default::default()
        };
        admin.create_export(export).await.unwrap();
        let changes = AttributeChanges { mode: Some(0o777), ..AttributeChanges::default() };
        let session = admin.open_session("admin").await.unwrap();
        session.execute_one("chmod", Change::SetAttributes { lin: Lin::ROOT, changes }).await.unwrap();
        Self { daemons, cluster, admin }
    }

    /// Creates a user in the client role.
    pub async fn enrol(&self, name: &str, run_as: Option<&str>) -> Endpoint {
        let key = NodeKey::generate().unwrap();
        let request = v1::CreateUserRequest {
            name: name.to_owned(),
            role: v1::UserRole::Client.into(),
            exports: vec![EXPORT.to_owned()],
            run_as: run_as.map(str::to_owned),
            certificate_request_pem: key.signing_request().unwrap(),
            ..Default::default()
        };
        let certificate = self.admin.create_user(request).await.unwrap().certificate_pem;
        let identity = Identity::new(certificate, Zeroizing::new(key.to_pem().expose().to_owned()));
        endpoint_at(self.daemons.node(0).port(), &self.cluster, Some(identity))
    }

    pub async fn attach(&self, endpoint: Endpoint) -> Client {
        let client = self.daemons.connect(vec![endpoint]).await;
        client.attach(user(0)).await.unwrap();
        client
    }

    pub async fn mount(&self, endpoint: Endpoint) -> Arc<Vfs> {
        let client = Box::pin(self.attach(endpoint)).await;
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap()
    }

    /// Waits for an event, and returns the actor of the newest.
    pub async fn actor_of(&self, action: &str, path: &str) -> v1::Actor {
        let request = v1::ListFileEventsRequest { action: action.to_owned(), ..Default::default() };
        let find = || async {
            let events = self.admin.file_events(request.clone()).await.unwrap().events;
            let found = events.iter().find(|event| event.path == path.as_bytes()).and_then(|event| event.actor.clone());
            found.ok_or_else(|| format!("{events:?}"))
        };
        Box::pin(self.daemons.until(&format!("{action} {path} is audited"), find)).await
    }

    async fn who(&self, action: &str, path: &str) -> String {
        self.actor_of(action, path).await.description
    }
}

pub fn user(uid: u32) -> Requester {
    Requester { export: EXPORT.to_owned(), credentials: Credentials::new(uid, uid), relay: None, caller: None }
}

pub fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn create(parent: Lin, text: &str, inode: NewInode) -> Change {
    Change::Create(Create::new(parent, name(text), inode))
}

pub async fn create_as(session: &Session, requester: Requester, text: &str) -> Result<(), ClientError> {
    let creating = session.execute_one("create", create(Lin::ROOT, text, new_file()));
    requester.scope(Box::pin(creating)).await.map(drop)
}

#[test]
fn changes_reads_and_denials_are_attributed_by_the_node() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let bob = office.enrol("bob", Some("1001:1001")).await;
        let session = office.attach(bob.clone()).await.open_session("bob").await.unwrap();
        Box::pin(claims_of_a_client_are_ignored(&office, &session)).await;
        Box::pin(files_service_names_its_caller(&office, &bob)).await;
        Box::pin(reads_and_denials_are_audited(&office, &session)).await;
        Box::pin(admin_mount_asserts_its_users_and_a_block_warns_of_it(&office)).await;

        office.admin.block_user("bob", true).await.unwrap();
        assert_eq!(create_as(&session, user(1000), "late").await.unwrap_err().code(), ErrorCode::Blocked);
        assert!(get(session.client(), "public").await.unwrap_err().contains("blocked"));
    });
}

async fn claims_of_a_client_are_ignored(office: &Office, bob: &Session) {
    let relay =
        Relay { protocol: Protocol::Smb, uid: Some(1000), address: "192.0.2.7".parse().ok(), is_confined: true };
    create_as(bob, Requester { relay: Some(relay), ..user(1000) }, "forged").await.unwrap();
    create_as(bob, Requester::attributed(relay), "unconfined").await.unwrap();
    for path in ["/forged", "/unconfined"] {
        let actor = office.actor_of("create", path).await;
        assert_eq!(
            (actor.description.as_str(), actor.verified),
            ("uid 1001 of client bob at 127.0.0.1 (native)", true)
        );
    }

    let local = office.admin.open_session("server").await.unwrap();
    create_as(&local, Requester::attributed(relay), "relayed").await.unwrap();
    assert_eq!(office.who("create", "/relayed").await, "uid 1000 at 192.0.2.7 (smb)");
}

async fn admin_mount_asserts_its_users_and_a_block_warns_of_it(office: &Office) {
    assert!(office.admin.block_user("1003", true).await.unwrap().is_empty());
    let identity = Some(listeners::admin(&office.cluster));
    let endpoint = endpoint_at(office.daemons.node(0).port(), &office.cluster, identity);
    let client = office.daemons.connect(vec![endpoint]).await;
    let session = client.open_session(&format!("{}kiosk", vfs::MOUNT_LABEL)).await.unwrap();
    let relay = Relay { protocol: Protocol::Native, uid: Some(1004), address: None, is_confined: false };
    create_as(&session, Requester::attributed(relay), "asserted").await.unwrap();
    let actor = office.actor_of("create", "/asserted").await;
    assert_eq!((actor.uid, actor.verified, actor.address.as_str()), (Some(1004), false, "127.0.0.1"));
    let warnings = office.admin.block_user("1004", true).await.unwrap();
    assert!(warnings.iter().any(|text| text.to_string().contains("mount on kiosk")), "{warnings:?}");
}

async fn files_service_names_its_caller(office: &Office, bob: &Endpoint) {
    let connection = bob.connect().await.unwrap();
    let upload = v1::WriteFileRequest { path: "/upload".to_owned(), data: "data".into(), ..Default::default() };
    connection.files().write(futures::stream::iter([upload.clone()])).await.unwrap();
    // The next write is not merged with the creation.
    office.admin.create_snapshot("uploaded").await.unwrap();
    connection
        .files()
        .write(futures::stream::iter([v1::WriteFileRequest { offset: Some(4), ..upload }]))
        .await
        .unwrap();
    for action in ["create", "write"] {
        let actor = office.actor_of(action, "/upload").await;
        assert_eq!(
            (actor.description.as_str(), actor.verified),
            ("uid 1001 of client bob at 127.0.0.1 (native)", true)
        );
    }
}

async fn reads_and_denials_are_audited(office: &Office, bob: &Session) {
    let admin = office.admin.open_session("admin").await.unwrap();
    put(&admin, "public", b"news").await;
    let closed = create(Lin::ROOT, "closed", NewInode::new(FileKind::Directory, 0o755));
    let closed = admin.execute_on_inode("mkdir", closed).await.unwrap().lin;
    admin.execute_one("create", create(Lin::ROOT, "secret", NewInode::new(FileKind::File, 0o600))).await.unwrap();

    assert_eq!(get(bob.client(), "public").await.unwrap(), b"news");
    assert!(get(bob.client(), "secret").await.is_err());
    assert!(bob.execute_one("create", create(closed, "new", new_file())).await.is_err());
    put(&admin, "cloned", b"news").await;
    let from = office.admin.resolve(&FilePath::new("/cloned").unwrap(), LastLink::Keep, None).await.unwrap().lin;
    let to = bob.execute_on_inode("create", create(Lin::ROOT, "copy", new_file())).await.unwrap().lin;
    let clone = CloneRange { from, snapshot: None, from_offset: 0, to, to_offset: 0, length: 4, mtime: None };
    bob.execute_one("clone", Change::Clone(clone)).await.unwrap();
    for (action, path) in [("read", "/public"), ("read", "/cloned"), ("denied", "/secret"), ("denied", "/closed/new")] {
        assert_eq!(office.actor_of(action, path).await.uid, Some(1001), "{action} {path}");
    }
}

/// Creates a file through a mount, and writes to it.
async fn save(vfs: &Arc<Vfs>, uid: u32, text: &str) -> vfs::Result<FileHandle> {
    let saving = async {
        let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid, gid: uid });
        let node = vfs.create(Node::head(Lin::ROOT), name(text), new).await?.node;
        let (_, handle) = vfs.open(node, vfs::OpenMode::Write).await?;
        vfs.write(&handle, WriteMode::At(0), b"data").await?;
        vfs.flush(&handle).await?;
        Ok::<_, vfs::Error>(handle)
    };
    user(uid).scope(Box::pin(saving)).await
}

/// Saves files until the mount has an exclusive lease.
async fn work_under_lease(office: &Office, vfs: &Arc<Vfs>, uid: u32, prefix: &str) {
    let clock = Clock::real();
    for number in 0..600 {
        save(vfs, uid, &format!("{prefix}-{number}")).await.unwrap();
        if office.admin.leases().await.unwrap().iter().any(|lease| lease.mode() == v1::LeaseMode::Exclusive) {
            return;
        }
        clock.sleep(Duration::from_millis(500)).await;
    }
    panic!("the mount got no exclusive lease");
}

#[test]
fn files_beside_those_that_a_mount_reads_are_not_audited_as_read() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let admin = office.admin.open_session("admin").await.unwrap();
        for text in ["a", "b", "c"] {
            put(&admin, text, b"salaries").await;
        }
        let vfs = office.mount(office.enrol("host", None).await).await;
        Box::pin(work_under_lease(&office, &vfs, 1000, "own")).await;
        let reading = async {
            let root = Node::head(Lin::ROOT);
            vfs.list(root, None, 1000).await.unwrap();
            for text in ["a", "b"] {
                let node = vfs.lookup(root, &name(text)).await.unwrap().node;
                let (_, handle) = vfs.open(node, vfs::OpenMode::Read).await.unwrap();
                assert_eq!(vfs.read(&handle, 0, 100).await.unwrap().concat(), b"salaries");
            }
        };
        user(1000).scope(Box::pin(reading)).await;
        Box::pin(assert_third_file_is_unread(&office)).await;
    });
}

async fn assert_third_file_is_unread(office: &Office) {
    office.actor_of("read", "/b").await;
    let request = v1::ListFileEventsRequest { action: "read".to_owned(), ..Default::default() };
    let events = office.admin.file_events(request).await.unwrap().events;
    assert!(events.iter().all(|event| event.path != b"/c".as_slice()), "{events:?}");
}

#[test]
fn files_beside_those_that_a_mount_without_an_export_reads_are_not_audited_as_read() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let admin = office.admin.open_session("admin").await.unwrap();
        for text in ["a", "b", "c"] {
            put(&admin, text, b"salaries").await;
        }
        let client = office.daemons.client(0).await;
        let front_end = FrontEnd::Mount(LeaseMode::Shared);
        let vfs =
            Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap();
        let root = Node::head(Lin::ROOT);
        // Only a lookup requests a lease.
        Box::pin(vfs.lookup(root, &name("a"))).await.unwrap();
        Box::pin(vfs.list(root, None, 1000)).await.unwrap();
        assert_eq!(office.admin.leases().await.unwrap().len(), 1);
        for text in ["a", "b"] {
            let node = Box::pin(vfs.lookup(root, &name(text))).await.unwrap().node;
            let (_, handle) = Box::pin(vfs.open(node, vfs::OpenMode::Read)).await.unwrap();
            assert_eq!(Box::pin(vfs.read(&handle, 0, 100)).await.unwrap().concat(), b"salaries");
        }
        Box::pin(assert_third_file_is_unread(&office)).await;
    });
}

#[test]
fn shared_mount_keeps_its_users_apart_and_outlasts_a_block() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let password = Some("correct horse battery".to_owned());
        let account =
            v1::CreateAccountRequest { name: "eve".to_owned(), uid: Some(1002), password, ..Default::default() };
        office.admin.create_account(account).await.unwrap();
        let host = office.enrol("host", None).await;
        let vfs = office.mount(host.clone()).await;
        Box::pin(replayed_changes_keep_their_users(&office, &vfs, &host)).await;
        Box::pin(only_the_blocked_user_is_refused(&office, &vfs, &host)).await;
    });
}

async fn replayed_changes_keep_their_users(office: &Office, vfs: &Arc<Vfs>, host: &Endpoint) {
    work_under_lease(office, vfs, 1000, "first").await;
    for uid in [1000, 1002] {
        save(vfs, uid, &format!("logged-{uid}")).await.unwrap();
    }
    let reset = v1::ResetLeasesRequest { session: vfs.session_id().0, ..Default::default() };
    host.connect().await.unwrap().leases().reset(reset).await.unwrap();
    vfs.sync_directory(Node::head(Lin::ROOT)).await.unwrap();
    assert_eq!(office.who("create", "/logged-1000").await, "uid 1000 of client host at 127.0.0.1 (native)");
    let eve = office.actor_of("create", "/logged-1002").await;
    assert_eq!((eve.user.as_str(), eve.verified), ("eve", false));
}

async fn only_the_blocked_user_is_refused(office: &Office, vfs: &Arc<Vfs>, host: &Endpoint) {
    let root = Node::head(Lin::ROOT);
    work_under_lease(office, vfs, 1000, "second").await;
    let held = save(vfs, 1002, "accepted").await.unwrap();
    let mapped = save(vfs, 1002, "mapped").await.unwrap();
    office.admin.block_user("eve", true).await.unwrap();
    vfs.sync_directory(root).await.unwrap();
    assert_eq!(office.actor_of("create", "/accepted").await.user, "eve");

    // Beyond the time for which the cluster still takes eve's logged changes.
    Clock::real().sleep(Duration::from_secs(35)).await;
    let session = office.attach(host.clone()).await.open_session("by hand").await.unwrap();
    let log = |change| {
        user(1002).scope(Box::pin(session.apply_logged(
            Vec::new(),
            LogPosition::default(),
            vec![(Timestamp::default(), change)],
        )))
    };
    assert_eq!(log(create(Lin::ROOT, "late", new_file())).await.unwrap_err().code(), ErrorCode::Blocked);

    work_under_lease(office, vfs, 1000, "third").await;
    assert_eq!(save(vfs, 1002, "refused").await.map(drop), Err(Errno::ACCESS.into()));
    let writing = Box::pin(vfs.write(&held, WriteMode::At(0), b"more"));
    assert_eq!(user(1002).scope(writing).await, Err(Errno::ACCESS.into()));
    user(1002).scope(Box::pin(vfs.release(&held))).await;
    save(vfs, 1000, "unaffected").await.unwrap();
    vfs.sync_directory(root).await.unwrap();
    Box::pin(refused_pages_are_rescued(office, vfs, &mapped)).await;

    office.admin.block_user("eve", false).await.unwrap();
    create_as(&session, user(1002), "unblocked").await.unwrap();
}

/// The program may have changed the pages before the block, and the kernel sends them only once.
async fn refused_pages_are_rescued(office: &Office, vfs: &Arc<Vfs>, mapped: &FileHandle) {
    let home = tempfile::tempdir().unwrap();
    let rescue = home.path().join("rescue");
    vfs.stop_after_loss("test".to_owned(), rescue.clone());
    let writing = Box::pin(vfs.write_pages(mapped, 0, "page".into()));
    assert_eq!(user(1002).scope(writing).await, Err(Errno::ACCESS.into()));
    let is_rescued = || async { rescue.exists().then_some(()).ok_or_else(|| "no directory".to_owned()) };
    Box::pin(office.daemons.until("the pages are rescued", is_rescued)).await;
    save(vfs, 1000, "afterwards").await.unwrap();
    assert_eq!([sync_as(vfs, 1000).await, sync_as(vfs, 1002).await], [Ok(()), Err(Errno::ACCESS.into())]);
}

async fn sync_as(vfs: &Vfs, uid: u32) -> vfs::Result<()> {
    user(uid).scope(Box::pin(vfs.sync_directory(Node::head(Lin::ROOT)))).await
}

#[test]
fn late_changes_of_a_blocked_user_are_rescued_without_stopping_the_others() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let (proxy, port) = Proxy::to_port(office.daemons.node(0).port()).await;
        let Endpoint::Tcp { tls, .. } = office.enrol("host", None).await else { panic!("not a TCP endpoint") };
        let vfs = office.mount(Endpoint::Tcp { address: format!("127.0.0.1:{port}"), tls }).await;
        let home = tempfile::tempdir().unwrap();
        let rescue = home.path().join("rescue");
        vfs.stop_after_loss("test".to_owned(), rescue.clone());
        Box::pin(log_changes_of_two_users(&office, &vfs)).await;

        proxy.stall();
        office.admin.block_user("1002", true).await.unwrap();
        // Beyond the time for which the cluster still takes that user's logged changes.
        Clock::real().sleep(Duration::from_secs(35)).await;
        proxy.release();
        let is_rescued = || async { rescue.exists().then_some(()).ok_or_else(|| "no directory".to_owned()) };
        Box::pin(office.daemons.until("the changes are rescued", is_rescued)).await;

        save(&vfs, 1000, "afterwards").await.unwrap();
        assert_eq!([sync_as(&vfs, 1000).await, sync_as(&vfs, 1002).await], [Ok(()), Err(Errno::ACCESS.into())]);
        for (action, path) in [("create", "/new"), ("delete", "/old"), ("create", "/afterwards")] {
            assert_eq!(office.actor_of(action, path).await.uid, Some(1000), "{action} {path}");
        }
    });
}

/// Logs more changes of UID 1002 than a stalled proxy lets pass, and then a creation and a removal by UID 1000.
async fn log_changes_of_two_users(office: &Office, vfs: &Arc<Vfs>) {
    let root = Node::head(Lin::ROOT);
    work_under_lease(office, vfs, 1000, "first").await;
    save(vfs, 1002, "early").await.unwrap();
    let old = save(vfs, 1000, "old").await.unwrap();
    user(1000).scope(Box::pin(vfs.release(&old))).await;
    sync_as(vfs, 1000).await.unwrap();
    let late = (0..100).map(|number| (1002, format!("{number:0200}")));
    for (uid, text) in late.chain([(1000, "new".to_owned())]) {
        let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid, gid: uid });
        user(uid).scope(Box::pin(vfs.create(root, name(&text), new))).await.unwrap();
    }
    user(1000).scope(Box::pin(vfs.remove(root, name("old"), Removal::NotDirectory))).await.unwrap();
}

#[test]
fn real_entry_cannot_pass_for_the_snapshots() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let host = office.enrol("host", None).await;
        let admin = office.admin.open_session("admin").await.unwrap();
        put(&admin, "file", b"genuine").await;
        office.admin.create_snapshot("monday").await.unwrap();

        let session = office.attach(host.clone()).await.open_session("forger").await.unwrap();
        let lin = session.execute_on_inode("create", create(Lin::ROOT, "own", new_file())).await.unwrap().lin;
        let rename = |from, to, mode| {
            Change::Rename(Rename {
                from_parent: Lin::ROOT,
                from_name: name(from),
                to_parent: Lin::ROOT,
                to_name: name(to),
                mode,
            })
        };
        for change in [
            create(Lin::ROOT, ".snapshot", NewInode::new(FileKind::Directory, 0o755)),
            Change::Link { lin, parent: Lin::ROOT, name: name(".snapshot") },
            rename("own", ".snapshot", RenameMode::Replace),
            rename(".snapshot", "own", RenameMode::Exchange),
        ] {
            assert!(session.execute_one("forge", change).await.unwrap_err().to_string().contains("is reserved"));
        }

        // A cluster may have such names from before they were reserved.
        let mut parent = Lin::ROOT;
        for (text, kind) in
            [(".snapshot", FileKind::Directory), ("monday", FileKind::Directory), ("file", FileKind::File)]
        {
            parent =
                admin.execute_on_inode("create", create(parent, text, NewInode::new(kind, 0o777))).await.unwrap().lin;
        }
        let vfs = office.mount(host).await;
        Box::pin(mount_shows_only_the_snapshots(&vfs)).await;
        Box::pin(real_entry_is_reached_by_its_alias(&vfs)).await;
    });
}

async fn mount_shows_only_the_snapshots(vfs: &Arc<Vfs>) {
    let root = Node::head(Lin::ROOT);
    let snapshots = vfs.lookup(root, &name(".snapshot")).await.unwrap().node;
    let monday = vfs.lookup(snapshots, &name("monday")).await.unwrap().node;
    assert_eq!(vfs.lookup(monday, &name("file")).await.unwrap().attributes.size, 7);
    let renaming = vfs.rename((root, name("own")), (root, name(".snapshot")), RenameMode::Replace);
    assert_eq!(Box::pin(renaming).await.map(drop), Err(Errno::EXIST.into()));
}

async fn real_entry_is_reached_by_its_alias(vfs: &Arc<Vfs>) {
    let root = Node::head(Lin::ROOT);
    let alias = name(".snapshot (stored)");
    let (page, _) = vfs.list(root, None, 1).await.unwrap();
    let stored = vfs.lookup(root, &alias).await.unwrap().node;
    assert_eq!((&page[0].name, page[0].node), (&alias, stored));
    assert_eq!(vfs.list(root, Some(&alias), 1).await.unwrap().0[0].name, name("file"));

    // An entry that really has that name comes first.
    let new = NewFile::new(FileKind::File, 0o644, FileOwner { uid: 0, gid: 0 });
    let namesake = Box::pin(vfs.create(root, alias.clone(), new)).await.unwrap().node;
    assert_eq!(vfs.list(root, None, 1).await.unwrap().0[0].node, namesake);
    Box::pin(vfs.remove(root, alias.clone(), Removal::NotDirectory)).await.unwrap();

    let monday = vfs.lookup(stored, &name("monday")).await.unwrap().node;
    Box::pin(vfs.remove(monday, name("file"), Removal::NotDirectory)).await.unwrap();
    Box::pin(vfs.remove(stored, name("monday"), Removal::Directory)).await.unwrap();
    Box::pin(vfs.remove(root, alias.clone(), Removal::Directory)).await.unwrap();
    assert_eq!(vfs.lookup(root, &alias).await.map(drop), Err(Errno::NOENT.into()));
}
