//! Access that was withdrawn stays withdrawn on a standby and after a recovery
//! (docs/protocols/protection-repository.md#withdrawals).

use std::fs;
use std::time::Duration;

use repo::names::Name;
use serde_json::json;
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, free_ports, simulate, sleep};
use site::Operation;

use super::{DEADLINE, FOLLOW};
use crate::backup::bucket::{Bucket, Refusal, Request};
use crate::support::credentials::as_user;
use crate::support::{PROMPT_ALERTS, Webhook, write_random};

const RECOVER: &str = "cluster recover --kit DIR/kit --credentials-file DIR/credentials";

/// A backed-up cluster, in which `leaver` had been revoked by then. Each of three clients has made a link.
struct Primary {
    cluster: Cluster,
    cli: Cli,
    bucket: Bucket,
}

impl Primary {
    fn start() -> Self {
        let share = format!("[share]\nlisten = \"127.0.0.1:{}\"\n", free_ports(1).unwrap()[0]);
        let cluster = Cluster::formed_with(1, &share).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        fs::write(cluster.path("password"), "correct horse battery").unwrap();
        cli.all_ok(&[
            "group create finance",
            "user create ann --group finance --password-file DIR/password",
            "user create bob --no-password",
            "user create carl --no-password",
            "export create data /data --allow group:users=write",
            "export create old /old",
        ]);
        for name in ["leaver", "stolen", "honest"] {
            cli.ok(&format!("user create {name} --role client --export data --run-as carl --output DIR/{name}"));
            cluster.cli_without_cluster().ok(&as_user(name, "link create /"));
        }
        cli.all_ok(&["user revoke leaver", "policy create p / --site cloud --continuous 1s", "backup run p"]);
        Self { cluster, cli, bucket }
    }

    /// Makes withdrawals of each kind, and a grant. The first admins of all clusters have the same name, which it blocks.
    fn withdraw(&self) {
        let admin = self.cli.rows("user list").into_iter().find(|user| user["role"] == "admin").unwrap();
        self.cli.all_ok(&[
            "user create thief --role admin --output DIR/thief",
            &format!("user block {}", admin["name"].as_str().unwrap()),
            "group add finance carl",
            "group remove finance ann",
            "user passwd ann --password-file DIR/password",
            "user delete bob",
            "export update data --read-only",
            "export delete old",
            "user revoke stolen",
        ]);
    }
}

/// Returns the creators of the active links, sorted.
fn publishers(cli: &Cli) -> Vec<String> {
    let active = cli.rows("link list").into_iter().filter(|link| link["state"] == "active");
    let mut names = Vec::from_iter(active.map(|link| link["creator"].as_str().unwrap().replace('"', "")));
    names.sort();
    names
}

fn assert_withdrawn(cluster: &Cluster) {
    // The nodes read the blocks twice a second. The certificate of the cluster's own admin must work afterwards.
    sleep(Duration::from_secs(1));
    let cli = cluster.cli_without_cluster();
    assert_eq!(publishers(cli), ["client honest"]);
    assert_eq!(cli.json("group show finance")["members"], json!([]));
    assert_eq!(cli.json("user show ann")["has_password"], false);
    assert_eq!(cli.json("user show bob")["blocked"], true);
    assert_eq!(cli.json("export show data")["read_only"], true);
    assert_eq!(cli.json("export show old")["blocked"], json!(["0.0.0.0/0", "::/0"]));
}

#[test]
fn standby_applies_withdrawals_without_a_backup() {
    simulate(|| {
        let primary = Primary::start();
        let site = Cluster::formed(1).unwrap();
        let standby = site.cli(1).in_dir(primary.cli.dir());
        standby.ok(FOLLOW);
        assert_eq!(publishers(&standby), ["client honest", "client stolen"]);
        // The primary never learns of this block.
        standby.ok("user block ann");
        primary.withdraw();
        let has_arrived = || (publishers(&standby).len() == 1).then_some(()).ok_or("two links are active");
        wait_for("the withdrawals", DEADLINE, has_arrived).unwrap();
        assert_withdrawn(&site);
        standby.exits(0, "cluster promote").assert_stderr("`holdfast user unblock NAME`");
        assert_withdrawn(&site);
        assert_eq!(standby.json("user show ann")["blocked"], true);
    });
}

