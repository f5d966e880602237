//! Failover from a coordinator that lacks the repository's keys.

use std::sync::Arc;
use std::time::Duration;

use backup::{Dispatcher, Dispatchers, PullRequest, PullResponse, UnitSpool, Work as _, WorkerId};
use runtime::{Clock, Files};
use types::{Fence, Incarnation, Job, JobPhase};

use crate::tree::small;
use crate::{check, with_policy};

#[tokio::test(flavor = "multi_thread")]
async fn keyless_leader_reassigns_job_to_node_with_keys() {
    let (mut cluster, data, policy) = with_policy().await;
    let [leader, coordinator, successor] = cluster.nodes[..] else { panic!("three nodes") };
    cluster.shared.faults.remove_keys(leader);
    cluster.shared.faults.stall(successor);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, coordinator);
    cluster.wait(&job, |_| cluster.shared.faults.units_given(successor) > 0).await;
    cluster.kill(coordinator).await;
    cluster.shared.faults.recover(successor);
    cluster.restart(successor, small()).await;
    let done = cluster.succeed(&job).await;
    assert_eq!(done.coordinator, successor);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keyless_coordinator_transfers_job() {
    let (mut cluster, data, policy) = with_policy().await;
    let keyless = cluster.nodes[0];
    cluster.shared.faults.remove_keys(keyless);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, keyless);
    let done = cluster.succeed(&job).await;
    assert_ne!(done.coordinator, keyless);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_wrong_keys_neither_coordinates_nor_packs() {
    let (mut cluster, data, policy) = with_policy().await;
    let [wrong, successor, _] = cluster.nodes[..] else { panic!("three nodes") };
    cluster.shared.faults.change_keys(wrong);
    cluster.start_all(small());
    let job = cluster.start_job(&policy, wrong);
    let done = cluster.succeed(&job).await;
    assert_eq!(done.coordinator, successor);
    assert!(done.totals.bytes_by_node.iter().all(|(node, _)| *node != wrong), "{:?}", done.totals);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_waits_for_only_node_with_keys() {
    let (mut cluster, data, policy) = with_policy().await;
    let [first, second, with_keys] = cluster.nodes[..] else { panic!("three nodes") };
    [first, second].iter().for_each(|node| cluster.shared.faults.remove_keys(*node));
    cluster.start_all(small());
    cluster.kill(with_keys).await;
    let job = cluster.start_job(&policy, first);
    let waits = cluster.wait(&job, |job| job.is_finished() || cluster.shared.faults.key_queries() > 3).await;
    assert_eq!((waits.phase, waits.fence), (JobPhase::Packing, job.fence), "the job is not transferred");
    cluster.revive(with_keys, small());
    let done = cluster.succeed(&job).await;
    assert_eq!(done.coordinator, with_keys);
    check(&cluster, &done, &cluster.view(), data).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn job_fails_if_no_node_has_keys() {
    let (mut cluster, _, policy) = with_policy().await;
    cluster.nodes.iter().for_each(|node| cluster.shared.faults.remove_keys(*node));
    cluster.start_all(small());
    let job = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&job).await;
    assert!(reason.contains("no node has the keys"), "{reason}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_coordinator_does_not_unregister_successor() {
    let (cluster, _, policy) = with_policy().await;
    let node = cluster.nodes[0];
    let context = cluster.context(node, Incarnation(1));
    let earlier = cluster.start_job(&policy, node);
    let later = Job { fence: Fence(earlier.fence.0 + 1), ..earlier.clone() };
    let spool = UnitSpool::create(&Files::real(), &cluster.dir.path().join("units")).unwrap();
    let dispatchers = Dispatchers::new(node, Clock::real(), backup::Traffic::default());
    let open = |job: &Job| dispatchers.register(Arc::new(Dispatcher::new(context.clone(), job, spool.reader(), &[])));
    let first = open(&earlier);
    let _second = open(&later);
    drop(first);
    let worker = WorkerId { node, incarnation: Incarnation(1), start: 0 };
    let pull = PullRequest { job: later.id, fence: later.fence, worker, number: 0 };
    let pulled = Clock::real().timeout(Duration::from_secs(20), dispatchers.pull(pull)).await.unwrap();
    assert_eq!(pulled.unwrap(), PullResponse::Later);
    cluster.stop().await;
}
