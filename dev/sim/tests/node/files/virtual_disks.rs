//! What the small reads, writes and syncs of a database or a virtual machine cost through a `vfs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use client::Session;
use futures::future::join_all;
use runtime::{Clock, Tasks};
use types::{AttributeChanges, Change, Clearing, FileKind, FileOwner, LeaseMode, Lin, Tail};
use vfs::{Fallocate, FileHandle, FrontEnd, NewFile, Node, OpenMode, Vfs, WriteMode};

use super::attribution::name;
use crate::harness::{Daemons, content, seed, simulate};

const PAGE: u64 = 4096;
const MIB: u64 = 1 << 20;
const LEASED: FrontEnd = FrontEnd::Mount(LeaseMode::Exclusive);
const UNLEASED: FrontEnd = FrontEnd::NfsServer;

/// A thin image of 1 TiB, which a client has open.
struct Disk {
    daemons: Daemons,
    vfs: Arc<Vfs>,
    file: FileHandle,
}

/// The requests that a node has received.
#[derive(Debug, Default, PartialEq)]
struct Requests {
    commits: u64,
    puts: u64,
    listings: u64,
    fetches: u64,
}

async fn connect(daemons: &Daemons, front_end: FrontEnd) -> Arc<Vfs> {
    let client = daemons.client(0).await;
    Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap()
}

fn page(offset: u64, generation: u64) -> Vec<u8> {
    content(offset + generation, PAGE as usize)
}

impl Disk {
    async fn new(front_end: FrontEnd) -> Self {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let vfs = connect(&daemons, front_end).await;
        let new = |kind| NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 });
        let directory = vfs.create(Node::head(Lin::ROOT), name("d"), new(FileKind::Directory)).await.unwrap().node;
        let (stat, file) = vfs.create_and_open(directory, name("image"), new(FileKind::File)).await.unwrap();
        let changes = AttributeChanges { size: Some(1 << 40), ..AttributeChanges::default() };
        vfs.set_attributes(stat.node, changes).await.unwrap();
        let disk = Self { daemons, vfs, file };
        disk.write_and_sync([0], 0).await;
        assert!(disk.read(0).await == page(0, 0));
        disk
    }

    async fn write(&self, offsets: impl IntoIterator<Item = u64>, generation: u64) {
        for offset in offsets {
            self.vfs.write(&self.file, WriteMode::At(offset), &page(offset, generation)).await.unwrap();
        }
    }

    async fn write_and_sync(&self, offsets: impl IntoIterator<Item = u64>, generation: u64) {
        self.write(offsets, generation).await;
        self.vfs.sync(&self.file).await.unwrap();
    }

    async fn read(&self, offset: u64) -> Vec<u8> {
        self.vfs.read(&self.file, offset, PAGE as u32).await.unwrap().concat()
    }

    async fn allocated(&self) -> u64 {
        self.vfs.stat(self.file.node()).await.unwrap().attributes.allocated
    }

    async fn other_session(&self) -> Session {
        self.daemons.client(0).await.open_session("other").await.unwrap()
    }

    /// Returns the sum of the series whose names start with `prefix`.
    async fn counter(&self, prefix: &str) -> u64 {
        let metrics = self.daemons.metrics(0).await.unwrap();
        let series = metrics.lines().filter(|line| line.starts_with(&format!("holdfast_{prefix}")));
        series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
    }

    async fn calls(&self, method: &str) -> u64 {
        self.counter(&format!("grpc_requests_total{{method=\"/holdfast.v1.{method}\"")).await
    }

    async fn requests_since(&self, earlier: &Requests) -> Requests {
        Requests {
            commits: self.calls("Leases/ApplyLog").await + self.calls("Namespace/Execute").await - earlier.commits,
            puts: self.calls("Blocks/Replicate").await - earlier.puts,
            listings: self.calls("Namespace/ListExtents").await + self.calls("Namespace/Describe").await
                - earlier.listings,
            fetches: self.calls("Blocks/Fetch").await - earlier.fetches,
        }
    }

    async fn cost(&self, work: impl Future<Output = ()>) -> Requests {
        let before = self.requests_since(&Requests::default()).await;
        Box::pin(work).await;
        self.requests_since(&before).await
    }
}

