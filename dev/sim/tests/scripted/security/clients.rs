//! A client that lies about its blocks, evades its quota, and stores files that are meant to break backups.

use std::fs;

use client::{ChangeResult, Client, FilePath, LastLink, Options};
use runtime::Tasks;
use sim::cluster::{Cli, Cluster, Runtime, eventually, simulate};
use types::{
    AttributeChanges, Attributes, BlockId, Change, Content, Create, Digest, Extent, FileKind, Lin, Name, NewExtent,
    NewInode, Outcome, PgId, PgVersion, Removal, ReplicaSet, Rewrite, SessionId, Timestamp, XattrMode,
};
use wire::{Connection, Failure, v1};

use crate::support::Certificate;

const QUOTA: u64 = 1 << 20;

/// The attacker has the export `/home`, where `limited` has a quota. The victim's file is `/other/secret`.
struct Attack {
    cluster: Cluster,
    cli: Cli,
    admin: Client,
    certificate: Certificate,
    to: Connection,
    groups: Vec<v1::PlacementGroup>,
    secret: Vec<u8>,
    session: SessionId,
    changes: u64,
    blocks: u64,
    runtime: Runtime,
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn empty_file() -> NewInode {
    NewInode::new(FileKind::File, 0o644)
}

fn write(lin: Lin, extents: Vec<NewExtent>) -> Change {
    Change::Write { lin, content: Content::Extents(extents), mtime: None }
}

fn set_xattr(lin: Lin, number: usize) -> Change {
    let name = format!("user.{number}").into();
    Change::SetXattr { lin, name, value: vec![1; types::XATTR_VALUE_LENGTH_MAX].into(), mode: XattrMode::Any }
}

fn resize(lin: Lin, size: u64) -> Change {
    Change::SetAttributes { lin, changes: AttributeChanges { size: Some(size), ..AttributeChanges::default() } }
}

fn message(id: BlockId, plain: &[u8], digest: Digest) -> v1::StoredBlock {
    let stored = block::encode(plain).unwrap().stored;
    v1::StoredBlock { id: Some(id.into()), digest: digest.0.to_vec().into(), stored }
}

impl Attack {
    fn prepare(nodes: usize) -> Self {
        let cluster = Cluster::formed_with(nodes, "[sessions]\nunpublished_mib = 32").unwrap();
        let cli = cluster.cli_without_cluster().clone();
        let mut secret = vec![0; 50_000];
        testkit::seed().fill(&mut secret);
        fs::write(cluster.path("secret"), &secret).unwrap();
        fs::create_dir(cluster.path("repository")).unwrap();
        cluster.cli(1).add_site("file://DIR/repository");
        cli.all_ok(&[
            "fs mkdir -p /home/limited /other",
            "fs put DIR/secret /other/secret",
            &format!("quota set /home/limited --bytes {QUOTA}"),
            "export create home /home --no-root-squash",
            "policy create all --site cloud /home /other",
            "backup run all",
        ]);
        eventually("the quota is enforced", || cli.json("quota show /home/limited")["state"] == "enforced");
        let certificate = Certificate::create(&cluster, "mallory", "--role client --export home --run-as 0:0");
        let admin = Certificate::create(&cluster, "ada", "--role admin").endpoint(0);
        let runtime = Runtime::new().unwrap();
        let options = runtime.block_on(async { Options::new(vec![admin], Tasks::new("test")) });
        let admin = runtime.block_on(Client::connect(options)).unwrap();
        let to = runtime.block_on(certificate.endpoint(0).connect()).unwrap();
        let opened = runtime.block_on(to.namespace().open_session(v1::OpenSessionRequest::default())).unwrap();
        let session = SessionId(opened.into_inner().session);
        let groups = runtime
            .block_on(to.namespace().placement_groups(v1::PlacementGroupsRequest {}))
            .unwrap()
            .into_inner()
            .groups;
        Self { cluster, cli, admin, certificate, to, groups, secret, session, changes: 0, blocks: 0, runtime }
    }

