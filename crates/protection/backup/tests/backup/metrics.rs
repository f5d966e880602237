//! Backup metrics.

use std::time::Duration;

use runtime::Clock;
use types::{Job, JobOperation, Lin, Operation, Removal};

use crate::cluster::Cluster;
use crate::tree::small;
use crate::{grow, name};

/// Waits for a metrics line, since metrics lag behind the state.
async fn wait_for(cluster: &Cluster, line: &str) {
    for _ in 0..2000 {
        if cluster.metrics.text().lines().any(|found| found == line) {
            return;
        }
        Clock::real().sleep(Duration::from_millis(10)).await;
    }
    let text = cluster.metrics.text();
    let backup: Vec<_> = text.lines().filter(|line| line.starts_with("holdfast_backup")).collect();
    panic!("{line} not found in {backup:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn metrics_track_job_progress_and_outcomes() {
    let mut cluster = Cluster::new().await;
    let data = grow(&mut cluster).await;
    let gone = cluster.mkdir(Lin::ROOT, "gone");
    let nightly = cluster.policy("nightly", &[(data, "/data")]);
    let missing = cluster.policy("missing", &[(gone, "/gone")]);
    cluster.change(types::Change::Remove { parent: Lin::ROOT, name: name("gone"), expect: Removal::Directory });
    let worker = cluster.nodes[2];
    cluster.shared.faults.stall(worker);
    cluster.start_all(small());

    // A stalled worker's units show as assigned.
    let job = cluster.start_job(&nightly, cluster.nodes[0]);
    let held = |job: &Job| job.totals.units > 0 && job.totals.units - job.totals.units_done == given(&cluster);
    cluster.wait(&job, held).await;
    wait_for(&cluster, r#"holdfast_backup_queue_units{policy="nightly",state="waiting"} 0"#).await;
    let assigned = format!(r#"holdfast_backup_queue_units{{policy="nightly",state="assigned"}} {}"#, given(&cluster));
    wait_for(&cluster, &assigned).await;
    cluster.apply(Operation::Job(JobOperation::Cancel { job: job.id }));
    wait_for(&cluster, r#"holdfast_backup_jobs_total{outcome="cancelled"} 1"#).await;
    wait_for(&cluster, r#"holdfast_backup_queue_units{policy="nightly",state="assigned"} 0"#).await;
    cluster.shared.faults.recover(worker);

    let before = Counters::of(&cluster);
    let done = cluster.back_up(&nightly).await;
    wait_for(&cluster, r#"holdfast_backup_jobs_total{outcome="succeeded"} 1"#).await;
    let after = Counters::of(&cluster);
    assert_eq!(after.units - before.units, done.totals.units);
    assert_eq!(after.entries - before.entries, done.totals.lins_changed);
    assert_eq!(after.objects - before.objects, done.totals.objects);
    assert_eq!(after.uploaded_bytes - before.uploaded_bytes, done.totals.bytes_uploaded);
    // The cancelled job has read most of it.
    assert!(after.read_bytes > 10_000_000, "{after:?}");

    let failed = cluster.start_job(&missing, cluster.nodes[1]);
    cluster.fail(&failed).await;
    wait_for(&cluster, r#"holdfast_backup_jobs_total{outcome="failed"} 1"#).await;
    cluster.stop().await;
}

fn given(cluster: &Cluster) -> u64 {
    cluster.shared.faults.units_given(cluster.nodes[2])
}

#[derive(Debug)]
struct Counters {
    units: u64,
    entries: u64,
    objects: u64,
    uploaded_bytes: u64,
    read_bytes: u64,
}

impl Counters {
    fn of(cluster: &Cluster) -> Self {
        let text = cluster.metrics.text();
        let of = |name: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(&format!("holdfast_backup_{name}_total ")));
            line.unwrap().parse().unwrap()
        };
        Self {
            units: of("units"),
            entries: of("entries"),
            objects: of("objects"),
            uploaded_bytes: of("uploaded_bytes"),
            read_bytes: of("read_bytes"),
        }
    }
}

/// Every node evaluates the alerts every few seconds, also while files arrive.
#[tokio::test(flavor = "multi_thread")]
async fn alerts_do_not_read_every_changed_file() {
    let mut cluster = Cluster::new().await;
    let data = cluster.mkdir(Lin::ROOT, "data");
    cluster.policy("nightly", &[(data, "/data")]);
    for number in 0..200 {
        cluster.file(data, &format!("file-{number}"), b"new").await;
    }
    let view = cluster.view();
    view.take_rows_read(namespace::Family::Link);
    let alerts = backup::alerts(&view, view.state_time(), &backup::AlertCache::default());
    assert!(alerts.iter().any(|alert| alert.code == "backup_waiting"), "{alerts:?}");
    let links = view.take_rows_read(namespace::Family::Link);
    assert!(links < 20, "{links} links were read");
    assert_eq!(backup::exposures(&view, view.state_time()).unwrap()[0].files, 200);
}
