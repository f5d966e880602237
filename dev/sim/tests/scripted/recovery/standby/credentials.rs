//! Whose certificates and console passwords a cluster accepts after it has changed roles.

use std::fs;
use std::time::Duration;

use auth::{NodeKey, SecretText};
use client::{Client, Options};
use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, Runtime, simulate, sleep};

use super::{DEADLINE, FOLLOW, start_primary};
use crate::cluster::format_level::plant_record;
use crate::support::snapshots;

const DENIED: i32 = 5;

/// Returns a CLI with the context that `user create --output DIR/USER` wrote, after pointing that at `site`.
fn connect_as(user: &str, site: &Cluster, cli: &Cli) -> Cli {
    let path = cli.dir().join(user).join("config.toml");
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once("endpoints = [").unwrap();
    let (_, after) = rest.split_once(']').unwrap();
    fs::write(&path, format!("{before}endpoints = [\"{}\"]{after}", site.nodes()[0].address())).unwrap();
    site.cli_without_cluster().in_dir(cli.dir()).with_variables(&[("HOLDFAST_CONFIG", path.display().to_string())])
}

/// Waits until the nodes have read the users' records again.
fn settle() {
    sleep(Duration::from_secs(1));
}

/// Makes `site` certify for its user `both` the key that another cluster has saved in `DIR/directory`.
fn certify_too(site: &Cluster, directory: &str) {
    let pem = fs::read_to_string(site.path(directory).join("both/user.key")).unwrap();
    let node = &site.nodes()[0];
    let endpoints = vec![wire::Endpoint::Unix(node.socket())];
    Runtime::on(node.machine()).block_on(async {
        let certificate_request_pem = NodeKey::from_pem(&SecretText::new(pem)).unwrap().signing_request().unwrap();
        let client = Client::connect(Options::new(endpoints, runtime::Tasks::new("test"))).await.unwrap();
        client
            .renew_user(wire::v1::RenewUserRequest { name: "both".to_owned(), certificate_request_pem })
            .await
            .unwrap();
    });
    site.cli(1).ok("backup run p");
}

fn switch(from: &Cli, to: &Cli) {
    from.ok("cluster demote");
    to.all_ok(&["cluster promote", "backup run p"]);
    from.exits(0, FOLLOW).assert_stderr("to a new site: n1");
    settle();
}

/// Makes a cluster a member of a domain that has the user `zoe`.
fn plant_domain(site: &mut Cluster) {
    let domain =
        r#"{"realm":"AD","workgroup":"OFFICE","sid":"S-1-5-21-1-2-3","computer":"NAS","server":null,"secret":1}"#;
    let account = r#"{"name":"zoe","is_group":false,"gid":100000513,"groups":[]}"#;
    site.node(1).terminate(DEADLINE).unwrap();
    plant_record(&site.path("n1"), "SMB domain", "membership", domain);
    plant_record(&site.path("n1"), "domain account", "100001103", account);
    site.node(1).start().unwrap();
    site.wait_until_ready().unwrap();
}

#[test]
fn switch_back_revives_no_access_that_the_other_cluster_has_withdrawn() {
    simulate(|| {
        let (mut first_site, first, _bucket) = start_primary();
        let mut second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        plant_domain(&mut first_site);
        plant_domain(&mut second_site);
        first.all_ok(&["group create finance", "group add finance zoe", "user require-code off"]);
        second.ok(FOLLOW);
        switch(&first, &second);
        second.all_ok(&["group remove finance zoe", "user require-code on", "cluster demote"]);
        first.ok("cluster promote");
        let members = &first.json("group show finance")["members"];
        let requires_code = &first.json("user require-code")["requires_code"];
        assert_eq!(serde_json::json!([members, requires_code]), serde_json::json!([[], true]));
    });
}

#[test]
fn new_users_do_not_get_the_ids_of_users_that_no_backup_has() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        let create = |cli: &Cli, name: &str| {
            cli.ok(&format!("user create {name} --no-password"));
            cli.json(&format!("user show {name}"))["uid"].as_u64().unwrap()
        };
        let unknown = [create(&first, "ann"), create(&first, "bob"), create(&first, "cy")];
        second.ok("cluster promote --test");
        let tester = create(&second, "tester");
        second.all_ok(&["cluster promote --no-adopt", "group create later"]);
        // Unlike UIDs, GIDs do not continue after those of the test.
        let group = second.json("group show later")["gid"].as_u64().unwrap();
        let ids = [tester, create(&second, "dan"), group];
        assert!(ids.iter().all(|id| *id > unknown[2]), "{ids:?} after {unknown:?}");
    });
}

