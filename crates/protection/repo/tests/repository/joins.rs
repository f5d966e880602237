//! The check reports inconsistent rows with the affected backups and path.

use bytes::Bytes;
use repo::{
    CheckDepth, EntryRecord, EntryRow, ExtentRecord, ExtentRow, InodeRecord, InodeRow, Location, ObjectNumber,
    SealedObject,
};
use site::Operation;
use types::{Epoch, FileKind, Lin, Name, Timestamp};

use crate::fixture::{Fixture, ROOT, SET, Tree, check};

/// The rows of a small tree. Blocks go in a separate object, so that the rows can be modified freely.
struct Rows {
    epoch: u64,
    inodes: Vec<InodeRow>,
    entries: Vec<EntryRow>,
    extents: Vec<ExtentRow>,
    block: ExtentRecord,
}

impl Rows {
    /// Builds `/home` with a file, a symbolic link, and a subdirectory holding another file and a hard link.
    fn valid(block: ExtentRecord) -> Self {
        let mut rows = Self { epoch: 1, inodes: vec![], entries: vec![], extents: vec![], block };
        rows.inode(1, FileKind::Directory, 3, 3);
        rows.inode(2, FileKind::Directory, 2, 2);
        rows.inode(10, FileKind::File, 300, 2);
        rows.inode(11, FileKind::Symlink, 6, 1);
        rows.inode(12, FileKind::File, 200, 1);
        rows.entry(1, "d", 2, FileKind::Directory);
        rows.entry(1, "file", 10, FileKind::File);
        rows.entry(1, "link", 11, FileKind::Symlink);
        rows.entry(2, "again", 10, FileKind::File);
        rows.entry(2, "deep", 12, FileKind::File);
        rows.extent(10, 0, 100);
        rows.extent(10, 150, 50);
        rows.extent(12, 100, 100);
        rows
    }

    fn empty(epoch: u64, block: ExtentRecord) -> Self {
        Self { epoch, inodes: vec![], entries: vec![], extents: vec![], block }
    }

    fn inode(&mut self, lin: u64, kind: FileKind, size: u64, nlink: u32) {
        let time = Timestamp::default();
        let target = if kind == FileKind::Symlink { "target" } else { "" };
        let atime = time;
        let mtime = time;
        let ctime = time;
        let target = Bytes::from(target);
        let mode = 0o600;
        let uid = 0;
        let gid = 0;
        let xattrs = vec![];
        let inode = InodeRecord { kind, mode, uid, gid, nlink, size, atime, mtime, ctime, target, xattrs };
        self.inodes.push(self.inode_row(lin, Some(inode)));
    }

    fn inode_row(&self, lin: u64, inode: Option<InodeRecord>) -> InodeRow {
        InodeRow { set: SET, lin: Lin(lin), from: Epoch(self.epoch), seq: ObjectNumber::OWN, inode }
    }

    fn entry(&mut self, parent: u64, name: &str, lin: u64, kind: FileKind) {
        self.entries.push(self.entry_row(parent, name, Some(EntryRecord { lin: Lin(lin), kind })));
    }

    fn entry_row(&self, parent: u64, name: &str, entry: Option<EntryRecord>) -> EntryRow {
        let parent = Lin(parent);
        let name = Name::new(name.to_owned()).unwrap();
        EntryRow { set: SET, parent, name, from: Epoch(self.epoch), seq: ObjectNumber::OWN, entry }
    }

    fn extent(&mut self, lin: u64, offset: u64, length: u32) {
        let lin = Lin(lin);
        let from = Epoch(self.epoch);
        let extent = Some(ExtentRecord { length, ..self.block });
        self.extents.push(ExtentRow { set: SET, lin, offset, from, seq: ObjectNumber::OWN, extent });
    }

    fn record(&mut self, lin: u64) -> &mut InodeRecord {
        self.inodes.iter_mut().find(|row| row.lin == Lin(lin)).unwrap().inode.as_mut().unwrap()
    }

