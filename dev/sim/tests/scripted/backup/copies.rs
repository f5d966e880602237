//! Copies on several sites: their choice, the loss and rebuild of a site, restores from several kits, and drills.

#[path = "../../../../../integration-tests/tests/backup/copies/fixture.rs"]
mod fixture;

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use serde_json::json;
use sim::cluster::{Cli, Cluster, simulate, sleep, wait_for, world};
use sim::services::Sites;
use site::{Backend, Connector, Location, SiteError};
use testkit::compare::{CompareOptions, compare};

use self::fixture::Fixture;

const DEADLINE: Duration = Duration::from_mins(2);

impl Fixture {
    /// Returns the data objects of a directory site, oldest first.
    fn objects(&self, site: &str) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path(site).join("objects")).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.sort();
        paths
    }
}

#[test]
fn too_few_eligible_sites_are_reported() {
    simulate(|| {
        let f = Fixture::new(1, &[]);
        f.cli.rows("node update n1 --organization home --location tokyo");
        f.add_directory("a", "--organization acme --location tokyo");
        f.add_directory("b", "--organization acme");
        f.cli
            .run_json("policy create p /data --site a --site b --copies 3")
            .assert_code(2)
            .assert_stderr("too few sites");
        let file =
            "[policy.p]\nsite = ['a', 'b']\npaths = ['/data']\ncopies = 2\ndistinct = ['organization', 'location']";
        fs::write(f.path("policy.toml"), file).unwrap();
        f.cli.rows("apply -f DIR/policy.toml");
        assert!(f.cli.rows("apply -f DIR/policy.toml").iter().all(|diff| diff["action"] != "update"));
        let shown = &f.cli.rows("policy show p")[0];
        assert_eq!(
            (&shown["site"], &shown["copies"], &shown["health"]),
            (&json!(["a", "b"]), &json!(2), &json!("blocked"))
        );
        f.cli
            .run_json("backup run p")
            .assert_code(4)
            .assert_stderr("site a has the same location as the cluster")
            .assert_stderr("site b has no location");

        f.cli.rows("site update a --location osaka");
        f.cli.rows("site update b --location paris");
        assert_eq!(f.back_up(1, &["only 1 of 2 copies", "site b has the same organization as site a"]), "a");
        assert_eq!(f.cli.run_json("status").assert_code(1).rows()[0]["policies"][0]["health"], "degraded");
        f.cli.rows("site update b --organization blue");
        assert_eq!(f.back_up(0, &[]), "a b");
        f.cli.rows("status");

        // The backup that `b` has missed is older than the one that it has.
        assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 1);
        assert_eq!(f.origins("b"), f.origins("a"));
        f.cli.rows("repo check --deep --kit DIR/b.kit");
        // Only the backup that needs a lost object is replaced.
        f.put("extra", "/data/extra");
        f.back_up(0, &[]);
        fs::remove_file(f.objects("b").pop().unwrap()).unwrap();
        assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 1);
        assert_eq!(f.origins("b"), f.origins("a"));
        f.cli.ok(&["policy", "update", "p", "--schedule", "@every 1s"]);
        let scheduled = || if f.origins("a").len() > 4 && f.origins("b").len() > 4 { Ok(()) } else { Err("too few") };
        wait_for("scheduled copies", DEADLINE, scheduled).unwrap();
    });
}