#[test]
fn synced_write_takes_one_request_and_a_read_after_it_no_listing() {
    for front_end in [LEASED, UNLEASED] {
        simulate(async move || {
            let disk = Disk::new(front_end).await;
            // The first read of a hole lists the extents.
            assert!(disk.read(100 * MIB).await == [0; PAGE as usize]);
            disk.read(PAGE).await;
            let work = async {
                for round in 1..=20 {
                    disk.write_and_sync([round * MIB], 0).await;
                    assert!(disk.read(round / 2 * MIB).await == page(round / 2 * MIB, 0));
                }
            };
            let cost = disk.cost(work).await;
            // Leases, handles and attributes are renewed now and then.
            let is_cheap = (20..=23).contains(&cost.commits) && cost.puts == 0 && cost.listings <= 3;
            assert!(is_cheap, "{front_end:?}: {cost:?}");
        });
    }
}

#[test]
fn own_commit_does_not_hide_the_write_of_another_client() {
    simulate(async || {
        let disk = Disk::new(UNLEASED).await;
        let pieces = vec![Tail { offset: 0, bytes: page(0, 1).into() }];
        let patch = Change::Patch { lin: disk.file.node().lin, pieces, mtime: None };
        disk.other_session().await.execute_one("write", patch).await.unwrap();
        disk.write_and_sync([MIB], 0).await;
        assert!(disk.read(0).await == page(0, 1));
        assert!(disk.read(MIB).await == page(MIB, 0));
    });
}

#[test]
fn writers_that_sync_one_file_share_commits() {
    for front_end in [LEASED, UNLEASED] {
        simulate(async move || {
            let disk = Disk::new(front_end).await;
            let writers = (1..=8).map(|writer| disk.write_and_sync([writer * MIB], 0));
            let cost = disk.cost(async { drop(join_all(writers).await) }).await;
            assert!(cost.commits <= 3 && cost.puts == 0, "{front_end:?}: {cost:?}");
            let stored = disk.other_session().await.client().list_extents(disk.file.node().lin, 0, None).await.unwrap();
            assert_eq!(stored.extents.len(), 9);
        });
    }
}

#[test]
fn flush_of_scattered_writes_stores_one_block() {
    for front_end in [LEASED, UNLEASED] {
        simulate(async move || {
            let disk = Disk::new(front_end).await;
            for count in [16, 256] {
                let offsets = || (0..count).map(move |index| index * (512 * MIB / count) + PAGE);
                let cost = disk.cost(disk.write_and_sync(offsets(), count)).await;
                assert!(cost.puts == 1 && cost.commits <= 2, "{front_end:?}, {count} writes: {cost:?}");
                for offset in offsets().step_by(5) {
                    assert!(disk.read(offset).await == page(offset, count), "{front_end:?} at {offset}");
                }
            }
        });
    }
}

#[test]
fn sequential_reader_fetches_only_slices_of_scattered_blocks() {
    simulate(async || {
        let disk = Disk::new(UNLEASED).await;
        let mut expected = vec![0; 4 * MIB as usize];
        for flush in 0..4 {
            let offsets = || (0..256).map(move |index| index * 2 * MIB + flush * 2 * PAGE);
            disk.write_and_sync(offsets(), 0).await;
            for offset in offsets().take(2) {
                expected[offset as usize..][..PAGE as usize].copy_from_slice(&page(offset, 0));
            }
        }
        let reader = connect(&disk.daemons, UNLEASED).await;
        let (_, file) = reader.open(disk.file.node(), OpenMode::Read).await.unwrap();
        let before = disk.counter("volume_get_bytes").await;
        let mut found = Vec::new();
        for offset in (0..4 * MIB).step_by(MIB as usize) {
            found.extend(reader.read(&file, offset, MIB as u32).await.unwrap().concat());
        }
        assert!(found == expected);
        let fetched = disk.counter("volume_get_bytes").await - before;
        assert!((1..MIB).contains(&fetched), "{fetched} bytes of four blocks of 1 MiB");
    });
}

