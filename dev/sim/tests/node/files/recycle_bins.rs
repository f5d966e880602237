//! The emptying of recycle bins. The SMB tests show how files get there.

use std::time::Duration;

use bytes::Bytes;
use client::{Client, FilePath, LastLink, Session};
use runtime::{Clock, Seed};
use tokio::time::Instant;
use types::{AttributeChanges, Change, Create, Export, FileKind, Lin, Name, NewInode, Rename, RenameMode, Timestamp};
use wire::v1;

use crate::harness::{Daemons, seed, simulate};

const RETENTION: Duration = Duration::from_secs(80);
/// The time between two passes, and a little more.
const PASS: Duration = Duration::from_secs(40);
const STEP: Duration = Duration::from_secs(5);
const ANN: u32 = 1001;

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn directory(uid: u32) -> NewInode {
    NewInode { uid, ..NewInode::new(FileKind::Directory, 0o755) }
}

fn marked(uid: u32) -> NewInode {
    NewInode { xattrs: vec![(Export::RECYCLE_MARK.into(), Bytes::from_static(b"1"))], ..directory(uid) }
}

fn file(year: i64) -> NewInode {
    let mtime = Some(Timestamp { seconds: (year - 1970) * 365 * 86_400, nanoseconds: 0 });
    NewInode { mtime, ..NewInode::new(FileKind::File, 0o644) }
}

struct Tree {
    client: Client,
    session: Session,
}

impl Tree {
    async fn find(&self, path: &str) -> Option<Lin> {
        let path = FilePath::new(path.to_owned()).unwrap();
        self.client.resolve(&path, LastLink::Keep, None).await.ok().map(|found| found.lin)
    }

    async fn entry(&self, path: &str) -> Option<(Lin, Name)> {
        let (parent, last) = path.rsplit_once('/').unwrap();
        Some((self.find(&format!("{parent}/")).await?, name(last)))
    }

    async fn create(&self, path: &str, inode: NewInode) {
        let (parent, name) = self.entry(path).await.unwrap();
        self.session.execute_one("create", Change::Create(Create::new(parent, name, inode))).await.unwrap();
    }

    async fn rename(&self, from: &str, to: &str) {
        self.try_rename(from, to).await.unwrap();
    }

    async fn try_rename(&self, from: &str, to: &str) -> Option<()> {
        let (from_parent, from_name) = self.entry(from).await?;
        let (to_parent, to_name) = self.entry(to).await?;
        let rename = Rename { from_parent, from_name, to_parent, to_name, mode: RenameMode::NoReplace };
        self.session.execute_one("rename", Change::Rename(rename)).await.ok().map(drop)
    }

    /// Lets time pass. In an idle cluster, cluster time would lag by up to a minute.
    async fn wait(&self, time: Duration) {
        for _ in 0..time.as_secs() / STEP.as_secs() {
            Clock::real().sleep(STEP).await;
            let change = Change::SetAttributes { lin: Lin::ROOT, changes: AttributeChanges::default() };
            self.session.execute_one("touch", change).await.unwrap();
        }
    }

    /// Returns those of the paths that exist.
    async fn existing<'a>(&self, paths: &[&'a str]) -> Vec<&'a str> {
        let mut found = Vec::new();
        for path in paths {
            found.extend(self.find(path).await.map(|_| *path));
        }
        found
    }
}

/// A new owner of a tree gets neither the bins nor the homes in it.
async fn check_change_of_owner(tree: &Tree) {
    let give = |path: &'static str| {
        let request =
            v1::SetAclRequest { path: path.into(), owner: Some("7".to_owned()), recursive: true, ..Default::default() };
        tree.client.set_acl(request)
    };
    assert!(give("/h").await.unwrap_err().to_string().contains("holds homes"));
    give("/").await.unwrap();
    tree.wait(STEP * 2).await;
    for (path, owner) in [("/a/kept/file", 7), ("/a/Recycle Bin", 0), ("/a/Recycle Bin/ann", ANN), ("/h/ann", ANN)] {
        let path = FilePath::new(path.to_owned()).unwrap();
        assert_eq!(tree.client.resolve(&path, LastLink::Keep, None).await.unwrap().uid, owner, "{path}");
    }
}

