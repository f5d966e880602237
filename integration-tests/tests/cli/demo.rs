//! The README's first command, on its generated tree.

use std::process::Command;

#[test]
fn demo_restores_both_backups_after_destroying_the_cluster() {
    // Cargo's output directory, which also has the demo's tree generator.
    let programs = std::env::current_exe().unwrap().ancestors().nth(2).unwrap().to_owned();
    let mut demo = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/demo"));
    let output = demo.arg("--small").env("HOLDFAST_PROGRAMS", programs).output().unwrap();

    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains("both restores match"), "{printed}");
}
