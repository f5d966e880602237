//! One seed gives one run.

use std::collections::{BTreeMap, HashSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use runtime::Seed;
use sim::World;

use crate::SECOND;

fn simulate(arguments: &str) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments.split(' ')).env_clear().output().unwrap();
    let report = String::from_utf8_lossy(&run.stdout).into_owned();
    assert!(run.status.success(), "simulate {arguments}:\n{report}{}", String::from_utf8_lossy(&run.stderr));
    report
}

/// Returns the content of each table in a node's state store, which a snapshot transfer sends.
fn tables(machine: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let list = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path());
    let files = list(machine.join("data/raft/state")).flat_map(list);
    let tables = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst"));
    tables.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect()
}

#[test]
fn killed_nodes_restart_with_equal_traces_and_tables() {
    let kept = Path::new("/dev/shm/holdfast-sim/119");
    let [(first_trace, first), (second_trace, second)] = [(); 2].map(|()| {
        let trace = simulate("--scenario restart --seed 119 --keep --trace");
        (trace, tables(&kept.join("n1")))
    });
    std::fs::remove_dir_all(kept).unwrap();
    assert!(first_trace.contains("fired 3 kill\nseed 119 passed"), "three nodes must be killed");
    assert!(first_trace == second_trace, "the traces differ; run the seed with --twice to see where");
    assert!(first.len() > 10, "{:?}", first.keys());
    assert!(first == second, "the tables differ");
}

#[test]
fn keys_and_hash_order_follow_the_seed() {
    let draw = |seed| {
        World::run(seed, |world| {
            let main = async { (Seed::from_os().u64(), Vec::from_iter((0..64).collect::<HashSet<u8>>())) };
            world.wait(world.spawn(&world.add_machine("a"), &[], main), SECOND).unwrap()
        })
    };
    let [first, again, other] = [3, 3, 4].map(draw);
    assert_eq!(first, again);
    assert_ne!(first.0, other.0);
    assert_ne!(first.1, other.1);
}
