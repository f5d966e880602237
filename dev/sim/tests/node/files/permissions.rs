//! Who may use an export, and the job that changes the permissions of a tree.

use client::{Client, FilePath, LastLink, Session};
use rustix::io::Errno;
use types::{Acl, Attributes, Change, Create, ErrorKind, FileKind, FileOwner, Lin, Name, NewInode, Permissions};
use vfs::{NewFile, Node};
use wire::{JobName, v1};

use super::attribution::{Office, user};
use crate::harness::{Daemons, simulate};

#[test]
fn allow_changes_no_existing_file() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        Box::pin(invalid_requests_change_nothing(&admin)).await;
        Box::pin(missing_directory_is_created(&admin)).await;
        Box::pin(existing_tree_is_opened_by_a_job(&admin)).await;
    });
}

#[test]
fn list_binds_what_a_shared_mount_does_under_its_leases() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        Box::pin(allow(&office.admin, "user:5=write user:6=write")).await;
        let vfs = Box::pin(office.mount(Box::pin(office.enrol("host", None)).await)).await;
        let root = Node::head(Lin::ROOT);
        let create = async |uid, text: &str| {
            let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid, gid: uid });
            let created = user(uid).scope(Box::pin(vfs.create(root, name(text), new))).await;
            created.map(|stat| stat.node).map_err(|error| error.0)
        };
        let file = create(6, "before").await.unwrap();
        let may_open = async |uid, wanted| user(uid).scope(Box::pin(vfs.check_open(file, wanted))).await.is_ok();
        assert!(may_open(6, Permissions::WRITE).await);

        Box::pin(allow(&office.admin, "user:5=write user:6=read")).await;
        create(5, "after").await.unwrap();
        assert_eq!(create(6, "refused").await, Err(Errno::ACCESS));
        assert!(may_open(6, Permissions::READ).await && !may_open(6, Permissions::WRITE).await);
        assert!(!may_open(7, Permissions::READ).await);
        assert!(user(7).scope(Box::pin(vfs.lookup(root, &name("after")))).await.is_err());
        Box::pin(vfs.flush_all()).await.unwrap();
        assert_eq!(stat(&office.admin, "/before").await.uid, 6);
    });
}

#[test]
fn removal_from_a_group_binds_a_lease_holder_at_once() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let admin = &office.admin;
        let (bob, groups) = ("bob".to_owned(), vec!["staff".to_owned()]);
        admin.create_group(v1::CreateGroupRequest { name: "staff".to_owned(), ..Default::default() }).await.unwrap();
        let account = v1::CreateAccountRequest { name: bob.clone(), groups: groups.clone(), ..Default::default() };
        let uid = admin.create_account(account).await.unwrap().uid.unwrap();
        Box::pin(allow(admin, "group:staff=write everyone=read")).await;
        let vfs = Box::pin(office.mount(Box::pin(office.enrol("host", None)).await)).await;
        Box::pin(create_files(&vfs, uid, Lin::ROOT, "a b c d")).await.unwrap();
        Box::pin(vfs.flush_all()).await.unwrap();
        let removal = v1::UpdateAccountRequest { name: bob, remove_groups: groups, ..Default::default() };
        admin.update_account(removal).await.unwrap();
        assert_eq!(Box::pin(create_files(&vfs, uid, Lin::ROOT, "late")).await, Err(Errno::ACCESS));
    });
}

#[test]
fn closing_a_directory_ends_the_leases_below_it() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let admin = office.admin.open_session("test").await.unwrap();
        let top = make(&admin, Lin::ROOT, "top", FileKind::Directory, 0o755).await;
        let inner = make(&admin, top, "inner", FileKind::Directory, 0o777).await;
        let vfs = Box::pin(office.mount(Box::pin(office.enrol("host", None)).await)).await;
        Box::pin(create_files(&vfs, 6, inner, "a b c d")).await.unwrap();
        let close = v1::SetAclRequest { path: "/top".into(), only: entries("user:5=write"), ..Default::default() };
        office.admin.set_acl(close).await.unwrap();
        assert_eq!(Box::pin(create_files(&vfs, 6, inner, "late")).await, Err(Errno::ACCESS));
        assert_eq!(stat(&office.admin, "/top/inner/d").await.uid, 6);
    });
}

