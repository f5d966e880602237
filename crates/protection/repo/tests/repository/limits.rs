//! Backups of the largest values that the namespace allows.

use bytes::Bytes;
use repo::{CheckDepth, EntryRecord, EntryRow, InodeRecord, InodeRow, ObjectNumber};
use site::Operation;
use types::{Epoch, FileKind, Lin, Name, Timestamp, XATTR_NAME_LENGTH_MAX, XATTR_VALUE_LENGTH_MAX, XATTRS_MAX};

use crate::fixture::{Fixture, ROOT, SET, check};

/// Returns the maximum number of distinct, maximum-size extended attributes.
fn all_xattrs(fixture: &Fixture) -> Vec<(Bytes, Bytes)> {
    let xattr = |number| {
        let name = format!("user.{number:0width$}", width = XATTR_NAME_LENGTH_MAX - "user.".len());
        let mut value = vec![7; XATTR_VALUE_LENGTH_MAX];
        fixture.seed.fill(&mut value[..32]);
        (Bytes::from(name), value.into())
    };
    (0..XATTRS_MAX).map(xattr).collect()
}

fn inode(lin: u64, xattrs: Vec<(Bytes, Bytes)>) -> InodeRow {
    let time = Timestamp { seconds: i64::MIN, nanoseconds: 999_999_999 };
    let inode = InodeRecord {
        kind: FileKind::Symlink,
        mode: u32::MAX,
        uid: u32::MAX,
        gid: u32::MAX,
        nlink: 1,
        size: types::SYMLINK_LENGTH_MAX as u64,
        atime: time,
        mtime: time,
        ctime: time,
        target: vec![b't'; types::SYMLINK_LENGTH_MAX].into(),
        xattrs,
    };
    InodeRow { set: SET, lin: Lin(lin), from: Epoch(1), seq: ObjectNumber::OWN, inode: Some(inode) }
}

#[tokio::test]
async fn maximal_xattrs_round_trip() {
    let fixture = Fixture::new(70).await;
    let mut reports = vec![];
    let mut root = inode(ROOT.0, vec![]);
    let record = root.inode.as_mut().unwrap();
    (record.kind, record.size, record.nlink, record.target) = (FileKind::Directory, 4, 2, Bytes::new());
    let mut expected = vec![root.clone()];
    for sequence in 0..2 {
        let mut object = fixture.object(1, sequence);
        if sequence == 0 {
            object.add_inode(root.clone());
        }
        for lin in [10 + sequence, 20 + sequence] {
            let row = inode(lin, if lin == 21 { vec![] } else { all_xattrs(&fixture) });
            object.add_inode(row.clone());
            let parent = ROOT;
            let name = Name::new(lin.to_string()).unwrap();
            let entry = Some(EntryRecord { lin: Lin(lin), kind: FileKind::Symlink });
            object.add_entry(EntryRow { set: SET, parent, name, from: Epoch(1), seq: ObjectNumber::OWN, entry });
            expected.push(row);
        }
        reports.push(fixture.put(&object.finish().unwrap()).await);
    }
    expected.sort_by_key(|row| row.lin);
    fixture.commit(1, None, &reports).await;
    let repository = fixture.open().await.list().await.unwrap();
    let _ = fixture.recording.take();
    let mut inodes = repository.at(SET, Epoch(1)).unwrap().inodes().await.unwrap();
    for expected in expected {
        let found = inodes.next().await.unwrap().unwrap();
        assert!(found.inode == expected.inode, "inode {}", expected.lin);
    }
    assert!(inodes.next().await.unwrap().is_none());
    let reads = fixture.recording.take().of(Operation::GetRange);
    assert!(reads > 3, "{reads} reads: row groups must be limited by size as well as row count");
    let report = check(&repository, CheckDepth::Bytes).await.unwrap();
    assert!(report.is_clean(), "{:?}", report.findings);
}

/// The namespace cannot produce such an inode, but a failed backup is better than an unreadable one.
#[tokio::test]
async fn writer_rejects_oversized_row() {
    let fixture = Fixture::new(71).await;
    let mut object = fixture.object(1, 0);
    object.add_inode(inode(10, vec![Default::default(); 1 << 21]));
    let reports = [fixture.put(&object.finish().unwrap()).await];
    let error = fixture.merge(&fixture.site, fixture.writer(1, 1 << 32), &reports).await.unwrap_err();
    assert!(error.to_string().contains("at most 128 MiB per row"), "{error}");
}
