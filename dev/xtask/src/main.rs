//! `cargo xtask verify` checks the project rules that Clippy, rustfmt and cargo-deny cannot: dependencies between
//! crates and modules, forbidden dependencies, manifest conventions and the top-level layout.

#![allow(clippy::print_stdout, reason = "command-line tool")]

mod edges;
mod manifests;
mod metadata;
mod modules;
mod tree;

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};

use metadata::Metadata;
use tree::Tree;

/// The permitted top-level directories, besides hidden ones.
const DIRS: [&str; 10] = [
    "benches",
    "cluster-config",
    "crates",
    "dev",
    "docs",
    "examples",
    "integration-tests",
    "packaging",
    "proto",
    "scripts",
];

/// A rule violation in a file, directory or crate.
struct Finding {
    location: String,
    message: String,
}

impl Finding {
    fn at(location: impl Into<String>, message: impl Into<String>) -> Self {
        Self { location: location.into(), message: message.into() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location, self.message)
    }
}

fn main() -> Result<ExitCode> {
    ensure!(std::env::args().skip(1).eq(["verify"]), "usage: cargo xtask verify");
    let tree = Tree::read().context("read the source tree")?;
    let metadata = Metadata::read(tree.root()).context("read Cargo metadata")?;
    let table = edges::Table::read(&tree)?;
    let checks = [
        ("top-level directories", check_dirs(&tree)),
        ("manifests", manifests::check(&tree)),
        ("dependencies between crates", edges::check_edges(&table, &metadata)),
        ("layers", edges::check_layers(&table, &tree)),
        ("cycles between modules", modules::check(&tree)),
        ("restricted dependencies", edges::check_named(&table, &metadata)),
        ("forbidden dependencies", edges::check_forbidden(&table, &metadata)),
    ];
    for (name, findings) in &checks {
        println!("{name}: {}", if findings.is_empty() { "ok" } else { "FAILED" });
        findings.iter().for_each(|finding| println!("  {finding}"));
    }
    Ok(if checks.iter().all(|(_, findings)| findings.is_empty()) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check_dirs(tree: &Tree) -> Vec<Finding> {
    let present: BTreeSet<&str> = tree.files().filter_map(|file| Some(file.path.split_once('/')?.0)).collect();
    let unknown = present.into_iter().filter(|name| !name.starts_with('.') && !DIRS.contains(name));
    unknown.map(|name| Finding::at(name, "unexpected top-level directory")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_unknown_top_level_directory() {
        let tree = Tree::of(&[("Cargo.toml", ""), (".ci/run", ""), ("dev/a.md", ""), ("misc/a.md", "")]);
        let found: Vec<_> = check_dirs(&tree).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["misc: unexpected top-level directory"]);
    }
}