#[test]
fn standby_mirrors_a_backup_that_its_files_have_overtaken() {
    simulate(|| {
        let primary = Primary::start();
        let site = Cluster::formed(1).unwrap();
        let standby = site.cli(1).in_dir(primary.cli.dir());
        standby.ok(FOLLOW);
        primary.cli.ok("fs mkdir /before");
        wait_for("the journal", DEADLINE, || standby.try_ok("fs ls /before")).unwrap();

        // Only the backup saves the withdrawals. It is slow, so the old journal overtakes it, and it gets no journal of its own.
        let saves_state = |request: &Request| request.operation == Operation::Put && request.name.starts_with("state/");
        let is_interim = |request: &Request| {
            let name = request.name.trim_start_matches("mirror/").parse::<Name>();
            matches!(name, Ok(Name::State(writer)) if writer.is_journal())
        };
        let mut is_committed = false;
        primary.bucket.refuse(move |request| {
            let puts = |prefix: &str| request.operation == Operation::Put && request.name.contains(prefix);
            is_committed |= puts("commits/");
            if puts("state/") {
                return Some(if is_interim(request) { Refusal::Unavailable } else { Refusal::Delayed });
            }
            (is_committed && puts("journal/")).then_some(Refusal::Unavailable)
        });
        primary.withdraw();
        primary.bucket.take_requests();
        primary.cli.ok("backup run p --detach");
        let is_saving = || {
            let requests = primary.bucket.take_requests();
            requests.iter().any(|request| saves_state(request) && !is_interim(request)).then_some(()).ok_or("not yet")
        };
        wait_for("the backup's configuration", DEADLINE, is_saving).unwrap();
        primary.cli.ok("fs mkdir /during");
        wait_for("the old journal", DEADLINE, || standby.try_ok("fs ls /during")).unwrap();
        assert_eq!(publishers(&standby).len(), 2, "the backup has ended before the journal overtook it");

        let has_arrived = || (publishers(&standby).len() == 1).then_some(()).ok_or("two links are active");
        wait_for("the withdrawals", DEADLINE, has_arrived).unwrap();
        let assert_mirrored = |cli: &Cli| {
            assert_eq!(publishers(cli), ["client honest"]);
            assert!(cli.rows("user list").iter().all(|user| user["name"] != "bob"));
            assert!(cli.rows("export list").iter().all(|export| export["name"] != "old"));
            assert_eq!(cli.json("export show data")["read_only"], true);
        };
        assert_mirrored(&standby);

        let other_site = Cluster::formed(1).unwrap();
        let recovered = other_site.cli(1).in_dir(primary.cli.dir());
        recovered.ok(&format!("{RECOVER} --no-adopt"));
        assert_mirrored(&recovered);
        // This promotion has only the standby's copy of the configuration.
        primary.bucket.refuse(|_| Some(Refusal::Unavailable));
        standby.ok("cluster promote --no-adopt");
        assert_mirrored(&standby);
    });
}

#[test]
fn withdrawals_arrive_during_a_download_or_a_test_and_with_a_late_adoption() {
    simulate(|| {
        let primary = Primary::start();
        let sites = [(); 3].map(|()| Cluster::formed(1).unwrap());
        let standbys = sites.each_ref().map(|site| site.cli(1).in_dir(primary.cli.dir()));
        let [downloading, testing, detached] = &standbys;
        downloading.ok(FOLLOW);
        for (standby, promote) in [(testing, "cluster promote --test"), (detached, "cluster promote --no-adopt")] {
            standby.all_ok(&[
                FOLLOW,
                promote,
                "user create new --no-password",
                "group create own",
                "group add own ann",
            ]);
        }
        let is_data = |request: &Request| request.operation == Operation::GetRange && request.length > 600 << 10;
        primary.bucket.refuse(move |request| is_data(request).then_some(Refusal::Stalled));
        write_random(&primary.cli.dir().join("large"), 3 << 20);
        primary.cli.ok("fs put DIR/large /data/large");
        let has_stalled = || primary.bucket.take_requests().iter().any(is_data).then_some(()).ok_or("none");
        wait_for("the download", DEADLINE, has_stalled).unwrap();

        primary.withdraw();
        sleep(Duration::from_secs(14));
        // A continuous policy would back up as soon as the site is adopted.
        detached.ok("policy update p --clear continuous");
        let adopted = detached.exits(0, "site adopt cloud --kit DIR/kit --credentials-file DIR/credentials");
        assert_eq!(standbys.each_ref().map(|standby| publishers(standby).len()), [1; 3]);
        sites.iter().for_each(assert_withdrawn);
        for standby in [testing, detached] {
            assert_eq!(standby.json("user show new")["blocked"], false);
            assert_eq!(standby.json("group show own")["members"], json!(["ann"]));
        }
        adopted.assert_stderr("restricted: data, old");
        assert_eq!(detached.json("user show stolen")["revoked"], true);
        // The new primary has made no backup yet.
        detached.ok("user block ann");
        for standby in [downloading, testing] {
            let is_blocked = || (standby.json("user show ann")["blocked"] == true).then_some(()).ok_or("not blocked");
            wait_for("the new primary's block", DEADLINE, is_blocked).unwrap();
        }
        // Only the journal of that backup has the large file.
        detached.ok("backup run p");
        detached.fails("backup delete 1", "backup release");

        primary.bucket.refuse(|_| Some(Refusal::Unavailable));
        testing.ok("cluster promote --no-adopt");
        assert_withdrawn(&sites[1]);
    });
}