    fn location(&mut self) -> &mut Location {
        &mut self.extents[2].extent.as_mut().unwrap().location
    }

    fn without_inode(&mut self, lin: u64) {
        self.inodes.retain(|row| row.lin != Lin(lin));
    }

    fn without_entry(&mut self, name: &str) {
        self.entries.retain(|row| row.name.as_bytes() != name.as_bytes());
    }
}

/// A repository for backups of hand-built rows.
struct SmallRepository {
    fixture: Fixture,
    blocks: SealedObject,
    block: ExtentRecord,
}

impl SmallRepository {
    async fn new() -> Self {
        let fixture = Fixture::new(25).await;
        let mut object = fixture.object(1, 0);
        let (digest, location) = object.add_inline(&[7; 100]).unwrap();
        let blocks = object.finish().unwrap();
        let location = blocks.locate(location, ObjectNumber::new(Epoch(1), 0).unwrap());
        Self { block: ExtentRecord { length: 100, digest, block_offset: 0, location }, fixture, blocks }
    }

    async fn back_up(&self, rows: Rows) {
        let epoch = rows.epoch;
        let mut object = self.fixture.object(epoch, 1);
        rows.inodes.into_iter().for_each(|row| object.add_inode(row));
        rows.entries.into_iter().for_each(|row| object.add_entry(row));
        rows.extents.into_iter().for_each(|row| object.add_extent(row));
        let mut reports = vec![];
        if epoch == 1 {
            reports.push(self.fixture.put(&self.blocks).await);
        }
        reports.push(self.fixture.put(&object.finish().unwrap()).await);
        self.fixture.commit(epoch, None, &reports).await;
    }

    async fn findings(&self) -> Vec<String> {
        let repository = self.fixture.open().await.list().await.unwrap();
        let report = check(&repository, CheckDepth::Structure).await.unwrap();
        assert_eq!(report.findings_total, report.findings.len() as u64);
        report.findings.iter().map(ToString::to_string).collect()
    }
}

/// Backs up the valid tree after applying `fault`, and returns the findings.
async fn findings_with(fault: impl FnOnce(&mut Rows)) -> Vec<String> {
    let small = SmallRepository::new().await;
    let mut rows = Rows::valid(small.block);
    fault(&mut rows);
    small.back_up(rows).await;
    small.findings().await
}

#[tokio::test]
async fn valid_tree_has_no_findings() {
    assert_eq!(findings_with(|_| {}).await, [] as [&str; 0]);
}

#[tokio::test]
async fn detects_entry_and_inode_mismatches() {
    let missing = findings_with(|rows| rows.without_inode(12)).await;
    let of_content = "backup 1, extents, /home/d/deep: extent at 100 has no inode";
    let of_name = "backup 1, entries, /home/d/deep: entry references missing inode 12";
    assert_eq!(missing, [of_content, of_name]);

    let orphaned = findings_with(|rows| {
        rows.without_entry("deep");
        rows.record(2).size = 1;
    });
    assert_eq!(orphaned.await, ["backup 1, inodes, inode 12: orphaned inode"]);

    let kind = findings_with(|rows| rows.entries[4].entry.as_mut().unwrap().kind = FileKind::Symlink).await;
    let reason = "entry type is symbolic link, but inode type is file";
    assert_eq!(kind, [format!("backup 1, entries, /home/d/deep: {reason}")]);

    let links = findings_with(|rows| rows.record(10).nlink = 3).await;
    assert_eq!(links, ["backup 1, inodes, /home/file: link count is 3, should be 2"]);

    let target = findings_with(|rows| rows.record(11).size = 5).await;
    assert_eq!(target, ["backup 1, inodes, /home/link: symbolic link size is 5, should be 6"]);
}