async fn create_files(vfs: &std::sync::Arc<vfs::Vfs>, uid: u32, parent: Lin, names: &str) -> Result<(), Errno> {
    for text in names.split(' ') {
        let new = NewFile::new(FileKind::File, 0o666, FileOwner { uid, gid: uid });
        user(uid).scope(Box::pin(vfs.create(Node::head(parent), name(text), new))).await.map_err(|error| error.0)?;
    }
    Ok(())
}

#[test]
fn owner_cannot_pass_a_closed_directory_by_inode_number() {
    simulate(async || {
        let office = Box::pin(Office::new()).await;
        let admin = office.admin.open_session("test").await.unwrap();
        let change = Change::Create(Create::new(Lin::ROOT, name("closed"), inode(FileKind::Directory, 0o700)));
        let closed = admin.execute_on_inode("create", change).await.unwrap().lin;
        let folder = make(&admin, closed, "folder", FileKind::Directory, 0o755).await;
        let file = make(&admin, folder, "file", FileKind::File, 0o644).await;
        let owner = Box::pin(office.attach(Box::pin(office.enrol("owner", Some("2:2"))).await)).await;
        let read = owner.describe(file, client::Parts { xattrs: false, content: true }, None).await;
        assert_eq!(read.err().map(|error| error.kind()), Some(ErrorKind::Denied));
        let change = Change::Create(Create::new(folder, name("new"), inode(FileKind::File, 0o644)));
        let created = owner.open_session("owner").await.unwrap().execute_on_inode("create", change).await;
        assert_eq!(created.unwrap_err().kind(), ErrorKind::Denied);
        assert_eq!(allowed(&office.admin, "/closed/folder/file", "2").await, "");
    });
}

/// Replaces the list of the export `all`.
async fn allow(admin: &Client, list: &str) {
    let export = Some(v1::Export { name: "all".to_owned(), allow: entries(list), ..Default::default() });
    let update = v1::UpdateExportRequest { export, update_mask: Some(wire::mask(&["allow"])), validate_only: false };
    admin.update_export(update).await.unwrap();
}

async fn invalid_requests_change_nothing(admin: &Client) {
    for allow in ["group:nobody-has-this-name=write", "user:5=all", "finance=write"] {
        assert!(admin.create_export(creation("finance", "/finance", allow)).await.is_err(), "{allow}");
    }
    let valid = v1::CreateExportRequest { validate_only: true, ..creation("finance", "/finance", "user:5=read") };
    admin.create_export(valid).await.unwrap();
    let missing = admin.get_acl(v1::GetAclRequest { path: "/finance".into() }).await.unwrap_err();
    assert_eq!(missing.kind(), ErrorKind::NotFound);
    assert!(admin.exports().await.unwrap().is_empty());
}

async fn missing_directory_is_created(admin: &Client) {
    let export = admin.create_export(creation("Human Resources$", "/a/hr", "user:5=read group:7=write")).await.unwrap();
    assert_eq!(export.allow, entries("user:5=read group:7=write"));
    let root = stat(admin, "/a/hr").await;
    assert_eq!((root.uid, root.gid, root.mode), (0, 7, 0o2770));
    let acl = admin.get_acl(v1::GetAclRequest { path: "/a/hr".into() }).await.unwrap();
    assert_eq!(acl.inheritable, acl.entries);

    assert!(admin.create_export(creation("Human Resources$", "/b", "")).await.is_err());
    assert!(admin.get_acl(v1::GetAclRequest { path: "/b".into() }).await.is_err(), "the name was in use");
    let common = admin.create_export(creation("common", "/common", "")).await.unwrap();
    assert_eq!(common.allow, entries("group:users=write group:authenticated=write"));
}

