//! What the backups of a disk image cost while random writes fragment it, and what its restore costs.

use std::collections::BTreeSet;
use std::path::Path;

use backup::Options;
use runtime::Seed;
use types::{Change, Content, FileKind, Lin, NewExtent, Policy};

use crate::cluster::Cluster;
use crate::tree::{restore_into, small};
use crate::{bytes, check};

const SECTOR: u64 = 4096;
const MIB: u64 = 1 << 20;

/// A cluster that backs up one image, which starts as a hole.
struct Image {
    cluster: Cluster,
    policy: Policy,
    directory: Lin,
    lin: Lin,
    seed: Seed,
}

impl Image {
    async fn new(size: u64, options: Options) -> Self {
        let mut cluster = Cluster::new().await;
        let directory = cluster.mkdir(Lin::ROOT, "data");
        let policy = cluster.policy("nightly", &[(directory, "/data")]);
        let lin = cluster.create(directory, "image", FileKind::File, Content::Empty, size, "");
        cluster.start_all(options);
        Self { cluster, policy, directory, lin, seed: testkit::seed() }
    }

    async fn write(&mut self, offset: u64, length: u64) {
        let content = self.cluster.content(offset, &bytes(&self.cluster, length as usize)).await;
        self.cluster.change(Change::Write { lin: self.lin, content, mtime: None });
    }

    /// Overwrites up to 64 random sectors among the first `length` bytes with one packed block, and returns its length.
    async fn scatter(&mut self, length: u64) -> u64 {
        let offsets: BTreeSet<_> = (0..64).map(|_| self.seed.below(length / SECTOR) * SECTOR).collect();
        let plain = bytes(&self.cluster, offsets.len() * SECTOR as usize);
        let Content::Extents(whole) = self.cluster.content(0, &plain).await else { panic!("no block") };
        let part = |(offset, index): (u64, u32)| {
            let extent = types::Extent { offset, length: 4096, block_offset: index * 4096, ..whole[0].extent };
            NewExtent { extent, ..whole[0] }
        };
        let content = Content::Extents(offsets.into_iter().zip(0..).map(part).collect());
        self.cluster.change(Change::Write { lin: self.lin, content, mtime: None });
        plain.len() as u64
    }

    /// Runs a backup, and returns the bytes that it has added to the site: objects, tables, commits and their mirrors.
    async fn back_up(&self) -> u64 {
        let site = self.cluster.dir.path().join("site");
        let before = bytes_below(&site);
        self.cluster.succeed(&self.cluster.start_job(&self.policy, self.cluster.nodes[0])).await;
        bytes_below(&site) - before
    }

    /// Returns the requests with which the current content is restored.
    async fn restore(&self) -> u64 {
        let job = self.cluster.back_up(&self.policy).await;
        let (out, report) = restore_into(&self.cluster, &job).await;
        let restored = runtime::Files::real().read(&out.join("data/image")).unwrap();
        assert!(restored == self.cluster.read(&self.cluster.view(), self.lin).await);
        report.requests
    }
}

fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.map(|entry| bytes_below(&entry.unwrap().path())).sum(),
        Err(_) => path.metadata().unwrap().len(),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_write_a_day_into_a_cold_image_uploads_little() {
    let mut image = Image::new(1 << 30, Options { poll: small().poll, ..Options::default() }).await;
    // The tables are those of a full image with two extents for each MiB. Only the blocks that will be split are large.
    for index in 0..2048 {
        image.write(index * MIB / 2, if index % 128 == 0 { 300_000 } else { 1024 }).await;
    }
    image.back_up().await;
    let mut days = Vec::new();
    // Enough for several compactions. Even days split a block, and odd ones fill a hole.
    for day in 0..16 {
        image.write(day * 64 * MIB + (1 + day % 2 * 100) * SECTOR, SECTOR).await;
        days.push(image.back_up().await);
    }
    assert!(days.iter().all(|&uploaded| uploaded < MIB / 4), "{days:?}");
    eprintln!("bytes uploaded each day: {days:?}");
    image.cluster.stop().await;
}

/// The units are so small that three workers would share the ranges of one packed block.
#[tokio::test(flavor = "multi_thread")]
async fn backups_of_random_writes_read_and_upload_each_block_once() {
    let mut options = small();
    options.units.range_length = 4 * MIB;
    let mut image = Image::new(8 * MIB, options).await;
    image.write(0, 8 * MIB).await;
    let mut written = 8 * MIB;
    for round in 0..4 {
        for _ in 0..4 {
            written += image.scatter(8 * MIB).await;
        }
        let uploaded = image.back_up().await;
        assert!(uploaded < written * 5 / 4, "backup {round} has uploaded {uploaded} bytes for {written}");
        written = 0;
    }
    let job = image.cluster.back_up(&image.policy).await;
    check(&image.cluster, &job, &image.cluster.view(), image.directory).await;
    image.cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_from_sixteen_backups_takes_one_more_request_for_each() {
    let mut image = Image::new(8 * MIB, Options { poll: small().poll, ..Options::default() }).await;
    image.write(0, 8 * MIB).await;
    let new = image.restore().await;
    for _ in 0..16 {
        for _ in 0..2 {
            image.scatter(8 * MIB).await;
        }
        image.back_up().await;
    }
    let aged = image.restore().await;
    assert!(aged <= new + 16, "{aged} requests, and {new} for the new image");
    image.cluster.stop().await;
}
