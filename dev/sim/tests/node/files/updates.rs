//! Staged updates, as a mount makes them: patches, packed blocks, and what they cost on the volumes and at the site.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use client::{FileUpdate, Piece, Published, Session, UPDATE_RANGES_MAX};
use runtime::Clock;
use types::{
    Change, Digest, FILE_TAILS_LENGTH_MAX, FileExtent, JobPhase, Lin, PolicyId, PolicySpec, Shrinkage, Timestamp,
};

use crate::backup::jobs;
use crate::harness::{Daemons, content, find, get_at, put, seed, simulate, site_request};

const MIB: u64 = 1 << 20;
const PAGE: u64 = 4096;

/// A file on a single node, and the content that it should have.
struct Fixture {
    daemons: Daemons,
    session: Session,
    lin: Lin,
    expected: Vec<u8>,
    seed: runtime::Seed,
}

fn update(lin: Lin, ranges: Vec<Piece>) -> FileUpdate {
    FileUpdate { lin, created_in: None, ranges, mtime: Timestamp::default(), attributes: None }
}

impl Fixture {
    async fn new(length: u64) -> Self {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let session = daemons.client(0).await.open_session("test").await.unwrap();
        let expected = content(1, length as usize);
        put(&session, "file", &expected).await;
        let lin = find(session.client(), "file").await;
        Self { daemons, session, lin, expected, seed: seed() }
    }

    fn random_page(&self) -> u64 {
        self.seed.below(self.expected.len() as u64 / PAGE)
    }

    /// Overwrites pages with one update.
    async fn write(&mut self, pages: impl IntoIterator<Item = u64>) -> Published {
        let piece = |page| Piece { offset: page * PAGE, bytes: content(self.seed.u64(), PAGE as usize).into() };
        let ranges: Vec<Piece> = pages.into_iter().map(piece).collect();
        for Piece { offset, bytes } in &ranges {
            self.expected[*offset as usize..][..bytes.len()].copy_from_slice(bytes);
        }
        let staged = self.session.stage(vec![update(self.lin, ranges)]).await.unwrap().remove(0);
        self.session.publish_update(staged).await.unwrap()
    }

    /// Writes random pages one at a time, and lets the node catch up after every 64.
    async fn write_randomly(&mut self, count: u64) {
        for _ in 0..count / 64 {
            for _ in 0..64 {
                self.write([self.random_page()]).await;
            }
            self.wait_for_flush().await;
        }
    }

    async fn wait_for_flush(&self) {
        let is_flushed = || async {
            // Many tails take several pages, of which the first has some.
            let page = self.session.client().list_extents_up_to(self.lin, 0, 4096, None).await.unwrap();
            let tails = page.extents.iter().filter(|extent| matches!(extent, FileExtent::Tail(_))).count();
            if tails == 0 { Ok(()) } else { Err(format!("{tails} are left")) }
        };
        self.daemons.until("the tails are flushed", is_flushed).await;
    }

    async fn extents(&self) -> Vec<FileExtent> {
        let page = self.session.client().list_extents_up_to(self.lin, 0, 4096, None).await.unwrap();
        assert_eq!(page.next_offset, None);
        page.extents
    }

    async fn assert_content(&self) {
        assert!(get_at(self.session.client(), self.lin, None).await.unwrap() == self.expected);
    }

    /// Returns a counter's sum over all its labels.
    async fn counter(&self, name: &str) -> u64 {
        let metrics = self.daemons.metrics(0).await.unwrap();
        let series = metrics.lines().filter(|line| line.starts_with(&format!("holdfast_{name}_total")));
        series.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).reduce(|a, b| a + b).unwrap()
    }

    async fn add_policy(&self) -> PolicyId {
        let client = self.session.client();
        let site = client.add_site(site_request(&self.daemons, "cloud", 7)).await.unwrap();
        client.kit_exported(site.id).await.unwrap();
        client.create_policy(PolicySpec::new("daily", site.id, &["/"])).await.unwrap().id
    }

    /// Returns the bytes uploaded.
    async fn back_up(&self, policy: PolicyId) -> u64 {
        let client = self.session.client();
        let job = client.run_backup(policy, Shrinkage::Reject, false).await.unwrap();
        let has_succeeded = |phase: &JobPhase| matches!(phase, JobPhase::Succeeded(_));
        jobs::until(&self.daemons, client, job.id, has_succeeded).await.totals.bytes_uploaded
    }

    /// Asserts that random writes store, back up and make the backup read less than eight times their size.
    async fn assert_amplification(mut self, writes: u64) {
        let policy = self.add_policy().await;
        self.back_up(policy).await;
        let stored_before = self.counter("volume_put_bytes").await;
        let read_before = self.counter("backup_read_bytes").await;
        self.write_randomly(writes).await;
        let stored = self.counter("volume_put_bytes").await - stored_before;
        let uploaded = self.back_up(policy).await;
        let read = self.counter("backup_read_bytes").await - read_before;
        let written = writes * PAGE;
        let costs = [stored, uploaded, read];
        assert!(costs.iter().all(|bytes| (written / 4..8 * written).contains(bytes)), "{costs:?} for {written} bytes");
        assert!(self.extents().await.iter().all(|extent| matches!(extent, FileExtent::Block(_))));
        self.assert_content().await;
    }
}

#[test]
fn few_random_writes_cost_little_more_than_their_size() {
    simulate(async || {
        Fixture::new(16 * MIB).await.assert_amplification(128).await;
    });
}

