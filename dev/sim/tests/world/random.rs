//! Random runs with fixed seeds. `scripts/nightly` tries new ones.

use std::process::Command;

/// Returns whether all seeds have passed, and the report.
fn simulate(arguments: &str) -> (bool, String) {
    let run = Command::new(env!("CARGO_BIN_EXE_simulate")).args(arguments.split(' ')).env_clear().output().unwrap();
    (run.status.success(), String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned())
}

#[test]
fn fixed_seeds_pass() {
    let (has_passed, report) = simulate("--scenario brief --seed 111 --seeds 5 --jobs 1");
    assert!(has_passed, "{report}");
}

#[test]
fn random_run_has_equal_traces() {
    let (has_passed, report) = simulate("--scenario brief --seed 116 --twice");
    assert!(has_passed, "{report}");
}