#[test]
fn damaged_sites_complete_each_other_and_fail_their_drills() {
    simulate(|| {
        let mut f = Fixture::new(1, &[]);
        f.add_directory("a", "");
        f.add_directory("b", "");
        f.cli.rows("policy create p /data --site a --site b");
        f.put("one", "/data/one");
        f.back_up(0, &[]);
        f.put("two", "/data/two");
        f.cli.rows("fs get -r /data DIR/expected");
        f.back_up(0, &[]);
        f.cli.rows("fs rm /data/two");
        let drill = &f.cli.rows("repo drill --kit DIR/a.kit")[0];
        assert!(drill["bytes"].as_u64().unwrap() >= 600 << 10 && drill["paths_not_compared"] == 0, "{drill}");
        assert_eq!(f.cli.rows("repo drill --kit DIR/a.kit --sample 3")[0]["paths"], 3);
        assert_eq!(f.cli.rows("status")[0]["sites"][0]["last_drill"]["passed"], true);

        // Each site loses what the other still has: `a` one block of the second backup, `b` all of the first.
        let object = f.objects("a").pop().unwrap();
        let lost = f.objects("b");
        let mut bytes = fs::read(&object).unwrap();
        bytes[1000] ^= 1;
        fs::write(&object, bytes).unwrap();
        lost[..lost.len() - 1].iter().for_each(|object| fs::remove_file(object).unwrap());
        for site in ["a", "b"] {
            assert_ne!(f.cli.run(&format!("restore --kit DIR/{site}.kit DIR/only-{site}")).code, Some(0));
        }
        assert!(
            f.restores("expected", "--kit DIR/a.kit --kit DIR/b.kit")["extents_from_other_sites"].as_u64() > Some(0)
        );
        assert!(
            f.restores("expected", "--kit DIR/b.kit --kit DIR/a.kit")["extents_from_other_sites"].as_u64() > Some(0)
        );
        f.cli.run_json("repo drill --kit DIR/a.kit").assert_code(10).assert_stderr("/data/two");
        let status = &f.cli.run_json("status").assert_code(1).assert_stderr("site_damaged a").rows()[0]["sites"][0];
        assert_eq!((&status["last_drill"]["passed"], &status["drills_passed"]), (&json!(false), &json!(2)));
        let node = f.cluster.node(1);
        let metric =
            || node.metric("holdfast_repository_drill_passed{site=\"a\"}").filter(|passed| *passed == 0).ok_or("no");
        wait_for("the metric", DEADLINE, metric).unwrap();

        assert_eq!(f.cli.rows("site rebuild b --kit DIR/a.kit")[0]["backups_copied"], 2);
        f.restores("expected", "--kit DIR/b.kit");
        f.cli.rows("repo check --deep --kit DIR/b.kit");
        for tables in ["a/tables", "a/mirror/tables"] {
            fs::remove_dir_all(f.path(tables)).unwrap();
        }
        f.restores("expected", "--kit DIR/a.kit --kit DIR/b.kit");
        assert_ne!(
            f.cli.run("restore --kit DIR/a.kit --kit DIR/b.kit DIR/tree").code,
            Some(0),
            "the target is not empty"
        );
        assert_ne!(f.cli.run("site rebuild a --kit DIR/b.kit").code, Some(0), "lost tables need an empty site");
    });
}

#[test]
fn a_rebuild_fails_if_tiered_blocks_stay_lost() {
    simulate(|| {
        let f = Fixture::new(1, &[]);
        f.add_directory("a", "");
        f.add_directory("b", "");
        f.put("cold", "/data/cold");
        f.cli.rows("policy create p /data --site a");
        f.cli.rows("backup run p");
        f.cli.rows("fs tier /data/cold");
        fs::remove_dir_all(f.path("a")).unwrap();
        fs::create_dir(f.path("a")).unwrap();
        f.cli
            .run_json("site rebuild a --kit DIR/a.kit --kit DIR/b.kit")
            .assert_code(7)
            .assert_stderr("lacks tiered blocks");
        f.cli
            .run_json("status")
            .assert_code(1)
            .assert_stderr("site_damaged a")
            .assert_stderr("protection_lagging p at a");
    });
}

#[test]
fn recovery_brings_back_all_sites_of_a_policy() {
    simulate(|| {
        let old = Fixture::new(1, &[]);
        let new = Cluster::formed(1).unwrap();
        for name in ["a", "b", "c"] {
            old.add_directory(name, &format!("--location {name}"));
        }
        old.cli.rows("policy create p /data --site a --site b --site c --distinct location");
        assert_eq!(old.back_up(0, &[]), "a b c");
        let old_cli = old.cli.clone();
        let f = Fixture { cli: new.cli(1).in_dir(old.cluster.dir()), ..old };
        f.cli.run("cluster recover --kit DIR/b.kit --kit DIR/a.kit").assert_code(0).assert_stderr("site adopt SITE");
        assert_eq!(f.cli.rows("policy show p")[0]["site"], json!(["a", "b", "c"]));
        assert_eq!(f.back_up(1, &["only 2 of 3 copies", "site adopt c"]), "a b");
        f.cli.run_json("job wait").assert_code(1).assert_stderr("only 2 of 3 copies");
        f.cli.run_json("site adopt c --kit DIR/a.kit").assert_code(2).assert_stderr("not the kit");
        f.cli.rows("site adopt c --kit DIR/c.kit");
        assert_eq!(f.back_up(0, &[]), "a b c");
        f.cli.rows("status");
        f.cli.rows("fsck");
        for site in ["a", "b", "c"] {
            f.cli.rows(&format!("repo check --deep --kit DIR/{site}.kit"));
            f.restores("tree", &format!("--kit DIR/{site}.kit"));
        }
        let fenced = Fixture { cli: old_cli, ..f };
        assert_eq!(fenced.back_up(1, &["only 0 of 3 copies"]), "");
    });
}

