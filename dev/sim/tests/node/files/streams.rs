//! Sequential writes through a `vfs`, whose chunker works in the background.
//!
//! A simulation has one thread. So when the write that fills a buffer returns, the chunker has yet to run.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use client::{Client, Options, block_extents};
use runtime::{Clock, Files, Tasks};
use rustix::io::Errno;
use types::{AttributeChanges, FileKind, FileOwner, LeaseMode, Lin};
use vfs::{FileHandle, FrontEnd, NewFile, Node, Vfs, WriteMode};
use wire::{Endpoint, v1};

use super::attribution::name;
use crate::harness::{Daemons, content, find, get_lin, put, simulate};
use crate::proxy::Proxy;

const MIB: usize = 1 << 20;
/// The size of a file's write buffer.
const FULL: usize = 8 * MIB;
const LEASED: FrontEnd = FrontEnd::Mount(LeaseMode::Exclusive);

/// A client that writes in the directory `d`, through a link that can be cut.
struct Fixture {
    daemons: Daemons,
    admin: Client,
    proxy: Proxy,
    client: Client,
    vfs: Arc<Vfs>,
    directory: Node,
    /// What each file consists of.
    bytes: Vec<u8>,
}

fn new(kind: FileKind) -> NewFile {
    NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 })
}

impl Fixture {
    async fn new(front_end: FrontEnd, length: usize) -> Self {
        Box::pin(Self::with_memory(front_end, length, Options::BUFFER_BYTES)).await
    }

    async fn with_memory(front_end: FrontEnd, length: usize, buffer_bytes: usize) -> Self {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let (proxy, socket) = Proxy::to_socket(daemons.node(0).socket());
        let tasks = Tasks::new("test");
        let options = Options { buffer_bytes, ..Options::new(vec![Endpoint::Unix(socket)], tasks.clone()) };
        let client = Client::connect(options).await.unwrap();
        let vfs = Vfs::new(client.clone(), "test".to_owned(), front_end, Clock::real(), tasks).await.unwrap();
        let directory = vfs.create(Node::head(Lin::ROOT), name("d"), new(FileKind::Directory)).await.unwrap().node;
        let fixture = Self { daemons, admin, proxy, client, vfs, directory, bytes: content(1, length) };
        fixture.vfs.stop_after_loss("test".to_owned(), fixture.rescue_directory());
        fixture
    }

    fn rescue_directory(&self) -> PathBuf {
        self.daemons.home(0).join("rescue")
    }

    /// Creates a file, and commits that.
    async fn create(&self, text: &str) -> FileHandle {
        let (_, file) = self.vfs.create_and_open(self.directory, name(text), new(FileKind::File)).await.unwrap();
        self.vfs.sync_directory(self.directory).await.unwrap();
        file
    }

    async fn write(&self, file: &FileHandle, range: Range<usize>, step: usize) {
        for (offset, part) in range.clone().step_by(step).zip(self.bytes[range].chunks(step)) {
            self.vfs.write(file, WriteMode::At(offset as u64), part).await.unwrap();
        }
    }

    async fn assert_stored(&self, text: &str, length: usize) {
        assert!(self.stored(text).await == self.bytes[..length], "{text} differs");
    }

    /// Reads a file as another client, which recalls the writer's exclusive lease.
    async fn stored(&self, text: &str) -> Vec<u8> {
        let steps = self.admin.lookup(self.directory.lin, &[name(text)], None).await.unwrap();
        get_lin(&self.admin, steps.last().unwrap().lin).await.unwrap()
    }

    async fn boundaries(&self, lin: Lin) -> Vec<u64> {
        let map = self.admin.extent_map(lin, 0, None).await.unwrap();
        block_extents(&map.extents).map(|extent| extent.offset).collect()
    }

    async fn commits(&self) -> u64 {
        let mut commits = 0;
        for method in ["Leases/ApplyLog", "Namespace/Execute"] {
            let metric = format!("grpc_requests_total{{method=\"/holdfast.v1.{method}\"}}");
            commits += self.daemons.metric(0, &metric).await.unwrap_or(0);
        }
        commits
    }
}

#[test]
fn stream_is_cut_into_the_blocks_of_a_put() {
    simulate(async || {
        let length = 2 * FULL + 3 * MIB;
        let fixture = Fixture::new(LEASED, length).await;
        put(&fixture.admin.open_session("test").await.unwrap(), "plain", &fixture.bytes).await;
        let expected = fixture.boundaries(find(&fixture.admin, "plain").await).await;
        for step in [MIB, 100_003] {
            let file = fixture.create(&step.to_string()).await;
            fixture.write(&file, 0..length, step).await;
            fixture.vfs.sync(&file).await.unwrap();
            assert_eq!(fixture.boundaries(file.node().lin).await, expected, "writes of {step} bytes");
            fixture.assert_stored(&step.to_string(), length).await;
        }

        let file = fixture.create("unchunked").await;
        fixture.write(&file, 0..FULL, MIB).await;
        fixture.vfs.sync(&file).await.unwrap();
        let before_the_end: Vec<_> = expected.into_iter().filter(|offset| *offset < FULL as u64).collect();
        assert_eq!(fixture.boundaries(file.node().lin).await, before_the_end);
        fixture.assert_stored("unchunked", FULL).await;
    });
}