#[test]
fn sequential_reader_fetches_many_slices_with_one_request() {
    simulate(async || {
        let disk = Disk::new(UNLEASED).await;
        let mut expected = vec![0; 16 * MIB as usize];
        // Four blocks of 16 slices each.
        for flush in 0..4 {
            let offsets = || (0..256).map(move |index| (index * 16 + flush * 2) * PAGE);
            disk.write_and_sync(offsets(), 0).await;
            for offset in offsets() {
                expected[offset as usize..][..PAGE as usize].copy_from_slice(&page(offset, 0));
            }
        }
        let reader = connect(&disk.daemons, UNLEASED).await;
        let (_, file) = reader.open(disk.file.node(), OpenMode::Read).await.unwrap();
        let read = async {
            for (offset, expected) in (0..).step_by(MIB as usize).zip(expected.chunks(MIB as usize)) {
                assert!(reader.read(&file, offset, MIB as u32).await.unwrap().concat() == expected, "at {offset}");
            }
        };
        let cost = disk.cost(read).await;
        assert!((1..=20).contains(&cost.fetches), "{cost:?}");
    });
}

#[test]
fn thin_image_looks_thin_while_it_is_written() {
    for front_end in [LEASED, UNLEASED] {
        simulate(async move || {
            let disk = Disk::new(front_end).await;
            let offsets = || (0..10).map(|index| index << 30);
            disk.write(offsets(), 0).await;
            let buffered = disk.allocated().await;
            assert!((10 * PAGE..=11 * PAGE).contains(&buffered), "{front_end:?}: {buffered} bytes");
            for generation in 1..4 {
                disk.write_and_sync(offsets(), generation).await;
            }
            assert_eq!(disk.allocated().await, 10 * PAGE, "{front_end:?}: overwrites allocate nothing");
        });
    }
}

/// Checks a read of `pages`, and the allocated bytes, against the generation of each page that has data.
async fn assert_matches(disk: &Disk, model: &BTreeMap<u64, u64>, offset: u64, pages: u64) {
    let found = disk.vfs.read(&disk.file, offset, (pages * PAGE) as u32).await.unwrap().concat();
    for (offset, found) in (offset..).step_by(PAGE as usize).zip(found.chunks(PAGE as usize)) {
        let expected =
            model.get(&offset).map_or_else(|| vec![0; PAGE as usize], |generation| page(offset, *generation));
        assert!(found == expected, "the page at {offset} is not of generation {:?}", model.get(&offset));
    }
    assert!(disk.allocated().await >= model.len() as u64 * PAGE);
}

#[test]
fn random_writes_discards_and_reads_match_a_model() {
    for front_end in [LEASED, UNLEASED] {
        simulate(async move || {
            let seed = seed();
            let disk = Disk::new(front_end).await;
            let other = disk.other_session().await;
            let mut model = BTreeMap::from([(0, 0)]);
            // Eight areas of 256 KiB, in different stripes and on both sides of 512 MiB.
            let any_page = || seed.below(8) * 100 * MIB + seed.below(64) * PAGE;
            for generation in 1..=80 {
                let mut offsets: Vec<_> = (0..[1, 3, 20, 200][seed.below(4) as usize]).map(|_| any_page()).collect();
                match seed.below(8) {
                    0 => {
                        let (start, length) = (offsets[0], (1 + seed.below(32)) * PAGE);
                        let punch = Fallocate::Clear(Clearing::KeepLength);
                        disk.vfs.fallocate(&disk.file, start, length, punch).await.unwrap();
                        model.retain(|offset, _| !(start..start + length).contains(offset));
                        offsets.clear();
                    }
                    // Another client ends the lease, so this is left for the second half.
                    1 | 2 if generation > 40 => {
                        disk.vfs.sync(&disk.file).await.unwrap();
                        let offset = any_page();
                        let pieces = vec![Tail { offset, bytes: page(offset, generation).into() }];
                        let patch = Change::Patch { lin: disk.file.node().lin, pieces, mtime: None };
                        other.execute_one("write", patch).await.unwrap();
                        model.insert(offset, generation);
                        disk.write_and_sync(offsets.clone(), generation).await;
                    }
                    1..=4 => disk.write(offsets.clone(), generation).await,
                    _ => {
                        let share = offsets.len().div_ceil(4);
                        join_all(offsets.chunks(share).map(|part| disk.write_and_sync(part.to_vec(), generation)))
                            .await;
                    }
                }
                model.extend(offsets.into_iter().map(|offset| (offset, generation)));
                assert_matches(&disk, &model, any_page(), 1).await;
                let area = seed.below(8) * 100 * MIB;
                assert_matches(&disk, &model, area, 32).await;
                assert_matches(&disk, &model, area + 32 * PAGE, 32).await;
            }
        });
    }
}
