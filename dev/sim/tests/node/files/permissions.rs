//! Who may use an export, and the job that changes the permissions of a tree.

use client::{Client, FilePath, LastLink, Session};
use types::{Acl, Attributes, Change, Create, ErrorKind, FileKind, Lin, Name, NewInode};
use wire::{JobName, v1};

use crate::harness::{Daemons, simulate};

#[test]
fn allow_is_the_acl_of_the_root_and_reaches_existing_files() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = daemons.client(0).await;
        Box::pin(invalid_requests_change_nothing(&admin)).await;
        Box::pin(missing_directory_is_created(&admin)).await;
        Box::pin(existing_tree_gets_the_difference(&admin)).await;
    });
}

#[test]
fn allow_opens_nothing_that_is_closed_or_private() {
    simulate(async || {
        let daemons = Daemons::start(1);
        daemons.form().await;
        let admin = &daemons.client(0).await;
        Box::pin(create_department(admin)).await;
        let (plain, payroll, private) = ("/top/open/plain", "/top/payroll/plain", "/top/open/private");

        Box::pin(allow(admin, "user:5=read user:6=write user:8=write")).await;
        assert_eq!(allowed(admin, plain, "5").await, "read");
        assert_eq!(allowed(admin, plain, "8").await, "read edit create rename delete");
        for (path, user) in [(payroll, "5"), (payroll, "8"), ("/top/closed", "5"), ("/top/closed", "8")] {
            assert!(!allowed(admin, path, user).await.contains("read"), "{path} for {user}");
        }
        for user in ["5", "6", "8"] {
            assert!(!allowed(admin, private, user).await.contains("read"), "{user}");
        }
        let below = admin.get_acl(v1::GetAclRequest { path: "/top/closed/plain".into() }).await.unwrap();
        assert!(below.entries.iter().all(|entry| entry.who != "user:8"), "an NFS handle skips the closed directory");

        // After this, `closed` admits the same users as the export.
        Box::pin(allow(admin, "user:6=read")).await;
        assert_eq!(allowed(admin, payroll, "6").await, "read", "a lower level reaches closed directories");
        Box::pin(allow(admin, "user:5=write")).await;
        assert_eq!(allowed(admin, plain, "5").await, "read edit create rename delete");
        for path in [payroll, "/top/closed"] {
            assert!(!allowed(admin, path, "5").await.contains("read"), "{path}");
        }
        let acl = admin.get_acl(v1::GetAclRequest { path: payroll.into() }).await.unwrap();
        assert!(acl.entries.iter().all(|entry| entry.who != "user:6" || entry.level == "none"), "{acl:?}");
        assert!(acl.entries.contains(&entries("user:7=write")[0]), "{acl:?}");
    });
}

/// Exports `/top` to users 5 and 6. Then closes `payroll` and all its files to user 5, and `closed` without its files.
async fn create_department(admin: &Client) {
    let session = admin.open_session("test").await.unwrap();
    let top = make(&session, Lin::ROOT, "top", FileKind::Directory, 0o755).await;
    for directory in ["open", "payroll", "closed"] {
        let directory = make(&session, top, directory, FileKind::Directory, 0o755).await;
        make(&session, directory, "plain", FileKind::File, 0o644).await;
        make(&session, directory, "private", FileKind::File, 0o600).await;
    }
    let export = admin.create_export(creation("top", "/top", "user:5=write user:6=write")).await.unwrap();
    wait(admin, export.acl_job).await;
    let closing = |path: &'static str, set, recursive| v1::SetAclRequest {
        path: path.into(),
        set: entries(set),
        remove: vec!["user:5".to_owned()],
        recursive,
    };
    wait(admin, admin.set_acl(closing("/top/payroll", "user:7=write", true)).await.unwrap().job).await;
    admin.set_acl(closing("/top/closed", "", false)).await.unwrap();
}

