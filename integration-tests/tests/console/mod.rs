//! The web console: its pages in a real browser, and its protections at the level of HTTP.

mod files;
mod first_run;
mod operations;
mod passwords;
mod people;
pub mod protections;
mod wording;

use std::fs;
use std::path::Path;
use std::process::Command;

use testkit::cluster::{Cluster, Programs, free_ports};

/// The steps are in `browser/steps`.
#[test]
fn browser_works_through_every_page() {
    if !Command::new("chromium-headless-shell").arg("--version").output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("chromium-headless-shell is not installed");
    }
    let port = free_ports(1).unwrap()[0];
    let config = format!("[share]\nlisten = \"127.0.0.1:{port}\"\nregions.office = [\"127.0.0.0/8\"]\n");
    let cluster = Cluster::formed_with(1, &config).unwrap();
    let scratch = cluster.path("browser");
    fs::create_dir(&scratch).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("browser/run.py");
    let mut driver = cluster.cli_without_cluster().other_program("python3");
    driver.arg("-B").arg(script).arg(Programs::find().unwrap().holdfast).arg(scratch);
    let output = driver.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
}
