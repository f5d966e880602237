//! A client that sends whatever it likes, with a valid certificate for one export, and an admin that forges blocks.

use std::fs;

use client::{Client, FilePath, LastLink, Options};
use runtime::{Clock, Tasks};
use testkit::cluster::{Cluster, eventually};
use tonic::{Response, Status};
use types::{
    AttributeChanges, BlockId, Change, CloneRange, Content, Create, Credentials, Extent, FileExtent, FileKind, Lin,
    Lock, LockKind, LockMode, LockRange, Name, NewExtent, NewInode, Outcome, PgId, PgVersion, Removal, Rename,
    RenameMode, ReplicaSet, SessionId, SnapshotId,
};
use wire::{Connection, Failure, Requester, v1};

use super::{Certificate, DEADLINE, DENIED};

/// `/home` is exported to the attacker, who runs as user 1000. `/secret` is not, although anyone may read and write it.
struct Attack {
    cluster: Cluster,
    admin: Client,
    certificate: Certificate,
    to: Connection,
    session: SessionId,
    sequence: u64,
}

fn name(text: &'static str) -> Name {
    Name::new(text).unwrap()
}

fn code<T>(response: Result<Response<T>, Status>) -> String {
    response.map_or_else(|status| Failure::from(status).code.to_string(), |_| "ok".to_owned())
}

fn create(parent: Lin, text: &'static str, inode: NewInode) -> Change {
    Change::Create(Create::new(parent, name(text), inode))
}

fn file() -> NewInode {
    NewInode::new(FileKind::File, 0o644)
}

fn rename(from: (Lin, &'static str), to: (Lin, &'static str)) -> Change {
    let from_name = name(from.1);
    let to_name = name(to.1);
    Change::Rename(Rename { from_parent: from.0, from_name, to_parent: to.0, to_name, mode: RenameMode::Replace })
}

fn chmod(lin: Lin, mode: u32) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { mode: Some(mode), ..AttributeChanges::default() } }
}

fn write(lin: Lin, extent: NewExtent) -> Change {
    Change::Write { lin, content: Content::Extents(vec![extent]), mtime: None }
}

impl Attack {
    async fn prepare(tasks: &Tasks) -> Self {
        let cluster = Cluster::formed(3).unwrap();
        let mut data = vec![0; 100_000];
        testkit::seed().fill(&mut data);
        fs::write(cluster.path("data"), data).unwrap();
        cluster.cli_without_cluster().ok("fs mkdir -p /home/private /secret");
        for path in ["/secret/data", "/home/data", "/home/private/data", "/home/moved"] {
            cluster.cli_without_cluster().ok(&format!("fs put {} {path}", cluster.path("data").display()));
        }
        for line in ["fs ln /home/data /secret/link", "snapshot create monday", "fs mv /home/moved /secret"] {
            cluster.cli_without_cluster().ok(line);
        }
        cluster.cli_without_cluster().ok("export create home /home --clients 127.0.0.0/8");
        cluster.cli_without_cluster().ok("export create secret /secret");
        let certificate = Certificate::create(&cluster, "mallory", "--role client --export home --run-as 1000:1000");
        let admin = Certificate::create(&cluster, "ada", "--role admin").endpoint(0);
        let admin = Client::connect(Options::new(vec![admin], tasks.clone())).await.unwrap();
        let to = certificate.endpoint(1).connect().await.unwrap();
        let session =
            to.namespace().open_session(v1::OpenSessionRequest::default()).await.unwrap().into_inner().session;
        let attack = Self { cluster, admin, certificate, to, session: SessionId(session), sequence: 0 };
        let mut modes = Vec::new();
        for (path, mode) in [("/home", 0o1777), ("/home/private", 0o700), ("/secret", 0o777), ("/secret/data", 0o666)] {
            modes.push(chmod(attack.lin(path).await, mode));
        }
        let results = attack.admin.open_session("test").await.unwrap().execute(modes).await.unwrap();
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        attack
    }

