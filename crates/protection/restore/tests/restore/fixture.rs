//! Test fixture: a repository with one backup of a small but varied tree.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use repo::{
    BackupInfo, CheckDepth, CheckOptions, CoalesceContext, CoalesceOptions, CommitKind, EntryRecord, EntryRow,
    ExtentRecord, ExtentRow, InodeRecord, InodeRow, KeyObject, Location, NewCommit, NewKeys, NewRepository,
    ObjectNumber, ObjectOptions, ObjectWriter, PassphraseCost, Repository, RootRecord, SealedObject, StoredBlock,
    Unlock, Writer,
};
use restore::{Existing, LocalTarget, Plan, Report, RestoreError, RestoreOptions, Selection, Source, Summary};
use runtime::{Files, Seed};
use site::Site;
use types::{
    ClusterId, Epoch, Fence, FileKind, Generation, Incarnation, Lin, Name, NodeId, ObjectReport, RepositoryId, SetId,
    Timestamp,
};
use uuid::Uuid;

const REPOSITORY: RepositoryId = RepositoryId(Uuid::from_u128(0xbeef));
const SET: SetId = SetId(9);
const EPOCH: Epoch = Epoch(4);

/// Length of a block of the large file.
pub const BLOCK: usize = 300_000;
/// Offset at which the large file resumes after its hole.
pub const AFTER_HOLE: u64 = 5_000_000;

pub struct Fixture {
    pub dir: tempfile::TempDir,
    pub site: Site,
    pub object: String,
    keys: NewKeys,
    seed: Seed,
}

/// Adds rows to an object.
pub struct Tree {
    object: ObjectWriter,
    inodes: Vec<InodeRow>,
    /// Number of entries and subdirectories in each directory.
    children: BTreeMap<Lin, (u64, u32)>,
    /// Link count of each inode.
    names: BTreeMap<Lin, u32>,
}

impl Fixture {
    /// Backs up the default tree.
    pub async fn new() -> Self {
        Self::of(b"/srv/data", Tree::add).await
    }

    /// Backs up the tree that `fill` builds, with `root` as the set's root.
    pub async fn of(root: &'static [u8], fill: impl FnOnce(&mut Tree)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let site_dir = dir.path().join("site");
        std::fs::create_dir(&site_dir).unwrap();
        let site = Site::open(&format!("file://{}", site_dir.display())).unwrap();
        let seed = Seed::fixed(5);
        let keys = KeyObject::create(REPOSITORY, "a long passphrase", PassphraseCost::MIN, &seed).unwrap();
        let new = NewRepository {
            repository: REPOSITORY,
            cluster: ClusterId(Uuid::from_u128(1)),
            generation: Generation(1),
            keys: keys.object.clone(),
        };
        Repository::create(&site, &new).await.unwrap();
        let mut fixture = Self { dir, site, object: String::new(), keys, seed };
        fixture.back_up(root, fill).await;
        fixture
    }

