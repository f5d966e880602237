//! The default quota of homes, their handover, and the preview of a move.

use std::time::Duration;

use sim::cluster::{Cluster, eventually, simulate, world};
use types::{Change, Create, FileKind, Lin, Name, NewInode};
use wire::v1;

use crate::remedies::Admin;

fn stat(admin: &Admin, path: &str, field: &str) -> u64 {
    admin.json(&format!("fs stat {path}"))[field].as_u64().unwrap()
}

/// Creates a private file or directory of a user, as an SMB server would.
fn create(admin: &Admin, path: &str, kind: FileKind, user: &str) {
    let uid = admin.json(&format!("user show {user}"))["uid"].as_u64().unwrap().try_into().unwrap();
    let (parent, name) = path.rsplit_once('/').unwrap();
    let inode = NewInode { uid, ..NewInode::new(kind, 0o700) };
    let change = Create::new(Lin(stat(admin, parent, "lin")), Name::new(name.to_owned()).unwrap(), inode);
    admin
        .call(async |client| client.open_session("test").await?.execute_one("create", Change::Create(change)).await)
        .unwrap();
}

#[test]
fn homes_follow_the_default_quota_unless_they_have_their_own() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        admin.all_ok(&[
            "export create home /home --homes",
            "fs mkdir /home/ann /home/bob",
            "quota set /home/bob --bytes 5000B",
        ]);
        let expect = |wanted: &[u64]| {
            let limits = || {
                let mut limits =
                    Vec::from_iter(admin.rows("quota list").iter().map(|row| row["bytes_limit"].as_u64().unwrap()));
                limits.sort_unstable();
                limits
            };
            eventually("the quotas", || limits() == wanted);
            world().advance(Duration::from_secs(70));
            assert_eq!(limits(), wanted);
        };
        admin.ok("export update home --home-quota 1000B");
        expect(&[1000, 5000]);
        admin.ok("fs mkdir /home/carl");
        expect(&[1000, 1000, 5000]);
        admin.with_input(&[0; 2000]).fails("fs put - /home/carl/large", "quota");
        admin.ok("export update home --home-quota 2000B");
        expect(&[2000, 2000, 5000]);
        admin.ok("export update home --no-home-quota");
        expect(&[5000]);
    });
}

#[test]
fn handover_gives_away_only_the_files_that_are_nowhere_else() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        admin.all_ok(&[
            "user create ann",
            "user create bob",
            "user create carl",
            "export create home /home --homes",
            "fs mkdir /team",
        ]);
        create(&admin, "/home/ann", FileKind::Directory, "ann");
        for (name, owner) in
            [("diary", "ann"), ("linked-inside", "ann"), ("linked-outside", "ann"), ("of-carl", "carl")]
        {
            create(&admin, &format!("/home/ann/{name}"), FileKind::File, owner);
        }
        admin.all_ok(&["fs ln /home/ann/linked-inside /home/ann/second", "fs ln /home/ann/linked-outside /team/plan"]);
        let [ann, carl] = ["diary", "of-carl"].map(|name| stat(&admin, &format!("/home/ann/{name}"), "uid"));
        let hand_over = |path: &str, recipient: &str| {
            let (path, lin) = (path.to_owned().into(), stat(&admin, path, "lin"));
            admin.call(async |client| {
                client.hand_over(v1::HandOverRequest { path, lin, recipient: recipient.to_owned() }).await
            })
        };
        assert!(hand_over("/team", "bob").unwrap_err().contains("neither a home nor a recycle bin"));
        assert!(hand_over("/home/ann", "ann").unwrap_err().contains("another account"));

        admin.ok("quota set /home/ann --bytes 1GB");
        // It is not the directory to which SMB leads him.
        create(&admin, "/home/archive", FileKind::Directory, "bob");
        // Bob has never connected, so he has no home yet.
        let handed = hand_over("/home/ann", "bob").unwrap();
        assert_eq!(handed.path, "/home/bob/ann");
        admin.ok(&format!("job wait acl-{}", handed.job.unwrap()));
        let bob = stat(&admin, "/home/bob", "uid");
        let owners = ["", "diary", "second", "linked-outside", "of-carl"]
            .map(|name| stat(&admin, &format!("/home/bob/ann/{name}"), "uid"));
        assert_eq!(owners, [bob, bob, bob, ann, carl]);
        assert!(admin.rows("quota list").is_empty());
        assert!(bob != ann && admin.json("fs stat /home/bob")["mode"] == "0700");
    });
}

#[test]
fn handover_that_stops_after_the_move_can_be_repeated() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        admin.all_ok(&["user create ann", "user create bob", "export create home /home --homes"]);
        create(&admin, "/home/ann", FileKind::Directory, "ann");
        create(&admin, "/home/ann/diary", FileKind::File, "ann");
        create(&admin, "/home/bob", FileKind::Directory, "bob");
        let of_ann = || {
            let request = v1::ListPersonalRequest { user: "ann".to_owned() };
            admin.call(async |client| client.personal_directories(request).await).unwrap().directories
        };
        let hand_over = || {
            let [v1::PersonalDirectory { path, lin, .. }] = of_ann().try_into().expect("her home is listed");
            admin.call(async |client| {
                client.hand_over(v1::HandOverRequest { path, lin, recipient: "bob".to_owned() }).await
            })
        };

        // This quota allows the move, but not the change of the owner.
        admin.ok("quota set --user bob --inodes 1");
        assert!(hand_over().unwrap_err().contains("quota"));
        let bob = stat(&admin, "/home/bob", "uid");
        assert_ne!(stat(&admin, "/home/bob/ann", "uid"), bob);

        admin.ok("quota set --user bob --inodes 10");
        let handed = hand_over().unwrap();
        admin.ok(&format!("job wait acl-{}", handed.job.unwrap()));
        assert_eq!(["/home/bob/ann", "/home/bob/ann/diary"].map(|path| stat(&admin, path, "uid")), [bob, bob]);
        assert!(of_ann().is_empty());
    });
}

#[test]
fn preview_of_a_move_names_who_gains_and_who_loses_access() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        admin.all_ok(&["user create ann", "user create bob", "user create carl"]);
        admin.ok("export create finance /finance --allow user:ann=write --allow user:carl=read");
        admin.ok("export create sales /sales --allow user:bob=read --allow user:carl=read");
        admin.all_ok(&["fs mkdir /finance/reports", "fs mkdir -m 755 /restored"]);
        let preview = |path: &str, directory: &str| {
            let request =
                v1::PreviewMoveRequest { path: path.to_owned().into(), directory: directory.to_owned().into() };
            let preview = admin.call(async |client| client.preview_move(request).await).unwrap();
            let describe = |change: v1::AccessChange| format!("{} {} {}", change.user, change.before, change.after);
            [preview.gains, preview.losses].map(|changes| Vec::from_iter(changes.into_iter().map(describe)).join(", "))
        };
        assert_eq!(preview("/restored", "/sales"), ["bob none read, carl none read", ""]);
        let [gains, losses] = preview("/finance/reports", "/sales");
        assert!(losses.starts_with("ann write none"), "{losses}");

        // The preview must agree with what the cluster enforces afterwards.
        admin.ok("fs mv /finance/reports /sales");
        let may_read =
            |user| admin.run_json(&format!("fs access /sales/reports --user {user}")).rows()[0]["allowed"] == true;
        assert_eq!(
            [may_read("ann"), may_read("bob"), may_read("carl")],
            [false, gains.contains("bob"), !losses.contains("carl")]
        );
    });
}
