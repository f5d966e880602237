//! Whose certificates and console passwords a cluster accepts after it has changed roles.

use std::fs;
use std::time::Duration;

use sim::cluster::patient::wait_for;
use sim::cluster::{Cli, Cluster, simulate, sleep};

use super::{DEADLINE, FOLLOW, start_primary};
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

fn switch(from: &Cli, to: &Cli) {
    from.ok("cluster demote");
    to.all_ok(&["cluster promote", "backup run p"]);
    from.ok(FOLLOW);
    settle();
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

        // The standby has issued the certificate after the first switch, and has inherited it after the second.
        switch(&first, &second);
        assert_only_primary_accepts(&second_site, &first_site);
        switch(&second, &first);
        assert_only_primary_accepts(&first_site, &second_site);
        switch(&first, &second);
        assert_only_primary_accepts(&second_site, &first_site);

        let key = || fs::read(first.dir().join("stolen/stolen/user.key")).unwrap();
        let stolen = key();
        first.ok("user renew stolen --output DIR/stolen");
        assert!(key() != stolen, "the standby has certified a key that the primary accepts");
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
fn standby_drops_a_key_that_the_primary_has_certified_too() {
    simulate(|| {
        let (_first_site, first, _bucket) = start_primary();
        let second_site = Cluster::formed(1).unwrap();
        let second = second_site.cli(1).in_dir(first.dir());
        second.all_ok(&[FOLLOW, "user create both --role admin --output DIR/both"]);
        connect_as("both", &second_site, &first).ok("user list");
        // `user renew` certifies the key that it finds in the directory.
        first.ok("user create both --role admin --output DIR/copy");
        fs::copy(first.dir().join("both/both/user.key"), first.dir().join("copy/both/user.key")).unwrap();
        first.all_ok(&["user renew both --output DIR/copy", "backup run p"]);
        let both = connect_as("both", &second_site, &first);
        let is_refused = || both.try_ok("user list").err().ok_or("it is still accepted");
        wait_for("the key to be dropped", DEADLINE, is_refused).unwrap();
        both.exits(DENIED, "user list");
    });
}