/// Replaces the list of the export `top`, and waits until its files have followed.
async fn allow(admin: &Client, list: &str) {
    let export = Some(v1::Export { name: "top".to_owned(), allow: entries(list), ..Default::default() });
    let update = v1::UpdateExportRequest { export, update_mask: Some(wire::mask(&["allow"])), validate_only: false };
    wait(admin, admin.update_export(update).await.unwrap().acl_job).await;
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
    assert_eq!((export.allow, export.acl_job), (entries("user:5=read group:7=write"), None));
    let root = stat(admin, "/a/hr").await;
    assert_eq!((root.uid, root.gid, root.mode), (0, 7, 0o2770));
    let acl = admin.get_acl(v1::GetAclRequest { path: "/a/hr".into() }).await.unwrap();
    assert_eq!(acl.inheritable, acl.entries);

    assert!(admin.create_export(creation("Human Resources$", "/b", "")).await.is_err());
    assert!(admin.get_acl(v1::GetAclRequest { path: "/b".into() }).await.is_err(), "the name was in use");
    let common = admin.create_export(creation("common", "/common", "")).await.unwrap();
    assert_eq!(common.allow, entries("group:users=write group:authenticated=write"));
}

async fn existing_tree_gets_the_difference(admin: &Client) {
    let session = admin.open_session("test").await.unwrap();
    let top = make(&session, Lin::ROOT, "old", FileKind::Directory, 0o1777).await;
    let inner = make(&session, top, "inner", FileKind::Directory, 0o755).await;
    make(&session, top, "nested", FileKind::Directory, 0o700).await;
    // More than one page.
    let file = |number| Change::Create(Create::new(inner, name(&format!("{number:02}")), inode(FileKind::File, 0o644)));
    session.execute((0..70).map(file).collect()).await.unwrap();
    admin.create_export(creation("nested", "/old/nested", "")).await.unwrap();

    let export = admin.create_export(creation("old", "/old", "user:5=write user:6=read")).await.unwrap();
    wait(admin, export.acl_job).await;
    let etag = export.etag;
    assert_eq!(allowed(admin, "/old/inner/69", "1").await, "");
    assert_eq!(allowed(admin, "/old/inner/69", "5").await, "read edit create rename delete");
    assert_eq!(allowed(admin, "/old/inner/69", "6").await, "read");
    assert_eq!(allowed(admin, "/old/inner", "5").await, "read edit create rename delete", "not sticky");
    assert_eq!(stat(admin, "/old/inner/69").await.mode, 0o660);
    assert_eq!(stat(admin, "/old/nested").await.mode, 0o700, "another export keeps its permissions");

    let path = "/old/inner".into();
    let request = v1::SetAclRequest { path, set: entries("user:6=write"), remove: Vec::new(), recursive: true };
    wait(admin, admin.set_acl(request).await.unwrap().job).await;
    let export = Some(v1::Export { name: "old".to_owned(), allow: entries("user:6=read"), ..Default::default() });
    let update = v1::UpdateExportRequest { export, update_mask: Some(wire::mask(&["allow"])), validate_only: false };
    wait(admin, admin.update_export(update).await.unwrap().acl_job).await;
    let acl = admin.get_acl(v1::GetAclRequest { path: "/old/inner/00".into() }).await.unwrap();
    assert_eq!(acl.entries, entries("owner=write user:6=write owning-group=none everyone=none"));
    let parts = client::Parts { xattrs: true, content: false };
    let xattrs = admin.describe(inner, parts, None).await.unwrap().xattrs;
    assert!(xattrs.iter().any(|(name, _)| name == Acl::DEFAULT));

    let stale = v1::Export { name: "old".to_owned(), etag, allow: entries("user:7=write"), ..Default::default() };
    let update_mask = Some(wire::mask(&["allow"]));
    let update = v1::UpdateExportRequest { export: Some(stale), update_mask, validate_only: false };
    admin.update_export(update).await.unwrap_err();
    assert_eq!(allowed(admin, "/old", "7").await, "", "a rejected update changes no ACL");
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
