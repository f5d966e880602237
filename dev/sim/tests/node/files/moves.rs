//! An admin moves a directory out of an export while a mount writes in it.

use std::cell::Cell;
use std::time::Duration;

use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{Change, Create, Credentials, FileKind, FileOwner, LeaseMode, Lin, NewInode, Rename, RenameMode};
use vfs::{FrontEnd, NewFile, Node, Requester, Vfs, WriteMode};
use wire::v1;

use super::attribution::name;
use crate::harness::{Daemons, simulate};

fn new(kind: FileKind) -> NewFile {
    NewFile::new(kind, 0o755, FileOwner { uid: 1000, gid: 1000 })
}

/// Writes a file in a new subdirectory, as the extraction of an archive does.
async fn extract(vfs: &Vfs, parent: Node, number: usize) -> vfs::Result<()> {
    let directory = Box::pin(vfs.create(parent, name(&number.to_string()), new(FileKind::Directory))).await?.node;
    let (_, file) = Box::pin(vfs.create_and_open(directory, name("file"), new(FileKind::File))).await?;
    let written = vfs.write(&file, WriteMode::At(0), b"data").await.and(vfs.flush(&file).await);
    Box::pin(vfs.release(&file)).await;
    Clock::real().sleep(Duration::from_millis(10)).await;
    written
}

#[test]
fn move_out_of_the_export_affects_no_other_directory() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let session = admin.open_session("admin").await.unwrap();
        let create = Create::new(Lin::ROOT, name("export"), NewInode::new(FileKind::Directory, 0o777));
        let root = Box::pin(session.execute_on_inode("mkdir", Change::Create(create))).await.unwrap().lin;
        let export = "export".to_owned();
        let request = v1::CreateExportRequest {
            name: export.clone(),
            root: root.0,
            path: "/export".into(),
            ..Default::default()
        };
        Box::pin(admin.create_export(request)).await.unwrap();

        let user = Requester { export, credentials: Credentials::new(1000, 1000), relay: None, caller: None };
        let client = daemons.client(0).await;
        client.attach(user.clone()).await.unwrap();
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        let vfs = Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test")).await.unwrap();
        vfs.stop_after_loss("test".to_owned(), daemons.home(0).join("rescue"));

        let work = async {
            let mkdir =
                async |parent, text| vfs.create(parent, name(text), new(FileKind::Directory)).await.unwrap().node;
            let moved = Box::pin(mkdir(Node::head(root), "a")).await;
            let below = Box::pin(mkdir(moved, "below")).await;
            let stays = Box::pin(mkdir(Node::head(root), "b")).await;
            let (_, open) = Box::pin(vfs.create_and_open(below, name("open"), new(FileKind::File))).await.unwrap();
            vfs.sync(&open).await.unwrap();

            let has_moved = Cell::new(false);
            let moving = async {
                Clock::real().sleep(Duration::from_millis(200)).await;
                let [from_name, to_name] = ["a", "a"].map(name);
                let mode = RenameMode::Replace;
                let rename = Rename { from_parent: root, from_name, to_parent: Lin::ROOT, to_name, mode };
                Requester::scope_of(None, Box::pin(session.execute_one("move", Change::Rename(rename)))).await.unwrap();
                Clock::real().sleep(Duration::from_millis(200)).await;
                has_moved.set(true);
            };
            let write_in = async |parent| {
                let mut closed = 0;
                while !has_moved.get() && extract(&vfs, parent, closed).await.is_ok() {
                    closed += 1;
                }
                closed
            };
            let write_to_open_file = async {
                while vfs.write(&open, WriteMode::At(0), b"x").await.is_ok() {
                    Clock::real().sleep(Duration::from_millis(10)).await;
                }
            };
            let ((), in_moved, in_other, ()) = tokio::join!(
                Box::pin(moving),
                Box::pin(write_in(below)),
                Box::pin(write_in(stays)),
                Box::pin(write_to_open_file)
            );
            assert_eq!(vfs.flush(&open).await, Err(Errno::STALE.into()));
            // This reports the loss of the open file's writes.
            let _ = vfs.sync_directory(stays).await;
            assert_eq!(extract(&vfs, stays, in_other).await, Ok(()), "the mount continues");
            vfs.sync_directory(stays).await.unwrap();
            [(below, in_moved), (stays, in_other + 1)]
        };
        for (directory, closed) in user.scope(Box::pin(work)).await {
            let entries = Box::pin(admin.read_directory(directory.lin, None, None)).await.unwrap().0;
            let names: Vec<_> = entries.iter().map(|entry| String::from_utf8_lossy(entry.name.as_bytes())).collect();
            assert!(
                closed > 0 && (0..closed).all(|number| names.contains(&number.to_string().into())),
                "{closed}: {names:?}"
            );
            assert!(names.iter().all(|name| !name.contains("conflict")), "{names:?}");
        }
    });
}
