//! What backups and prunes cost in a large repository, whose tables are synthetic.

#![allow(
    clippy::print_stdout,
    clippy::disallowed_methods,
    reason = "the measurements read /proc, and print their results"
)]

use std::sync::Arc;

use bytes::Bytes;
use repo::names::Name;
use repo::{
    BlockRow, CoalesceContext, CommitKind, ExtentRecord, ExtentRow, InodeRow, KeyedDigest, Location, MemberCodec,
    NewCommit, ObjectNumber, ObjectRow, Prune, PruneOptions, Roots, RunOptions, RunReference, TableWriter, Writer,
};
use runtime::{Clock, Files};
use site::{Memory, Recording, Requests, Site};
use types::{Change, Job, JobOperation, Lin, MaintenanceStep, NodeId, Operation, Outcome, Policy};

use crate::bytes;
use crate::cluster::{Cluster, REPOSITORY};

/// A repository with a real backup of one file, to which synthetic files are added, each in an object of its own.
struct Synthetic {
    cluster: Cluster,
    policy: Policy,
    file: Lin,
    job: Job,
    files: Files,
    dir: std::path::PathBuf,
    objects: u64,
    blocks_per_object: u32,
}

const BLOCK_LENGTH: u32 = 1 << 20;

impl Synthetic {
    async fn new(objects: u64, blocks_per_object: u32) -> Self {
        let mut cluster = Cluster::new().await;
        let file = cluster.file(Lin::ROOT, "file", &bytes(&cluster, 200_000)).await;
        let policy = cluster.policy("nightly", &[(Lin::ROOT, "/")]);
        cluster.start_all(backup::Options::default());
        let job = cluster.back_up(&policy).await;
        // With one worker, the requests do not depend on which gets the work.
        for node in [cluster.nodes[1], cluster.nodes[2]] {
            cluster.stop_node(node).await;
        }
        let dir = cluster.dir.path().join("synthetic");
        Self { cluster, policy, file, job, files: Files::real(), dir, objects, blocks_per_object }
    }

    fn context<'a>(&'a self, site: &'a Site) -> CoalesceContext<'a> {
        let Self { cluster, files, dir, .. } = self;
        let keys = &cluster.shared.keys.keys.writer;
        CoalesceContext { site, repository: REPOSITORY, keys, seed: &cluster.seed, files, dir }
    }

    fn writer(&self, sequence: u64) -> Writer {
        let Job { epoch, fence, .. } = self.job;
        let generation = self.cluster.site_record.generation;
        Writer { generation, epoch, fence, node: NodeId(u32::MAX.into()), incarnation: types::Incarnation(1), sequence }
    }

    fn location(&self, object: u64, slot: u32) -> Location {
        Location {
            object: ObjectNumber::new(self.job.epoch, 100 + object as usize).unwrap(),
            slot,
            slot_offset: u64::from(slot * BLOCK_LENGTH),
            slot_length: BLOCK_LENGTH,
            offset: 0,
            stored_length: BLOCK_LENGTH,
            plain_length: BLOCK_LENGTH,
            codec: MemberCodec::Frames,
        }
    }

    /// Uploads the rows. The digests of `blocks` are not those of the extents, which would need a sort.
    async fn write_tables(&self, site: &Site) -> Vec<RunReference> {
        let Job { set, epoch, .. } = self.job;
        let seed = &self.cluster.seed;
        let inode = self.cluster.repository().await.at(set, epoch).unwrap().inode(self.file).await.unwrap().unwrap();
        let context = self.context(site);
        let writer = self.writer(0);
        let options = RunOptions::default();
        let mut objects = TableWriter::new(&context, writer, options);
        let mut inodes = TableWriter::new(&context, writer, options);
        let mut extents = TableWriter::new(&context, writer, options);
        let mut blocks = TableWriter::new(&context, writer, options);
        let mut prefixes = (0..u64::MAX).step_by(usize::MAX / self.objects as usize / self.blocks_per_object as usize);
        for index in 0..self.objects {
            let row = ObjectRow {
                number: self.location(index, 0).object,
                writer: self.writer(index),
                size: u64::from(self.blocks_per_object * BLOCK_LENGTH),
                hash: seed.bytes(),
                salt: seed.bytes(),
                wrapped_key: seed.bytes::<80>().to_vec().try_into().unwrap(),
            };
            objects.push(row).await.unwrap();
            let lin = Lin((1 << 62) + index);
            inodes.push(InodeRow { lin, ..inode.clone() }).await.unwrap();
            for slot in 0..self.blocks_per_object {
                // A prime factor shuffles the objects.
                let location = self.location(index * 7919 % self.objects, slot);
                let mut digest = KeyedDigest(seed.bytes());
                let extent = Some(ExtentRecord { length: BLOCK_LENGTH, digest, block_offset: 0, location });
                let row =
                    ExtentRow { set, lin, offset: location.slot_offset, from: epoch, seq: location.object, extent };
                extents.push(row).await.unwrap();
                digest.0[..8].copy_from_slice(&prefixes.next().unwrap().to_be_bytes());
                blocks.push(BlockRow { digest, location }).await.unwrap();
            }
        }
        let tables = [objects.finish().await, inodes.finish().await, extents.finish().await, blocks.finish().await];
        tables.map(Result::unwrap).concat()
    }

