//! What the nodes' defragmenter makes of aged images, what that costs, and what it leaves alone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use client::{FileUpdate, Parts, Piece, Session, block_extents};
use runtime::{Clock, Tasks};
use types::{Attributes, Clearing, Create, FileExtent, LeaseMode, Lin, Timestamp};
use vfs::{FrontEnd, Node, OpenMode, Vfs};
use wire::v1;

use super::attribution::name;
use crate::harness::{Daemons, content, find, get_at, new_file, put, remove, seed, simulate};

const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;
const COLD: Duration = Duration::from_secs(20);
/// Short ticks end the quarantine of freed replicas after two seconds.
const TABLES: &str = "[blocks]\ndefragment_after_seconds = 20\n[sessions]\nlease_seconds = 12\n";

/// A file, and the content that it should have.
struct Image {
    daemons: Daemons,
    nodes: usize,
    session: Session,
    lin: Lin,
    expected: Vec<u8>,
    seed: runtime::Seed,
}

#[derive(Clone, Copy, Debug)]
struct Shape {
    extents_per_mib: f64,
    /// The bytes of the blocks that the file uses, for each byte of its data.
    block_bytes_per_byte: f64,
}

async fn sleep(time: Duration) {
    Clock::real().sleep(time).await;
}

impl Image {
    async fn new(nodes: usize, length: u64) -> Self {
        Box::pin(Self::with(nodes, length, TABLES)).await
    }

    async fn with(nodes: usize, length: u64, tables: &str) -> Self {
        let daemons = Daemons::start_with(nodes, tables);
        daemons.form().await;
        let session = daemons.client_of(0..nodes).await.open_session("test").await.unwrap();
        let expected = content(1, length as usize);
        put(&session, "image", &expected).await;
        let lin = find(session.client(), "image").await;
        Self { daemons, nodes, session, lin, expected, seed: seed() }
    }

    async fn write(&mut self, pages: BTreeSet<u64>) {
        let piece = |page| Piece { offset: page * PAGE, bytes: content(self.seed.u64(), PAGE as usize).into() };
        let ranges: Vec<Piece> = pages.into_iter().map(piece).collect();
        for Piece { offset, bytes } in &ranges {
            self.expected[*offset as usize..][..bytes.len()].copy_from_slice(bytes);
        }
        let update =
            FileUpdate { lin: self.lin, created_in: None, ranges, mtime: Timestamp::default(), attributes: None };
        let staged = self.session.stage(vec![update]).await.unwrap().remove(0);
        self.session.publish_update(staged).await.unwrap();
    }

    /// Writes random pages, in batches of eight for each MiB. Returns the worst of each measure between the batches.
    async fn age(&mut self, writes_per_mib: u64) -> Shape {
        let length = self.expected.len() as u64;
        let mut worst = self.shape().await;
        for _ in 0..writes_per_mib / 8 {
            let pages = (0..length / MIB * 8).map(|_| self.seed.below(length / PAGE)).collect();
            self.write(pages).await;
            sleep(Duration::from_millis(1200)).await;
            let shape = self.shape().await;
            worst.extents_per_mib = worst.extents_per_mib.max(shape.extents_per_mib);
            worst.block_bytes_per_byte = worst.block_bytes_per_byte.max(shape.block_bytes_per_byte);
        }
        worst
    }

    async fn extents(&self) -> Vec<FileExtent> {
        let page = self.session.client().list_extents_up_to(self.lin, 0, 4096, None).await.unwrap();
        assert_eq!(page.next_offset, None);
        page.extents
    }

    async fn shape(&self) -> Shape {
        let extents = self.extents().await;
        let data = extents.iter().map(|extent| extent.end() - extent.offset()).sum::<u64>() as f64;
        let blocks: BTreeMap<_, _> =
            block_extents(&extents).map(|extent| (extent.block, extent.block_length)).collect();
        Shape {
            extents_per_mib: extents.len() as f64 * MIB as f64 / data,
            block_bytes_per_byte: blocks.into_values().map(f64::from).sum::<f64>() / data,
        }
    }

    async fn attributes(&self) -> Attributes {
        self.session.client().describe(self.lin, Parts::default(), None).await.unwrap().attributes
    }

    async fn total(&self, metric: &str) -> u64 {
        let mut total = 0;
        for node in 0..self.nodes {
            total += self.daemons.metric(node, metric).await.unwrap();
        }
        total
    }

