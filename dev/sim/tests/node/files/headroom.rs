//! A `vfs` needs to know the room that quotas leave before it may log a change.

use runtime::{Clock, Tasks};
use rustix::io::Errno;
use types::{
    Account, Change, FileKind, FileOwner, LeaseMode, Limits, Lin, Name, Removal, Rename, RenameMode, Revision,
};
use vfs::{FrontEnd, NewFile, Node, Stat, Vfs};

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
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        let vfs = Vfs::new(daemons.client(0).await, "test".to_owned(), front_end, clock.clone(), Tasks::new("test"))
            .await
            .unwrap();
        let create = async |parent: Node, text: &str, kind| {
            vfs.create(parent, name(text), NewFile::new(kind, 0o755, FileOwner { uid: 0, gid: 0 })).await.unwrap()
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

#[test]
fn leased_directory_below_a_moved_one_gets_the_new_quota() {
    simulate(async || {
        const INODES: u64 = 10;
        let daemons = Daemons::start(1);
        daemons.form().await;
        let front_end = FrontEnd::Mount(LeaseMode::Exclusive);
        let client = daemons.client(0).await;
        let vfs = Vfs::new(client, "test".to_owned(), front_end, Clock::real(), Tasks::new("test")).await.unwrap();
        let mkdir = async |parent: Node, text: &str| {
            let new = NewFile::new(FileKind::Directory, 0o755, FileOwner { uid: 0, gid: 0 });
            Box::pin(vfs.create(parent, name(text), new)).await.map(|stat| stat.node).map_err(|error| error.0)
        };
        let other = daemons.client(0).await.open_session("other").await.unwrap();
        let mkdir_as_other = async |parent: Lin, text: &str| {
            let directory = types::Create::new(parent, name(text), types::NewInode::new(FileKind::Directory, 0o755));
            other.execute_one("create a directory", Change::Create(directory)).await.unwrap();
        };
        mkdir_as_other(Lin::ROOT, "limited").await;
        let limited = crate::harness::find(other.client(), "limited").await;
        let limits = Limits { inodes: Some(INODES), ..Limits::default() };
        other.client().set_quota(Account::Directory(limited), limits).await.unwrap();
        let root = Node::head(Lin::ROOT);
        let outer = mkdir(root, "outer").await.unwrap();
        let inner = mkdir(outer, "inner").await.unwrap();
        vfs.sync_directory(inner).await.unwrap();
        // This recalls the lease on `outer` only.
        mkdir_as_other(outer.lin, "other").await;
        let destination = (Node::head(limited), name("outer"));
        Box::pin(vfs.rename((root, name("outer")), destination, RenameMode::Replace)).await.unwrap();

        let mut last = Ok(inner);
        for number in 0..INODES {
            last = mkdir(inner, &number.to_string()).await;
        }
        assert_eq!(last.err(), Some(Errno::DQUOT));
        vfs.sync_directory(inner).await.unwrap();
    });
}
