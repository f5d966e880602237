//! A client that forges block digests must not corrupt other users' files.

use restore::{Existing, LocalTarget, Plan, RestoreOptions, Selection, Source};
use runtime::Files;
use types::{FileKind, Lin};

use crate::bytes;
use crate::cluster::Cluster;
use crate::tree::small;

/// Backs up a file with a forged digest, then the file that really has it. Returns the paths that fail to restore.
async fn failures(length: usize, object_capacity: usize) -> Vec<String> {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let forged = bytes(&cluster, length);
    let genuine = bytes(&cluster, length);
    let claimed = cluster.content_with_digest(&forged, block::digest(&genuine)).await;
    cluster.create(data, "forged", FileKind::File, claimed, length as u64, "");
    cluster.file(data, "genuine", &genuine).await;
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    let mut options = small();
    options.objects.capacity = object_capacity;
    // Use a single node, so that its block cache spans objects.
    cluster.start(cluster.nodes[0], options);
    let job = cluster.back_up(&policy).await;

    let source = Source { repository: cluster.repository().await, set: job.set, epoch: job.epoch };
    let options = RestoreOptions::new(cluster.dir.path().join("names"));
    let plan = Plan::build(&source, &Selection::Everything, &Files::real(), options).await.unwrap();
    let out = cluster.dir.path().join("out");
    let target = LocalTarget::open(&out, Existing::Reject).unwrap();
    let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();
    let failed: Vec<_> = report.failures.iter().map(|failed| failed.path.clone()).collect();
    if failed == ["/data/forged"] {
        assert!(Files::real().read(&out.join("data/genuine")).unwrap() == genuine);
    }
    cluster.stop().await;
    failed
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_digest_does_not_shadow_block_in_same_object() {
    for length in [100_000, 200_000] {
        assert_eq!(failures(length, 1 << 20).await, ["/data/forged"], "{length}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn forged_digest_does_not_shadow_block_in_later_objects() {
    for length in [100_000, 200_000] {
        assert_eq!(failures(length, 1).await, ["/data/forged"], "{length}");
    }
}