#[test]
fn a_cluster_is_recovered_from_two_sites_that_each_lack_different_objects() {
    simulate(|| {
        let old = Fixture::new(1, &[]);
        let new = Cluster::formed(1).unwrap();
        old.add_directory("a", "");
        old.add_directory("b", "");
        old.cli.rows("policy create p /data --site a --site b");
        old.put("one", "/data/one");
        old.back_up(0, &[]);
        let first_at_a = old.objects("a");
        let first_at_b = old.objects("b");
        old.put("two", "/data/two");
        old.cli.rows("fs get -r /data DIR/expected");
        old.back_up(0, &[]);
        let second_at_b = old.objects("b").into_iter().filter(|object| !first_at_b.contains(object));
        first_at_a.into_iter().chain(second_at_b).for_each(|object| fs::remove_file(object).unwrap());

        let f = Fixture { cli: new.cli(1).in_dir(old.cluster.dir()), ..old };
        let has_everything = |path: &str, copy: &str| {
            f.cli.rows(&format!("fs get -r {path} DIR/{copy}"));
            assert_eq!(compare(&f.path("expected"), &f.path(copy), CompareOptions::default()).unwrap().differences, []);
        };
        f.cli
            .run_json("cluster recover --kit DIR/a.kit --kit DIR/b.kit")
            .assert_code(0)
            .assert_stderr("from other sites");
        has_everything("/data", "recovered");
        f.cli.fails("cluster recover --kit DIR/a.kit --kit DIR/b.kit", "job restore-1 has already recovered it");
        f.cli.run_json("restore --kit DIR/b.kit --path /data --to-cluster /partial").assert_code(7);
        f.cli.rows("restore --kit DIR/b.kit --kit DIR/a.kit --path /data --to-cluster /again");
        has_everything("/again", "again");

        f.cli.run_json("backup run p");
        f.restores("expected", "--kit DIR/a.kit");
    });
}

/// Counts the attempts to open a directory that does not exist.
struct VainLooks {
    sites: Sites,
    count: AtomicUsize,
}

impl Connector for VainLooks {
    fn connect(&self, location: &Location) -> Result<Arc<dyn Backend>, SiteError> {
        let is_away = matches!(location, Location::File(path) if !path.exists());
        self.count.fetch_add(is_away.into(), Ordering::Relaxed);
        self.sites.connect(location)
    }
}

#[test]
fn disks_take_turns_if_one_copy_suffices() {
    simulate(|| {
        let looks = Arc::new(VainLooks { sites: Sites::install(&world()), count: AtomicUsize::new(0) });
        world().provide::<dyn Connector>(None, Arc::<VainLooks>::clone(&looks));
        let f = Fixture::new(1, &[]);
        f.add_directory("a", "");
        f.add_directory("b", "");
        f.cli.rows("policy create p /data --site a --site b --copies 1 --keep-last 1");
        let mut hours_ahead = 0;
        let mut pass_days = |days: i64| {
            f.cluster.nodes()[0].machine().jump_clock(days * 86_400_000_000_000);
            hours_ahead += 24 * days;
            let time = jiff::Timestamp::now() + jiff::SignedDuration::from_hours(hours_ahead);
            f.cli.ok(&format!("cluster accept-time {time:.0}"));
            sleep(Duration::from_secs(8));
        };
        for (present, away) in [("a", "b"), ("b", "a"), ("a", "b")] {
            fs::rename(f.path(away), f.path("safe")).unwrap();
            assert_eq!(f.back_up(0, &[]), present);
            sleep(Duration::from_secs(3));
            pass_days(8);
            f.cli.ok("status");
            // A look that takes long, with its retries or on a hung mount, is not repeated soon.
            let before = looks.count.load(Ordering::Relaxed);
            sleep(Duration::from_secs(4));
            let repeated = looks.count.load(Ordering::Relaxed) - before;
            assert!(repeated <= 1, "{before} looks for {away}, and then {repeated}");
            fs::rename(f.path("safe"), f.path(away)).unwrap();
        }
        assert!(looks.count.load(Ordering::Relaxed) > 0);
        fs::rename(f.path("b"), f.path("lost")).unwrap();
        pass_days(40);
        f.cli.finds("status", "Site b: the last verification failed");
    });
}