#[test]
fn sustained_random_writes_cost_under_eight_times_their_size() {
    simulate(async || {
        // About 90 writes fragment a window of 1 MiB, so each is merged several times.
        Fixture::new(2 * MIB).await.assert_amplification(768).await;
    });
}

#[test]
fn small_overwrites_store_no_block_until_they_are_flushed() {
    simulate(async || {
        let mut fixture = Fixture::new(4 * MIB).await;
        let before = fixture.counter("volume_puts").await;
        for page in [3, 400, 401, 1000] {
            fixture.write([page]).await;
        }
        assert_eq!(fixture.counter("volume_puts").await, before);
        fixture.assert_content().await;
        fixture.wait_for_flush().await;
        assert_eq!(fixture.counter("volume_puts").await, before + 1);
        fixture.assert_content().await;
    });
}

#[test]
fn scattered_pages_share_blocks() {
    simulate(async || {
        let mut fixture = Fixture::new(16 * MIB).await;
        let before = fixture.counter("volume_puts").await;
        let published = fixture.write((0..512).map(|index| index * 8)).await;
        let extents = fixture.extents().await;
        assert!(published.extents.len() == 512 && published.extents.iter().all(|extent| extents.contains(extent)));
        Clock::real().sleep(Duration::from_secs(10)).await;
        assert_eq!(fixture.counter("volume_puts").await, before + 2, "packed blocks are not taken for dead ones");
        fixture.assert_content().await;
    });
}

#[test]
fn defragmentation_takes_several_batches_for_a_large_range() {
    simulate(async || {
        let mut fixture = Fixture::new(20 * MIB).await;
        // A batch has 3072 extents, and these updates make 4096.
        for first in 0..2 {
            fixture.write((first..).step_by(2).take(UPDATE_RANGES_MAX)).await;
        }
        let is_merged = || async {
            let page = fixture.session.client().list_extents_up_to(fixture.lin, 0, 4096, None).await.unwrap();
            let count = page.extents.len();
            if count < 16 * 128 { Ok(()) } else { Err(format!("{count} extents")) }
        };
        fixture.daemons.until("the windows are merged", is_merged).await;
        fixture.assert_content().await;
    });
}

#[test]
fn patch_falls_back_to_a_block_at_the_limit_on_tails() {
    simulate(async || {
        let mut fixture = Fixture::new(5 * MIB).await;
        // One request, so that no flush comes between.
        let patch = |(offset, bytes): (u64, &[u8])| {
            let pieces = vec![types::Tail { offset, bytes: Bytes::copy_from_slice(bytes) }];
            Change::Patch { lin: fixture.lin, pieces, mtime: None }
        };
        let full = &fixture.expected[..FILE_TAILS_LENGTH_MAX as usize];
        let patches = (0..).step_by(32 << 10).zip(full.chunks(32 << 10)).map(patch).collect();
        assert!(fixture.session.execute(patches).await.unwrap().iter().all(Result::is_ok));
        let pages = FILE_TAILS_LENGTH_MAX / PAGE;
        assert!(matches!(fixture.write([pages]).await.extents[..], [FileExtent::Block(_)]));
        fixture.wait_for_flush().await;
        assert!(matches!(fixture.write([pages]).await.extents[..], [FileExtent::Tail(_)]));
        fixture.assert_content().await;
    });
}

#[test]
fn new_files_are_staged_with_one_sync() {
    simulate(async || {
        let fixture = Fixture::new(MIB).await;
        let new_file = |number: u64| {
            let piece = Piece { offset: 0, bytes: content(number, 100 + number as usize * 500).into() };
            FileUpdate { created_in: Some(Lin::ROOT), ..update(Lin(1000 + number), vec![piece]) }
        };
        let before = fixture.counter("volume_syncs").await;
        let staged = fixture.session.stage((0..100).map(new_file).collect()).await.unwrap();
        assert_eq!(fixture.counter("volume_syncs").await, before + 1);
        for (number, staged) in (0..).zip(&staged) {
            assert_eq!(staged.extents()[0].end(), 100 + number * 500);
            assert_eq!(matches!(staged.change(), Change::WriteInline { .. }), number < 8);
        }
    });
}

#[test]
fn batches_that_carry_their_remainder_store_the_blocks_of_a_stream() {
    simulate(async || {
        let fixture = Fixture::new(20 * MIB).await;
        let session = &fixture.session;
        let digests = |extents: Vec<FileExtent>| -> BTreeSet<Digest> {
            let digest = |extent| if let FileExtent::Block(extent) = extent { Some(extent.digest) } else { None };
            extents.into_iter().filter_map(digest).collect()
        };
        let bytes = Bytes::from(fixture.expected.clone());
        let piece = |start: u64, end: u64| Piece { offset: start, bytes: bytes.slice(start as usize..end as usize) };
        let mut extents = Vec::new();
        let mut offset = 0;
        for end in [8 * MIB, 16 * MIB] {
            let middle = offset + 3 * MIB;
            let ends = session.chunk_ends(&[piece(offset, middle), piece(middle, end)]);
            let last = *ends.last().unwrap();
            let chunks = update(fixture.lin, vec![piece(offset, middle), piece(middle, last)]);
            extents.extend(session.stage_chunks(chunks, ends).await.unwrap().extents());
            offset = last;
        }
        extents.extend(
            session.stage(vec![update(fixture.lin, vec![piece(offset, 20 * MIB)])]).await.unwrap()[0].extents(),
        );
        assert_eq!(digests(extents), digests(fixture.extents().await));
    });
}
