//! The caches of a mount, while another client changes the files.

use std::sync::Arc;

use runtime::{Clock, Tasks};
use types::{Change, Create, FileKind, LeaseMode, Lin, NewInode};
use vfs::{FileHandle, FrontEnd, Node, OpenMode, Vfs};

use super::attribution::name;
use crate::harness::{Daemons, simulate};

const ROOT: Node = Node::head(Lin::ROOT);

async fn read(vfs: &Arc<Vfs>, file: &FileHandle) -> String {
    String::from_utf8(Box::pin(vfs.read(file, 0, 100)).await.unwrap().concat()).unwrap()
}

/// The whole sequence takes less than [`vfs::CACHE_TTL`], so what the mount has cached before the lease has not expired.
#[test]
fn file_opened_under_a_lease_does_not_revert_when_the_lease_is_recalled() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let writer = admin.open_session("writer").await.unwrap();
        let create = |text| Change::Create(Create::new(Lin::ROOT, name(text), NewInode::new(FileKind::File, 0o644)));
        let lin = writer.execute_on_inode("create", create("counter")).await.unwrap().lin;
        let write = |text: &'static str| Change::WriteInline { lin, bytes: text.into(), mtime: None };
        writer.execute_one("write", write("old")).await.unwrap();

        let client = daemons.client(0).await;
        let front_end = FrontEnd::Mount(LeaseMode::Shared);
        let vfs =
            Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap();
        // Only a lookup requests a lease.
        let (_, earlier) = Box::pin(vfs.open(Node::head(lin), OpenMode::Read)).await.unwrap();
        assert_eq!(read(&vfs, &earlier).await, "old");
        Box::pin(vfs.release(&earlier)).await;

        writer.execute_one("write", write("new")).await.unwrap();
        let found = Box::pin(vfs.lookup(ROOT, &name("counter"))).await.unwrap();
        let (opened, file) = Box::pin(vfs.open(found.node, OpenMode::Read)).await.unwrap();
        assert_eq!(admin.leases().await.unwrap().len(), 1);
        writer.execute_one("recall the lease", create("neighbour")).await.unwrap();
        assert_eq!(read(&vfs, &file).await, "new");
        assert_eq!(Box::pin(vfs.stat(found.node)).await.unwrap().version, opened.version);
    });
}
