//! One wrong answer from a site is not taken for damage.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use repo::{BlockReader, BlockRow, CheckDepth, ReadOptions, Repository, Unlock};
use site::{Backend, Memory, Put, Reply, Site, SiteError};
use types::Epoch;

use crate::fixture::{Fixture, SET, check};

#[derive(Clone, Copy, Debug)]
enum WrongAnswer {
    Missing,
    Zeros,
    /// Zeros, after which the store closes the connection.
    ZerosAndClose,
}

/// A store that answers each ranged read of an upload object, or of the primary copy of a run, wrongly until it is repeated
/// on a new connection.
#[derive(Debug)]
struct WrongOnce {
    memory: Arc<Memory>,
    answer: WrongAnswer,
    connection: AtomicU64,
    /// The connection of the first read, by object and offset.
    first_reads: Mutex<BTreeMap<(String, u64), u64>>,
}

impl Backend for WrongOnce {
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        let connection = self.connection.load(Ordering::Relaxed);
        let first = *self.first_reads.lock().entry((name.to_owned(), range.start)).or_insert(connection);
        if !(name.starts_with("objects/") || name.starts_with("tables/")) || first < connection {
            return self.memory.get_range(name, range);
        }
        Box::pin(std::future::ready(match self.answer {
            WrongAnswer::Missing => Err(SiteError::NotFound { site: "memory".to_owned(), name: name.to_owned() }),
            WrongAnswer::Zeros => Ok(range.map(|_| 0).collect()),
            WrongAnswer::ZerosAndClose => {
                self.reconnect();
                Ok(range.map(|_| 0).collect())
            }
        }))
    }

    fn reconnect(&self) {
        self.connection.fetch_add(1, Ordering::Relaxed);
    }

    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Reply<'a, Put> {
        self.memory.put_new(name, bytes)
    }

    fn get<'a>(&'a self, name: &'a str) -> Reply<'a, Bytes> {
        self.memory.get(name)
    }

    fn size<'a>(&'a self, name: &'a str) -> Reply<'a, u64> {
        self.memory.size(name)
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>, limit: usize) -> Reply<'a, Vec<site::Listed>> {
        self.memory.list(prefix, after, limit)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Reply<'a, ()> {
        self.memory.delete(name)
    }
}

async fn open(fixture: &Fixture, answer: WrongAnswer) -> Repository {
    let backend = WrongOnce {
        memory: Arc::clone(&fixture.memory),
        answer,
        connection: AtomicU64::new(0),
        first_reads: Mutex::default(),
    };
    let site = Site::over("memory", Arc::new(backend));
    let unlock = Unlock::PrivateKey(fixture.keys.keys.private.clone());
    Repository::open(&site, unlock).await.unwrap().list().await.unwrap()
}

async fn fixture() -> Fixture {
    Fixture::with_two_backups_of(31, 6, &[5000, 140_000]).await.0
}

#[tokio::test]
async fn blocks_are_read_again_before_they_count_as_lost() {
    let fixture = fixture().await;
    for answer in [WrongAnswer::Missing, WrongAnswer::Zeros] {
        let backup = open(&fixture, answer).await.at(SET, Epoch(1)).unwrap();
        let mut extents = backup.extents().await.unwrap();
        let mut blocks = Vec::new();
        while let Some(row) = extents.next().await.unwrap() {
            blocks.extend(row.extent.as_ref().map(BlockRow::from));
        }
        let browsed = open(&fixture, answer).await.at(SET, Epoch(1)).unwrap();
        browsed.block(&blocks[0].location, &blocks[0].digest).await.unwrap();
        let reader = BlockReader::new(backup, Vec::new(), ReadOptions::default());
        let (read, outcome) = reader.collect(blocks, |_, _| ()).await.unwrap();
        assert!(outcome.lost.is_empty(), "{answer:?}: {:?}", outcome.lost);
        assert!(!read.is_empty() && read.iter().all(Option::is_some), "{answer:?}");
    }
}

#[tokio::test]
async fn check_reads_an_object_again_before_it_reports_damage() {
    let fixture = fixture().await;
    for answer in [WrongAnswer::Missing, WrongAnswer::Zeros] {
        let report = check(&open(&fixture, answer).await, CheckDepth::Blocks).await.unwrap();
        assert!(report.findings.is_empty(), "{answer:?}: {:?}", report.findings);
        let report = repo::check_without_key(open(&fixture, answer).await.site()).await.unwrap();
        assert!(report.findings.is_empty(), "{answer:?}, without a key: {:?}", report.findings);
    }
}

#[tokio::test]
async fn key_of_a_copied_slot_is_not_taken_from_one_answer() {
    let fixture = fixture().await;
    let repository = open(&fixture, WrongAnswer::ZerosAndClose).await;
    let row = repository.at(SET, Epoch(1)).unwrap().extents().await.unwrap().next().await.unwrap().unwrap();
    let mut address = repo::Inventory::of(&repository).address(row.extent.unwrap().location).await.unwrap().unwrap();
    // Turns it into the address of a slot that a prune has copied from an object with another salt.
    let object = &mut address.object;
    object.number.0 |= 1 << 23;
    object.writer.sequence += 1000;
    let slot = types::encoding::encode(&(2_u8, 0_u64, object.writer, [9_u8; 16], &object.wrapped_key));
    (address.location.slot_offset, address.location.slot_length) = (0, slot.len().try_into().unwrap());
    repository.site().put_new(&format!("objects/{}", object.writer), slot.into()).await.unwrap();
    assert_eq!(address.slot_key(repository.site()).await.unwrap().salt, [9; 16]);
}
