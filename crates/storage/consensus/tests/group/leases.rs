//! Lease reads are never stale (docs/protocols/storage-cluster.md#linearizable-reads).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use consensus::Handle;
use futures::future::join_all;
use runtime::{Clock, Seed, WallTime};
use types::NodeId;

use crate::fixture::{
    Net, Node, Setup, TIMEOUT, assert_converged, create, create_file, has_file, start_three, start_three_with,
};

/// A long lease and a narrow election window, to make violations likely.
fn tight_timing() -> Setup {
    let elections = (Duration::from_millis(2000), Duration::from_millis(2200));
    Setup { elections, request_deadline: Duration::from_secs(4), ..Setup::default() }
}

/// A counter implemented as files named "1", "2", ..., with the highest acknowledged value.
#[derive(Clone, Default)]
struct Register {
    acknowledged: Arc<AtomicU64>,
    done: Arc<AtomicBool>,
}

impl Register {
    /// Creates files through one member until done.
    async fn write(&self, writer: Handle) {
        let mut number = 1;
        while !self.done.load(Ordering::SeqCst) {
            let created = writer.propose(vec![create(&number.to_string())]).await;
            // After an unknown outcome the name may exist, so always move on to the next.
            if created.is_ok_and(|results| results[0].is_ok()) {
                self.acknowledged.store(number, Ordering::SeqCst);
            }
            number += 1;
        }
    }

    /// Reads through one member until done, and returns the number of successful reads.
    async fn read(&self, reader: Handle, seed: u64) -> u64 {
        let mut reads = 0;
        while !self.done.load(Ordering::SeqCst) {
            let before = self.acknowledged.load(Ordering::SeqCst);
            if let Ok(view) = reader.read_leased().await {
                let seen = before == 0 || has_file(&view, &before.to_string());
                assert!(seen, "HOLDFAST_SEED={seed}: stale read lacks acknowledged file {before}");
                reads += 1;
            }
            Clock::real().sleep(Duration::from_millis(4)).await;
        }
        reads
    }

    async fn wait_for_more(&self, files: u64) {
        let enough = self.acknowledged.load(Ordering::SeqCst) + files;
        let more = async {
            while self.acknowledged.load(Ordering::SeqCst) < enough {
                Clock::real().sleep(Duration::from_millis(5)).await;
            }
        };
        Clock::real().timeout(TIMEOUT, more).await.expect("timed out");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_leader_never_serves_stale_lease_read() {
    let replayed = std::env::var("HOLDFAST_SEED").ok().and_then(|text| text.parse().ok());
    let first = replayed.unwrap_or_else(|| testkit::seed().u64() >> 16);
    for round in 0..testkit::rounds(1) {
        let seeds = if replayed.is_some() { first..first + 1 } else { first + 6 * round..first + 6 * (round + 1) };
        join_all(seeds.map(|seed| Box::pin(disturb_a_leader(seed)))).await;
    }
}

async fn disturb_a_leader(seed: u64) {
    println!("replay with HOLDFAST_SEED={seed}");
    let random = Seed::fixed(seed);
    let net = Net::default();
    let setup = tight_timing();
    let register = Register::default();
    let mut nodes = start_three(&net, &setup).await;
    let third = nodes.remove(2);
    let second = nodes.remove(1);
    let first = nodes.remove(0);
    let old = first.handle.clone();
    let readers = join_all((0..2).map(|_| register.read(old.clone(), seed)));
    let disturbing = async {
        // The writer runs inside `disturb`, which may restart the member it uses.
        let (second, third) = disturb(&random, &net, &setup, &register, second, third, &first).await;
        register.done.store(true, Ordering::SeqCst);
        net.heal();
        (second, third)
    };
    let (reads, (second, third)) = futures::join!(readers, disturbing);
    assert!(reads.iter().all(|reads| *reads > 0), "{reads:?}");
    assert!(first.metric("raft_leased_reads_total") > 0);
    assert_converged(&[&first, &second, &third]).await;
    join_all([first, second, third].map(Node::stop)).await;
}

/// Replaces the leader in one of three ways, then writes through another member.
async fn disturb(
    random: &Seed,
    net: &Net,
    setup: &Setup,
    register: &Register,
    mut second: Node,
    mut third: Node,
    first: &Node,
) -> (Node, Node) {
    for number in 0..20 {
        create_file(first, &format!("before {number}")).await;
    }
    match random.below(4) {
        0 => net.isolate(NodeId(1)),
        1 => first.handle.transfer_leadership(TIMEOUT).await.unwrap(),
        // Restart both followers, so that they forget the last heartbeat, and partition the leader from each.
        _ => {
            net.partition(NodeId(1), NodeId(2));
            second = second.restart(setup).await;
            Clock::real().sleep(Duration::from_millis(random.below(2200))).await;
            third = third.restart(setup).await;
            net.partition(NodeId(1), NodeId(3));
        }
    }
    let writing = register.write(second.handle.clone());
    let enough = async {
        register.wait_for_more(20).await;
        register.done.store(true, Ordering::SeqCst);
    };
    futures::join!(writing, enough);
    (second, third)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lease_serves_reads_until_suspend() {
    let clock = Clock::simulated(WallTime { seconds: 1_800_000_000, nanoseconds: 0 });
    let net = Net::default();
    let setup = tight_timing();
    let nodes = start_three_with(&net, &setup, &Setup { clock: clock.clone(), ..setup.clone() }).await;
    create_file(&nodes[0], "before").await;
    let before = nodes[0].metric("raft_leased_reads_total");
    for node in &nodes {
        assert!(has_file(&node.handle.read_leased().await.unwrap(), "before"));
    }
    assert_eq!(nodes[0].metric("raft_leased_reads_total"), before + 3, "followers also use the lease");

    net.isolate(NodeId(1));
    assert!(nodes[0].handle.read_leased().await.is_ok(), "the lease is still valid");
    clock.suspend(Duration::from_secs(3600));
    assert!(nodes[0].handle.read_leased().await.is_err(), "the suspend invalidates the lease");
    net.heal();
    create_file(&nodes[1], "after").await;
    assert!(has_file(&crate::fixture::read(&nodes[0]).await, "after"));
}
