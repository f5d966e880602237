//! A job fails if its set lost most of its inodes, unless an administrator confirms
//! (docs/protocols/protection-backups.md#set-membership).

use types::{Change, Job, Lin, Removal, Shrinkage};

use crate::cluster::Cluster;
use crate::tree::small;
use crate::{check, name, rename};

/// Creates and backs up a set with two directories of `files` files each.
async fn backed_up(files: usize) -> (Cluster, Lin, types::Policy, Job) {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    for directory in ["a", "b"] {
        let directory = cluster.mkdir(data, directory);
        for number in 0..files {
            cluster.file(directory, &format!("f{number}"), b"content").await;
        }
    }
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    cluster.start_all(small());
    let first = cluster.back_up(&policy).await;
    (cluster, data, policy, first)
}

#[tokio::test(flavor = "multi_thread")]
async fn shrunk_set_fails_until_accepted() {
    let (cluster, data, policy, first) = backed_up(60).await;
    assert_eq!(first.totals.lins_in_set, 124);
    assert_eq!(cluster.view().policy(policy.id).unwrap().targets[0].base_lins, 124);
    // Move one directory out of the set, and remove two files from the other.
    rename(&cluster, (data, "a"), (Lin::ROOT, "a"));
    let b = cluster.view().lookup(data, &name("b")).unwrap().lin;
    for file in ["f7", "f8"] {
        cluster.change(Change::Remove { parent: b, name: name(file), expect: Removal::NotDirectory });
    }
    let rejected = cluster.start_job(&policy, cluster.nodes[0]);
    let reason = cluster.fail(&rejected).await;
    assert!(reason.contains("from 124 to 61") && reason.contains("--accept-shrunk"), "{reason}");
    assert_eq!(cluster.repository().await.backups().len(), 1);

    let accepted = cluster.start_job_with(&policy, cluster.nodes[0], Shrinkage::Accept);
    let accepted = cluster.succeed(&accepted).await;
    assert_eq!(accepted.totals.lins_in_set, 61);
    check(&cluster, &accepted, &cluster.view(), data).await;

    // The next job compares against the new size.
    let next = cluster.back_up(&policy).await;
    assert_eq!(next.totals.lins_in_set, 61);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn moderate_shrinkage_and_small_sets_are_allowed() {
    let (cluster, data, policy, _) = backed_up(60).await;
    let a = cluster.view().lookup(data, &name("a")).unwrap().lin;
    for number in 0..60 {
        cluster.change(Change::Remove { parent: a, name: name(&format!("f{number}")), expect: Removal::NotDirectory });
    }
    assert_eq!(cluster.back_up(&policy).await.totals.lins_in_set, 64);
    rename(&cluster, (data, "b"), (Lin::ROOT, "b"));
    assert_eq!(cluster.back_up(&policy).await.totals.lins_in_set, 3, "a set of 64 is below the minimum for the check");
    cluster.stop().await;
}