#[test]
fn recovery_applies_the_newest_withdrawals_whatever_its_time() {
    simulate(|| {
        let mut primary = Primary::start();
        let restored = primary.cli.json("restore --kit DIR/kit --credentials-file DIR/credentials DIR/good");
        sleep(Duration::from_secs(1));
        primary.cli.all_ok(&["export update data --read-only", "backup run p"]);
        primary.withdraw();
        sleep(Duration::from_secs(5));
        // The journal is then newer than the last upload of the configuration.
        primary.cli.ok("fs mkdir /later");
        sleep(Duration::from_secs(3));
        primary.cluster.node(1).kill().unwrap();

        for options in [format!("--no-adopt --at {}", restored["time"].as_str().unwrap()), String::new()] {
            let site = Cluster::formed(1).unwrap();
            let new = site.cli(1).in_dir(primary.cli.dir());
            // The new cluster has a blocklist of its own.
            new.ok("user block 4242");
            let warnings = new.json(format!("{RECOVER} {options}").trim())["warnings"].to_string();
            assert!(["bob", ": stolen", ": ann", ": old"].iter().all(|name| warnings.contains(name)), "{warnings}");
            assert!(warnings.contains("so they have none: ann") && warnings.contains("user passwd"), "{warnings}");
            assert_withdrawn(&site);
            new.all_ok(&["user unblock bob", "export update old --unblock 0.0.0.0/0 --unblock ::/0"]);
            assert_eq!(new.json("user show bob")["blocked"], false);
        }
    });
}

#[test]
fn withdrawals_outlast_the_deletion_of_the_newest_backup() {
    simulate(|| {
        let primary = Primary::start();
        let site = Cluster::formed(1).unwrap();
        let standby = site.cli(1).in_dir(primary.cli.dir());
        standby.ok(FOLLOW);
        primary.withdraw();
        primary.cli.all_ok(&["backup run p", "policy delete p"]);
        let state = || (publishers(&standby), standby.json("export show data")["read_only"].clone());
        let withdrawn = (vec!["client honest".to_owned()], json!(true));
        sleep(Duration::from_secs(15));
        assert_eq!(state(), withdrawn);
        primary.cli.all_ok(&["backup delete 2", "repo prune cloud --grace 0s"]);
        // Time for the standby to look at the commits and the configurations again.
        sleep(Duration::from_secs(25));
        assert_eq!(state(), withdrawn, "after the deletion");
    });
}

#[test]
fn user_delays_only_the_upload_of_his_own_withdrawals() {
    simulate(|| {
        let Primary { cluster, cli, bucket } = &Primary::start();
        let users = cluster.cli_without_cluster();
        let revoke_link = |user: &str| {
            let link = users.json(&as_user(user, "link create /"));
            users.ok(&as_user(user, &format!("link revoke {}", link["id"].as_str().unwrap())));
        };
        let is_uploaded_within = |seconds: u32| {
            (0..seconds).any(|_| {
                sleep(Duration::from_secs(1));
                bucket.take_requests().iter().any(|request| request.name.starts_with("state/"))
            })
        };
        bucket.take_requests();
        for _ in 0..7 {
            revoke_link("stolen");
            assert!(is_uploaded_within(20));
        }
        revoke_link("stolen");
        assert!(!is_uploaded_within(2), "a user can fill the site");
        cli.ok("user block bob");
        assert!(is_uploaded_within(3), "the admin's withdrawal waits");
        revoke_link("honest");
        assert!(is_uploaded_within(3), "another user's withdrawal waits");
    });
}

#[test]
fn withdrawal_that_has_not_reached_a_site_raises_an_alert() {
    simulate(|| {
        let cluster = Cluster::formed_with(1, PROMPT_ALERTS).unwrap();
        let cli = cluster.cli(1);
        let bucket = Bucket::add(&cli, "");
        let webhook = Webhook::subscribe(&cli, "hook");
        cli.all_ok(&["user create bob --no-password", "policy create p / --site cloud", "backup run p"]);
        bucket.refuse(|_| Some(Refusal::Denied));
        cli.ok("user block bob");
        webhook.wait_for("firing", "withdrawal_not_saved cloud");
        bucket.accept_all();
        webhook.wait_for("resolved", "withdrawal_not_saved cloud");
    });
}

#[test]
fn recovery_keeps_later_safeguards_and_denials_by_group() {
    simulate(|| {
        let cluster = Cluster::formed(1).unwrap();
        let cli = cluster.cli(1);
        let _bucket = Bucket::add(&cli, "");
        cli.all_ok(&[
            "group create interns",
            "user create dan --no-password",
            "export create data /data --allow everyone=write --allow group:interns=none",
            "policy create p / --site cloud",
            "backup run p",
            "export update data --audit-reads --block-suspects",
            "group add interns dan",
        ]);
        sleep(Duration::from_secs(3));
        cli.ok("user require-code on");
        sleep(Duration::from_secs(3));

        let site = Cluster::formed(1).unwrap();
        let new = site.cli(1).in_dir(cli.dir());
        new.ok(&format!("{RECOVER} --no-adopt"));
        let safeguards = |cli: &Cli| {
            let export = cli.json("export show data");
            let is_admitted = cli.rows("user access dan").iter().any(|item| item["kind"] == "export");
            json!([cli.json("user require-code"), export["audit_reads"], export["block_suspects"], is_admitted])
        };
        assert_eq!(safeguards(&new), safeguards(&cli));
    });
}
