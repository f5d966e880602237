//! A `vfs` needs to know the room that quotas leave before it may log a change.

use runtime::{Clock, Tasks};
use types::{Change, FileKind, LeaseMode, Lin, Name, Removal, Rename, RenameMode, Revision};
use vfs::{Creator, NewFile, Node, Stat, Vfs};

use crate::harness::{Daemons, simulate};

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

/// The cluster assigns revisions, so an inode that exists only in the change log has none.
fn is_logged(created: &Stat) -> bool {
    created.attributes.revision == Revision::default()
}

/// The client asks for the room of `origin` on behalf of all directories that it has created below it.
#[test]
fn changes_are_still_logged_after_another_client_removes_the_origin() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let clock = Clock::real();
        let mode = Some(LeaseMode::Exclusive);
        let vfs = Vfs::new(daemons.client(0).await, "test".to_owned(), mode, clock.clone(), Tasks::new("test"))
            .await
            .unwrap();
        let create = async |parent: Node, text: &str, kind| {
            vfs.create(parent, name(text), NewFile::new(kind, 0o755, Creator { uid: 0, gid: 0 })).await.unwrap()
        };
        let other = daemons.client(0).await.open_session("other").await.unwrap();
        let directory = types::Create::new(Lin::ROOT, name("origin"), types::NewInode::new(FileKind::Directory, 0o755));
        other.execute_one("create the origin", Change::Create(directory)).await.unwrap();
        let origin = crate::harness::find(other.client(), "origin").await;
        let outer = create(Node::head(origin), "outer", FileKind::Directory).await;
        let inner = create(outer.node, "inner", FileKind::Directory).await;
        vfs.sync_directory(inner.node).await.unwrap();

        let rename = Rename {
            from_parent: origin,
            from_name: name("outer"),
            to_parent: Lin::ROOT,
            to_name: name("outer"),
            mode: RenameMode::Replace,
        };
        other.execute_one("move the directory", Change::Rename(rename)).await.unwrap();
        let remove = Change::Remove { parent: Lin::ROOT, name: name("origin"), expect: Removal::Directory };
        other.execute_one("remove the origin", remove).await.unwrap();
        // The room that the client has learned expires after this long.
        clock.sleep(vfs::CACHE_TTL).await;

        let mut logged = 0;
        for number in 0..20 {
            logged += usize::from(is_logged(&create(inner.node, &format!("file-{number}"), FileKind::File).await));
        }
        assert_ne!(logged, 0);
    });
}
