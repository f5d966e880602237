//! `holdfast-testkit`: generated trees, tree comparison and an S3 server, for scripts.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "command-line tool")]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use runtime::Seed;
use serde_json::json;
use testkit::TestkitError;
use testkit::cloud::{Action, FaultProxy, ObjectStore};
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, change, make};

/// Generate, change and compare directory trees
#[derive(Parser)]
#[command(name = "holdfast-testkit", version)]
enum Command {
    /// Generate a tree in a new directory.
    MakeTree {
        /// The directory to create.
        root: PathBuf,
        /// Random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of directory entries.
        #[arg(long, default_value_t = 1000)]
        entries: u64,
        /// Maximum bytes of file data.
        #[arg(long, default_value_t = 64 << 20)]
        bytes_max: u64,
    },
    /// Apply random changes to a tree and print them.
    ChangeTree {
        /// The tree.
        root: PathBuf,
        /// Random seed.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// Number of changes.
        #[arg(long, default_value_t = 26)]
        count: u64,
    },
    /// Run an S3 server until standard input closes.
    ///
    /// Prints its endpoint, a site URL and credentials as JSON. For each line of input, prints the requests by method
    /// since the previous line, and the total bytes uploaded.
    S3 {
        /// Milliseconds added to every request.
        #[arg(long, default_value_t = 0)]
        latency_ms: u64,
    },
    /// Compare two trees, print the differences, and fail if there are any.
    CompareTrees {
        /// The original.
        left: PathBuf,
        /// The restored tree.
        right: PathBuf,
    },
}

fn main() -> ExitCode {
    run(Command::parse()).unwrap_or_else(|error| {
        eprintln!("holdfast-testkit: {error}");
        ExitCode::from(2)
    })
}

fn run(command: Command) -> Result<ExitCode, TestkitError> {
    match command {
        Command::MakeTree { root, seed, entries, bytes_max } => {
            println!("{:?}", make(&root, TreeOptions { entries, bytes_max }, &Seed::fixed(seed))?);
        }
        Command::ChangeTree { root, seed, count } => {
            change(&root, count, &Seed::fixed(seed))?.iter().for_each(|change| println!("{change}"));
        }
        Command::S3 { latency_ms } => return Ok(serve_s3(Duration::from_millis(latency_ms))),
        Command::CompareTrees { left, right } => return compare_trees(&left, &right),
    }
    Ok(ExitCode::SUCCESS)
}

fn compare_trees(left: &std::path::Path, right: &std::path::Path) -> Result<ExitCode, TestkitError> {
    let comparison = compare(left, right, CompareOptions::default())?;
    comparison.differences.iter().for_each(|difference| println!("{difference}"));
    println!(
        "{} entries, {} bytes compared: {} differences",
        comparison.entries,
        comparison.bytes,
        comparison.differences.len()
    );
    Ok(if comparison.differences.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn serve_s3(latency: Duration) -> ExitCode {
    let Some(store) = ObjectStore::s3() else { return ExitCode::FAILURE };
    let proxy = FaultProxy::start(&store.endpoint);
    proxy.set(move |_| Action::Delay(latency));
    let variables = BTreeMap::from_iter(store.variables.clone());
    let endpoint = proxy.endpoint();
    let url = store.url("repository");
    println!("{}", json!({ "server": store.server, "endpoint": endpoint, "url": url, "variables": variables }));
    let mut uploaded = 0;
    for _ in std::io::stdin().lines().map_while(Result::ok) {
        let mut requests = BTreeMap::<_, u64>::new();
        for request in proxy.take_requests() {
            uploaded += request.length();
            *requests.entry(request.method).or_default() += 1;
        }
        println!("{}", json!({ "requests": requests, "uploaded": uploaded }));
    }
    ExitCode::SUCCESS
}
