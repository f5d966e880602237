//! What a standby keeps and reports when the primary deletes, clones or loses files, or leaves the site.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, sleep};
use types::{AttributeChanges, Change};

use super::{DEADLINE, FOLLOW, assert_continues_backups, start_primary, wait_until_equal, wait_until_protected};
use crate::recovery::images::{Guest, IMAGES};
use crate::support::{Holder, PROMPT_ALERTS, files_under, snapshots, write_random};

const NANOSECONDS_PER_DAY: i64 = 86_400_000_000_000;

fn start_standby(primary: &Cli) -> (Cluster, Cli) {
    let site = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
    let standby = site.cli(1).in_dir(primary.dir());
    standby.ok(FOLLOW);
    (site, standby)
}

#[track_caller]
fn wait_for_status(standby: &Cli, is_wanted: impl Fn(&str) -> bool) {
    let poll = || {
        let status = standby.run("status").text();
        if is_wanted(&status) { Ok(()) } else { Err(status) }
    };
    wait_for("the status", DEADLINE, poll).unwrap();
}

/// Damages the only replica of the data that came from the local file `name`.
fn corrupt(cluster: &mut Cluster, name: &str) {
    let content = fs::read(cluster.path(name)).unwrap();
    for path in files_under(cluster.node(1).dir()).into_iter().filter(|path| path.is_file()) {
        let stored = fs::read(&path).unwrap_or_default();
        if let Some(at) = stored.windows(32).position(|window| window == &content[1000..1032]) {
            fs::File::options().write(true).open(path).unwrap().write_all_at(&[0; 32], at as u64).unwrap();
        }
    }
}

#[test]
fn history_has_the_state_before_a_change_whatever_the_clock_of_the_primary() {
    simulate(|| {
        let (primary_site, primary, _bucket) = start_primary();
        let (standby_site, standby) = start_standby(&primary);
        primary.ok("fs put DIR/note /data/precious");
        wait_until_equal(&standby, &primary);
        standby_site.nodes()[0].machine().jump_clock(2 * NANOSECONDS_PER_DAY);
        primary.ok("fs rm /data/precious");
        wait_until_equal(&standby, &primary);
        let history = snapshots(&standby, "standby-");
        standby.ok(&format!("fs cat --at {} /data/precious", history.last().unwrap()));

        primary_site.nodes()[0].machine().jump_clock(40 * NANOSECONDS_PER_DAY);
        primary.ok("fs mkdir /data/future");
        wait_until_equal(&standby, &primary);
        assert!(snapshots(&standby, "standby-").starts_with(&history));
    });
}

#[test]
fn only_the_files_that_the_primary_cannot_read_lag() {
    simulate(|| {
        let (mut primary_site, primary, _bucket) = start_primary();
        let local = |name: &str| fs::read(primary.dir().join(name)).unwrap();
        ["old", "start", "rotten"].iter().for_each(|name| write_random(&primary.dir().join(name), 300_000));
        primary.all_ok(&["policy update p --exclude /outside", "fs put DIR/old /data/saved"]);
        let (_standby_site, standby) = start_standby(&primary);
        wait_until_equal(&standby, &primary);
        primary.all_ok(&["fs mkdir /outside", "fs put DIR/start /outside/new"]);
        primary.with_input(&local("rotten")).ok("fs append /outside/new");
        primary.ok("fs clone /outside/new /outside/saved");
        // The restart empties the node's cache of blocks.
        primary_site.node(1).kill().unwrap();
        primary_site.node(1).start().unwrap();
        primary_site.wait_until_ready().unwrap();
        corrupt(&mut primary_site, "rotten");
        corrupt(&mut primary_site, "block");
        let assert_lag = |later: &str, paths: &[&str]| {
            primary.ok(&format!("fs put DIR/note {later}"));
            wait_for("an intact file", DEADLINE, || standby.try_ok(&format!("fs stat {later}"))).unwrap();
            wait_for_status(&standby, |status| paths.iter().all(|path| status.contains(path)));
            assert!(standby.bytes("fs cat /data/first") == local("block"));
            assert!(standby.bytes("fs cat /data/saved") == local("old"));
            assert!(standby.try_ok("fs stat /data/new").is_err());
        };

        primary.all_ok(&["fs mv /outside/new /data/new", "fs mv /outside/saved /data/saved"]);
        assert_lag("/data/second", &["standby_lagging", "/data/new", "/data/saved"]);
        primary.exits(13, "backup run p --full").assert_stderr("cannot read /data/first");
        assert_lag("/data/third", &["/data/first", "/data/new", "/data/saved"]);
        standby.fails("cluster promote", "/data/first");

        let mut holder = Holder::new(&mut primary_site);
        let changes = AttributeChanges { mode: Some(0o400), ..AttributeChanges::default() };
        holder.log(Change::SetAttributes { lin: holder.lin("/data/first"), changes });
        primary.all_ok(&["user create eve --no-password", "fs acl /data/saved --set user:eve=write"]);
        assert_lag("/data/fourth", &[]);
        assert_eq!(standby.json("fs stat /data/first")["mode"], "0400");
        let mode = |cli: &Cli| cli.json("fs stat /data/saved")["mode"].clone();
        assert_eq!(mode(&standby), "0600", "the wider ACL applies to the old data");

        // The journal then has neither the name nor the intact start of these files.
        for path in ["/data/new", "/data/saved"] {
            let changes = AttributeChanges { size: Some(300_000), ..AttributeChanges::default() };
            holder.log(Change::SetAttributes { lin: holder.lin(path), changes });
        }
        wait_for("the repaired files", DEADLINE, || standby.try_ok("fs stat /data/new")).unwrap();
        wait_for_status(&standby, |status| !status.contains("/data/saved"));
        assert_eq!(mode(&standby), mode(&primary));
        standby.fails("cluster promote --force", "/data/first");
        standby.all_ok(&["fsck", "backup run p"]);
        for (path, name) in [("first", "block"), ("new", "start"), ("saved", "start"), ("third", "note")] {
            let command = format!("repo cat --kit DIR/kit --credentials-file DIR/credentials /data/{path}");
            assert!(standby.bytes(&command) == local(name), "{path}");
        }
    });
}

