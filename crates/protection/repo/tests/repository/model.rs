//! Randomized backup histories and injected site faults.

use std::collections::BTreeSet;
use std::sync::Arc;

use repo::{CheckDepth, CoalesceOptions, RunOptions};
use runtime::Seed;
use site::{Backend, Site};
use types::{Lin, Name};

use crate::faulty::{FaultPlan, Faulty};
use crate::fixture::{Fixture, ROOT, Tree, check, read};

/// Applies random changes to a tree. LINs are never reused.
fn change(tree: &mut Tree, next: &mut u64, seed: &Seed) {
    for _ in 0..seed.below(30) {
        let known = tree.files.keys().nth(usize::try_from(seed.below(40)).unwrap()).copied();
        let lin = known.unwrap_or(Lin(*next));
        *next += 1;
        let length =
            usize::try_from([0, 1, 500, 4096, 4097, 150_000, 150_001, 400_000][seed.below(8) as usize]).unwrap();
        match seed.below(4) {
            0 => drop(tree.files.remove(&lin)),
            _ => {
                let mut content = tree.files.get(&lin).cloned().unwrap_or_default();
                content.resize(length, u8::try_from(seed.below(256)).unwrap());
                if let Some(first) = content.first_mut() {
                    *first = u8::try_from(seed.below(256)).unwrap();
                }
                tree.files.insert(lin, content);
            }
        }
        let key = (Lin(1 + seed.below(4)), Name::new(format!("n{}", seed.below(12))).unwrap());
        match seed.below(3) {
            0 => drop(tree.entries.remove(&key)),
            _ => drop(tree.entries.insert(key, lin)),
        }
    }
    // Drop dangling entries and link orphaned files.
    let Tree { files, entries } = tree;
    entries.retain(|_, lin| files.contains_key(lin));
    let named: BTreeSet<Lin> = entries.values().copied().collect();
    for lin in files.keys().filter(|lin| !named.contains(lin)) {
        entries.insert((ROOT, Name::new(format!("file {lin}")).unwrap()), *lin);
    }
    (2..=4).for_each(|lin| tree.mkdir(Lin(lin)));
}

#[tokio::test]
async fn random_history_round_trips() {
    let seed = testkit::seed();
    let mut fixture = Fixture::new(seed.u64()).await;
    let mut history = vec![Tree::default()];
    let mut next = 10;
    for epoch in 1..=7_u64 {
        let rows_per_group = usize::try_from(1 + seed.below(20)).unwrap();
        let length = usize::try_from(1 + seed.below(20_000)).unwrap();
        fixture.options = CoalesceOptions {
            runs: RunOptions { rows_per_group, length },
            read_ahead: seed.below(100_000),
            inputs_max: usize::try_from(seed.below(5)).unwrap(),
            pages_length: seed.below(1_000_000),
        };
        let before = history.last().unwrap();
        let mut after = before.clone();
        change(&mut after, &mut next, &seed);
        fixture.back_up(epoch, (epoch > 1).then_some(epoch - 1), before, &after).await;
        history.push(after);
    }
    let repository = fixture.open().await.list().await.unwrap();
    for (epoch, tree) in (1..).zip(&history[1..]) {
        assert_eq!(read(&repository, epoch).await.unwrap(), *tree, "backup {epoch}");
    }
    let report = check(&repository, CheckDepth::Blocks).await.unwrap();
    assert!(report.is_clean(), "{:?}", report.findings);
}

/// The site rejects requests and loses replies, and the merge is retried under new names.
#[tokio::test]
async fn merge_retries_on_faulty_site_are_harmless() {
    let seed = testkit::seed();
    let (fixture, trees) = Fixture::with_two_backups_of(seed.u64(), 20, &[0, 100, 5000, 200_000]).await;
    let mut object = fixture.object(3, 0);
    let (digest, location) = object.add_inline(b"third").unwrap();
    let from = types::Epoch(3);
    let seq = repo::ObjectNumber::OWN;
    let extent = repo::ExtentRecord { length: 5, digest, block_offset: 0, location };
    let set = crate::fixture::SET;
    let lin = Lin(1000);
    object.add_extent(repo::ExtentRow { set, lin, offset: 0, from, seq, extent: Some(extent) });
    let reports = [fixture.put(&object.finish().unwrap()).await];
    let plan = FaultPlan { rejected_per_mille: 50, reply_lost_per_mille: 100 };
    let backend = Arc::clone(&fixture.memory) as Arc<dyn Backend>;
    let faulty = Site::over("faulty", Arc::new(Faulty::new(backend, seed, plan)));
    let mut merged = 0;
    for attempt in 0..40 {
        let writer = fixture.writer(3, 1000 + attempt * 100);
        let result = fixture.merge(&faulty, writer, &reports).await;
        match result {
            Ok(coalesced) => {
                assert_eq!(coalesced.totals.rows, [0, 0, 1, 1, 1]);
                merged += 1;
            }
            Err(error) => assert_eq!(error.kind(), types::ErrorKind::Unavailable, "{error}"),
        }
    }
    assert!(merged > 0, "no attempt succeeded");
    let repository = fixture.open().await.list().await.unwrap();
    for (epoch, tree) in [1, 2].into_iter().zip(&trees) {
        assert_eq!(read(&repository, epoch).await.unwrap(), *tree, "unreferenced runs must be ignored");
    }
}