#[test]
fn unchunked_bytes_are_read_overwritten_and_truncated() {
    simulate(async || {
        let mut fixture = Fixture::new(LEASED, FULL).await;
        let file = fixture.create("read").await;
        fixture.write(&file, 0..FULL, MIB).await;
        assert_eq!(fixture.vfs.backlog().bytes, FULL as u64);
        assert!(fixture.vfs.read(&file, 0, FULL as u32).await.unwrap().concat() == fixture.bytes);
        fixture.vfs.sync(&file).await.unwrap();

        let file = fixture.create("truncated").await;
        fixture.write(&file, 0..FULL, MIB).await;
        let size = AttributeChanges { size: Some(MIB as u64), ..AttributeChanges::default() };
        fixture.vfs.set_attributes_through(&file, size).await.unwrap();
        fixture.vfs.sync(&file).await.unwrap();
        fixture.assert_stored("truncated", MIB).await;
        assert_eq!(fixture.vfs.backlog().bytes, 0);

        // The uploads so far have opened the window, so this write does not wait for the chunker.
        let file = fixture.create("overwritten").await;
        fixture.write(&file, 0..FULL, MIB).await;
        fixture.bytes[MIB..MIB + 100].fill(7);
        fixture.write(&file, MIB..MIB + 100, MIB).await;
        Clock::real().sleep(Duration::from_millis(100)).await;
        fixture.vfs.sync(&file).await.unwrap();
        fixture.assert_stored("overwritten", FULL).await;
    });
}

#[test]
fn unchunked_bytes_are_rescued() {
    simulate(async || {
        let fixture = Fixture::new(LEASED, FULL).await;
        let file = fixture.create("file").await;
        fixture.write(&file, 0..FULL, MIB).await;
        fixture.proxy.cut();
        Box::pin(fixture.vfs.rescue_uncommitted()).await;

        let rescues = Files::real().list(&fixture.rescue_directory()).unwrap();
        let rescued = rescues.iter().find_map(|it| Files::real().read(&it.path.join("files/d/file")).ok());
        assert!(rescued.unwrap() == fixture.bytes);
        assert_eq!(fixture.vfs.sync(&file).await, Err(Errno::IO.into()));
    });
}

#[test]
fn unchunked_bytes_are_replayed_after_a_revocation() {
    simulate(async || {
        let fixture = Fixture::new(LEASED, FULL).await;
        let node = Endpoint::Unix(fixture.daemons.node(0).socket()).connect().await.unwrap();
        let file = fixture.create("file").await;
        fixture.write(&file, 0..FULL - MIB, MIB).await;
        fixture.proxy.cut();
        let reset = v1::ResetLeasesRequest { session: fixture.vfs.session_id().0, ..Default::default() };
        node.leases().reset(reset).await.unwrap();
        fixture.write(&file, FULL - MIB..FULL, MIB).await;
        fixture.proxy.release();
        fixture.vfs.sync(&file).await.unwrap();
        fixture.assert_stored("file", FULL).await;
    });
}

#[test]
fn stream_continues_after_a_recall() {
    simulate(async || {
        let length = FULL + MIB;
        let fixture = Fixture::new(LEASED, length).await;
        let file = fixture.create("file").await;
        fixture.write(&file, 0..FULL, MIB).await;
        assert!(fixture.bytes.starts_with(&fixture.stored("file").await));
        fixture.write(&file, FULL..length, MIB).await;
        fixture.vfs.sync(&file).await.unwrap();
        fixture.assert_stored("file", length).await;
    });
}

#[test]
fn batches_that_are_stored_together_share_a_commit() {
    for front_end in [LEASED, FrontEnd::NfsServer] {
        simulate(async move || {
            let length = 6 * FULL;
            let fixture = Fixture::new(front_end, length).await;
            let file = fixture.create("file").await;
            // This opens the upload window, within which the rest is accepted without the cluster.
            fixture.write(&file, 0..2 * FULL, MIB).await;
            fixture.vfs.sync(&file).await.unwrap();
            let before = fixture.commits().await;
            fixture.proxy.stall();
            fixture.write(&file, 2 * FULL..length, MIB).await;
            fixture.proxy.release();
            fixture.vfs.sync(&file).await.unwrap();
            let commits = fixture.commits().await - before;
            assert!(commits <= 3, "{commits} commits for five batches");
            fixture.assert_stored("file", length).await;
        });
    }
}