    async fn rewritten_bytes(&self) -> u64 {
        self.total("defragment_bytes_total").await
    }

    /// Waits until the volumes have at most this many bytes of blocks, and returns how many.
    async fn wait_for_raw_bytes(&self, limit: u64) -> u64 {
        let probe = || async {
            let status = self.session.client().status().await.unwrap();
            let raw: u64 = status.nodes.iter().map(|node| node.block_bytes).sum();
            if raw <= limit { Ok(raw) } else { Err(format!("{raw} bytes instead of {limit}")) }
        };
        self.daemons.until("the old blocks are deleted", probe).await
    }

    async fn assert_content(&self) {
        let mut found = vec![0; self.expected.len()];
        let mut reader = self.session.client().read_file(self.lin, None).await.unwrap();
        while let Some(Piece { offset, bytes }) = reader.next().await.unwrap() {
            found[offset as usize..][..bytes.len()].copy_from_slice(&bytes);
        }
        assert!(found == self.expected, "the content has changed");
    }
}

#[test]
fn fragmentation_is_bounded_while_an_image_is_written_and_recedes_once_it_is_cold() {
    simulate(async || {
        let mut image = Image::new(3, 16 * MIB).await;
        let coding = v1::UpdatePoolRequest {
            name: "default".to_owned(),
            erasure: Some("2+1".to_owned()),
            erasure_after: Some(Duration::from_secs(10).try_into().unwrap()),
            erasure_without_backup: Some(true),
            ..v1::UpdatePoolRequest::default()
        };
        image.session.client().update_pool(coding).await.unwrap();
        let written = image.age(256).await;
        let (before, rewritten_hot) = (image.attributes().await, image.rewritten_bytes().await);
        sleep(COLD * 2).await;
        let (cold, rewritten) = (image.shape().await, image.rewritten_bytes().await);
        let report = format!("written: {written:?}, {rewritten_hot} bytes; cold: {cold:?}, {rewritten} bytes");
        assert!(written.extents_per_mib <= 128.0 && written.block_bytes_per_byte <= 1.8, "{report}");
        assert!(cold.extents_per_mib <= 4.0 && cold.block_bytes_per_byte <= 1.1, "{report}");
        assert!(rewritten <= 3 * 16 * MIB, "{report}");
        let raw = image.wait_for_raw_bytes(16 * MIB * 165 / 100).await;
        println!("{report}; as 2+1: {raw} bytes");
        let after = image.attributes().await;
        assert!(after.revision > before.revision);
        assert_eq!(Attributes { revision: before.revision, ..after }, before);
        image.assert_content().await;
    });
}

#[test]
fn image_whose_writer_has_outrun_the_defragmenter_recovers_once_it_is_cold() {
    simulate(async || {
        let mut image = Image::new(1, 8 * MIB).await;
        for _ in 0..8 {
            let pages = (0..256).map(|_| image.seed.below(8 * MIB / PAGE)).collect();
            image.write(pages).await;
        }
        let written = image.shape().await;
        assert!(written.extents_per_mib > 160.0, "{written:?}");
        sleep(COLD * 2).await;
        let cold = image.shape().await;
        assert!(cold.extents_per_mib <= 4.0 && cold.block_bytes_per_byte <= 1.1, "{cold:?}");
        image.assert_content().await;
    });
}

async fn assert_within_budget(writes_per_mib: u64) {
    let mut image = Image::new(1, 16 * MIB).await;
    let written = image.age(writes_per_mib).await;
    sleep(COLD * 2).await;
    let (cold, rewritten) = (image.shape().await, image.rewritten_bytes().await);
    let report = format!("{writes_per_mib} writes: {written:?}; cold: {cold:?}, {rewritten} bytes");
    println!("{report}");
    assert!((1..=3 * 16 * writes_per_mib * PAGE).contains(&rewritten), "{report}");
    assert!(cold.extents_per_mib < written.extents_per_mib, "{report}");
    image.assert_content().await;
}

#[test]
fn image_with_eight_writes_for_each_mib_is_rewritten_only_within_its_budget() {
    simulate(|| assert_within_budget(8));
}

#[test]
fn image_with_32_writes_for_each_mib_is_rewritten_only_within_its_budget() {
    simulate(|| assert_within_budget(32));
}

