//! Restores of a path into a running cluster.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown, symlink};
use std::path::Path;

use rustix::fs::{XattrFlags, setxattr};
use sim::cluster::simulate;

use super::start_old;

/// Creates a private home directory, and one with links to it.
fn make_homes(homes: &Path) {
    for dir in ["ada/papers", "mal"] {
        fs::create_dir_all(homes.join(dir)).unwrap();
    }
    fs::write(homes.join("ada/papers/t.txt"), "thesis").unwrap();
    symlink("../ada", homes.join("mal/relative")).unwrap();
    symlink("/homes/ada", homes.join("mal/absolute")).unwrap();
    for (dir, mode) in [("ada", 0o750), ("ada/papers", 0o700)] {
        let dir = homes.join(dir);
        // More than fit in one operation of a restore job.
        (0..20).for_each(|number| setxattr(&dir, format!("user.{number}"), b"x", XattrFlags::empty()).unwrap());
        fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        if rustix::process::geteuid().is_root() {
            chown(&dir, Some(1000), Some(1001)).unwrap();
        }
    }
}

#[test]
fn restores_into_the_cluster_recreate_parents_and_follow_no_links() {
    simulate(|| {
        let (_cluster, admin) = start_old(&[]);
        make_homes(&admin.dir().join("homes"));
        admin.all_ok(&[
            "fs put -r DIR/homes /homes",
            "snapshot create wed",
            "policy create p --site cloud /homes",
            "backup run p",
        ]);
        let access = || {
            let stats = ["/homes/ada", "/homes/ada/papers"].map(|dir| admin.json(&format!("fs stat {dir}")));
            stats.map(|stat| ["mode", "uid", "gid", "xattrs"].map(|field| stat.get(field).unwrap().clone()))
        };
        let before = access();
        let file = "/homes/ada/papers/t.txt";
        assert!(before[0][0] == "0750" && before[0][3].to_string().contains("user.19"), "{before:?}");

        for restore in
            [format!("snapshot restore wed {file} --to"), format!("restore --kit DIR/kit --path {file} --to-cluster")]
        {
            admin.ok("fs rm -r /homes/ada");
            admin.ok(&format!("{restore} {file}"));
            assert_eq!(access(), before, "{restore}");
            for link in ["/homes/mal/relative", "/homes/mal/absolute"] {
                admin.fails(&format!("{restore} {link}/.ssh/keys"), &format!("{link} is a symbolic link"));
            }
            admin.fails(&format!("{restore} {file}/below"), file);
            admin.fails(&format!("{restore} /homes/ada/.snapshot/x"), "is reserved");
            assert_eq!(admin.ok("fs ls /homes/ada").trim(), "papers");
        }
        admin.fails(
            "snapshot restore wed /homes/mal/relative/papers --to /stolen",
            "/homes/mal/relative is a symbolic link",
        );
        admin.ok("snapshot restore wed /homes/mal/relative --to /link");
    });
}

#[test]
fn restore_into_an_existing_tree_keeps_or_replaces_its_files_and_removes_none() {
    simulate(|| {
        let (_cluster, admin) = start_old(&[]);
        let write =
            |path: &str, text: &str| drop(admin.with_input(text.as_bytes()).ok(&format!("fs put - /team/{path}")));
        let read = |paths: [&str; 4]| paths.map(|path| admin.ok(&format!("fs cat /team/{path}")));
        admin.ok("fs mkdir -p /team/sub/gone");
        for path in ["edited", "sub/deleted", "sub/gone/deep"] {
            write(path, "old");
        }
        admin.all_ok(&["snapshot create wed", "policy create p --site cloud /team", "backup run p"]);

        for restore in
            ["snapshot restore wed /team --to /team", "restore --kit DIR/kit --path /team --to-cluster /team"]
        {
            admin.all_ok(&["fs rm /team/sub/deleted", "fs rm -r /team/sub/gone"]);
            write("edited", "newer");
            write("sub/added", "newer");
            let paths = ["edited", "sub/added", "sub/deleted", "sub/gone/deep"];
            admin.fails(restore, "exists");

            admin.ok(&format!("{restore} --skip-existing"));
            assert_eq!(read(paths), ["newer", "newer", "old", "old"], "{restore}");

            admin.ok(&format!("{restore} --overwrite"));
            assert_eq!(read(paths), ["old", "newer", "old", "old"], "{restore}");
            let undo = admin.rows("snapshot list").pop().unwrap()["name"].as_str().unwrap().to_owned();
            assert_eq!(admin.ok(&format!("fs cat --at {undo} /team/edited")), "newer", "{restore}");
        }

        for restore in
            ["snapshot restore wed /team/edited --to", "restore --kit DIR/kit --path /team/edited --to-cluster"]
        {
            admin.fails(&format!("{restore} /team/sub --skip-existing"), "is a directory");
        }
        admin.all_ok(&["fs mkdir -m 711 /other", "snapshot restore wed /team --to /other --overwrite"]);
        assert!(admin.json("fs stat /other")["mode"] == "0711" && admin.ok("fs cat /other/edited") == "old");

        // A directory has taken the name of a file.
        admin.all_ok(&["fs rm /team/edited", "fs mkdir /team/edited"]);
        write("edited/work", "newer");
        admin.ok("snapshot restore wed /team --skip-existing");
        assert_ne!(admin.run("snapshot restore wed /team --overwrite").code, Some(0));
        assert_eq!(admin.ok("fs cat /team/edited/work"), "newer");
    });
}

#[test]
fn passphrase_beside_a_site_opens_no_url() {
    simulate(|| {
        let (cluster, _) = start_old(&[]);
        let (url, passphrase) = ("file:///etc".to_owned(), "guessed".to_owned());
        let request = wire::v1::StartRestoreRequest { site: Some(1), url, passphrase, ..Default::default() };
        let refusal = crate::remedies::Admin::on(&cluster, 1).call(async |client| client.start_restore(request).await);
        assert!(refusal.unwrap_err().contains("in place of a site"));
    });
}