#[test]
fn bins_lose_only_what_their_owners_deleted_long_enough_ago() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let tree = Tree { session: client.open_session("test").await.unwrap(), client };
        for (name, homes, read_only) in
            [("a", false, false), ("fake", false, false), ("frozen", false, true), ("h", true, false)]
        {
            let path = format!("/{name}");
            let export = Export { name: name.to_owned(), path, homes, read_only, ..Export::default() };
            let export = v1::Export::from(Export { recycle_bin: Some(RETENTION), ..export });
            tree.client.create_export(export.into()).await.unwrap();
        }
        tree.create("/h/ann", directory(ANN)).await;
        for (top, parent) in [("/a", marked(0)), ("/fake", directory(0)), ("/frozen", marked(0)), ("/h/ann", marked(0))]
        {
            tree.create(&format!("{top}/Recycle Bin"), parent).await;
            tree.create(&format!("{top}/Recycle Bin/ann"), marked(ANN)).await;
            tree.create(&format!("{top}/Recycle Bin/ann/future"), file(2100)).await;
        }
        let link = NewInode { target: Bytes::from_static(b"/a/kept"), ..NewInode::new(FileKind::Symlink, 0o777) };
        for (path, inode) in [
            ("/a/kept", directory(ANN)),
            ("/a/kept/file", file(2000)),
            ("/a/old", file(2000)),
            // It has been restored from a bin.
            ("/a/dragged", marked(ANN)),
            ("/a/dragged/file", file(2000)),
            ("/a/dragged/wanted", file(2000)),
            ("/a/Recycle Bin/ann/link", link),
            ("/a/Recycle Bin/ann/deep", marked(ANN)),
            ("/a/Recycle Bin/ann/deep/file", file(2000)),
            ("/a/Recycle Bin/ann/of-bob", directory(ANN + 1)),
            ("/a/Recycle Bin/ann/of-bob/file", file(2000)),
        ] {
            tree.create(path, inode).await;
        }
        let expired = [
            "/a/Recycle Bin/ann/future",
            "/a/Recycle Bin/ann/link",
            "/a/Recycle Bin/ann/deep/file",
            "/h/ann/Recycle Bin/ann/future",
        ];
        tree.wait(RETENTION * 3 / 4).await;
        assert_eq!(tree.existing(&expired).await, expired);
        tree.rename("/a/old", "/a/Recycle Bin/ann/old").await;
        tree.rename("/a/dragged", "/a/Recycle Bin/ann/dragged").await;
        tree.rename("/a/Recycle Bin/ann/dragged/wanted", "/a/wanted").await;
        let recent = ["/a/Recycle Bin/ann/old", "/a/Recycle Bin/ann/dragged/file"];

        tree.wait(RETENTION / 4 + PASS).await;
        assert_eq!(tree.existing(&expired).await, [""; 0]);
        assert_eq!(tree.existing(&recent).await, recent);

        tree.wait(RETENTION + PASS).await;
        assert_eq!(tree.existing(&[&recent[..], &["/a/Recycle Bin/ann/deep"]].concat()).await, [""; 0]);
        let kept = [
            "/a/kept/file",
            "/a/Recycle Bin/ann/of-bob/file",
            "/fake/Recycle Bin/ann/future",
            "/frozen/Recycle Bin/ann/future",
        ];
        assert_eq!(tree.existing(&kept).await, kept);
        Box::pin(check_change_of_owner(&tree)).await;
    });
}

const BIN: &str = "/a/Recycle Bin/ann/";

/// A file or directory of the random test.
struct Item {
    path: String,
    is_file: bool,
    /// When it last entered the bin.
    deleted: Instant,
}

/// Moves a random item into a random directory, inside or outside the bin.
async fn move_any(tree: &Tree, items: &mut [Item], seed: &Seed) {
    let now = Clock::real().now();
    let mut targets = vec!["/a/".to_owned(), BIN.to_owned()];
    targets.extend(items.iter().filter(|item| !item.is_file).map(|item| format!("{}/", item.path)));
    let from = items[seed.below(items.len() as u64) as usize].path.clone();
    let to = targets[seed.below(targets.len() as u64) as usize].clone() + from.rsplit_once('/').unwrap().1;
    // It may form a cycle, or the emptier may have been quicker.
    if tree.try_rename(&from, &to).await.is_none() {
        return;
    }
    for item in items.iter_mut().filter(|item| item.path.starts_with(&from)) {
        // An expired file may have gone since the last check.
        if tree.find(&item.path.replacen(&from, &to, 1)).await.is_none() {
            continue;
        }
        item.deleted = if from.starts_with(BIN) { item.deleted } else { now };
        item.path = item.path.replacen(&from, &to, 1);
    }
}

#[test]
fn random_moves_never_shorten_the_time_in_a_bin() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let client = daemons.client(0).await;
        let tree = Tree { session: client.open_session("test").await.unwrap(), client };
        let export = Export { name: "a".into(), path: "/a".into(), recycle_bin: Some(RETENTION), ..Export::default() };
        tree.client.create_export(v1::Export::from(export).into()).await.unwrap();
        tree.create("/a/Recycle Bin", marked(0)).await;
        tree.create("/a/Recycle Bin/ann", marked(ANN)).await;
        let mut items = Vec::new();
        for number in 10..30 {
            let folder = format!("{}d{number}", if number < 18 { BIN } else { "/a/" });
            for (path, is_file) in [(folder.clone(), false), (format!("{folder}/f{number}"), true)] {
                let deleted = Clock::real().now();
                tree.create(&path, if is_file { file(2000) } else { marked(ANN) }).await;
                items.push(Item { path, is_file, deleted });
            }
        }
        let seed = seed();
        let mut removed = 0;
        for step in 0..30 {
            for _ in 0..if step < 15 { 6 } else { 0 } {
                move_any(&tree, &mut items, &seed).await;
            }
            tree.wait(STEP).await;
            for item in std::mem::take(&mut items) {
                if tree.find(&item.path).await.is_some() {
                    items.push(item);
                } else if item.is_file {
                    let kept = Clock::real().now() - item.deleted;
                    assert!(item.path.starts_with(BIN) && kept >= RETENTION, "{} is gone after {kept:?}", item.path);
                    removed += 1;
                }
            }
        }
        assert!(removed > 0 || !items.iter().any(|item| item.is_file && item.path.starts_with(BIN)));
    });
}
