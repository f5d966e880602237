//! Model test: random operations and reopens, checked against a map.
//!
//! A failure prints its seed; rerun it with `HOLDFAST_SEED=<seed>`. `HOLDFAST_HISTORIES=<n>` runs `n` histories, each
//! ten times as long.

use std::collections::BTreeMap;

use blockstore::{BlockStore, NewBlock};
use runtime::Seed;
use testkit::noise;
use types::{BlockId, PgId};

use crate::support::{Dir, assert_contains, block_of, close, compact_once, id};

const SEEDS: u64 = 3;
const IDS: u64 = 40;
const STEPS: u64 = 60;

type Model = BTreeMap<BlockId, NewBlock>;

#[tokio::test]
async fn volume_matches_model() {
    for seed in testkit::seeds(SEEDS) {
        run(&seed).await;
    }
}

async fn run(seed: &Seed) {
    let dir = Dir::new();
    let mut earlier_index = None;
    let mut store = dir.open().await;
    let mut model = Model::new();
    for _ in 0..testkit::steps(STEPS) {
        match seed.below(12) {
            0..=4 => put(&store, &mut model, seed).await,
            5..=6 => remove(&store, &mut model, seed).await,
            7 => compare(&store, &model).await,
            8..=9 => drop(compact_once(&store).await.unwrap()),
            _ => {
                close(store).await;
                damage(&dir, &mut earlier_index, seed);
                store = dir.open().await;
                assert_eq!(store.recovery().damaged_bytes, 0);
            }
        }
    }
    compare(&store, &model).await;
    close(store).await;
}

async fn put(store: &BlockStore, model: &mut Model, seed: &Seed) {
    let pg = PgId(u32::try_from(seed.below(3)).unwrap());
    let blocks: Vec<_> = (0..=seed.below(6)).map(|_| NewBlock { pg, ..random_block(seed) }).collect();
    // A removed ID may be reused with different content.
    let conflicting = conflicts(&blocks, model);
    let result = store.put(blocks.clone()).await;
    assert_eq!(result.is_err(), conflicting, "{result:?}");
    if !conflicting {
        model.extend(blocks.into_iter().map(|block| (block.id, block)));
    }
}

fn conflicts(blocks: &[NewBlock], model: &Model) -> bool {
    let mut known = model.iter().map(|(id, block)| (*id, block.digest)).collect::<BTreeMap<_, _>>();
    blocks.iter().any(|block| *known.entry(block.id).or_insert(block.digest) != block.digest)
}

fn random_block(seed: &Seed) -> NewBlock {
    let sequence = seed.below(IDS);
    let length = usize::try_from(seed.below(20_000)).unwrap();
    // An ID usually gets the same content.
    let content = if seed.below(50) == 0 { seed.u64() } else { sequence };
    let length = if content == sequence { 500 * usize::try_from(sequence).unwrap() } else { length };
    block_of(sequence, &noise(content, length))
}

async fn remove(store: &BlockStore, model: &mut Model, seed: &Seed) {
    let ids: Vec<_> = (0..=seed.below(3)).map(|_| id(seed.below(IDS))).collect();
    store.remove(ids.clone()).await.unwrap();
    model.retain(|id, _| !ids.contains(id));
}

/// Deletes, saves or rolls back the index, or appends a torn record.
fn damage(dir: &Dir, earlier_index: &mut Option<Dir>, seed: &Seed) {
    match seed.below(4) {
        0 => dir.delete_index(),
        1 => *earlier_index = Some(dir.copy()),
        2 => earlier_index.iter().for_each(|earlier| dir.restore_index_from(earlier)),
        _ => {
            let file = dir.files.open_update(&dir.last_segment()).unwrap();
            let garbage = noise(seed.u64(), usize::try_from(seed.below(300)).unwrap());
            file.write_all_at(file.len().unwrap(), &garbage).unwrap();
        }
    }
}

async fn compare(store: &BlockStore, model: &Model) {
    let blocks: Vec<_> = model.values().cloned().collect();
    assert_contains(store, &blocks).await;
    for pg in 0..3 {
        let expected: Vec<_> = blocks.iter().filter(|block| block.pg == PgId(pg)).map(|block| block.id).collect();
        assert_eq!(store.ids(PgId(pg), None, 1000).await.unwrap(), expected);
    }
    let scrubbed = store.scrub(None, 1000).await.unwrap();
    assert_eq!((scrubbed.blocks, scrubbed.bad.len()), (blocks.len() as u64, 0));
    assert_eq!(store.usage().await.unwrap().blocks, blocks.len() as u64);
}