    async fn lin(&self, path: &'static str) -> Lin {
        self.admin.resolve(&FilePath::new(path).unwrap(), LastLink::Keep, None).await.unwrap().lin
    }

    async fn first_extent(&self, lin: Lin) -> Extent {
        match self.admin.list_extents(lin, 0, None).await.unwrap().extents.remove(0) {
            FileExtent::Block(extent) => extent,
            FileExtent::Tail(_) => panic!("not a block"),
        }
    }

    async fn execute(&mut self, change: Change) -> Result<Outcome, Failure> {
        self.sequence += 1;
        let changes = vec![v1::NumberedChange { sequence: self.sequence, change: Some(change.try_into().unwrap()) }];
        let request = v1::ExecuteRequest { session: self.session.0, low_water: 1, changes, ..Default::default() };
        let result = self.to.namespace().execute(request).await?.into_inner().results.remove(0);
        client::ChangeResult::try_from(result).unwrap()
    }

    async fn rejected(&mut self, change: Change, expected: &str) {
        assert_eq!(
            self.execute(change.clone()).await.map_err(|error| error.code.to_string()),
            Err(expected.to_owned()),
            "{change:?}"
        );
    }

    async fn create_own(&mut self, text: &'static str) -> Lin {
        let change = create(self.lin("/home").await, text, NewInode { mode: 0o4755, ..file() });
        let Ok(Outcome::Inode(created)) = self.execute(change).await else { panic!("cannot create {text}") };
        assert_eq!((created.uid, created.gid, created.mode), (1000, 1000, 0o755), "it asked to be setuid root");
        created.lin
    }

    /// Returns the result of every kind of read of an inode.
    async fn reads(&self, Lin(lin): Lin, snapshot: Option<u64>) -> Vec<String> {
        let mut to = self.to.namespace();
        let describe = v1::DescribeRequest { lins: vec![lin], snapshot, with_content: true, ..Default::default() };
        let described = match to.describe(describe).await.unwrap().into_inner().results.remove(0).result.unwrap() {
            v1::describe_result::Result::Inode(_) => "ok".to_owned(),
            v1::describe_result::Result::Error(error) => error.code,
        };
        vec![
            described,
            code(to.lookup(v1::LookupRequest { start: lin, names: Vec::new(), snapshot }).await),
            code(to.list_extents(v1::ListExtentsRequest { lin, offset: 0, limit: 1, snapshot }).await),
            code(to.seek_file(v1::SeekFileRequest { lin, offset: 0, what: v1::Seek::Data.into(), snapshot }).await),
            code(to.list_links(v1::ListLinksRequest { lin, snapshot }).await),
        ]
    }

