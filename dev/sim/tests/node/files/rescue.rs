//! A `vfs` that gives up on the cluster.

use runtime::{Clock, Files, Tasks};
use rustix::io::Errno;
use types::{FileKind, FileOwner, LeaseMode, Lin, Name};
use vfs::{FrontEnd, NewFile, Node, Vfs, WriteMode};

use crate::harness::{Daemons, simulate};

#[test]
fn logged_and_buffered_changes_are_rescued_without_the_cluster() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let home = tempfile::tempdir().unwrap();
        let rescue = home.path().join("rescue");
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        let vfs = Vfs::new(daemons.client(0).await, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))
            .await
            .unwrap();
        vfs.stop_after_loss("test".to_owned(), rescue.clone());
        let name = |text: &'static str| Name::new(text).unwrap();
        let new = |kind| NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 });
        let directory = vfs.create(Node::head(Lin::ROOT), name("d"), new(FileKind::Directory)).await.unwrap().node;
        let (_, open) = vfs.create_and_open(directory, name("open"), new(FileKind::File)).await.unwrap();
        vfs.write(&open, WriteMode::At(0), b"old").await.unwrap();
        vfs.sync(&open).await.unwrap();

        daemons.node(0).pause();
        let (_, closed) = vfs.create_and_open(directory, name("closed"), new(FileKind::File)).await.unwrap();
        vfs.write(&closed, WriteMode::At(0), b"logged").await.unwrap();
        vfs.flush(&closed).await.unwrap();
        vfs.release(&closed).await;
        vfs.write(&open, WriteMode::At(3), b"buffered").await.unwrap();
        Box::pin(vfs.rescue_uncommitted()).await;
        daemons.node(0).resume();

        let rescues = Files::real().list(&rescue).unwrap();
        let read =
            |file: &str| rescues.iter().find_map(|it| Files::real().read(&it.path.join("files/d").join(file)).ok());
        assert_eq!(read("closed").unwrap(), b"logged");
        assert_eq!(read("open").unwrap(), b"\0\0\0buffered");
        assert_eq!(vfs.sync(&open).await, Err(Errno::IO.into()));
    });
}