#[tokio::test]
async fn detects_directory_inconsistencies() {
    let size = findings_with(|rows| rows.record(2).size = 3).await;
    assert_eq!(size, ["backup 1, inodes, /home/d: entry count is 3, should be 2"]);

    let links = findings_with(|rows| rows.record(1).nlink = 2).await;
    assert_eq!(links, ["backup 1, inodes, /home: link count is 2, should be 3"]);

    let missing = findings_with(|rows| rows.without_inode(2)).await;
    let of_names = "backup 1, inodes, /home/d: directory inode is missing (entries: 2)";
    assert_eq!(missing, ["backup 1, entries, /home/d: entry references missing inode 2", of_names]);

    let root = findings_with(|rows| rows.without_inode(1)).await;
    let of_names = "backup 1, inodes, /home: directory inode is missing (entries: 3)";
    assert_eq!(root, ["backup 1, inodes, /home: root inode is missing", of_names]);

    let file = findings_with(|rows| {
        rows.entry(12, "below", 11, FileKind::Symlink);
        rows.record(11).nlink = 2;
    });
    assert_eq!(file.await, ["backup 1, inodes, /home/d/deep: parent is not a directory (entries: 1)"]);

    let twice = findings_with(|rows| {
        rows.entry(1, "e", 2, FileKind::Directory);
        (rows.record(1).size, rows.record(1).nlink) = (4, 4);
    });
    assert_eq!(twice.await, ["backup 1, inodes, /home/d: directory has 2 hard links"]);
}

#[tokio::test]
async fn detects_directory_cycles() {
    let cycle = findings_with(|rows| {
        rows.inode(20, FileKind::Directory, 1, 3);
        rows.inode(21, FileKind::Directory, 2, 3);
        rows.inode(22, FileKind::File, 0, 1);
        rows.entry(21, "round", 20, FileKind::Directory);
        rows.entry(20, "and round", 21, FileKind::Directory);
        rows.entry(21, "on board", 22, FileKind::File);
    });
    let expected = |lin| format!("backup 1, entries, inode {lin}: directory cycle");
    let mut cycle = cycle.await;
    cycle.sort();
    assert_eq!(cycle, [expected(20), expected(21)]);
}

#[tokio::test]
async fn detects_invalid_extent_ranges() {
    let expected = |path: &str, reason: &str| [format!("backup 1, extents, /home/{path}: {reason}")];
    let overlap = findings_with(|rows| rows.extent(10, 99, 20)).await;
    assert_eq!(overlap, expected("file", "extent at 99 overlaps the previous extent"));
    let beyond = findings_with(|rows| rows.record(12).size = 199).await;
    assert_eq!(beyond, expected("d/deep", "extent at 100 ends past the end of the file"));
    let link = findings_with(|rows| rows.extent(11, 0, 6)).await;
    assert_eq!(link, expected("link", "extent at 0 does not belong to a regular file"));
    let block = findings_with(|rows| rows.extents[2].extent.as_mut().unwrap().block_offset = 1).await;
    assert_eq!(block, expected("d/deep", "extent at 100 ends past the end of its block"));
}

#[tokio::test]
async fn detects_invalid_block_references() {
    let expected = |reason: &str| [format!("backup 1, extents, /home/d/deep: {reason}")];
    let unknown = findings_with(|rows| rows.extents[2].extent.as_mut().unwrap().digest.0[0] ^= 1).await;
    assert_eq!(unknown, expected("extent at 100 references a block that is not in the blocks table"));
    let stale = findings_with(|rows| rows.location().slot = 5).await;
    let actual = "the blocks table has slot 0 of object 1.0";
    assert_eq!(stale, expected(&format!("extent at 100 has a stale location: {actual}")));
    let hint = findings_with(|rows| rows.location().stored_length -= 1).await;
    let disagree = "extent at 100 disagrees with the blocks table about the block's slot or lengths";
    assert_eq!(hint, expected(disagree));

    let outside = findings_with(|rows| rows.location().slot_offset += 1).await;
    let beyond = "extent at 100 is outside the slots of object 1.0";
    assert_eq!(outside, [&expected(beyond)[..], &expected(disagree)].concat());
    let object = findings_with(|rows| rows.location().object = ObjectNumber::new(Epoch(1), 9).unwrap()).await;
    let unknown = "extent at 100 references unknown object 1.9";
    let stale = format!("extent at 100 has a stale location: {actual}");
    assert_eq!(object, [&expected(unknown)[..], &expected(&stale)].concat());
}

