//! A cluster with several sites. The scripted simulations in `dev/sim` include this file too.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use testkit::cloud::ObjectStore;
use testkit::cluster::{Output, PASSPHRASE};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

use super::{Cli, Cluster};

/// A cluster with a tree at `/data`.
pub struct Fixture {
    pub cluster: Cluster,
    pub cli: Cli,
}

impl Fixture {
    pub fn new(nodes: usize, stores: &[&ObjectStore]) -> Self {
        let cluster = Cluster::formed(nodes).unwrap();
        let mut variables: Vec<_> = stores.iter().flat_map(|store| store.variables.clone()).collect();
        variables.push(("HOLDFAST_PASSPHRASE", PASSPHRASE.to_owned()));
        let fixture = Self { cli: cluster.cli(1).with_variables(&variables), cluster };
        make(&fixture.path("tree"), TreeOptions { entries: 40, bytes_max: 1 << 20 }, &testkit::seed()).unwrap();
        fixture.cli.rows("fs put -r DIR/tree /data");
        fixture
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.cluster.path(name)
    }

    /// Adds a site, and exports its kit as `NAME.kit`.
    pub fn add_site(&self, name: &str, options: &str) {
        self.cli.rows(&format!("site add {name} {options} --soft-delete 0s"));
        self.cli.rows(&format!("repo kit {name} --output DIR/{name}.kit"));
    }

    pub fn add_directory(&self, name: &str, options: &str) {
        fs::create_dir_all(self.path(name)).unwrap();
        self.add_site(name, &format!("file://DIR/{name} {options}"));
    }

    /// Writes 300 KiB of random data, and keeps it as the local file `local`.
    pub fn put(&self, local: &str, path: &str) {
        let mut bytes = vec![0; 300 << 10];
        testkit::seed().child(local).fill(&mut bytes);
        fs::write(self.path(local), bytes).unwrap();
        self.cli.rows(&format!("fs put DIR/{local} {path}"));
    }

    /// Runs the policy `p`, and returns the sites that made a copy.
    #[track_caller]
    pub fn back_up(&self, code: i32, messages: &[&str]) -> String {
        let output = self.cli.run_json("backup run p").assert_code(code);
        let jobs = messages.iter().copied().fold(output, Output::assert_stderr).rows();
        assert!(jobs.iter().all(|job| job["snapshot"] == jobs[0]["snapshot"]), "{jobs:?}");
        let succeeded = jobs.iter().filter(|job| job["phase"] == "succeeded");
        let mut sites: Vec<_> = succeeded.map(|job| job["site"].as_str().unwrap()).collect();
        sites.sort_unstable();
        sites.join(" ")
    }

    /// Returns the origin of each backup at a site, newest first.
    pub fn origins(&self, site: &str) -> Vec<Value> {
        self.cli
            .rows(&format!("repo list --kit DIR/{site}.kit"))
            .iter()
            .map(|backup| backup["origin"].clone())
            .collect()
    }

    /// Restores into a new directory. Returns the restored `/data`, and the summary.
    #[track_caller]
    pub fn restore(&self, options: &str) -> (PathBuf, Value) {
        let target = tempfile::tempdir_in(self.cluster.dir()).unwrap().keep();
        let summary = self.cli.rows(&format!("restore {options} {}", target.display())).pop().unwrap();
        (target.join("data"), summary)
    }

    /// Checks that a restore gives what the cluster had when `fs get` made the directory `expected`.
    #[track_caller]
    pub fn restores(&self, expected: &str, options: &str) -> Value {
        let (restored, summary) = self.restore(options);
        assert_eq!(compare(&self.path(expected), &restored, CompareOptions::default()).unwrap().differences, []);
        summary
    }
}
