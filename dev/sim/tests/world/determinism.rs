//! One seed gives one run.

use std::collections::HashSet;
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

#[test]
fn killed_nodes_restart_with_equal_traces() {
    let report = simulate("--scenario restart --seed 2 --seeds 1 --twice");
    assert!(report.contains("fired 3 kill\n1 seeds passed and 0 failed"), "{report}");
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