    async fn back_up(&mut self, root: &'static [u8], fill: impl FnOnce(&mut Tree)) {
        let writer = Writer {
            generation: Generation(1),
            epoch: EPOCH,
            fence: Fence(1),
            node: NodeId(1),
            incarnation: Incarnation(1),
            sequence: 0,
        };
        let keys = &self.keys.keys.writer;
        let object = ObjectWriter::new(writer, REPOSITORY, keys, &self.seed, ObjectOptions::default()).unwrap();
        let inodes = Vec::new();
        let children = BTreeMap::new();
        let names = BTreeMap::new();
        let mut tree = Tree { object, inodes, children, names };
        tree.ancestors(std::str::from_utf8(root).unwrap());
        fill(&mut tree);
        let sealed = tree.finish();
        self.site.put_same(&sealed.name, sealed.bytes.clone()).await.unwrap();
        self.object = sealed.name.clone();
        let report = ObjectReport {
            name: sealed.name,
            size: sealed.bytes.len() as u64,
            hash: sealed.hash,
            node: NodeId(1),
            bytes_plain: sealed.bytes_plain,
            unreadable: Vec::new(),
            units: Vec::new(),
        };
        let context = CoalesceContext {
            site: &self.site,
            repository: REPOSITORY,
            keys,
            seed: &self.seed,
            files: &Files::real(),
            dir: &self.dir.path().join("merge"),
        };
        let from = writer.with_sequence(1);
        let merged = repo::coalesce(context, from, &[report], CoalesceOptions::default()).await.unwrap();
        let mut commit =
            NewCommit::after(None, REPOSITORY, writer.with_sequence(1000), CommitKind::Backup, Timestamp::default());
        let roots = vec![RootRecord { lin: lin_of(1), path: Bytes::from_static(root) }];
        commit.add_backup(BackupInfo {
            set: SET,
            policy: "data".into(),
            roots,
            totals: merged.totals,
            ..BackupInfo::default()
        });
        commit.manifest.runs = merged.runs;
        let ticket = commit.prepare(&self.site, keys, &self.seed).await.unwrap();
        repo::mirror::put(&self.site, &ticket.commit.name, ticket.bytes).await.unwrap();
    }

    /// Checks the repository and returns the findings.
    pub async fn findings(&self) -> Vec<String> {
        let unlock = Unlock::PrivateKey(self.keys.keys.private.clone());
        let repository = Repository::open(&self.site, unlock).await.unwrap().list().await.unwrap();
        let options = CheckOptions::new(CheckDepth::Blocks, Files::real(), self.dir.path().join("check"));
        repository.check(&options).await.unwrap().findings.iter().map(ToString::to_string).collect()
    }

    pub async fn plan(&self, path: Option<&str>, options: Options) -> Result<Plan, RestoreError> {
        let unlock = Unlock::PrivateKey(self.keys.keys.private.clone());
        let repository = Repository::open(&self.site, unlock).await.unwrap().list().await.unwrap();
        let source = Source { repository, set: SET, epoch: EPOCH };
        let selection = path.map_or(Selection::Everything, |path| Selection::Path(path.as_bytes().to_vec()));
        let spool = self.dir.path().join("spool");
        let mut settings = RestoreOptions::new(spool);
        if options == Options::Tiny {
            settings.names_in_memory = 1;
            settings.window_files = 1;
            settings.window_bytes = BLOCK as u64;
            settings.reads.range_length = 1000;
        }
        Plan::build(&source, &selection, &Files::real(), settings).await
    }

    /// Restores into the directory `out`.
    pub async fn restore(&self, path: Option<&str>, existing: Existing, options: Options) -> (Summary, Report) {
        let plan = self.plan(path, options).await.unwrap();
        let summary = plan.summary().await.unwrap();
        let target = LocalTarget::open(&self.out(), existing).unwrap();
        let report = restore::run(&plan, target, std::sync::Arc::default()).await.unwrap();
        (summary, report)
    }

    /// Truncates the upload object to `length` bytes.
    pub fn truncate_object(&self, length: u64) {
        let path = self.dir.path().join("site").join(&self.object);
        std::fs::OpenOptions::new().write(true).open(path).unwrap().set_len(length).unwrap();
    }

    /// Makes every slot of the upload object unreadable.
    pub fn damage_all_slots(&self) {
        let path = self.dir.path().join("site").join(&self.object);
        let file = Files::real().open_write(&path).unwrap();
        file.write_all_at(8, &vec![0xaa; 4 * BLOCK]).unwrap();
    }

    pub fn out(&self) -> std::path::PathBuf {
        self.dir.path().join("out")
    }
}

/// The number that stands for `/` in a [`Tree`], where 1 is the root of the set.
const TOP: u64 = 9_000_000;

const fn lin_of(number: u64) -> Lin {
    match number {
        1 => Lin(TOP),
        TOP => Lin::ROOT,
        other => Lin(other),
    }
}

/// Settings of a restore.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Options {
    Default,
    /// Limits low enough that each one is reached.
    Tiny,
}

