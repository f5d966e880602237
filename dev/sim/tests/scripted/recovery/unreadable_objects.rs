//! Recovery from a site whose objects are lost.

use std::fs;

use sim::cluster::{Cluster, simulate};

use super::{contents, start_old};

#[test]
fn status_reports_what_an_instant_recovery_cannot_recall() {
    simulate(|| {
        let (_cluster, old) =
            start_old(&["fs mkdir /d", "fs put DIR/block /d/lost", "policy create p --site cloud /d", "backup run p"]);
        let lost = contents(&old.dir().join("bucket/objects"));
        old.all_ok(&["fs put DIR/passphrase /d/intact", "backup run p"]);
        lost.keys().for_each(|object| fs::remove_file(object).unwrap());

        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.run("cluster recover --kit DIR/kit --instant");
        assert_eq!(new.finds("job wait restore-1", "/d/lost").code, Some(7));
        new.finds("status", "/d/lost");
        new.fails("fs cat /d/lost", "lost");
        assert!(new.ok("fs cat /d/intact").starts_with("correct horse"));
        new.ok("job dismiss restore-1");
        new.finds("status", "a read of tiered data failed");
        assert!(!String::from_utf8_lossy(&new.run("status").stdout).contains("/d/lost"));
    });
}

#[test]
fn advice_of_an_incomplete_recovery_fetches_the_missing_file() {
    simulate(|| {
        let (_cluster, old) = start_old(&[
            "fs mkdir /d",
            "fs put DIR/block /d/lost",
            "policy create p --site cloud /d --keep-last 1",
            "backup run p",
        ]);
        let lost = contents(&old.dir().join("bucket/objects"));
        old.all_ok(&["fs put DIR/passphrase /d/intact", "backup run p"]);
        lost.keys().for_each(|object| fs::remove_file(object).unwrap());

        let cluster = Cluster::formed(1).unwrap();
        let new = cluster.cli(1).in_dir(old.dir());
        new.exits(7, "cluster recover --kit DIR/kit");
        lost.iter().for_each(|(object, bytes)| fs::write(object, bytes).unwrap());
        let advice = "restore --kit KIT --backup NUMBER --path PATH --to-cluster PATH";
        new.finds("status", advice);
        new.fails("cluster recover --kit DIR/kit", advice);
        // The newest backup then lacks the file.
        new.ok("backup run p");
        assert_eq!(new.rows("backup list --policy p").len(), 2, "the only backup with the file has expired");
        new.finds("status", "holdfast policy resume");
        new.ok(&advice.replace("KIT", "DIR/kit").replace("NUMBER", "2").replace("PATH", "/d/lost"));
        assert!(new.bytes("fs cat /d/lost") == fs::read(old.dir().join("block")).unwrap());
    });
}
