//! `holdfast-load`: measures throughput and latency of durable operations from many clients.
//!
//! Each client has its own connection and session, and one request in flight. The same load can target etcd, whose
//! `put` is the closest equivalent of a metadata change: both return once a majority has synced the operation.
//! `benches/durable` compares the two.
//!
//! `store` benchmarks a large state store without a cluster, `fill` gives a stopped node millions of extents, `walk` compares
//! a snapshot across nodes, and `registers` checks linearizability for `scripts/chaos`.

#![allow(clippy::print_stdout, reason = "command-line tool")]

mod etcd;
mod fill;
mod holdfast;
mod load;
mod registers;
mod report;
mod store;
mod walk;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use clap::{Args, Parser, Subcommand};
use runtime::{Clock, Seed, Tasks};
use types::SnapshotId;

use crate::load::Load;

/// Run durable operations against a cluster and print throughput and latency as JSON
#[derive(Parser)]
#[command(name = "holdfast-load", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// Load parameters.
#[derive(Args)]
struct LoadArguments {
    /// Number of clients, each with one operation in flight
    #[arg(long, default_value_t = 1)]
    clients: usize,
    /// Length of the measurement
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// Length of the unmeasured warm-up
    #[arg(long, default_value_t = 2)]
    warm_up_seconds: u64,
    /// Size of each file or value
    #[arg(long, default_value_t = 256)]
    bytes: usize,
    /// Maximum operations per client
    #[arg(long, default_value_t = 1_000_000)]
    operations_max: u64,
}

/// The nodes of a cluster.
#[derive(Args)]
struct Nodes {
    /// Admin socket of a node; repeat to spread clients over nodes
    #[arg(long = "socket", required = true)]
    sockets: Vec<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Create small files in a Holdfast cluster
    Holdfast {
        #[command(flatten)]
        arguments: LoadArguments,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Create, write, chmod and rename a fixed number of files in a Holdfast cluster
    Churn {
        #[command(flatten)]
        arguments: LoadArguments,
        #[command(flatten)]
        nodes: Nodes,
        /// Files per client
        #[arg(long, default_value_t = 200)]
        files: u64,
    },
    /// Put keys into an etcd cluster
    Etcd {
        #[command(flatten)]
        arguments: LoadArguments,
        /// `http://host:port` of a member; repeat to spread clients over members
        #[arg(long = "endpoint", required = true)]
        endpoints: Vec<String>,
    },
    /// Walk a snapshot on each node and fail if the nodes differ
    Walk {
        #[command(flatten)]
        nodes: Nodes,
        /// Snapshot ID
        #[arg(long)]
        snapshot: u64,
    },
    /// Read and write registers until standard input ends, and print whether the history is linearizable
    Registers {
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Build and benchmark a large state store, without a cluster
    Store(store::Plan),
    /// Add synthetic extents to the only node of a test cluster, which must have been stopped cleanly
    Fill(fill::Plan),
}

fn main() -> Result<()> {
    wire::install_crypto_provider();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().context("start the runtime")?;
    runtime.block_on(run(Arguments::parse().command))
}

async fn run(command: Command) -> Result<()> {
    // Use fresh data in every run, so that earlier runs cannot affect it.
    let clock = Clock::real();
    let seed = Seed::from_os();
    let tasks = Tasks::new("load");
    let report = match command {
        Command::Holdfast { arguments, nodes } => {
            let value = value(&arguments, &seed);
            let writers = holdfast::writers(&nodes.sockets, arguments.clients, &value, &seed, &tasks).await?;
            load(&arguments).run(&clock, writers).await?
        }
        Command::Churn { arguments, nodes, files } => {
            let value = value(&arguments, &seed);
            let churn = (&value, files);
            let writers = holdfast::churning_writers(&nodes.sockets, arguments.clients, churn, &seed, &tasks).await?;
            load(&arguments).run(&clock, writers).await?
        }
        Command::Etcd { arguments, endpoints } => {
            let value = value(&arguments, &seed);
            load(&arguments).run(&clock, etcd::writers(&endpoints, arguments.clients, &value, &seed).await?).await?
        }
        Command::Walk { nodes, snapshot } => {
            let walked = walk::walk(&nodes.sockets, SnapshotId(snapshot), &tasks).await?;
            println!("{}", serde_json::to_string(&walked)?);
            return Ok(());
        }
        Command::Registers { nodes } => {
            let verdict = registers::run(&nodes.sockets, &clock, &seed, &tasks).await?;
            println!("{}", serde_json::to_string(&verdict)?);
            return Ok(());
        }
        Command::Fill(plan) => return runtime::blocking(move || fill::run(&plan)).await,
        Command::Store(plan) => return runtime::blocking(move || store::measure(&plan, &clock)).await,
    };
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}

fn value(arguments: &LoadArguments, seed: &Seed) -> Bytes {
    let mut value = vec![0; arguments.bytes];
    seed.fill(&mut value);
    value.into()
}

fn load(arguments: &LoadArguments) -> Load {
    Load {
        warm_up: Duration::from_secs(arguments.warm_up_seconds),
        measured: Duration::from_secs(arguments.seconds),
        operations_max: arguments.operations_max,
    }
}
