//! The README's first command, on its generated tree.

use std::process::Command;

use testkit::cluster::Programs;

#[test]
fn demo_restores_both_backups_after_destroying_the_cluster() {
    let programs = Programs::find().unwrap();
    let mut demo = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../scripts/demo"));
    let output = demo.arg("--small").env("HOLDFAST_PROGRAMS", programs.holdfast.parent().unwrap()).output().unwrap();

    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && printed.contains("both restores match"), "{printed}");
}