    async fn read_outside(&self) {
        let moved = self.lin("/secret/moved").await;
        let secret = self.lin("/secret/data").await;
        let data = self.lin("/home/data").await;
        let home = self.lin("/home").await;
        let monday = Some(self.admin.snapshots().await.unwrap()[0].id.0);
        for (lin, snapshot, expected) in [
            (data, None, "ok"),
            (data, monday, "ok"),
            // Moving a file out of the export withdraws its earlier versions too.
            (moved, monday, "access_denied"),
            (moved, None, "no_inode"),
            (secret, None, "no_inode"),
            (secret, monday, "no_inode"),
            (Lin::ROOT, None, "no_inode"),
            (self.lin("/home/private/data").await, None, "access_denied"),
        ] {
            assert_eq!(self.reads(lin, snapshot).await, [expected; 5], "{lin} in {snapshot:?}");
        }
        let mut to = self.to.namespace();
        let outside = self.lin("/secret").await.0;
        let lock = Lock { kind: LockKind::Whole, owner: 1, range: LockRange::ALL, mode: LockMode::Exclusive };
        let codes = [
            code(to.read_directory(v1::ReadDirectoryRequest { lin: outside, ..Default::default() }).await),
            code(to.disk_usage(v1::DiskUsageRequest { directory: outside, snapshot: None }).await),
            code(to.stat_fs(v1::StatFsRequest { directory: Some(outside) }).await),
            code(self.to.leases().headroom(v1::HeadroomRequest { lin: outside, ..Default::default() }).await),
            code(to.list_locks(v1::ListLocksRequest { lin: secret.0 }).await),
            code(
                to.test_lock(v1::TestLockRequest { lin: secret.0, lock: Some(lock.into()), ..Default::default() })
                    .await,
            ),
        ];
        assert_eq!(codes, ["no_inode"; 6]);
        let lookup = |names: &[&'static str]| {
            let names = names.iter().map(|name| (*name).into()).collect();
            v1::LookupRequest { start: home.0, names, snapshot: None }
        };
        assert_eq!(code(to.lookup(lookup(&[".."])).await), "invalid_message");
        assert_eq!(code(to.lookup(lookup(&["private", "data"])).await), "access_denied");
        let links = async |lin| self.to.namespace().list_links(v1::ListLinksRequest { lin, snapshot: None }).await;
        assert_eq!(links(home.0).await.unwrap().into_inner().links, []);
        assert_eq!(links(data.0).await.unwrap().into_inner().links.len(), 1, "the link in /secret is hidden");
        assert_eq!(to.stat_fs(v1::StatFsRequest::default()).await.unwrap().into_inner().inodes, 0);

        // Neither another export nor other credentials are to be had for the asking.
        let asking = |export: &str| Requester {
            export: export.to_owned(),
            credentials: Credentials::ROOT,
            relay: None,
            caller: None,
        };
        assert_eq!(code(asking("secret").scope(to.lookup(lookup(&[]))).await), "denied");
        assert_eq!(code(asking("home").scope(to.lookup(lookup(&["private", "data"]))).await), "access_denied");
    }

    async fn change_outside(&mut self) {
        let home = self.lin("/home").await;
        let outside = self.lin("/secret").await;
        let secret = self.lin("/secret/data").await;
        let data = self.lin("/home/data").await;
        let own = self.create_own("own").await;
        let snapshot = self.admin.snapshots().await.unwrap()[0].id;
        let clone = |from, snapshot: Option<SnapshotId>| {
            Change::Clone(CloneRange {
                from,
                snapshot,
                from_offset: 0,
                to: own,
                to_offset: 0,
                length: 4096,
                mtime: None,
            })
        };
        let device =
            NewInode { content: Content::Device(types::Device::default()), ..NewInode::new(FileKind::BlockDevice, 0) };
        for (change, expected) in [
            (create(outside, "new", file()), "no_inode"),
            (Change::Link { lin: secret, parent: home, name: name("stolen") }, "no_inode"),
            (Change::Link { lin: own, parent: outside, name: name("planted") }, "no_inode"),
            (rename((outside, "data"), (home, "stolen")), "no_inode"),
            (rename((home, "own"), (outside, "planted")), "no_inode"),
            (Change::Remove { parent: outside, name: name("data"), expect: Removal::NotDirectory }, "no_inode"),
            (Change::Write { lin: secret, content: Content::Inline("x".into()), mtime: None }, "no_inode"),
            (Change::OpenHandle { lin: secret }, "no_inode"),
            (clone(secret, None), "no_inode"),
            (clone(secret, Some(snapshot)), "no_inode"),
            (clone(self.lin("/home/private/data").await, None), "access_denied"),
            (Change::Write { lin: data, content: Content::Inline("x".into()), mtime: None }, "access_denied"),
            (rename((home, "own"), (home, "data")), "not_permitted"),
            (Change::Link { lin: data, parent: home, name: name("kept") }, "not_permitted"),
            (chmod(data, 0o666), "not_permitted"),
            (create(home, "disk", device), "not_permitted"),
            (Change::PinSnapshot { snapshot, label: String::new() }, "not_permitted"),
        ] {
            self.rejected(change, expected).await;
        }
        self.execute(clone(data, None)).await.unwrap();

        // A retry gets the first result, although the name that it was authorized for is gone.
        self.execute(Change::OpenHandle { lin: own }).await.unwrap();
        for _ in 0..2 {
            self.execute(Change::Remove { parent: home, name: name("own"), expect: Removal::NotDirectory })
                .await
                .unwrap();
            self.sequence -= 1;
        }
        self.sequence += 1;
        assert_eq!(self.reads(own, None).await, ["ok"; 5], "an unlinked file stays open");
        let left = self.create_own("left").await;
        self.execute(Change::OpenHandle { lin: left }).await.unwrap();
        self.cluster.cli_without_cluster().ok("fs mv /home/left /secret");
        self.cluster.cli_without_cluster().ok("fs rm /secret/left");
        assert_eq!(self.reads(left, None).await, ["no_inode"; 5], "it left the export before it was unlinked");
        let other = self.admin.open_session("test").await.unwrap();
        let create = Create { open: true, ..Create::new(outside, name("unlinked"), file()) };
        let unlinked = other.execute_on_inode("create", Change::Create(create)).await.unwrap().lin;
        self.cluster.cli_without_cluster().ok("fs rm /secret/unlinked");
        assert_eq!(self.reads(unlinked, None).await, ["no_inode"; 5]);
    }