/// Returns the content of one block of the large file.
pub fn block_bytes(number: u8) -> Vec<u8> {
    (0..BLOCK).map(|at| (at % 251) as u8 ^ number.wrapping_mul(37)).collect()
}

/// Derives a mode from the LIN, so that tests can verify it.
pub fn mode_of(lin: u64) -> u32 {
    if lin >= TOP {
        0o755
    } else if lin == 2 {
        0o500
    } else {
        0o600 + u32::try_from(lin % 8).unwrap()
    }
}

pub fn mtime_of(lin: u64) -> (i64, u32) {
    (1_000_000_000 + lin.cast_signed(), 123_456_000 + u32::try_from(lin).unwrap())
}

impl Tree {
    pub fn add(&mut self) {
        self.directory(1);
        self.entry(1, "d", 2, FileKind::Directory);
        self.directory(2);
        self.entry(2, "deep", 3, FileKind::Directory);
        self.directory(3);

        self.file(10, 1, "inline", 40);
        self.inline(10, b"inline content");
        self.file(11, 3, "empty", 0);
        self.file(12, 2, "large", AFTER_HOLE + 2 * BLOCK as u64 + 1000);
        for number in 0..2 {
            self.block(12, u64::from(number) * BLOCK as u64, &block_bytes(number), BLOCK);
            self.block(12, AFTER_HOLE + u64::from(number) * BLOCK as u64, &block_bytes(number + 2), BLOCK);
        }
        self.file(13, 1, "linked", 1000);
        self.entry(2, "again", 13, FileKind::File);
        self.entry(3, "and again", 13, FileKind::File);
        let location = self.small(&[7; 2000]);
        self.extent(13, 0, 1000, &[7; 2000], 500, location);
        for lin in 20..60 {
            self.file(lin, 3, &format!("small-{lin}"), 5000);
            let content = vec![u8::try_from(lin).unwrap(); 5000];
            let location = self.small(&content);
            self.extent(lin, 0, 5000, &content, 0, location);
        }
        self.inode(70, FileKind::Symlink, 6, b"../out");
        self.entry(2, "link", 70, FileKind::Symlink);
    }

    /// Adds the directories above the root of the set.
    fn ancestors(&mut self, root: &str) {
        let mut names = (TOP..).zip(root.split('/').skip(1)).peekable();
        while let Some((parent, name)) = names.next() {
            self.directory(parent);
            self.entry(parent, name, names.peek().map_or(1, |(next, _)| *next), FileKind::Directory);
        }
    }

    pub fn directory(&mut self, lin: u64) {
        self.inode(lin, FileKind::Directory, 0, b"");
    }

    pub fn file(&mut self, lin: u64, parent: u64, name: &str, size: u64) {
        self.inode(lin, FileKind::File, size, b"");
        self.entry(parent, name, lin, FileKind::File);
    }

    pub fn inode(&mut self, lin: u64, kind: FileKind, size: u64, target: &'static [u8]) {
        self.inode_with(lin, kind, size, target, Vec::new());
    }

    /// Adds an empty file with the given owner, group and mode.
    pub fn owned(&mut self, lin: u64, uid: u32, gid: u32, mode: u32) {
        let time = Timestamp::default();
        let atime = time;
        let mtime = time;
        let ctime = time;
        let kind = FileKind::File;
        let target = Bytes::new();
        let xattrs = Vec::new();
        self.record(lin, InodeRecord { kind, mode, uid, gid, nlink: 1, size: 0, atime, mtime, ctime, target, xattrs });
    }

    pub fn inode_with(
        &mut self,
        lin: u64,
        kind: FileKind,
        size: u64,
        target: &'static [u8],
        xattrs: Vec<(Bytes, Bytes)>,
    ) {
        let (seconds, nanoseconds) = mtime_of(lin);
        let mtime = Timestamp { seconds, nanoseconds };
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        let mode = mode_of(lin);
        let target = Bytes::from_static(target);
        let atime = mtime;
        let ctime = mtime;
        self.record(lin, InodeRecord { kind, mode, uid, gid, nlink: 1, size, atime, mtime, ctime, target, xattrs });
    }