#[test]
fn single_writes_to_a_cold_image_cost_only_their_size_even_with_budget_left() {
    simulate(async || {
        let mut image = Image::new(1, 4 * MIB).await;
        image.session.write_at(image.lin, 0, image.expected.clone().into(), None).await.unwrap();
        for page in [100, 400, 700] {
            image.write([page].into()).await;
            sleep(COLD * 2).await;
        }
        assert_eq!(image.rewritten_bytes().await, 3 * PAGE);
    });
}

#[test]
fn discarded_ranges_return_their_space() {
    simulate(async || {
        let mut image = Image::new(1, 16 * MIB).await;
        for start in (0..16 * MIB).step_by(512 << 10) {
            image.session.clear_range(image.lin, start, 448 << 10, Clearing::KeepLength).await.unwrap();
            image.expected[start as usize..][..448 << 10].fill(0);
        }
        sleep(COLD * 2).await;
        image.wait_for_raw_bytes(2 * MIB * 11 / 10).await;
        image.assert_content().await;
    });
}

#[test]
fn clone_stays_shared() {
    simulate(async || {
        let mut image = Image::new(1, 2 * MIB).await;
        image.age(64).await;
        let before = image.extents().await;
        let target = Create::new(Lin::ROOT, name("clone"), new_file());
        let clone = image.session.clone_file(image.lin, None, target).await.unwrap();
        sleep(COLD * 2).await;
        assert!(image.extents().await == before && image.rewritten_bytes().await == 0);
        assert!(get_at(image.session.client(), clone.lin, None).await.unwrap() == image.expected);
    });
}

#[test]
fn full_volume_postpones_the_work() {
    simulate(async || {
        let tables = TABLES.replace("[sessions]", "reserve_mib = 1\ncapacity_mib = 24\n[sessions]");
        let mut image = Image::with(1, 2 * MIB, &tables).await;
        image.age(64).await;
        put(&image.session, "filler", b"").await;
        let filler = find(image.session.client(), "filler").await;
        let mut appends = 0;
        while image.session.append(filler, content(appends, 512 << 10).into()).await.is_ok() {
            appends += 1;
        }
        sleep(COLD * 2).await;
        assert_eq!(image.rewritten_bytes().await, 0, "after {appends} appends");
        remove(&image.session, "filler").await.unwrap();
        sleep(COLD * 8).await;
        assert!(image.rewritten_bytes().await > 0);
        image.assert_content().await;
    });
}

#[test]
fn new_leader_finds_the_tails_and_the_fragments() {
    simulate(async || {
        let mut image = Image::new(3, MIB).await;
        let leader = image.daemons.leader().await;
        // A batch of eight pages is a patch.
        image.age(96).await;
        image.daemons.kill(leader).await;
        image.session = image.daemons.client((leader + 1) % 3).await.open_session("test").await.unwrap();
        sleep(COLD * 3).await;
        let extents = image.extents().await;
        assert!(extents.len() <= 4 && block_extents(&extents).count() == extents.len(), "{extents:?}");
        image.assert_content().await;
    });
}

#[test]
fn mount_keeps_its_lease_and_reads_on_after_the_old_blocks_are_gone() {
    simulate(async || {
        let mut image = Image::new(1, 2 * MIB).await;
        image.session.write_at(image.lin, 0, image.expected.clone().into(), None).await.unwrap();
        image.age(64).await;
        let (client, front_end) = (image.daemons.client(0).await, FrontEnd::Mount(LeaseMode::Exclusive));
        let vfs =
            Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap();
        let node = vfs.lookup(Node::head(Lin::ROOT), &name("image")).await.unwrap().node;
        let (_, file) = vfs.open(node, OpenMode::Read).await.unwrap();
        vfs.read(&file, 10 * PAGE, PAGE as u32).await.unwrap();
        let recalls = image.total("namespace_lease_recalls_total").await;
        sleep(COLD * 2).await;
        image.wait_for_raw_bytes(2 * MIB * 11 / 10).await;
        assert_eq!(image.total("namespace_lease_recalls_total").await, recalls);
        for offset in [MIB, 0] {
            let read = vfs.read(&file, offset, MIB as u32).await.unwrap().concat();
            assert!(read == image.expected[offset as usize..][..MIB as usize], "at {offset}");
        }
    });
}