    /// A share of a directory's quota would delay those who may write there.
    async fn reserve_room(&self) {
        let opened = self.to.namespace().open_session(v1::OpenSessionRequest::default()).await.unwrap();
        let session = opened.into_inner().session;
        for (path, is_reserved) in [("/home", true), ("/home/private", false)] {
            let allowance = Some(v1::AllowanceRequest { session, generation: 1, reserve: true, ..Default::default() });
            let request = v1::HeadroomRequest { lin: self.lin(path).await.0, uid: 1000, gid: 1000, allowance };
            let grant = self.to.leases().headroom(request).await.unwrap().into_inner().grant.unwrap();
            assert_eq!((grant.open, grant.reserved), (true, is_reserved), "{path}");
        }
        self.to.namespace().close_session(v1::CloseSessionRequest { session }).await.unwrap();
    }

    async fn steal_sessions_and_blocks(&mut self) {
        let victim = self.admin.open_session("victim").await.unwrap();
        let mut to = self.to.namespace();
        let session = victim.id().0;
        let codes = [
            code(to.close_session(v1::CloseSessionRequest { session }).await),
            code(to.raise_block_mark(v1::RaiseBlockMarkRequest { session, mark: u64::MAX }).await),
            code(to.execute(v1::ExecuteRequest { session, low_water: 9, ..Default::default() }).await),
            code(self.to.leases().apply_log(v1::ApplyLogRequest { session, ..Default::default() }).await),
            code(self.to.leases().poll_recalls(v1::PollRecallsRequest { session }).await),
            code(self.to.leases().reset(v1::ResetLeasesRequest { session, ..Default::default() }).await),
            self.replicate(BlockId { session: victim.id(), sequence: 1 }).await.unwrap_err().code.to_string(),
        ];
        assert_eq!(codes, ["denied"; 7]);

        let secret = self.lin("/secret/data").await;
        let data = self.lin("/home/data").await;
        let stolen = self.first_extent(secret).await;
        let readable = self.first_extent(data).await;
        let fetch = async |extent: &Extent, through: Option<Lin>| {
            let used_by = through.map(|lin| v1::BlockUse { lin: lin.0, snapshot: None, offsets: vec![0] });
            let request =
                v1::FetchRequest { ids: vec![extent.block.into()], pg: extent.pg.0, used_by, ..Default::default() };
            code(self.to.blocks().fetch(request).await)
        };
        assert_eq!(fetch(&readable, Some(data)).await, "ok");
        assert_eq!(fetch(&stolen, Some(data)).await, "no_block");
        assert_eq!(fetch(&stolen, Some(secret)).await, "no_inode");
        assert_eq!(fetch(&stolen, None).await, "no_session");
        let unpublished = Extent { block: BlockId { session: victim.id(), sequence: 1 }, ..stolen };
        assert_eq!(fetch(&unpublished, None).await, "denied");
        let announcement = v1::FetchRequest { read_ahead: vec![unpublished.block.into()], ..Default::default() };
        assert_eq!(code(self.to.blocks().fetch(announcement).await), "denied");

        let own = self.create_own("blocks").await;
        let stored = self.replicate(BlockId { session: self.session, sequence: 1 }).await.unwrap();
        self.rejected(write(own, NewExtent { extent: unpublished, ..stored.clone() }), "stale_block").await;
        let never_stored = Extent { block: BlockId { session: self.session, sequence: 2 }, ..stored.extent.clone() };
        let forged = NewExtent { extent: never_stored, acknowledged: ReplicaSet(0b111), ..stored.clone() };
        self.rejected(write(own, forged), "too_few_replicas").await;
        // After a failover, the node that receives the change has not seen the acknowledgements.
        self.to = self.certificate.endpoint(2).connect().await.unwrap();
        self.execute(write(own, stored.clone())).await.unwrap();
        assert_eq!(self.cluster.cli_without_cluster().ok("fs cat /home/blocks"), "block");
    }