#[tokio::test]
async fn findings_name_affected_backups() {
    let small = SmallRepository::new().await;
    small.back_up(Rows::valid(small.block)).await;
    let mut second = Rows::empty(2, small.block);
    second.entries.push(second.entry_row(2, "deep", None));
    second.inode(2, FileKind::Directory, 1, 2);
    small.back_up(second).await;
    let mut third = Rows::empty(3, small.block);
    third.inode(10, FileKind::File, 199, 2);
    small.back_up(third).await;
    let mut fourth = Rows::empty(4, small.block);
    fourth.inode(10, FileKind::File, 300, 1);
    fourth.inodes.push(fourth.inode_row(12, None));
    small.back_up(fourth).await;
    let expected = [
        "backup 3, extents, /home/file: extent at 150 ends past the end of the file",
        "backup 4, inodes, /home/file: link count is 1, should be 2",
        "backups 2 to 3, inodes, inode 12: orphaned inode",
    ];
    assert_eq!(small.findings().await, expected);
}

/// Builds a repository whose tree changes in every backup.
async fn many_backups(backups: u64) -> Fixture {
    let fixture = Fixture::new(26).await;
    let mut before = Tree::default();
    before.mkdir(Lin(2));
    for number in 0..50 {
        before.files.insert(Lin(10 + number), vec![1; 100]);
        before.entries.insert((Lin(1 + number % 2), Name::new(number.to_string()).unwrap()), Lin(10 + number));
    }
    fixture.back_up(1, None, &Tree::default(), &before).await;
    for epoch in 2..=backups {
        let mut after = before.clone();
        after.files.insert(Lin(10), epoch.to_be_bytes().to_vec());
        after.files.insert(Lin(100 + epoch), vec![2; 10]);
        after.entries.insert((ROOT, Name::new(format!("new {epoch}")).unwrap()), Lin(100 + epoch));
        fixture.back_up(epoch, Some(epoch - 1), &before, &after).await;
        before = after;
    }
    fixture
}

#[tokio::test]
async fn reads_each_row_once() {
    let mut requests = vec![];
    for backups in [10, 20, 30] {
        let fixture = many_backups(backups).await;
        let repository = fixture.open().await.list().await.unwrap();
        let _ = fixture.recording.take();
        let report = check(&repository, CheckDepth::Structure).await.unwrap();
        assert!(report.is_clean(), "{:?}", report.findings);
        let rows = repository.manifest().runs.iter().map(|run| run.rows).sum();
        assert_eq!((report.backups, report.rows), (backups, rows));
        requests.push(fixture.recording.take().of(Operation::GetRange));
    }
    let [ten, twenty, thirty] = requests[..] else { panic!("expected three measurements") };
    assert!(
        twenty <= 2 * ten && thirty <= 3 * ten,
        "cost must be at most linear in the number of backups: {requests:?}"
    );
}

#[tokio::test]
async fn damaged_run_skips_only_dependent_backups() {
    for table in ["inodes", "entries", "extents"] {
        let (fixture, _) = Fixture::with_three_backups(27).await;
        let prefix = format!("tables/{table}/");
        let of_third = |name: &&String| name.starts_with(&prefix) && name.contains("-0000000000000003-");
        let contents = fixture.memory.contents();
        let name = contents.keys().find(of_third).unwrap();
        let mut changed = contents[name].to_vec();
        changed[50] ^= 1;
        fixture.replace_both(name, Some(changed.into()));
        let repository = fixture.open().await.list().await.unwrap();
        for depth in [CheckDepth::Structure, CheckDepth::Bytes] {
            let report = check(&repository, depth).await.unwrap();
            let named: Vec<_> = report.findings.iter().map(repo::Finding::name).collect();
            assert_eq!((report.backups, named), (2, vec![name.as_str(), repository.backups()[0].commit.as_str()]));
        }
    }
}