async fn existing_tree_is_opened_by_a_job(admin: &Client) {
    let session = admin.open_session("test").await.unwrap();
    let top = make(&session, Lin::ROOT, "old", FileKind::Directory, 0o1777).await;
    let inner = make(&session, top, "inner", FileKind::Directory, 0o755).await;
    make(&session, top, "private", FileKind::Directory, 0o700).await;
    // More than one page.
    let file = |number| Change::Create(Create::new(inner, name(&format!("{number:02}")), inode(FileKind::File, 0o644)));
    session.execute((0..70).map(file).collect()).await.unwrap();

    let etag = admin.create_export(creation("old", "/old", "user:5=write user:6=read")).await.unwrap().etag;
    assert_eq!(allowed(admin, "/old/inner/69", "2").await, "", "the list binds the owner");
    assert_eq!(allowed(admin, "/old/inner/69", "5").await, "read");
    assert_eq!(stat(admin, "/old/inner/69").await.mode, 0o644);

    let set = entries("user:5=write user:6=write");
    let request = v1::SetAclRequest { path: "/old".into(), set, recursive: true, ..Default::default() };
    let preview = admin.preview_acl(v1::PreviewAclRequest { change: Some(request.clone()) }).await.unwrap();
    assert_eq!((preview.changed, preview.restricted), (71, vec!["/old/private".to_owned()]));
    wait(admin, admin.set_acl(request).await.unwrap().job).await;
    assert_eq!(allowed(admin, "/old/inner/69", "5").await, "read edit create rename delete");
    assert_eq!(allowed(admin, "/old/inner/69", "6").await, "read");
    assert_eq!(stat(admin, "/old/private").await.mode, 0o700);
    let export = Some(v1::Export { name: "old".to_owned(), allow: entries("user:6=read"), ..Default::default() });
    let update = v1::UpdateExportRequest { export, update_mask: Some(wire::mask(&["allow"])), validate_only: false };
    admin.update_export(update).await.unwrap();
    let parts = client::Parts { xattrs: true, content: false };
    let xattrs = admin.describe(inner, parts, None).await.unwrap().xattrs;
    assert!(xattrs.iter().any(|(name, _)| name == Acl::DEFAULT));

    let stale = v1::Export { name: "old".to_owned(), etag, allow: entries("user:7=write"), ..Default::default() };
    let update_mask = Some(wire::mask(&["allow"]));
    let update = v1::UpdateExportRequest { export: Some(stale), update_mask, validate_only: false };
    admin.update_export(update).await.unwrap_err();
    assert_eq!(allowed(admin, "/old", "7").await, "", "a rejected update changes no list");

    let owner = Some("6".to_owned());
    let handover = v1::SetAclRequest { path: "/old".into(), owner, recursive: true, ..Default::default() };
    wait(admin, admin.set_acl(handover).await.unwrap().job).await;
    for path in ["/old", "/old/private", "/old/inner/69"] {
        assert_eq!(stat(admin, path).await.uid, 6, "{path}");
    }
    assert_eq!(stat(admin, "/old/private").await.mode, 0o700);
}

fn entries(text: &str) -> Vec<v1::AclEntry> {
    let entry = |(who, level): (&str, &str)| v1::AclEntry { who: who.to_owned(), level: level.to_owned() };
    text.split(' ').filter_map(|word| word.split_once('=')).map(entry).collect()
}

fn creation(name: &str, path: &str, allow: &str) -> v1::CreateExportRequest {
    v1::CreateExportRequest {
        name: name.to_owned(),
        path: path.to_owned(),
        allow: entries(allow),
        ..Default::default()
    }
}

fn name(text: &str) -> Name {
    Name::new(text.to_owned()).unwrap()
}

fn inode(kind: FileKind, mode: u32) -> NewInode {
    NewInode { uid: 1, gid: 1, ..NewInode::new(kind, mode) }
}

async fn make(session: &Session, parent: Lin, text: &str, kind: FileKind, mode: u32) -> Lin {
    let inode = NewInode { uid: 2, ..inode(kind, mode) };
    session.execute_on_inode("create", Change::Create(Create::new(parent, name(text), inode))).await.unwrap().lin
}

async fn stat(admin: &Client, path: &'static str) -> Attributes {
    admin.resolve(&FilePath::new(path).unwrap(), LastLink::Follow, None).await.unwrap()
}

async fn wait(admin: &Client, job: Option<u64>) {
    let name = JobName::acl(job.unwrap());
    let job = admin.watch_job(&name, |_| std::ops::ControlFlow::Continue(())).await.unwrap();
    assert_eq!(job.state(), v1::JobState::Succeeded, "{job:?}");
}

/// Returns the actions that a user may take.
async fn allowed(admin: &Client, path: &'static str, user: &str) -> String {
    let report = admin.check_access(v1::CheckAccessRequest { path: path.into(), user: user.to_owned() }).await.unwrap();
    let allowed = report.verdicts.into_iter().filter(|verdict| verdict.allowed);
    allowed.map(|verdict| verdict.action).collect::<Vec<_>>().join(" ")
}
