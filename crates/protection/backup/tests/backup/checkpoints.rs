//! Restoring from the checkpoint of a job whose units finish out of order.

use std::time::Duration;

use restore::{Source, Spool};
use runtime::Clock;
use types::Lin;

use crate::cluster::Cluster;
use crate::tree::{of_cluster, of_dir, restore_source, small};
use crate::{bytes, check};

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_has_the_files_below_unsent_directories_but_no_part_of_a_file() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    let policy = cluster.policy("nightly", &[(data, "/data")]);
    for (name, length) in [("a", 2_500_000), ("b", 500_000)] {
        let content = bytes(&cluster, length);
        cluster.file(data, name, &content).await;
    }
    // The first node gets the first unit, which has the directories and the start of `a`, and never finishes it.
    let options = backup::Options { checkpoint_interval: Duration::from_millis(50), ..small() };
    let [stalled, other] = [cluster.nodes[0], cluster.nodes[1]];
    cluster.shared.faults.stall(stalled);
    cluster.start(stalled, options);
    let job = cluster.start_job(&policy, stalled);
    cluster.wait(&job, |_| cluster.blocks_fetched() > 0).await;
    cluster.start(other, options);

    let repository = cluster.repository().await;
    let expected = of_cluster(&cluster, &cluster.view(), Lin::ROOT).await;
    for round in 0.. {
        assert!(round < 600, "no checkpoint has the second file");
        Clock::real().sleep(options.checkpoint_interval).await;
        let Some(found) = repository.unfinished_backups().await.unwrap().pop() else { continue };
        let repository = repository.open_unfinished(found, &Spool::for_replay()).await.unwrap();
        let source = Source { repository, set: job.set, epoch: job.epoch };
        let (out, report) = restore_source(&cluster, &source, &format!("partial-{round}")).await;
        assert_eq!(report.failed, 0, "{:?}", report.failures);
        let found = of_dir(&out);
        assert!(!found.contains_key(b"/data/a".as_slice()));
        if found.get(b"/data/b".as_slice()) == expected.get(b"/data/b".as_slice()) {
            break;
        }
    }
    cluster.kill(stalled).await;
    let job = cluster.succeed(&job).await;
    check(&cluster, &job, &cluster.view(), data).await;
    cluster.stop().await;
}
