//! Aggressive purging under load while members are partitioned and return.
//!
//! openraft has been reported to panic when a queued apply refers to purged entries (its issue 2116).
//! `HOLDFAST_SOAK_SECONDS`, `HOLDFAST_SOAK_KEEP` and `HOLDFAST_SOAK_SYNC_MS` set the duration, retained entries and
//! sync delay; `HOLDFAST_SEED` replays a run's random choices.

use std::sync::Arc;
use std::time::Duration;

use consensus::{Batching, Retention};
use futures::future::join_all;
use runtime::{Clock, Files, Seed};
use testkit::number;

use crate::disks::Slow;
use crate::fixture::{Net, Node, Setup, assert_converged, create, start_three};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn core_survives_aggressive_purging() {
    let seconds = number("HOLDFAST_SOAK_SECONDS", 3);
    let keep = number("HOLDFAST_SOAK_KEEP", 200);
    let sync = Duration::from_millis(number("HOLDFAST_SOAK_SYNC_MS", 0));
    let seed = testkit::seed();
    let setup = Setup {
        retention: Retention {
            keep_entries: keep,
            purge_entries: 1,
            keep_entries_min: keep,
            period: Duration::from_millis(10),
            ..Retention::default()
        },
        // One request per entry, to produce many entries.
        batching: Batching { entry_requests: 1, entries_in_flight: 256, ..Batching::default() },
        segment_bytes: 16 << 10,
        request_deadline: Duration::from_secs(10),
        files: Files::with_hook(Arc::new(Slow(sync))),
        ..Setup::default()
    };
    let net = Net::default();
    let nodes = start_three(&net, &setup).await;
    let clock = Clock::real();
    let end = clock.now() + Duration::from_secs(seconds);

    let writers = join_all((0..64).map(|writer| write(&nodes[writer % 3], writer, end)));
    let (written, ()) = futures::join!(writers, disturb(&net, &nodes, seed, end));
    net.heal();

    let healed = clock.now();
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
    let term = nodes[0].handle.status().term;
    println!("converged {:?} after the last partition healed, in term {term}", clock.now() - healed);
    for node in &nodes {
        assert!(node.handle.status().running, "the core of node {} died", node.id);
        assert_eq!(node.tasks.failure(), None, "node {}", node.id);
        println!(
            "node {}: {} entries applied, purged up to {:?}, {} snapshots installed",
            node.id,
            node.metric("raft_applied_entries_total"),
            node.handle.status().purged,
            node.metric("raft_snapshots_installed_total"),
        );
    }
    println!("{} requests acknowledged in {seconds} s", written.iter().sum::<u64>());
}

/// Creates files through one member until `end`, and returns how many were acknowledged.
async fn write(node: &Node, writer: usize, end: tokio::time::Instant) -> u64 {
    let clock = Clock::real();
    let mut acknowledged = 0;
    for sequence in 0_u64.. {
        if clock.now() >= end {
            break;
        }
        let created = node.handle.propose(vec![create(&format!("{writer}-{sequence}"))]).await;
        acknowledged += u64::from(created.is_ok());
    }
    acknowledged
}

/// Repeatedly isolates a random member.
async fn disturb(net: &Net, nodes: &[Node], seed: Seed, end: tokio::time::Instant) {
    let clock = Clock::real();
    while clock.now() < end {
        clock.sleep(Duration::from_millis(500 + seed.below(1000))).await;
        net.isolate(nodes[seed.below(3) as usize].id);
        clock.sleep(Duration::from_millis(200 + seed.below(2500))).await;
        net.heal();
    }
}
