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
