//! Power loss at every point of a workload (acknowledged data is durable).
//!
//! Random puts and removals run on a recording disk. Power is cut after each recorded operation (by default, after a random
//! half of them), and again during recovery. Acknowledged operations must survive, in-flight ones may or may not, and no
//! damage may be reported.
//! RocksDB bypasses `runtime`, so the index is always lost here; [`crate::index`] covers its partial survival.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use blockstore::{BlockStore, NewBlock, Options};
use futures::future::join_all;
use runtime::{Files, Seed};
use testkit::noise;
use testkit::power::{Disk, Moment, Recorder, dir};
use types::{BlockId, VolumeId};

use crate::support::{SEGMENT_BYTES, block_of, close, context, id};

const STEPS: u64 = 18;
const IDS: u64 = 24;
/// One in this many recoveries is hit by a second power loss.
const SECOND_LOSSES: u64 = 6;
/// With the constant seed, the process is killed at one in this many moments after the creation of the volume.
const KILLS: u64 = 4;

/// A put or removal of one block.
struct Event {
    started: Moment,
    acknowledged: Moment,
    /// The block's content afterwards; `None` for a removal.
    after: Option<NewBlock>,
}

/// The operations on each block, in order.
#[derive(Default)]
struct History {
    events: BTreeMap<BlockId, Vec<Event>>,
    volume: Option<(Moment, VolumeId)>,
}

impl History {
    fn contents(&self, id: BlockId) -> Option<&NewBlock> {
        self.events.get(&id)?.last()?.after.as_ref()
    }

    /// Returns the states that a block may have after a crash at `moment`.
    fn possible(&self, id: BlockId, moment: Moment) -> Vec<Option<&NewBlock>> {
        let events = self.events.get(&id).map_or(&[][..], Vec::as_slice);
        let settled = events.iter().take_while(|event| event.acknowledged <= moment).count();
        let last_settled = settled.checked_sub(1).and_then(|last| events[last].after.as_ref());
        let started =
            events[settled..].iter().filter(|event| event.started <= moment).map(|event| event.after.as_ref());
        std::iter::once(last_settled).chain(started).collect()
    }

    /// Checks the volume against the history and returns its blocks.
    async fn check(&self, store: &BlockStore, moment: Moment) -> Contents {
        assert_eq!(store.recovery().damaged, [], "unexpected damage");
        let mut contents = Contents::new();
        for id in store.all_ids(None, 1000).await.unwrap() {
            let found = store.get(id).await.unwrap().unwrap();
            contents.insert(id, NewBlock { id, pg: found.pg, digest: found.digest, stored: found.stored });
        }
        for id in contents.keys().chain(self.events.keys()).copied().filter(|id| *id != one_more().id) {
            assert!(self.possible(id, moment).contains(&contents.get(&id)), "block {id}: {:?}", contents.get(&id));
        }
        contents
    }
}

type Contents = BTreeMap<BlockId, NewBlock>;

/// Returns the block that is stored after a recovery.
fn one_more() -> NewBlock {
    block_of(IDS, b"one more")
}

fn options(root: &Path) -> Options {
    // Two levels, both created by the volume.
    let dir = root.join("disk/volume");
    Options { segment_bytes: SEGMENT_BYTES, reserve_bytes: 0, ..Options::new(dir) }
}

async fn open(files: Files, options: Options) -> BlockStore {
    BlockStore::open(options, context(files, testkit::tasks())).await.unwrap()
}

fn random_block(seed: &Seed, sequence: u64) -> NewBlock {
    let length = [100, 3000, 20_000, 40_000][usize::try_from(seed.below(4)).unwrap()];
    block_of(sequence, &noise(seed.u64(), length + usize::try_from(seed.below(200)).unwrap()))
}

/// Runs a few concurrent operations on distinct blocks.
async fn step(store: &BlockStore, recorder: &Arc<Recorder>, history: &mut History, seed: &Seed) {
    let first = seed.below(IDS);
    let operations = (0..=seed.below(4)).map(|next| {
        let sequence = (first + next) % IDS;
        let after = history.contents(id(sequence)).is_none().then(|| random_block(seed, sequence));
        async move {
            let started = recorder.now();
            match after.clone() {
                Some(block) => store.put(vec![block]).await.unwrap(),
                None => store.remove(vec![id(sequence)]).await.unwrap(),
            }
            (id(sequence), Event { started, acknowledged: recorder.now(), after })
        }
    });
    let acknowledged = join_all(operations.collect::<Vec<_>>()).await;
    for (id, event) in acknowledged {
        history.events.entry(id).or_default().push(event);
    }
}