    async fn replicate(&self, block: BlockId) -> Result<NewExtent, Failure> {
        let groups = self.to.namespace().placement_groups(v1::PlacementGroupsRequest {}).await?.into_inner().groups;
        let pg = groups[0].id;
        let pg_version = groups[0].version;
        let block::Encoded { stored, digest, plain_length: length } = block::encode(b"block").unwrap();
        let blocks = vec![v1::StoredBlock { id: Some(block.into()), digest: digest.0.to_vec().into(), stored }];
        let response = self.to.blocks().replicate(v1::ReplicateRequest { pg, pg_version, blocks }).await?.into_inner();
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg: PgId(pg) };
        let acknowledged = ReplicaSet(response.acknowledged.try_into().unwrap());
        Ok(NewExtent { extent, pg_version: PgVersion(pg_version), acknowledged })
    }

    /// Tries to destroy a block of a locked snapshot, and to publish another under its digest.
    async fn forge_blocks_as_admin(&self) {
        let cli = self.cluster.cli_without_cluster();
        cli.ok("snapshot lock monday --for 1h");
        let to = Certificate::create(&self.cluster, "eve", "--role admin").endpoint(0).connect().await.unwrap();
        let opened = to.namespace().open_session(v1::OpenSessionRequest::default()).await.unwrap();
        let own = BlockId { session: SessionId(opened.into_inner().session), sequence: 1 };
        let lin = self.lin("/secret/data").await;
        let victim = self.first_extent(lin).await;
        let groups = to.namespace().placement_groups(v1::PlacementGroupsRequest {}).await.unwrap().into_inner().groups;
        let group = groups.iter().find(|group| group.id != victim.pg.0).unwrap();
        let data = vec![0; victim.block_length as usize];
        let other = block::encode(&data).unwrap();
        let replicate = async |id: BlockId, digest: types::Digest| {
            let block =
                v1::StoredBlock { id: Some(id.into()), digest: digest.0.to_vec().into(), stored: other.stored.clone() };
            code(to.call(v1::ReplicateRequest { pg: group.id, pg_version: group.version, blocks: vec![block] }).await)
        };
        assert_eq!(replicate(victim.block, victim.digest).await, "denied");
        assert_eq!(replicate(victim.block, other.digest).await, "denied");
        assert_eq!(replicate(BlockId { session: self.session, sequence: 9 }, other.digest).await, "denied");
        assert_eq!(replicate(BlockId { session: SessionId(1 << 40), ..own }, other.digest).await, "no_session");
        assert_eq!(replicate(own, victim.digest).await, "bad_block");
        assert_eq!(replicate(own, other.digest).await, "ok");

        let extent = Extent { block: own, pg: PgId(group.id), ..victim.clone() };
        let forged = NewExtent { extent, pg_version: PgVersion(group.version), acknowledged: ReplicaSet(0b111) };
        let changes = vec![v1::NumberedChange { sequence: 1, change: write(lin, forged).try_into().ok() }];
        let executed = to
            .namespace()
            .execute(v1::ExecuteRequest { session: own.session.0, low_water: 1, changes, ..Default::default() })
            .await;
        let result = client::ChangeResult::try_from(executed.unwrap().into_inner().results.remove(0)).unwrap();
        assert_eq!(result.unwrap_err().code.as_str(), "too_few_replicas");

        let restore = async |extent: Extent, data: &[u8]| {
            let request = v1::RestoreBlockRequest { extent: Some(extent.into()), data: data.to_vec().into() };
            code(to.verification().restore_block(request).await)
        };
        let original = fs::read(self.cluster.path("data")).unwrap();
        assert_eq!(restore(Extent { digest: other.digest, ..victim.clone() }, &data).await, "wrong_digest");
        assert_eq!(restore(victim, &original).await, "ok");

        assert!((1..=3).all(|node| self.cluster.cli(node).bytes("fs cat /secret/data") == original));
        for method in ["Blocks/Replicate", "Verification/RestoreBlock"] {
            let is_denial = |line: &str| ["eve", "access.deny", method].iter().all(|part| line.contains(part));
            eventually(method, || cli.ok("--json audit --limit 1000").lines().any(is_denial));
        }
    }

    /// Changes the export and the user while connections to all nodes stay open.
    async fn lose_access(&self) {
        let viewer = Certificate::create(&self.cluster, "dashboard", "--role viewer");
        let brief = Certificate::create(&self.cluster, "brief", "--role viewer --valid-for 5s").endpoint(0);
        // On a slow machine, the certificate may have expired before the handshake.
        let brief = brief.connect_lazily().unwrap();
        let list = async |to: &Connection| to.snapshots().list(v1::ListSnapshotsRequest::default()).await.is_ok();
        list(&brief).await;
        let clients = connect_all(&self.certificate);
        let viewers = connect_all(&viewer);
        let attach = async |to: &Connection| to.exports().attach(v1::AttachRequest {}).await.is_ok();

        self.cluster.cli_without_cluster().ok("export update home --clients 192.0.2.0/24");
        until_all(&clients, attach, false).await;
        let output = self
            .cluster
            .cli_without_cluster()
            .run(&format!("--config {} fs ls /", self.certificate.dir.with_file_name("config.toml").display()));
        assert_eq!(output.code, DENIED);
        self.cluster.cli_without_cluster().ok("export update home --no-clients");
        until_all(&clients, attach, true).await;
        until_all(&viewers, list, true).await;
        self.cluster.cli_without_cluster().ok("user revoke mallory");
        self.cluster.cli_without_cluster().ok("user revoke dashboard");
        until_all(&clients, attach, false).await;
        until_all(&viewers, list, false).await;
        until_all(&[brief], list, false).await;
    }
}

fn connect_all(user: &Certificate) -> Vec<Connection> {
    (0..3).map(|index| user.endpoint(index).connect_lazily().unwrap()).collect()
}

/// Waits until a call has the expected success on every connection.
async fn until_all(connections: &[Connection], call: impl AsyncFn(&Connection) -> bool, expected: bool) {
    let clock = Clock::real();
    let deadline = clock.now() + DEADLINE;
    for connection in connections {
        while call(connection).await != expected {
            assert!(clock.now() < deadline, "the call's success is not {expected}");
            clock.sleep(std::time::Duration::from_millis(50)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reaches_nothing_outside_its_export() {
    let tasks = Tasks::new("test");
    let mut attack = Box::pin(Attack::prepare(&tasks)).await;
    Box::pin(attack.read_outside()).await;
    Box::pin(attack.change_outside()).await;
    Box::pin(attack.reserve_room()).await;
    Box::pin(attack.steal_sessions_and_blocks()).await;
    Box::pin(attack.forge_blocks_as_admin()).await;
    Box::pin(attack.lose_access()).await;
}