#[test]
fn standby_remembers_who_has_added_a_node_during_a_test() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary();
        let site = Cluster::start_prepared(2, |_| ()).unwrap();
        let standby = site.cli(1).in_dir(first.dir());
        site.cli(1).ok("cluster init --bootstrap-expect 1");
        site.wait_until_ready().unwrap();
        standby.all_ok(&[FOLLOW, "user create stolen --role admin --output DIR/stolen", "cluster promote --test"]);
        let token = connect_as("stolen", &site, &first).ok("cluster token");
        site.cli(2).ok(&["cluster", "join", token.trim()]);
        standby.ok("cluster follow");
        assert_eq!(standby.rows("user revoke stolen")[0]["invited_nodes"], serde_json::json!(["n2"]));
    });
}

#[test]
fn standby_never_accepts_the_credentials_of_the_primary() {
    simulate(|| {
        let (first_site, first, _bucket) = start_primary();
        first.all_ok(&[
            "user create stolen --role admin --output DIR/stolen",
            "user passwd stolen --password-file DIR/passphrase",
        ]);
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        let assert_only_primary_accepts = |primary: &Cluster, standby: &Cluster| {
            connect_as("stolen", primary, &first).ok("user list");
            assert_eq!(primary.cli(1).json("user show stolen")["has_password"], true);
            let history = snapshots(&standby.cli(1), "standby-").remove(0);
            connect_as("stolen", standby, &first).exits(DENIED, &format!("snapshot delete {history}"));
            assert_eq!(standby.cli(1).json("user show stolen")["has_password"], false);
        };

        let token = connect_as("stolen", &first_site, &first).ok("cluster token");
        let local_token = first.ok("cluster token");
        let outsider = Cluster::start_prepared(1, |_| ()).unwrap();

        // The standby has issued the certificate after the first switch, and has inherited it after the second.
        switch(&first, &second);
        outsider.cli(1).fails(&["cluster", "join", token.trim()], "no longer has a key");
        outsider.cli(1).fails(&["cluster", "join", local_token.trim()], "before this cluster became a standby");
        assert_only_primary_accepts(&second_site, &first_site);
        switch(&second, &first);
        assert_only_primary_accepts(&first_site, &second_site);
        switch(&first, &second);
        assert_only_primary_accepts(&second_site, &first_site);

        let key = || fs::read(first.dir().join("stolen/stolen/user.key")).unwrap();
        let stolen = key();
        first.ok("user renew stolen --output DIR/stolen");
        assert!(key() != stolen, "the standby has certified a key that the primary accepts");
        outsider.cli(1).ok(&["cluster", "join", first.ok("cluster token").trim()]);
    });
}

#[test]
fn new_authority_rejects_the_certificates_from_before_a_switch() {
    simulate(|| {
        let (first_site, first, _bucket) = start_primary();
        first.all_ok(&[
            "user create stolen --role admin --output DIR/stolen",
            "user create reader --role viewer --output DIR/reader",
        ]);
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.ok(FOLLOW);
        switch(&first, &second);
        second.ok("user create later --role admin --output DIR/later");
        switch(&second, &first);
        second.ok("user renew stolen --output DIR/own");

        connect_as("own", &second_site, &first).ok("cluster promote --new-authority");
        settle();
        for user in ["stolen", "reader", "later"] {
            connect_as(user, &second_site, &first).exits(DENIED, "cluster status");
        }
        assert_eq!(second.json("user show reader")["revoked"], false);

        // A demoted cluster has its own authority, which the option cannot replace.
        second.ok("cluster demote");
        second.fails("cluster promote --new-authority", "--new-authority applies only");
        connect_as("stolen", &first_site, &first).fails(FOLLOW, "stops accepting");
    });
}

#[test]
fn standby_and_new_authority_drop_a_key_that_the_primary_has_certified_too() {
    simulate(|| {
        let (first_site, first, _bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.all_ok(&[FOLLOW, "user create both --role admin --output DIR/both"]);
        connect_as("both", &second_site, &first).ok("user list");
        first.ok("user create both --role admin --output DIR/copy");
        certify_too(&first_site, "both");
        let both = connect_as("both", &second_site, &first);
        let is_refused = || both.try_ok("user list").err().ok_or("it is still accepted");
        wait_for("the key to be dropped", DEADLINE, is_refused).unwrap();
        both.exits(DENIED, "user list");

        drop(second_site);
        let third_site = Cluster::formed(1).unwrap();
        let third = third_site.cli(1).in_dir(first.dir());
        third.ok("user create both --role admin --output DIR/third");
        certify_too(&first_site, "third");
        connect_as("third", &third_site, &first).ok("user list");
        third.ok("cluster recover --kit DIR/kit --credentials-file DIR/credentials --new-authority");
        settle();
        connect_as("third", &third_site, &first).exits(DENIED, "user list");
    });
}