    fn stat(&self, path: &'static str) -> Attributes {
        self.runtime.block_on(self.admin.resolve(&FilePath::new(path).unwrap(), LastLink::Keep, None)).unwrap()
    }

    /// Returns the result of each change, with the code of a rejection.
    fn execute_all(&mut self, changes: Vec<Change>) -> Vec<Result<Outcome, String>> {
        let low_water = self.changes + 1;
        self.changes += changes.len() as u64;
        let numbered =
            |(sequence, change): (u64, Change)| v1::NumberedChange { sequence, change: change.try_into().ok() };
        let changes = (low_water..).zip(changes).map(numbered).collect();
        match self.runtime.block_on(self.to.namespace().execute(v1::ExecuteRequest {
            session: self.session.0,
            low_water,
            changes,
            // A client may name any nodes, and each of those is asked about its blocks.
            put_nodes: (0..100).collect(),
        })) {
            Ok(response) => {
                let results = response.into_inner().results.into_iter();
                results
                    .map(|result| ChangeResult::try_from(result).unwrap().map_err(|error| error.code.to_string()))
                    .collect()
            }
            Err(status) => vec![Err(Failure::from(status).code.to_string())],
        }
    }

    fn execute(&mut self, change: Change) -> Result<Outcome, String> {
        self.execute_all(vec![change]).remove(0)
    }

    /// Executes changes of which some must exceed the quota, and returns how many succeeded.
    fn until_over_quota(&mut self, changes: impl Iterator<Item = Change>) -> usize {
        let mut results = Vec::new();
        for batch in changes.collect::<Vec<_>>().chunks(100) {
            results.extend(self.execute_all(batch.to_vec()));
        }
        assert_eq!(results.last(), Some(&Err("over_quota".to_owned())));
        results.iter().flatten().count()
    }

    fn create(&mut self, directory: &'static str, text: &str, inode: NewInode) -> Lin {
        let create = Create::new(self.stat(directory).lin, name(text), inode);
        match self.execute(Change::Create(create)) {
            Ok(Outcome::Inode(created)) => created.lin,
            other => panic!("cannot create {text}: {other:?}"),
        }
    }

    const fn next_block(&mut self) -> BlockId {
        self.blocks += 1;
        BlockId { session: self.session, sequence: self.blocks }
    }

    fn replicate(&self, group: usize, blocks: Vec<v1::StoredBlock>) -> Result<ReplicaSet, String> {
        let request =
            v1::ReplicateRequest { pg: self.groups[group].id, pg_version: self.groups[group].version, blocks };
        let response = self
            .runtime
            .block_on(self.to.blocks().replicate(request))
            .map_err(|status| Failure::from(status).code.to_string())?;
        Ok(ReplicaSet(response.into_inner().acknowledged.try_into().unwrap()))
    }

    /// Stores a block truthfully, and returns an extent for all of it.
    fn store(&mut self, group: usize, plain: &[u8]) -> Result<NewExtent, String> {
        let block = self.next_block();
        let digest = block::digest(plain);
        let acknowledged = self.replicate(group, vec![message(block, plain, digest)])?;
        let length = plain.len().try_into().unwrap();
        let pg = PgId(self.groups[group].id);
        let extent = Extent { offset: 0, length, block, block_offset: 0, block_length: length, digest, pg };
        Ok(NewExtent { extent, pg_version: PgVersion(self.groups[group].version), acknowledged })
    }