async fn run(seed: &Seed) -> (tempfile::TempDir, Arc<Recorder>, History) {
    let dir = dir();
    let recorder = Recorder::new(dir.path());
    let mut history = History::default();
    let mut store = open(recorder.files(), options(dir.path())).await;
    history.volume = Some((recorder.now(), store.volume()));
    for number in 0..STEPS {
        step(&store, &recorder, &mut history, seed).await;
        if seed.below(8) == 0 || number == STEPS / 2 {
            close(store).await;
            store = open(recorder.files(), options(dir.path())).await;
        }
    }
    close(store).await;
    recorder.check_mirror().unwrap();
    (dir, recorder, history)
}

/// Opens a crashed disk and checks it against the history.
async fn recover(
    left: Disk,
    history: &History,
    moment: Moment,
) -> (tempfile::TempDir, Arc<Recorder>, BlockStore, Contents) {
    let dir = dir();
    let recorder = Recorder::materialize(dir.path(), left).unwrap();
    let expected = history.volume.filter(|(created, _)| *created <= moment).map(|(_, volume)| volume);
    let store = open(recorder.files(), Options { expected, ..options(dir.path()) }).await;
    let contents = history.check(&store, moment).await;
    (dir, recorder, store, contents)
}

async fn lose_power(disk: &Disk, history: &History, moment: Moment, seed: &Seed) {
    let (_dir, recorder, store, contents) = recover(disk.after_power_loss(seed), history, moment).await;
    if seed.below(SECOND_LOSSES) > 0 {
        return close(store).await;
    }
    let recovered = recorder.now();
    store.put(vec![one_more()]).await.unwrap();
    let put = recorder.now();
    close(store).await;
    let during = Moment::FIRST.later(seed.below(recorder.moments_from(Moment::FIRST).count() as u64));
    for again in [during, recovered, put] {
        let left = recorder.disk(again).after_power_loss(seed);
        let (_dir, _, store, mut contents_after) = recover(left, history, moment).await;
        let more = contents_after.remove(&one_more().id);
        assert!(again < put || more == Some(one_more()), "put after recovery was lost");
        // Once visible after recovery, even an unacknowledged write must be durable.
        assert!(
            again < recovered || contents_after == contents,
            "{:?} became {:?}",
            contents.keys(),
            contents_after.keys()
        );
        close(store).await;
    }
}

/// Simulates a process kill, which keeps the page cache, then recovery, a put and a power loss.
async fn kill(disk: &Disk, history: &History, moment: Moment, seed: &Seed) {
    let (_dir, recorder, store, contents) = recover(disk.clone(), history, moment).await;
    store.put(vec![one_more()]).await.unwrap();
    let put = recorder.now();
    close(store).await;
    let left = recorder.disk(put).after_power_loss(seed);
    let (_dir, _, store, mut contents_after) = recover(left, history, moment).await;
    assert_eq!(contents_after.remove(&one_more().id), Some(one_more()));
    assert!(contents_after == contents, "{:?} became {:?}", contents.keys(), contents_after.keys());
    close(store).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_loss() {
    let root = testkit::seed();
    for round in 0..testkit::rounds(1) {
        let seed = root.child(&format!("round {round}"));
        let (dir, recorder, history) = run(&seed).await;
        let mut moments = 0_u64;
        for moment in recorder.moments_from(Moment::FIRST) {
            moments += 1;
            let seed = seed.child(&format!("{moment:?}"));
            let is_creating = history.volume.is_some_and(|(created, _)| moment <= created);
            let is_exhaustive = is_creating || !testkit::uses_fixed_seeds();
            if is_exhaustive || seed.child("sampled").below(2) == 0 {
                lose_power(&recorder.disk(moment), &history, moment, &seed).await;
            }
            if is_exhaustive || moments.is_multiple_of(KILLS) {
                kill(&recorder.disk(moment), &history, moment, &seed).await;
            }
        }
        let segments = Files::real().list(&options(dir.path()).dir.join("segments")).unwrap().len();
        println!("round {round}: {moments} moments, {segments} segments");
        assert!((moments > 100 && segments > 5) || !testkit::uses_fixed_seeds(), "history is too short");
    }
}