#[test]
fn clones_share_their_blocks() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        primary.all_ok(&["fs clone /data/first /data/early", "backup run p"]);
        let (mut standby_site, standby) = start_standby(&primary);
        standby_site.node(1).kill().unwrap();
        write_random(&primary.dir().join("other"), 300_000);
        primary.all_ok(&["fs clone /data/first /data/late", "fs rm /data/first"]);
        primary.all_ok(&["fs put DIR/other /data/new", "fs clone /data/new /data/twin"]);
        wait_until_protected(&primary);
        standby_site.node(1).start().unwrap();
        wait_until_equal(&standby, &primary);
        primary.all_ok(&["backup run p", "fs clone /data/new /data/last"]);
        wait_until_equal(&standby, &primary);
        standby.ok("fsck");
        assert_eq!(standby.rows("pool list")[0]["blocks"], 2);
    });
}

#[test]
fn aged_images_and_their_clones_take_no_more_space_than_on_the_primary() {
    simulate(|| {
        let seed = testkit::seed();
        let (primary_site, primary, _bucket) = start_primary();
        let writer = Guest::new(&primary_site);
        writer.make_images(&seed);
        primary.ok("backup run p");
        let (standby_site, standby) = start_standby(&primary);
        let reader = Guest::new(&standby_site);
        let catch_up = |names: &[&str]| {
            wait_until_equal(&standby, &primary);
            let compare = || {
                let [theirs, ours] = [&writer, &reader].map(|guest| guest.footprint("/data", names, None));
                if ours.is_within(&theirs) { Ok(()) } else { Err(format!("{theirs:?} became {ours:?}")) }
            };
            wait_for("the same blocks", Duration::from_secs(10), compare).unwrap();
        };
        catch_up(&IMAGES);

        // One step has several pages of extents, which use the same blocks.
        writer.scatter("/data/large", 4 << 20, 700, &seed);
        writer.scatter("/data/small-clone", 600 << 10, 40, &seed);
        primary.ok("fs clone /data/large /data/late");
        catch_up(&[&IMAGES[..], &["late"]].concat());
        standby.all_ok(&["fsck", "cluster promote"]);
        assert_continues_backups(&standby);
    });
}

#[test]
fn standby_follows_a_recovery_to_an_earlier_time() {
    simulate(|| {
        let (mut primary_site, primary, _bucket) = start_primary();
        let kit = "--kit DIR/kit --credentials-file DIR/credentials";
        let good = primary.json(&format!("restore {kit} DIR/good"));
        let (_standby_site, standby) = start_standby(&primary);
        sleep(Duration::from_secs(1));
        let directories = Vec::from_iter((0..150).map(|number| format!("/data/{number}")));
        primary.ok(&format!("fs mkdir {}", directories.join(" ")));
        wait_until_equal(&standby, &primary);
        primary_site.node(1).kill().unwrap();

        let recovered_site = Cluster::formed(1).unwrap();
        let recovered = recovered_site.cli(1).in_dir(primary.dir());
        recovered.ok(&format!("cluster recover {kit} --at {}", good["time"].as_str().unwrap()));
        recovered.ok("fs put DIR/note /data/new");
        let lin = |cli: &Cli, path: &str| cli.json(&format!("fs stat {path}"))["lin"].as_u64().unwrap();
        assert!(lin(&recovered, "/data/new") > lin(&standby, "/data/149"), "inode numbers are used again");
        recovered.ok("backup run p");
        wait_until_equal(&standby, &recovered);
    });
}

#[test]
fn standby_reports_that_its_policy_has_left_the_site() {
    simulate(|| {
        let (_primary_site, primary, _bucket) = start_primary();
        let (_standby_site, standby) = start_standby(&primary);
        fs::create_dir(primary.dir().join("spare")).unwrap();
        primary.all_ok(&[
            "site add spare file://DIR/spare --passphrase-file DIR/passphrase",
            "repo kit spare --passphrase-file DIR/passphrase --output DIR/spare-kit",
            "policy create other /data --site cloud",
            "policy pause other",
            "policy update p --site spare",
        ]);
        wait_for_status(&standby, |status| status.contains("standby_lagging") && status.contains("another site"));
        standby.fails(FOLLOW, "not up to date").assert_stderr("another site");
        standby.ok("cluster promote --test");
        standby.fails("cluster follow", "not up to date");
        primary.all_ok(&["policy update p --site cloud", "policy resume other", "backup run other", "backup run p"]);
        wait_for_status(&standby, |status| !status.contains("standby_lagging"));
        primary.ok("policy delete p");
        wait_for_status(&standby, |status| status.contains("standby_lagging"));
    });
}