    fn record(&mut self, lin: u64, inode: InodeRecord) {
        let seq = ObjectNumber::OWN;
        self.inodes.push(InodeRow { set: SET, lin: lin_of(lin), from: EPOCH, seq, inode: Some(inode) });
    }

    /// Fills in directory sizes and link counts from the entries, and seals the object.
    fn finish(mut self) -> SealedObject {
        for mut row in self.inodes {
            let names = self.names.get(&row.lin).copied().unwrap_or(0);
            if let Some(inode) = &mut row.inode {
                let (children, directories) = self.children.get(&row.lin).copied().unwrap_or_default();
                match inode.kind {
                    FileKind::Directory => (inode.size, inode.nlink) = (children, 2 + directories),
                    _ => inode.nlink = names.max(1),
                }
            }
            self.object.add_inode(row);
        }
        self.object.finish().unwrap()
    }

    pub fn entry(&mut self, parent: u64, name: &str, lin: u64, kind: FileKind) {
        let children = self.children.entry(lin_of(parent)).or_default();
        (children.0, children.1) = (children.0 + 1, children.1 + u32::from(kind == FileKind::Directory));
        *self.names.entry(lin_of(lin)).or_default() += 1;
        let name = Name::new(name.to_owned()).unwrap();
        let entry = Some(EntryRecord { lin: lin_of(lin), kind });
        let row = EntryRow { set: SET, parent: lin_of(parent), name, from: EPOCH, seq: ObjectNumber::OWN, entry };
        self.object.add_entry(row);
    }

    pub fn inline(&mut self, lin: u64, plain: &[u8]) {
        let (_, location) = self.object.add_inline(plain).unwrap();
        self.extent(lin, 0, plain.len(), plain, 0, location);
    }

    pub fn small(&mut self, plain: &[u8]) -> Location {
        let stored = block::encode(plain).unwrap().stored;
        let plain_length = u32::try_from(plain.len()).unwrap();
        self.object.add_block(&StoredBlock::new(block::digest(plain), plain_length, &stored), true).unwrap()
    }

    pub fn block(&mut self, lin: u64, offset: u64, plain: &[u8], length: usize) {
        let stored = block::encode(plain).unwrap().stored;
        let plain_length = u32::try_from(plain.len()).unwrap();
        let location =
            self.object.add_block(&StoredBlock::new(block::digest(plain), plain_length, &stored), false).unwrap();
        self.extent(lin, offset, length, plain, 0, location);
    }

    /// Adds a block that holds 4 KiB for each of `offsets`.
    pub fn packed(&mut self, lin: u64, plain: &[u8], offsets: impl Iterator<Item = u64>) {
        let encoded = block::encode(plain).unwrap();
        let block = StoredBlock::new(encoded.digest, encoded.plain_length, &encoded.stored);
        let location = self.object.add_block(&block, false).unwrap();
        let digest = self.object.keyed(&encoded.digest);
        for (offset, index) in offsets.zip(0..) {
            let extent = Some(ExtentRecord { length: 4096, digest, block_offset: index * 4096, location });
            let seq = ObjectNumber::OWN;
            self.object.add_extent(ExtentRow { set: SET, lin: lin_of(lin), offset, from: EPOCH, seq, extent });
        }
    }

    pub fn extent(
        &mut self,
        lin: u64,
        offset: u64,
        length: usize,
        plain: &[u8],
        block_offset: u32,
        location: Location,
    ) {
        let length = u32::try_from(length).unwrap();
        let digest = self.object.keyed(&block::digest(plain));
        let extent = Some(ExtentRecord { length, digest, block_offset, location });
        let seq = ObjectNumber::OWN;
        self.object.add_extent(ExtentRow { set: SET, lin: lin_of(lin), offset, from: EPOCH, seq, extent });
    }
}

/// Reads an entire file.
pub fn read(path: &Path) -> Vec<u8> {
    Files::real().read(path).unwrap()
}