    fn forge_digests_and_lengths(&mut self) {
        let zeros = vec![0; self.secret.len()];
        let stolen = block::digest(&self.secret);
        for plain in [&zeros[..], &vec![0; 1 << 20]] {
            let forged = message(self.next_block(), plain, stolen);
            assert_eq!(self.replicate(0, vec![forged]), Err("bad_block".to_owned()));
        }
        let longest = vec![0; types::BLOCK_LENGTH_MAX as usize];
        let bomb = message(self.next_block(), &longest, block::digest(&longest));
        assert_eq!(self.replicate(0, vec![bomb; 65]), Err("invalid_message".to_owned()));

        let lin = self.create("/home", "zeros", empty_file());
        let lies: [fn(Extent, Digest) -> Extent; 3] = [
            |extent, digest| Extent { digest, ..extent },
            |extent, _| Extent { length: 60_000, block_length: 60_000, ..extent },
            |extent, _| Extent { length: 1, block_length: 1, ..extent },
        ];
        for lie in lies {
            let stored = self.store(0, &zeros).unwrap();
            let forged = NewExtent { extent: lie(stored.extent.clone(), stolen), ..stored };
            // The first node remembers the block, and the second has to ask its replicas.
            for node in [0, 1] {
                self.to = self.runtime.block_on(self.certificate.endpoint(node).connect()).unwrap();
                assert_eq!(self.execute(write(lin, vec![forged.clone()])), Err("too_few_replicas".to_owned()));
            }
            self.to = self.runtime.block_on(self.certificate.endpoint(0).connect()).unwrap();
        }
        let stored = self.store(0, &zeros).unwrap();
        self.execute(write(lin, vec![stored])).unwrap();
    }

    /// Gives each node a block with other bytes under the ID of a published one.
    fn store_conflicting_blocks(&mut self) {
        for node in 1..=5 {
            let has_node = |group: &v1::PlacementGroup| group.replicas.iter().any(|replica| replica.node == node);
            let without = self.groups.iter().position(|group| !has_node(group)).unwrap();
            let with = self.groups.iter().position(has_node).unwrap();
            let stored = self.store(without, format!("published {node}").as_bytes()).unwrap();
            let other = message(stored.extent.block, b"other bytes", block::digest(b"other bytes"));
            // This has a quorum only if the groups share a single node, but it leaves a replica either way.
            let _ = self.replicate(with, vec![other]);
            let lin = self.create("/home", &format!("conflict-{node}"), empty_file());
            self.execute(write(lin, vec![stored])).unwrap();
        }
    }

    fn rewrite_with_other_bytes(&mut self) {
        let lin = self.create("/home", "rewritten", empty_file());
        let stored = self.store(0, b"before").unwrap();
        self.execute(write(lin, vec![stored])).unwrap();
        self.cli.ok("backup run all");
        let before = self.stat("/home/rewritten");
        let extents = vec![self.store(0, b"after!").unwrap()];
        let rewrite = Rewrite { lin, offset: 0, length: 6, as_of: before.revision, extents };
        assert_eq!(self.execute(Change::Rewrite(rewrite)), Err("not_permitted".to_owned()));
    }

    fn evade_quota(&mut self) {
        let parent = self.stat("/home/limited").lin;
        let remove = |text| Change::Remove { parent, name: name(text), expect: Removal::NotDirectory };
        let lin = self.create("/home/limited", "file", empty_file());
        let stored = self.store(0, &vec![0; 4 << 20]).unwrap();
        let one_byte = NewExtent { extent: Extent { length: 1, ..stored.extent }, ..stored };
        assert_eq!(self.execute(write(lin, vec![one_byte])), Err("invalid_message".to_owned()));

        assert_eq!(self.until_over_quota((0..18).map(|number| set_xattr(lin, number))), 16);
        let link = |number| Change::Link { lin, parent, name: name(&format!("link-{number}")) };
        assert_eq!(self.until_over_quota((0..20).map(link)), 13);

        let open = self.create("/home/limited", "open", empty_file());
        self.execute(Change::OpenHandle { lin: open }).unwrap();
        self.execute(remove("open")).unwrap();
        assert_eq!(self.execute(resize(open, QUOTA)), Err("over_quota".to_owned()));
        self.execute(Change::CloseHandle { lin: open }).unwrap();

        let create = |number| Change::Create(Create::new(parent, name(&format!("empty-{number}")), empty_file()));
        assert_eq!(self.until_over_quota((0..1300).map(create)), 1024 + 256 - 1);
        self.cli.ok("fs rm -r --yes /home/limited");
    }

