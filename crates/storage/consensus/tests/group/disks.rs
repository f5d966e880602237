//! Failing, hung and slow disks.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use parking_lot::{Condvar, Mutex};
use runtime::{Clock, FileHook, FileOperation, Files};
use types::{ErrorKind, NodeId};

use crate::fixture::{
    Net, Node, Setup, TIMEOUT, assert_converged, create, create_file, group_with_lagging_member, has_file, leader,
    read, start_three, start_three_with,
};

/// Blocks one kind of operation on matching paths while held.
struct HangingDisk {
    operation: FileOperation,
    part: &'static str,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    held: bool,
    /// The number of operations blocked so far.
    blocked: u64,
}

impl HangingDisk {
    fn new(operation: FileOperation, part: &'static str) -> Arc<Self> {
        Arc::new(Self { operation, part, state: Mutex::default(), changed: Condvar::new() })
    }

    fn files(self: &Arc<Self>) -> Files {
        Files::with_hook(Arc::clone(self) as Arc<dyn FileHook>)
    }

    fn set(&self, held: bool) {
        self.state.lock().held = held;
        self.changed.notify_all();
    }

    fn blocked(&self) -> u64 {
        self.state.lock().blocked
    }

    async fn wait_until_blocked(&self) {
        let clock = Clock::real();
        let blocked = async {
            while self.blocked() == 0 {
                clock.sleep(Duration::from_millis(10)).await;
            }
        };
        clock.timeout(TIMEOUT, blocked).await.unwrap();
    }
}

impl FileHook for HangingDisk {
    fn before(&self, operation: FileOperation, path: &Path) -> io::Result<()> {
        if operation == self.operation && path.to_string_lossy().contains(self.part) {
            let mut state = self.state.lock();
            state.blocked += u64::from(state.held);
            self.changed.wait_while(&mut state, |state| state.held);
        }
        Ok(())
    }
}

/// Releases the disk on drop, because a blocked thread would prevent process exit.
struct Release(Arc<HangingDisk>);

