//! The web console: its pages in a real browser, and its protections at the level of HTTP.

mod protections;

use std::fs;
use std::path::Path;
use std::process::Command;

use testkit::cluster::{Cluster, free_ports};

/// The steps are in `browser/steps`.
#[test]
fn browser_works_through_every_page() {
    if !Command::new("chromium").arg("--version").output().is_ok_and(|output| output.status.success()) {
        return testkit::skip("chromium is not installed");
    }
    let port = free_ports(1).unwrap()[0];
    let config = format!("[share]\nlisten = \"127.0.0.1:{port}\"\nregions.office = [\"127.0.0.0/8\"]\n");
    let cluster = Cluster::start_prepared(1, |node| node.configure(&config).unwrap()).unwrap();
    cluster.form().unwrap();
    let scratch = cluster.path("browser");
    fs::create_dir(&scratch).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("browser/run.py");
    let cli = cluster.cli_without_cluster().command::<&str>(&[]);
    // The script runs the CLI in the same isolated environment.
    let mut driver = Command::new("python3");
    driver.arg("-B").arg(script).arg(cli.get_program()).arg(scratch);
    for (name, value) in cli.get_envs() {
        match value {
            Some(value) => driver.env(name, value),
            None => driver.env_remove(name),
        };
    }
    let output = driver.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{stdout}\n{stderr}");
}
