//! After random changes, backups, prunes and faults on both sides, the standby always equals some recovery point.

use std::collections::{BTreeSet, HashSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, FileUpdate, Options, Parts, Piece, Session};
use runtime::Seed;
use sim::cluster::{Cli, Cluster, Runtime, simulate, sleep};
use types::{
    AttributeChanges, Change, Clearing, CloneRange, Create, FileKind, Lin, Name, NewInode, Outcome, Removal, Rename,
    RenameMode, Timestamp, XattrMode,
};

use super::{FOLLOW, assert_continues_backups, listing, start_primary, wait_until_equal};
use crate::backup::bucket::{Bucket, Refusal};

/// `scripts/nightly standby` runs more.
const ROUNDS: u64 = 4;
const CHANGES_PER_ROUND: usize = 25;
/// Few, so that names are often replaced and reused.
const NAMES: [&str; 4] = ["a", "b", "c", "d"];

/// Makes random changes below `/data`, each of which is atomic.
pub struct Writer {
    runtime: Runtime,
    session: Rc<Session>,
    seed: Seed,
    /// These include the removed ones.
    directories: Vec<Lin>,
    files: Vec<Lin>,
}

impl Writer {
    pub fn new(cluster: &Cluster, seed: Seed) -> Self {
        let node = &cluster.nodes()[0];
        let runtime = Runtime::on(node.machine());
        let endpoints = vec![wire::Endpoint::Unix(node.socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = Rc::new(runtime.block_on(client.open_session("random writer")).unwrap());
        let [top, file] =
            ["/data", "/data/first"].map(|path| cluster.cli(1).json(&["fs", "stat", path])["lin"].as_u64());
        Self { runtime, session, seed, directories: vec![Lin(top.unwrap())], files: vec![Lin(file.unwrap())] }
    }

    /// Prefers the last items, which are more likely to exist.
    fn pick<T: Copy>(&self, items: &[T]) -> T {
        let count = if self.seed.below(3) == 0 { items.len() } else { items.len().min(5) };
        items[items.len() - 1 - self.seed.below(count as u64) as usize]
    }

    fn bytes(&self, length_max: u64) -> Bytes {
        let mut bytes = vec![0; 1 + self.seed.below(length_max) as usize];
        self.seed.fill(&mut bytes);
        bytes.into()
    }

    /// Goes on until the cluster has accepted `count` changes.
    pub fn make_changes(&mut self, count: usize) {
        for _ in 0..count {
            while !self.change() {}
        }
    }

    /// Overwrites random sectors of a file, as of a disk image. A few become tails, and many a packed block.
    fn scatter(&self, lin: Lin) -> bool {
        let offsets: BTreeSet<_> = (0..=self.seed.below(200)).map(|_| self.seed.below(2600) * 512).collect();
        let piece = |offset| Piece { offset, bytes: testkit::noise(self.seed.u64(), 512).into() };
        let mtime = Timestamp { seconds: self.seed.below(1 << 30).cast_signed(), nanoseconds: 0 };
        let ranges = offsets.into_iter().map(piece).collect();
        let update = FileUpdate { lin, created_in: None, ranges, mtime, attributes: None };
        let Ok(mut staged) = self.runtime.block_on(self.session.stage(vec![update])) else { return false };
        self.runtime.block_on(self.session.publish_update(staged.remove(0))).is_ok()
    }

    /// Returns whether the cluster has accepted the change.
    fn change(&mut self) -> bool {
        let [parent, to_parent] = [(); 2].map(|()| self.pick(&self.directories));
        let [name, to_name] = [(); 2].map(|()| Name::new(self.pick(&NAMES)).unwrap());
        let lin = self.pick(&self.files);
        let offset = self.seed.below(self.pick(&[1, 3000, 400_000]));
        let xattr = Bytes::from(format!("user.{name}"));
        let change = match self.seed.below(21) {
            0..=1 => Change::Create(Create::new(parent, name, NewInode::new(FileKind::Directory, 0o755))),
            2..=3 => Change::Create(Create {
                replace: true,
                ..Create::new(parent, name, NewInode::new(FileKind::File, 0o644))
            }),
            4..=7 => {
                let mode = self.pick(&[RenameMode::Replace, RenameMode::Exchange]);
                Change::Rename(Rename { from_parent: parent, from_name: name, to_parent, to_name, mode })
            }
            8 => Change::Link { lin, parent, name },
            9 => Change::Remove { parent, name, expect: self.pick(&[Removal::Directory, Removal::NotDirectory]) },
            10 => {
                let changes = AttributeChanges { size: Some(offset), mode: Some(0o640), ..AttributeChanges::default() };
                Change::SetAttributes { lin, changes }
            }
            11 if offset.is_multiple_of(2) => {
                Change::SetXattr { lin, name: xattr, value: self.bytes(50), mode: XattrMode::Any }
            }
            11 => Change::RemoveXattr { lin, name: xattr },
            12 => Change::ClearRange { lin, offset, length: 2000, clearing: Clearing::Extend, mtime: None },
            13..=15 => return self.scatter(lin),
            16..=17 => {
                let from = self.pick(&self.files);
                let source = self.runtime.block_on(self.session.client().describe(from, Parts::default(), None));
                let Some(length) = source.ok().map(|source| source.attributes.size) else { return false };
                Change::Clone(CloneRange {
                    from,
                    snapshot: None,
                    from_offset: 0,
                    to: lin,
                    to_offset: 0,
                    length,
                    mtime: None,
                })
            }
            _ => {
                let bytes = self.bytes(self.pick(&[100, 5000, 200_000]));
                return self.runtime.block_on(self.session.write_at(lin, offset, bytes, None)).is_ok();
            }
        };
        let creates = matches!(change, Change::Create(_));
        match self.runtime.block_on(self.session.execute(vec![change])).unwrap().remove(0) {
            Ok(Outcome::Inode(new)) if creates && new.kind == FileKind::Directory => self.directories.push(new.lin),
            Ok(Outcome::Inode(new)) if creates => self.files.push(new.lin),
            result => return result.is_ok(),
        }
        true
    }
}

/// Returns the standby's listing, unless it is unavailable or has moved to another recovery point meanwhile.
fn stable_listing(standby: &Cli) -> Option<String> {
    let point = || Some(standby.try_json("job show restore-1").ok()?["standby"]["recovery_point"].clone());
    let before = point()?;
    let listing = standby.try_ok("--json fs ls -lR /").ok()?.text();
    (point()? == before).then_some(listing)
}

fn disturb(seed: &Seed, primary_site: &mut Cluster, standby_site: &mut Cluster, bucket: &Bucket) {
    let primary = primary_site.cli(1);
    bucket.accept_all();
    let directory = format!("/data/{}", NAMES[seed.below(NAMES.len() as u64) as usize]);
    let quota = if seed.below(2) == 0 {
        format!("quota delete {directory}")
    } else {
        format!("quota set {directory} --bytes 1TiB")
    };
    let _maybe_missing = primary.run(&quota);
    match seed.below(8) {
        0 => drop(primary.run("backup run p --detach")),
        1 => drop(primary.run(if seed.below(3) == 0 { "backup run p --full" } else { "backup run p --accept-shrunk" })),
        2 => drop(primary.run("repo prune cloud --grace 0")),
        3 => {
            primary_site.node(1).kill().unwrap();
            primary_site.node(1).start().unwrap();
            primary_site.wait_until_ready().unwrap();
        }
        4 | 5 => {
            // The follower is most likely to be in the middle of a step right after it has read an object.
            bucket.take_requests();
            let has_read =
                || bucket.take_requests().iter().any(|request| request.operation == site::Operation::GetRange);
            let _waited = sim::cluster::world().advance_until("a download", Duration::from_secs(4), has_read);
            sleep(Duration::from_millis(seed.below(150)));
            let victims = if seed.below(2) == 0 { 1..=3 } else { 1..=1 };
            victims.clone().for_each(|node| standby_site.node(node).kill().unwrap());
            victims.for_each(|node| standby_site.node(node).start().unwrap());
        }
        6 => {
            let faults = Seed::fixed(seed.u64());
            bucket.refuse(move |_| (faults.below(2) == 0).then_some(Refusal::Unavailable));
        }
        _ => {}
    }
}

#[test]
fn standby_always_equals_some_recovery_point() {
    simulate(|| {
        let seed = testkit::seed();
        let (mut primary_site, primary, bucket) = start_primary();
        // If the previous backup has expired, the standby compares all rows with the next one.
        let retention = format!("policy update p --keep-last {}", 1 + seed.below(3));
        primary.all_ok(&[&retention, "site update cloud --soft-delete 0s"]);
        let mut standby_site = Cluster::formed(3).unwrap();
        let standby = standby_site.cli(2).in_dir(primary.dir());
        standby.ok(FOLLOW);
        let mut writer = Writer::new(&primary_site, seed.child("changes"));
        let mut history = HashSet::from([listing(&primary)]);
        let mut seen = HashSet::new();
        for _ in 0..testkit::rounds(ROUNDS) {
            for _ in 0..CHANGES_PER_ROUND {
                if writer.change() {
                    history.insert(listing(&primary));
                }
            }
            disturb(&seed, &mut primary_site, &mut standby_site, &bucket);
            sleep(Duration::from_millis(seed.below(4000)));
            if let Some(found) = stable_listing(&standby) {
                assert!(history.contains(&found), "the primary never had these files:\n{found}");
                seen.insert(found);
            }
        }
        assert!(seen.len() > 1, "the standby has not advanced");
        bucket.accept_all();
        wait_until_equal(&standby, &primary);
        standby.ok("fsck");

        // The last changes are still in the journal, which the next backup must include.
        let _maybe_running = primary.run("job wait");
        primary.ok("backup run p --accept-shrunk");
        writer.make_changes(10);
        wait_until_equal(&standby, &primary);
        standby.ok("cluster promote");
        assert_continues_backups(&standby);
    });
}
