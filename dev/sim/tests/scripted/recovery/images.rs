//! Disk images that random writes have fragmented, and their clones.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::{Client, FileUpdate, Options, Piece, Session};
use runtime::Seed;
use sim::cluster::{Cli, Cluster, Runtime, simulate};
use types::{Clearing, Extent, FileExtent, Lin, SnapshotId, Timestamp};

use super::start_old;
use crate::support::{assert_same, write_random};

/// The bytes of one write.
const SECTOR: u64 = 2048;
/// The first has more extents than one operation of a restore imports, and the last is a clone of a clone.
pub const IMAGES: [&str; 5] = ["large", "large-clone", "small", "small-clone", "large-clone-clone"];

/// The blocks that some files use.
#[derive(Debug, PartialEq, Eq)]
pub struct Footprint {
    pub blocks: usize,
    pub bytes: u64,
}

impl Footprint {
    pub const fn is_within(&self, other: &Self) -> bool {
        self.blocks <= other.blocks && self.bytes <= other.bytes
    }
}

/// A client of a cluster's first node.
pub struct Guest {
    cli: Cli,
    runtime: Runtime,
    session: Session,
}

impl Guest {
    pub fn new(cluster: &Cluster) -> Self {
        let node = &cluster.nodes()[0];
        let runtime = Runtime::on(node.machine());
        let endpoints = vec![wire::Endpoint::Unix(node.socket())];
        let options = runtime.block_on(async { Options::new(endpoints, runtime::Tasks::new("test")) });
        let client = runtime.block_on(Client::connect(options)).unwrap();
        let session = runtime.block_on(client.open_session("guest")).unwrap();
        Self { cli: cluster.cli(1), runtime, session }
    }

    fn lin(&self, path: &str) -> Lin {
        Lin(self.cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap())
    }

    /// Overwrites up to `count` random sectors among the first `length` bytes, in one commit.
    pub fn scatter(&self, path: &str, length: u64, count: usize, seed: &Seed) {
        let offsets: BTreeSet<_> = (0..count).map(|_| seed.below(length / SECTOR) * SECTOR).collect();
        let piece = |offset| Piece { offset, bytes: testkit::noise(seed.u64(), SECTOR as usize).into() };
        let ranges = offsets.into_iter().map(piece).collect();
        let update =
            FileUpdate { lin: self.lin(path), created_in: None, ranges, mtime: Timestamp::default(), attributes: None };
        let staged = self.runtime.block_on(self.session.stage(vec![update])).unwrap().remove(0);
        self.runtime.block_on(self.session.publish_update(staged)).unwrap();
    }

    /// Creates the [`IMAGES`] in `/data`.
    pub fn make_images(&self, seed: &Seed) {
        for (name, length, rounds, count) in [("large", 4 << 20, 4, 250), ("small", 600 << 10, 2, 40)] {
            let path = format!("/data/{name}");
            write_random(&self.cli.dir().join(name), length as usize);
            self.cli.ok(&format!("fs put DIR/{name} {path}"));
            (0..rounds).for_each(|_| self.scatter(&path, length, count, seed));
            let discard = self.session.clear_range(self.lin(&path), 128 << 10, 64 << 10, Clearing::KeepLength);
            self.runtime.block_on(discard).unwrap();
            self.cli.ok(&format!("fs clone {path} {path}-clone"));
        }
        for path in ["/data/large", "/data/large-clone"] {
            self.scatter(path, 4 << 20, 40, seed);
        }
        self.cli.ok("fs clone /data/large-clone /data/large-clone-clone");
    }

    fn extents(&self, path: &str, at: Option<SnapshotId>) -> Vec<Extent> {
        let lin = self.lin(path);
        let mut extents = Vec::new();
        let mut next = Some(0);
        while let Some(offset) = next {
            let page = self.runtime.block_on(self.session.client().extent_map(lin, offset, at)).unwrap();
            next = page.next_offset;
            extents.extend(page.extents.into_iter().filter_map(|piece| match piece {
                FileExtent::Block(extent) => Some(extent),
                FileExtent::Tail(_) => None,
            }));
        }
        extents
    }

    pub fn footprint(&self, directory: &str, names: &[&str], at: Option<SnapshotId>) -> Footprint {
        let extents = names.iter().flat_map(|name| self.extents(&format!("{directory}/{name}"), at));
        let blocks: BTreeMap<_, _> = extents.map(|extent| (extent.block, u64::from(extent.block_length))).collect();
        Footprint { blocks: blocks.len(), bytes: blocks.values().sum() }
    }

    /// Returns all that a client can read through a file: its whole blocks.
    fn blocks_of(&self, path: &str) -> Vec<Bytes> {
        let lin = self.lin(path);
        let read = |extent: Extent| {
            let whole = Extent { block_offset: 0, length: extent.block_length, ..extent };
            self.runtime.block_on(self.session.client().read_extent(lin, None, whole)).unwrap()
        };
        self.extents(path, None).into_iter().map(read).collect()
    }
}

/// Backs up `/data`, and returns the snapshot that the backup equals.
fn back_up(cli: &Cli) -> Option<SnapshotId> {
    cli.ok("policy create p /data --site cloud");
    Some(SnapshotId(cli.json("backup run p")["snapshot"].as_u64().unwrap()))
}

