//! Special files, holes and clones.

use client::{Client, Parts};
use types::{
    Change, Clearing, CloneRange, Content, Create, Device, ErrorKind, FileKind, Lin, Name, NewInode, Outcome, Removal,
    Seek,
};

use crate::harness::{Daemons, content, new_file, put, simulate};

async fn find(client: &Client, name: &str) -> Lin {
    client.lookup(Lin::ROOT, &[Name::new(name.to_owned()).unwrap()], None).await.unwrap().pop().unwrap().lin
}

/// Reads a file, filling holes with zeros.
async fn read(client: &Client, lin: Lin) -> Vec<u8> {
    let mut reader = client.read_file(lin, None).await.unwrap();
    let mut bytes = vec![0; usize::try_from(reader.size()).unwrap()];
    while let Some(piece) = reader.next().await.unwrap() {
        let start = usize::try_from(piece.offset).unwrap();
        bytes[start..start + piece.bytes.len()].copy_from_slice(&piece.bytes);
    }
    bytes
}

#[test]
fn special_files_and_holes_round_trip() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();

        let device = Device { major: 8, minor: 1 };
        let inode = NewInode { kind: FileKind::BlockDevice, content: Content::Device(device), ..new_file() };
        let name = Name::new("disk").unwrap();
        let create = Change::Create(Create::new(Lin::ROOT, name, inode));
        let Outcome::Inode(created) = session.execute_one("make", create).await.unwrap() else { panic!("no inode") };
        let disk = client.describe(created.lin, Parts::default(), None).await.unwrap();
        assert_eq!((disk.attributes.kind, disk.device), (FileKind::BlockDevice, Some(device)));
        assert_eq!(client.seek(created.lin, 0, Seek::Data, None).await.unwrap_err().kind(), ErrorKind::InvalidRequest);

        let mut bytes = content(3, 3 << 20);
        put(&session, "file", &bytes).await;
        let file = find(&client, "file").await;
        let snapshot = client.create_snapshot("before").await.unwrap().id;
        session.clear_range(file, 1 << 20, 1 << 20, Clearing::KeepLength).await.unwrap();
        bytes[1 << 20..2 << 20].fill(0);
        assert!(read(&client, file).await == bytes);
        let seek = async |offset, what, snapshot| client.seek(file, offset, what, snapshot).await.unwrap();
        assert_eq!(seek(5, Seek::Hole, None).await, Some(1 << 20));
        assert_eq!(seek(1 << 20, Seek::Data, None).await, Some(2 << 20));
        assert_eq!(seek(2 << 20, Seek::Hole, None).await, Some(3 << 20));
        assert_eq!(seek(3 << 20, Seek::Data, None).await, None);
        assert_eq!(seek(5, Seek::Hole, Some(snapshot)).await, Some(3 << 20));
        session.close().await.unwrap();
    });
}

fn target(name: &str, replace: bool) -> Create {
    Create { replace, ..Create::new(Lin::ROOT, Name::new(name.to_owned()).unwrap(), new_file()) }
}

#[test]
fn clones_share_data_and_outlive_their_source() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let session = client.open_session("test").await.unwrap();
        let bytes = content(3, (3 << 20) + 5);
        put(&session, "file", &bytes).await;
        put(&session, "short", b"short").await;
        let file = find(&client, "file").await;
        let short = find(&client, "short").await;

        let created = session.clone_file(file, None, target("clone", false)).await.unwrap();
        assert_eq!((created.size, find(&client, "clone").await), (bytes.len() as u64, created.lin));
        let copy = session.clone_file(short, None, target("short too", false)).await.unwrap();
        assert_eq!(read(&client, copy.lin).await, b"short");
        let taken = session.clone_file(short, None, target("clone", false)).await.unwrap_err();
        assert_eq!(taken.kind(), ErrorKind::AlreadyExists, "{taken}");
        let (left, _) = client.read_directory(Lin::ROOT, None, None).await.unwrap();
        assert_eq!(left.len(), 4, "the rejected clone left nothing behind: {left:?}");

        let snapshot = client.create_snapshot("before").await.unwrap().id;
        session.clear_range(file, 1 << 20, 1 << 20, Clearing::KeepLength).await.unwrap();
        assert!(read(&client, created.lin).await == bytes, "changing the source does not affect the clone");
        let from_offset = 2 << 20;
        let to_offset = 0;
        let length = 1 << 20;
        let range =
            CloneRange { from: created.lin, snapshot: None, from_offset, to: file, to_offset, length, mtime: None };
        session.clone_range(range.clone()).await.unwrap();
        let changed = [&bytes[2 << 20..3 << 20], &vec![0; 1 << 20], &bytes[2 << 20..]].concat();
        assert!(read(&client, file).await == changed);
        let rejected = session.clone_range(CloneRange { to_offset: 1, ..range.clone() }).await.unwrap_err();
        assert_eq!(
            (rejected.kind(), rejected.code().as_str()),
            (ErrorKind::InvalidRequest, "not_cloneable"),
            "{rejected}"
        );
        let rejected = session.clone_range(CloneRange { to: file, from: file, to_offset: from_offset, ..range }).await;
        assert_eq!(rejected.unwrap_err().kind(), ErrorKind::InvalidRequest, "overlapping ranges");

        let restored = session.clone_file(file, Some(snapshot), target("file", true)).await.unwrap();
        client.delete_snapshot(snapshot).await.unwrap();
        let parent = Lin::ROOT;
        let name = Name::new("clone").unwrap();
        let expect = Removal::NotDirectory;
        session.execute_one("remove", Change::Remove { parent, name, expect }).await.unwrap();
        assert!(read(&client, restored.lin).await == bytes, "the clone outlives the snapshot");
        assert_eq!(find(&client, "file").await, restored.lin);
        session.close().await.unwrap();
    });
}