    /// Commits further runs in the name of a node that is not running, and so does not release the lock.
    async fn commit(&self, site: &Site, runs: Vec<RunReference>) {
        let cluster = &self.cluster;
        let step = |step| cluster.apply(Operation::Job(JobOperation::Maintain { site: self.job.site, step }));
        let repository = cluster.repository().await;
        let time = cluster.view().state_time();
        let mut commit =
            NewCommit::after(repository.head_state(), REPOSITORY, self.writer(0), CommitKind::Catalog, time);
        commit.manifest.runs.extend(runs);
        let ticket = commit.prepare(site, repository.keys(), &cluster.seed).await.unwrap();
        repo::mirror::put(site, &ticket.commit.name, ticket.bytes.clone()).await.unwrap();
        let Outcome::Site(locked) = step(MaintenanceStep::Lock { node: cluster.nodes[1] }) else { panic!("no site") };
        let fence = locked.state.fence;
        step(MaintenanceStep::PrepareCommit { fence, ticket });
        step(MaintenanceStep::Confirm { fence });
        step(MaintenanceStep::Unlock { fence, pruned: false });
    }
}

/// Returns the requests of a backup of one changed file, on a node that has no deduplication index yet.
async fn requests_of_a_backup(objects: u64) -> Requests {
    let synthetic = Box::pin(Synthetic::new(objects, 1)).await;
    // Unlike a directory, this lists a thousand objects at a time.
    let memory = Arc::new(Memory::default());
    let directory = synthetic.cluster.repository().await.site().clone();
    for object in directory.list("", None, 1000).await.unwrap() {
        memory.replace(&object.name, Some(directory.get(&object.name).await.unwrap()));
    }
    let content = Bytes::from(vec![0; BLOCK_LENGTH as usize]);
    (0..objects)
        .for_each(|index| memory.replace(&Name::Object(synthetic.writer(index)).to_string(), Some(content.clone())));
    let recording = Recording::default();
    synthetic.cluster.decorate_site(|_| Site::over("memory", memory).recorded(&recording).backend());
    let site = synthetic.cluster.repository().await.site().clone();
    let runs = Box::pin(synthetic.write_tables(&site)).await;
    Box::pin(synthetic.commit(&site, runs)).await;

    let Synthetic { mut cluster, policy, file, .. } = synthetic;
    let content = cluster.content(0, &bytes(&cluster, 200_000)).await;
    cluster.change(Change::Write { lin: file, content, mtime: None });
    recording.take();
    cluster.succeed(&cluster.start_job(&policy, cluster.nodes[0])).await;
    let requests = recording.take();
    println!("{objects} objects: {} requests, {requests:?}", requests.total());
    cluster.stop().await;
    requests
}

async fn assert_cost_is_that_of_20_000_objects(objects: u64) {
    let small = Box::pin(requests_of_a_backup(20_000)).await;
    let large = Box::pin(requests_of_a_backup(objects)).await;
    assert!(small.total().abs_diff(large.total()) * 10 <= small.total(), "{small:?}, {large:?}");
    assert!(large.bytes_down < small.bytes_down * 3 / 2, "{small:?}, {large:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_costs_no_more_with_100_000_objects() {
    assert_cost_is_that_of_20_000_objects(100_000).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes 1.5 GiB of memory"]
async fn backup_costs_no_more_with_two_million_objects() {
    assert_cost_is_that_of_20_000_objects(2_000_000).await;
}

/// Runs `work`, and prints its duration and the peak memory of the process meanwhile.
async fn measure<T>(name: &str, work: impl Future<Output = T>) -> T {
    let peak = || {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap().trim().to_owned()
    };
    // This resets the peak.
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let before = peak();
    let started = Clock::real().now();
    let result = work.await;
    println!("{name}: {:.1?}, memory from {before} to a peak of {}", Clock::real().now() - started, peak());
    result
}

/// Measures the figures of docs/sizing.md. A prune holds the lock for one mark and the new tables.
///
/// `HOLDFAST_EXTENTS` sets the size of the repository. Twenty million extents take 12 GiB of temporary files.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn prune_of_millions_of_extents() {
    Box::pin(measure_prune(testkit::number("HOLDFAST_EXTENTS", 1_000_000))).await;
}

async fn measure_prune(extents: u64) {
    let synthetic = Box::pin(Synthetic::new(extents / 64, 64)).await;
    let repository = synthetic.cluster.repository().await;
    let mut manifest = repository.manifest().clone();
    manifest.runs.extend(Box::pin(synthetic.write_tables(repository.site())).await);
    let recording = Recording::default();
    let site = repository.site().recorded(&recording);
    let context = synthetic.context(&site);
    let plan = Prune::plan(context, &manifest, Roots::new(context).await.unwrap(), PruneOptions::default());
    let prune = measure("mark", Box::pin(plan)).await.unwrap();
    println!("{:?}", recording.take());
    let tables = measure("new tables", Box::pin(prune.apply(synthetic.writer(1 << 20), Vec::new()))).await.unwrap();
    println!("{:?}", recording.take());
    assert_eq!(tables.report.objects_live, extents / 64 + 1);
    synthetic.cluster.stop().await;
}