#[test]
fn recovery_keeps_blocks_whole_and_clones_shared() {
    simulate(|| {
        let (mut old_site, old) = start_old(&["fs mkdir /data"]);
        let guest = Guest::new(&old_site);
        guest.make_images(&testkit::seed());
        let before = guest.footprint("/data", &IMAGES, back_up(&old));
        let files = old.download("fs get -r /data");
        let allocated = |cli: &Cli| {
            IMAGES.map(|name| cli.json(&format!("fs stat /data/{name}"))["allocated_bytes"].as_u64().unwrap())
        };
        let allocated_before = allocated(&old);
        old_site.node(1).kill().unwrap();

        let new_site = Cluster::formed(3).unwrap();
        let new = new_site.cli(1).in_dir(old.dir());
        let job = new.json("cluster recover --kit DIR/kit");
        let after = Guest::new(&new_site).footprint("/data", &IMAGES, None);
        assert!(after.is_within(&before), "{before:?} became {after:?}");
        let fetched = job["bytes_fetched"].as_u64().unwrap();
        assert!(fetched <= before.bytes * 5 / 4, "{fetched} bytes were downloaded for {before:?}");
        assert_same(&files, &new.download("fs get -r /data"));
        assert_eq!(allocated(&new), allocated_before);
        assert_eq!(new.json("backup run p")["bytes_read"], 0);

        // The clones keep the blocks when the files from which they got them are gone.
        new.all_ok(&["fsck", "fs rm /data/large /data/small /data/large-clone", "policy delete p", "fsck"]);
        for name in ["small-clone", "large-clone-clone"] {
            assert!(new.bytes(&format!("fs cat /data/{name}")) == std::fs::read(files.join(name)).unwrap(), "{name}");
        }
    });
}

#[test]
fn instant_recovery_keeps_clones_shared() {
    simulate(|| {
        let (mut old_site, old) = start_old(&["fs mkdir /data"]);
        let guest = Guest::new(&old_site);
        guest.make_images(&testkit::seed());
        let before = guest.footprint("/data", &IMAGES, back_up(&old));
        let files = old.download("fs get -r /data");
        old_site.node(1).kill().unwrap();

        let new_site = Cluster::formed(1).unwrap();
        let new = new_site.cli(1).in_dir(old.dir());
        new.all_ok(&["cluster recover --kit DIR/kit --instant", "fsck"]);
        let after = Guest::new(&new_site).footprint("/data", &IMAGES, None);
        assert!(after.is_within(&before), "{before:?} became {after:?}");
        assert_same(&files, &new.download("fs get -r /data"));
    });
}

#[test]
fn restored_clones_under_different_placement_rules_get_blocks_of_their_own() {
    simulate(|| {
        let (mut old_site, old) = start_old(&["node update n1 --rank A", "fs mkdir -p /data/ruled"]);
        old.all_ok(&[
            "placement set /data/ruled --rank A",
            "fs put DIR/block /data/free",
            "fs put DIR/block /data/ruled/copy",
        ]);
        old.ok("fs clone /data/free /data/clone");
        back_up(&old);
        old_site.node(1).kill().unwrap();

        let new_site = Cluster::formed(1).unwrap();
        let new = new_site.cli(1).in_dir(old.dir());
        new.all_ok(&["node update n1 --rank A", "cluster recover --kit DIR/kit", "fsck"]);
        let guest = Guest::new(&new_site);
        let blocks = |names: &[&str]| guest.footprint("/data", names, None).blocks;
        assert_eq!(blocks(&["free", "clone"]), blocks(&["free"]));
        assert_eq!(blocks(&["free", "ruled/copy"]), 2 * blocks(&["free"]));
    });
}

#[test]
fn restore_into_the_cluster_keeps_blocks_whole_and_clones_shared() {
    simulate(|| {
        let (site, cli) = start_old(&["fs mkdir /data"]);
        let guest = Guest::new(&site);
        guest.make_images(&testkit::seed());
        let snapshot = back_up(&cli);
        let twins = ["small", "small-clone", "large-clone", "large-clone-clone"];
        let [all, of_twins] = [&IMAGES[..], &twins].map(|names| guest.footprint("/data", names, snapshot));
        let files = cli.download("fs get -r /data");

        cli.ok("restore --kit DIR/kit --path /data --to-cluster /elsewhere");
        let after = guest.footprint("/elsewhere", &twins, None);
        assert!(after.is_within(&of_twins), "at another path, {of_twins:?} became {after:?}");
        assert_same(&files, &cli.download("fs get -r /elsewhere"));

        cli.all_ok(&["fs rm -r /data", "restore --kit DIR/kit --path /data --to-cluster /data", "fsck"]);
        let after = guest.footprint("/data", &IMAGES, None);
        assert!(after.is_within(&all), "at their own path, {all:?} became {after:?}");
        assert_same(&files, &cli.download("fs get -r /data"));
    });
}

#[test]
fn file_that_is_restored_elsewhere_brings_only_its_own_bytes() {
    simulate(|| {
        // It is smaller than a chunk, and so has one block.
        let (site, cli) = start_old(&["fs mkdir /data"]);
        write_random(&cli.dir().join("secret"), 100_000);
        cli.all_ok(&["fs put DIR/secret /data/secret", "fs clone /data/secret /data/redacted"]);
        let guest = Guest::new(&site);
        for offset in [0, 40_960] {
            let clear = guest.session.clear_range(guest.lin("/data/redacted"), offset, 8192, Clearing::KeepLength);
            guest.runtime.block_on(clear).unwrap();
        }
        back_up(&cli);
        cli.ok("restore --kit DIR/kit --path /data --to-cluster /elsewhere");
        assert_same(&cli.download("fs get -r /data"), &cli.download("fs get -r /elsewhere"));
        let secret = cli.bytes("fs cat /data/secret");
        let reveals = |path: &str, at: usize| {
            guest.blocks_of(path).iter().any(|block| block.windows(16).any(|bytes| *bytes == secret[at..at + 16]))
        };
        assert!(reveals("/elsewhere/redacted", 20_000), "the search finds the file's own bytes");
        assert_eq!([100, 41_000].map(|at| reveals("/elsewhere/redacted", at)), [false; 2]);
    });
}