impl Drop for Release {
    fn drop(&mut self) {
        self.0.set(false);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hung_vote_write_blocks_only_that_voter() {
    let net = Net::default();
    let disk = HangingDisk::new(FileOperation::Sync, "raft/vote");
    let _release = Release(Arc::clone(&disk));
    let setup = Setup::default();
    let first = Setup { files: disk.files(), ..Setup::default() };
    let nodes = start_three_with(&net, &setup, &first).await;
    create_file(&nodes[0], "before").await;

    // The first node blocks when it persists its vote for the next leader.
    disk.set(true);
    let handing_over = async {
        net.isolate(NodeId(1));
        let next = leader(&[&nodes[1], &nodes[2]]).await;
        net.heal();
        next
    };
    assert_ne!(handing_over.await, NodeId(1));
    disk.wait_until_blocked().await;
    for number in 0..20 {
        create_file(&nodes[1], &format!("file {number}")).await;
    }
    assert!(!has_file(&nodes[0].handle.local_view().unwrap(), "file 0"), "the node must be blocked");

    disk.set(false);
    nodes[0].wait_for_file("file 19").await;
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_hung_state_store_transfers_leadership() {
    let net = Net::default();
    let disk = HangingDisk::new(FileOperation::Remove, "state/store-00000001");
    let release = Release(Arc::clone(&disk));
    let (nodes, third, setup) = group_with_lagging_member(&net).await;
    // The third node installs a snapshot. Its next apply removes the previous store and blocks.
    disk.set(true);
    let third = Node::start_in(&net, 3, third, &Setup { files: disk.files(), ..setup }).await.unwrap();
    let clock = Clock::real();
    let installed = async {
        while third.metric("raft_snapshots_installed_total") == 0 {
            clock.sleep(Duration::from_millis(10)).await;
        }
    };
    clock.timeout(TIMEOUT, installed).await.expect("timed out");
    create_file(&nodes[0], "after snapshot").await;
    disk.wait_until_blocked().await;
    let old = leader(&nodes.iter().collect::<Vec<_>>()).await;
    for node in nodes.iter().filter(|node| node.id != old) {
        net.isolate(node.id);
    }
    let leads = nodes.iter().find(|node| node.id == old).unwrap();
    let follows = leads.handle.wait_status(|status| {
        let matched = status.members.iter().find(|member| member.node == NodeId(3)).and_then(|member| member.matched);
        matched == status.last_log
    });
    Clock::real().timeout(TIMEOUT, follows).await.unwrap().unwrap();
    // The third node is the only reachable successor.
    leads.handle.transfer_leadership(TIMEOUT).await.unwrap();
    net.heal();

    // It leads but applies nothing, until it detects the stall.
    assert_ne!(leader(&[&nodes[0], &nodes[1]]).await, NodeId(3));
    for number in 0..5 {
        create_file(&nodes[0], &format!("after {number}")).await;
    }
    assert!(!has_file(&third.handle.local_view().unwrap(), "after 0"), "the node must be blocked");
    drop(release);
    third.wait_for_file("after 4").await;
    assert_converged(&[&nodes[0], &nodes[1], &third]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_hung_log_transfers_leadership() {
    let net = Net::default();
    let setup = Setup::default();
    let disk = HangingDisk::new(FileOperation::Sync, "");
    let _release = Release(Arc::clone(&disk));
    let nodes = start_three_with(&net, &setup, &Setup { files: disk.files(), ..setup.clone() }).await;
    create_file(&nodes[0], "before").await;
    assert!(nodes[0].handle.is_leader());

    disk.set(true);
    let (hanging, next) = futures::join!(nodes[0].handle.propose(vec![create("hanging")]), async {
        let next = leader(&[&nodes[1], &nodes[2]]).await;
        create_file(&nodes[1], "after").await;
        disk.set(false);
        next
    });
    assert_ne!(next, NodeId(1));
    // The followers have the entry, so it commits; the caller sees success or an unknown outcome.
    assert!(hanging.map_or_else(|error| error.maybe_applied(), |results| results[0].is_ok()));
    nodes[0].wait_for_file("after").await;
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_time_out_on_hung_disk_and_recover() {
    let net = Net::default();
    let disk = HangingDisk::new(FileOperation::Sync, "");
    let _release = Release(Arc::clone(&disk));
    let setup = Setup { request_deadline: Duration::from_secs(4), ..Setup::default() };
    let nodes = start_three_with(&net, &setup, &Setup { files: disk.files(), ..setup.clone() }).await;
    create_file(&nodes[0], "before").await;

    disk.set(true);
    let (hanging, next) = futures::join!(nodes[0].handle.propose(vec![create("hanging")]), async {
        leader(&[&nodes[1], &nodes[2]]).await
    });
    assert!(hanging.map_or_else(|error| error.maybe_applied(), |results| results[0].is_ok()));
    assert_ne!(next, NodeId(1));
    // The first node's core is now blocked persisting its vote for the new leader.
    let clock = Clock::real();
    let (reads, change) = futures::join!(
        clock.timeout(TIMEOUT, join_all((0..20).map(|_| nodes[0].handle.read()))),
        clock.timeout(TIMEOUT, nodes[0].handle.add_learner(NodeId(7), "nowhere:1")),
    );
    for read in reads.unwrap() {
        assert!(read.is_ok() || read.is_err_and(|error| error.kind() == ErrorKind::Unavailable));
    }
    drop(change.unwrap());
    create_file(&nodes[1], "after").await;

    disk.set(false);
    nodes[0].wait_for_file("after").await;
    let view = clock.timeout(TIMEOUT, read(&nodes[0])).await.unwrap();
    assert!(has_file(&view, "after"));
    assert_converged(&nodes.iter().collect::<Vec<_>>()).await;
}

/// Fails all syncs once broken.
#[derive(Default)]
struct FailingDisk {
    broken: AtomicBool,
}

impl FileHook for FailingDisk {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        let fails = operation == FileOperation::Sync && self.broken.load(Ordering::SeqCst);
        if fails { Err(io::Error::other("the disk is broken")) } else { Ok(()) }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_failure_shuts_down_without_acknowledging() {
    let disk = Arc::new(FailingDisk::default());
    let files = Files::with_hook(Arc::clone(&disk) as Arc<dyn FileHook>);
    let net = Net::default();
    let setup = Setup { files, request_deadline: Duration::from_secs(5), ..Setup::default() };
    let node = Node::start(&net, 1, &setup).await;
    node.handle.initialize().await.unwrap();
    create_file(&node, "before").await;
    disk.broken.store(true, Ordering::SeqCst);
    let error = node.handle.propose(vec![create("lost")]).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);
    let ended = node.tasks.shutdown();
    Clock::real().timeout(TIMEOUT, ended.cancelled()).await.unwrap();
    let failure = node.tasks.failure().unwrap();
    assert!(failure.reason.contains("the disk is broken"), "{failure}");
    assert!(!has_file(&node.handle.local_view().unwrap(), "lost"));
}

/// Delays every sync.
pub struct Slow(pub Duration);

impl FileHook for Slow {
    fn before(&self, operation: FileOperation, _path: &Path) -> io::Result<()> {
        if operation == FileOperation::Sync {
            // Never notified: this is a blocking sleep.
            let never = Mutex::new(());
            if !self.0.is_zero() {
                Condvar::new().wait_for(&mut never.lock(), self.0);
            }
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_disk_does_not_trigger_election() {
    let net = Net::default();
    let files = Files::with_hook(Arc::new(Slow(Duration::from_millis(200))));
    let nodes = start_three(&net, &Setup { files, ..Setup::default() }).await;
    let leading = nodes[0].handle.status().leader;
    let term = nodes[0].handle.status().term;
    let clock = Clock::real();
    let end = clock.now() + Duration::from_secs(8);
    // Enough writers that the log writer is never idle.
    let writers = (0..64_u64).map(|writer| {
        let node = &nodes[writer as usize % 3];
        let clock = clock.clone();
        async move {
            for number in 0.. {
                if clock.now() >= end {
                    return;
                }
                clock.sleep(Duration::from_millis(writer)).await;
                create_file(node, &format!("{writer} {number}")).await;
            }
        }
    });
    join_all(writers).await;
    let status = nodes[0].handle.status();
    assert_eq!((status.leader, status.term), (leading, term), "no election");
}