    fn hoard_unpublished_blocks(&mut self) {
        let blocks = (0..128).map(|_| message(self.next_block(), b"x", block::digest(b"x"))).collect();
        self.replicate(0, blocks).unwrap();
        assert_eq!(self.store(0, b"x"), Err("session_full".to_owned()));
        let abandon = v1::RaiseBlockMarkRequest { session: self.session.0, mark: self.blocks + 1 };
        self.runtime.block_on(self.to.namespace().raise_block_mark(abandon)).unwrap();
        self.store(0, b"x").unwrap();
    }

    fn store_extreme_files(&mut self) {
        let parent = self.stat("/home").lin;
        let lin = self.create("/home", "scattered", empty_file());
        let stored = self.store(0, &[7; 2000]).unwrap();
        let byte = |block_offset: u32| {
            let extent = Extent { offset: 2 * u64::from(block_offset), length: 1, block_offset, ..stored.extent };
            NewExtent { extent, ..stored }
        };
        let mut changes = vec![write(lin, (0..2000).map(byte).collect()), resize(lin, 1 << 34)];
        let longest = NewInode { size: i64::MAX.cast_unsigned(), ..empty_file() };
        changes.push(Change::Create(Create::new(parent, name("longest"), longest)));
        changes.extend((0..8).map(|number| set_xattr(lin, number)));
        let long_name = |number| Name::new([&[0xff; 254][..], &[number]].concat()).unwrap();
        changes.extend((100..200).map(|number| Change::Link { lin, parent, name: long_name(number) }));
        let results = self.execute_all(changes);
        assert!(results.iter().all(Result::is_ok), "{results:?}");
        for seconds in [i64::MIN, i64::MAX] {
            let time = Some(Timestamp { seconds, nanoseconds: 999_999_999 });
            self.create("/home", &seconds.to_string(), NewInode { atime: time, mtime: time, ..empty_file() });
        }
        self.create("/home", "nul", NewInode { target: "a\0b".into(), ..NewInode::new(FileKind::Symlink, 0) });
    }

    fn back_up_and_restore(&self) {
        self.cli.ok("backup run all");
        // A local file system cannot hold some of the attacker's files. They fail one by one.
        let output = self.cli.run("restore --kit DIR/kit DIR/out");
        let restored = |path: &str| {
            fs::read(self.cluster.path("out").join(path)).unwrap_or_else(|_| panic!("no {path}: {}", output.stderr))
        };
        assert!(restored("other/secret") == self.secret);
        assert!(restored("home/zeros") == vec![0; self.secret.len()]);
        assert_eq!(restored("home/rewritten"), b"before");
        for node in 1..=5 {
            assert_eq!(restored(&format!("home/conflict-{node}")), format!("published {node}").as_bytes());
        }
    }

    /// Gives every node a replica of every block, also where it has other bytes under that ID.
    fn repair_conflicting_blocks(&self) {
        self.cli.ok("pool set default --replicas 5");
        for node in 1..=5 {
            // A node prefers its own replica.
            let read = || self.cluster.cli(node).run(&format!("fs cat /home/conflict-{node}")).text();
            eventually("the published block", || read() == format!("published {node}"));
        }
    }
}

#[test]
fn client_does_not_evade_quotas() {
    simulate(|| Attack::prepare(1).evade_quota());
}

#[test]
fn client_neither_forges_blocks_nor_stops_backups() {
    simulate(|| {
        let mut attack = Attack::prepare(5);
        attack.forge_digests_and_lengths();
        attack.hoard_unpublished_blocks();
        attack.store_conflicting_blocks();
        attack.rewrite_with_other_bytes();
        attack.store_extreme_files();
        attack.back_up_and_restore();
        attack.repair_conflicting_blocks();
    });
}
