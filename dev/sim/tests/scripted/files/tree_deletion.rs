//! The job that deletes a directory with everything below it, and the snapshot that precedes it.

use std::fs;
use std::os::unix::fs::symlink;
use std::time::Duration;

use sim::cluster::{Cluster, simulate, world};
use wire::v1;

use crate::remedies::Admin;

const DAY: Duration = Duration::from_hours(24);

fn lin(admin: &Admin, path: &str) -> u64 {
    admin.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap()
}

/// Returns the name of the job.
fn start(admin: &Admin, path: &str, lin: u64, no_snapshot: bool) -> Result<String, String> {
    let request = v1::DeleteTreeRequest { path: path.to_owned().into(), lin, no_snapshot, validate_only: false };
    Ok(admin.call(async |client| client.delete_tree(request).await)?.job.unwrap().name)
}

#[test]
fn deletion_stays_in_its_tree_and_can_be_undone_for_a_week() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        let old = admin.dir().join("old");
        fs::create_dir_all(old.join("a/b/c")).unwrap();
        // More than one page of entries.
        (0..300).for_each(|number| fs::write(old.join(format!("a/{number}")), number.to_string()).unwrap());
        symlink("/kept", old.join("a/b/link")).unwrap();
        admin.all_ok(&["fs put -r DIR/old /old", "fs mkdir /kept", "fs ln /old/a/7 /kept/7", "fs ln /old/a/8 /old/8"]);

        let job = start(&admin, "/old", lin(&admin, "/old"), false).unwrap();
        let report = admin.json(&format!("job wait {job}"));
        assert!(report["removed"] == 306 && report["left"] == 0, "{report}");
        assert_eq!([admin.ok("fs ls /"), admin.ok("fs cat /kept/7")], ["kept\n", "7"]);

        let wait = |time: Duration| {
            let machine = cluster.nodes()[0].machine();
            // The leader must first have measured the time, or it would take it for an outage.
            machine.skip_monotonic_time(time);
            world().advance(Duration::from_millis(100));
            machine.jump_clock(time.as_nanos().try_into().unwrap());
            world().advance(Duration::from_secs(30));
        };
        (0..6).for_each(|_| wait(DAY));
        admin.ok(&format!("snapshot restore {} /old", report["snapshot"].as_str().unwrap()));
        assert_eq!(admin.ok("fs cat /old/a/299"), "299");
        (0..2).for_each(|_| wait(DAY));
        wait(Duration::from_mins(11));
        assert!(admin.rows("snapshot list").is_empty(), "{}", admin.run("status"));

        let job = start(&admin, "/old", lin(&admin, "/old"), true).unwrap();
        admin.ok(&format!("job wait {job}"));
        assert!(admin.rows("snapshot list").is_empty() && admin.ok("fs ls /") == "kept\n");
    });
}

#[test]
fn deletion_refuses_a_share_and_whatever_was_not_confirmed() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let admin = Admin::on(&cluster, 1);
        admin.all_ok(&["fs mkdir -p /top/middle/team /shown", "export create team /top/middle/team"]);
        let refusal = |path, lin| start(&admin, path, lin, false).unwrap_err();
        for path in ["/top", "/top/middle/team"] {
            assert!(refusal(path, lin(&admin, path)).contains("the share team"), "{path}");
        }
        assert!(refusal("/", lin(&admin, "/")).contains("not a directory below the root"));

        let shown = lin(&admin, "/shown");
        admin.all_ok(&["fs mv /shown /rescued", "fs mkdir /shown"]);
        assert!(refusal("/shown", shown).contains("has been replaced"));
        assert!(admin.rows("snapshot list").is_empty());
    });
}
