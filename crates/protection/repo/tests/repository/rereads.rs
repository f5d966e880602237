//! One wrong answer from a site is not taken for damage.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use repo::{BlockReader, BlockRow, CheckDepth, Listed, ReadOptions, Repository, Unlock};
use site::{Backend, Memory, Put, Reply, Site, SiteError};
use types::Epoch;

use crate::fixture::{Fixture, SET, check};

#[derive(Clone, Copy, Debug)]
enum WrongAnswer {
    Missing,
    Zeros,
}

/// A store that answers the first ranged read of each upload object wrongly.
#[derive(Debug)]
struct WrongOnce {
    memory: Arc<Memory>,
    answer: WrongAnswer,
    already_read: Mutex<BTreeSet<String>>,
}

impl Backend for WrongOnce {
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Reply<'a, Bytes> {
        if !name.starts_with("objects/") || !self.already_read.lock().insert(name.to_owned()) {
            return self.memory.get_range(name, range);
        }
        Box::pin(std::future::ready(match self.answer {
            WrongAnswer::Missing => Err(SiteError::NotFound { site: "memory".to_owned(), name: name.to_owned() }),
            WrongAnswer::Zeros => Ok(range.map(|_| 0).collect()),
        }))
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

async fn open(fixture: &Fixture, answer: WrongAnswer) -> Repository<Listed> {
    let backend = WrongOnce { memory: Arc::clone(&fixture.memory), answer, already_read: Mutex::default() };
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
    }
}
