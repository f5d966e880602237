//! The caches of a mount, while another client changes the files.

use std::sync::Arc;

use runtime::{Clock, Tasks};
use types::{
    Acl, AttributeChanges, Change, Create, FileKind, Grant, LeaseMode, Lin, NewInode, Permissions, Trustee, XattrMode,
};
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

#[test]
fn chmod_does_not_bring_back_an_acl_entry_that_another_client_has_removed() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        let other = admin.open_session("other").await.unwrap();
        let create = Change::Create(Create::new(Lin::ROOT, name("file"), NewInode::new(FileKind::File, 0o640)));
        let lin = other.execute_on_inode("create", create).await.unwrap().lin;
        let acl = |uid, mode| {
            Acl::from_grants(&[Grant { trustee: Trustee::User(uid), permissions: Permissions::READ }]).with_mode(mode)
        };
        let admit = |uid| Change::SetXattr {
            lin,
            name: Acl::ACCESS.into(),
            value: acl(uid, 0o640).encode(),
            mode: XattrMode::Any,
        };
        let chmod = |mode| AttributeChanges { mode: Some(mode), ..AttributeChanges::default() };
        other.execute_one("admit", admit(1001)).await.unwrap();
        other.execute_one("chmod", Change::SetAttributes { lin, changes: chmod(0o600) }).await.unwrap();

        let client = daemons.client(0).await;
        let front_end = FrontEnd::Mount(LeaseMode::Shared);
        let vfs =
            Box::pin(Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test"))).await.unwrap();
        let file = Node::head(lin);
        assert_eq!(
            Box::pin(vfs.access_acl(file)).await.unwrap(),
            Some(acl(1001, 0o600)),
            "the cluster applies the mode"
        );

        other.execute_one("replace the entry", admit(1002)).await.unwrap();
        vfs.set_attributes(file, chmod(0o660)).await.unwrap();
        assert_eq!(Box::pin(vfs.access_acl(file)).await.unwrap(), Some(acl(1002, 0o660)));
    });
}