#[test]
fn batches_that_share_a_commit_outlast_the_loss_of_their_lease_or_session() {
    for ends_session in [false, true] {
        simulate(async move || {
            let length = 6 * FULL;
            let fixture = Fixture::new(LEASED, length).await;
            let node = Endpoint::Unix(fixture.daemons.node(0).socket()).connect().await.unwrap();
            let file = fixture.create("file").await;
            fixture.write(&file, 0..2 * FULL, MIB).await;
            fixture.vfs.sync(&file).await.unwrap();
            fixture.proxy.stall();
            fixture.write(&file, 2 * FULL..length, MIB).await;
            let session = fixture.vfs.session_id().0;
            if ends_session {
                node.namespace().close_session(v1::CloseSessionRequest { session }).await.unwrap();
            } else {
                node.leases().reset(v1::ResetLeasesRequest { session, ..Default::default() }).await.unwrap();
            }
            fixture.proxy.release();
            fixture.vfs.sync(&file).await.unwrap();
            fixture.assert_stored("file", length).await;
        });
    }
}

#[test]
fn stream_that_fills_the_memory_does_not_hold_up_a_small_write() {
    simulate(async || {
        let length = FULL + MIB;
        let fixture = Box::pin(Fixture::with_memory(LEASED, length, FULL)).await;
        let (small, large) = (fixture.create("small").await, fixture.create("large").await);
        fixture.write(&small, 0..1, 1).await;
        fixture.write(&large, 0..length, length).await;
        assert_eq!(fixture.vfs.try_write(&large, WriteMode::At(length as u64), b"more"), None);
        assert_eq!(fixture.vfs.try_write(&small, WriteMode::At(1), b"more"), Some(Ok(())));
    });
}

#[test]
fn many_files_share_the_memory_for_uncommitted_bytes() {
    simulate(async || {
        let length = MIB / 4;
        let fixture = Fixture::with_memory(FrontEnd::NfsServer, length, 3 * MIB).await;
        let mut files = Vec::new();
        for number in 0..40 {
            files.push(fixture.create(&number.to_string()).await);
        }
        for file in &files {
            fixture.write(file, 0..length, length).await;
            let uncommitted = fixture.vfs.backlog().bytes;
            assert!(uncommitted <= 4 * MIB as u64, "{uncommitted} bytes exceed the memory and its reserve");
        }
        fixture.vfs.flush_all().await.unwrap();
        fixture.assert_stored("39", length).await;
    });
}

/// Writes 100 files of 64 KiB while the link stalls. Returns how many uploads have started 50 ms after the first.
async fn first_group_of_old_buffers(memory: usize) -> u64 {
    let length = 64 << 10;
    let fixture = Box::pin(Fixture::with_memory(FrontEnd::NfsServer, length, memory)).await;
    let mut files = Vec::new();
    for number in 0..100 {
        files.push(fixture.create(&number.to_string()).await);
    }
    futures::future::join_all(files.iter().map(|file| fixture.write(file, 0..length, length))).await;
    fixture.proxy.stall();
    let clock = Clock::real();
    // Each upload of this length adds two seconds.
    let uploads = || fixture.client.upload_grace().as_secs() / 2;
    while uploads() == 0 {
        clock.sleep(Duration::from_millis(10)).await;
    }
    clock.sleep(Duration::from_millis(50)).await;
    let first_group = uploads();
    clock.sleep(Duration::from_secs(2)).await;
    assert!(uploads() >= 100, "only {} uploads have started during a stall", uploads());
    fixture.proxy.release();
    fixture.vfs.flush_all().await.unwrap();
    fixture.assert_stored("99", length).await;
    first_group
}

#[test]
fn old_buffers_that_take_much_of_the_memory_are_written_back_in_groups() {
    simulate(async || {
        let uploads = Box::pin(first_group_of_old_buffers(12 * MIB)).await;
        assert!(uploads <= 32, "{uploads} uploads at once");
    });
}

#[test]
fn small_old_buffers_do_not_wait_for_each_other() {
    simulate(async || {
        let uploads = Box::pin(first_group_of_old_buffers(Options::BUFFER_BYTES)).await;
        assert!(uploads > 64, "only {uploads} uploads at once");
    });
}

#[test]
fn announced_blocks_are_read_ahead_except_on_an_ssd() {
    simulate(async || {
        let fixture = Fixture::new(LEASED, 0).await;
        let session = fixture.admin.open_session("test").await.unwrap();
        let read_bytes = async || {
            let metrics = fixture.daemons.metrics(0).await.unwrap();
            let line = metrics.lines().find(|line| line.starts_with("holdfast_volume_get_bytes_total")).unwrap();
            line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()
        };
        for (seed, class) in [(2, "hdd"), (3, "ssd")] {
            let dir = fixture.daemons.home(0).join("disk/volume").display().to_string();
            let request = v1::AddVolumeRequest { dir, disk_class: Some(class.to_owned()), node: 0 };
            fixture.admin.add_volume(request).await.unwrap();
            put(&session, class, &content(seed, FULL)).await;
            Clock::real().sleep(Duration::from_secs(1)).await;
            let lin = find(&fixture.admin, class).await;
            let map = fixture.admin.extent_map(lin, 0, None).await.unwrap();
            let before = read_bytes().await;
            fixture.admin.announce_reads(lin, None, block_extents(&map.extents));
            Clock::real().sleep(Duration::from_secs(1)).await;
            assert_eq!(read_bytes().await > before, class == "hdd", "{class}");
        }
    });
}
