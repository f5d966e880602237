//! The names of users and groups in commands, and group quotas.

use std::fs;
use std::os::unix::fs::chown;

use testkit::cluster::{Cli, Cluster, eventually};

use crate::support::accounts;

#[test]
fn commands_take_and_show_names() {
    let cluster = Cluster::formed(1).unwrap();
    let Some(wrapper) = accounts::wrapper(cluster.dir()) else { return };
    let cli = cluster.cli(1).through(&wrapper);
    fs::create_dir(cluster.path("tree")).unwrap();
    for (name, uid, gid) in [("known", 1000, 5000), ("unknown", 4242, 4243)] {
        let path = cluster.path("tree").join(name);
        fs::write(&path, [1; 600]).unwrap();
        chown(path, Some(uid), Some(gid)).unwrap();
    }
    cli.ok("fs put -r DIR/tree /home");
    listings(&cli);
    quotas(&cli);
    run_as(&cli);
    apply(&cli);
    billing(&cli);
    cluster_accounts(&cluster.cli(1));
}

/// The host knows none of these names.
fn cluster_accounts(cli: &Cli) {
    cli.all_ok(&["group create finance --gid 4243", "user create annika --uid 4242 --no-password"]);
    for command in ["fs ls -l /home", "fs ls -l /home/unknown"] {
        cli.run(command).assert_stdout("annika   finance ");
    }
    cli.run("fs stat /home/unknown").assert_stdout("owner   annika:finance (4242:4243)\n");
    assert_eq!(cli.json("quota set --user annika --bytes 20GB")["bytes_limit"], 20_000_000_000_u64);
    assert_eq!(cli.json("quota set --group finance --bytes 1.5TiB")["group"], 4243);
    cli.exits(2, "quota set --user annika --bytes 50").assert_stderr("needs a unit");
    cli.run("quota list").assert_stdout("user annika").assert_stdout("group finance");
    cli.run("audit").assert_stdout("user annika: ").assert_stdout("group finance: ");
    cli.run("billing invoice --owner annika").assert_stdout("annika");
}

fn listings(cli: &Cli) {
    let listing = cli.ok("fs ls -l /home");
    let owners: Vec<Vec<_>> = listing.lines().map(|line| line.split_whitespace().skip(2).take(2).collect()).collect();
    assert_eq!(owners, [["ada", "design"], ["4242", "4243"]]);
    cli.run("fs stat /home/known").assert_stdout("owner   ada:design (1000:5000)\n");
    cli.run("fs stat /home/unknown").assert_stdout("owner   4242:4243\n");
    assert_eq!(cli.json("fs stat /home/known")["gid"], 5000);
}

fn quotas(cli: &Cli) {
    assert_eq!(cli.json("quota set --group design --bytes 2TiB")["group"], 5000);
    assert_eq!(cli.json("quota set --user ada --inodes 9")["user"], 1000);
    eventually("the quota to be counted", || cli.json("quota show --group 5000")["state"] == "enforced");
    assert_eq!(cli.json("quota show --group design")["bytes_used"], 600);
    cli.run("quota list").assert_stdout("group design").assert_stdout("user ada");
    cli.exits(2, "quota set --group desing --bytes 1B").assert_stderr("no group \"desing\": check the name with");
    cli.exits(2, "quota show --user design").assert_stderr("`getent passwd`, or give the numeric ID");

    cli.ok("snapshot create before");
    cli.ok("quota set --group design --bytes 1000B");
    cli.exits(12, "fs put -r DIR/tree /copy").assert_stderr("quota exceeded for group 5000");
    cli.all_ok(&["fs rm /home/known", "quota set --group design --bytes 500B"]);
    cli.exits(12, "snapshot rollback before /home").assert_stderr("group 5000");
    cli.all_ok(&["quota delete --group design", "snapshot rollback before /home"]);
    cli.exits(3, "quota show --group design");
}

fn run_as(cli: &Cli) {
    cli.ok("export create home /home");
    let create =
        |user, ids| format!("user create {user} --role client --export home --run-as {ids} --output DIR/{user}");
    for (user, given, ids, shown) in [
        ("one", "ada", "1000:1000:5000", "ada:ada:design"),
        ("two", "bob:design", "1001:5000", "bob:design"),
        ("three", "4242:4243:wheel,4244", "4242:4243:10,4244", "4242:4243:wheel,4244"),
    ] {
        assert_eq!(cli.json(&create(user, given))["run_as"], ids);
        cli.run(&format!("user show {user}")).assert_stdout(shown);
    }
    cli.exits(2, &create("four", "4242")).assert_stderr("give USER:GROUP");
    cli.exits(2, &create("four", "ada:desing")).assert_stderr("no group \"desing\"");
}

fn apply(cli: &Cli) {
    let file = cli.dir().join("names.toml");
    let text = "[group_quota.design]\ninodes = 7\n[user_quota.bob]\ninodes = 8\n\
                [user.two]\nrole = 'client'\nexports = ['home']\nrun_as = 'ada:design'\n";
    fs::write(&file, text).unwrap();
    cli.exits(0, "apply -f DIR/names.toml").assert_stdout("group design");
    assert_eq!(cli.json("quota show --group 5000")["inodes_limit"], 7);
    assert_eq!(cli.json("quota show --user 1001")["inodes_limit"], 8);
    assert_eq!(cli.json("user show two")["run_as"], "1000:5000");
    cli.run_json("apply -f DIR/names.toml").assert_code(0).assert_stdout("group 5000");
    fs::write(&file, format!("{text}[group_quota.5000]\n")).unwrap();
    cli.exits(2, "apply -f DIR/names.toml").assert_stderr("the same as that of group design");
}

fn billing(cli: &Cli) {
    cli.ok("billing update --enable");
    eventually("an invoice", || cli.try_ok("billing invoice --owner 1000").is_ok());
    assert_eq!(cli.json("billing invoice --owner ada")["invoices"][0]["owner"], 1000);
    cli.run("billing invoice --owner 1000").assert_stdout("ada");
    cli.ok("billing update --name ada=bob");
    eventually("the name on invoices to win", || {
        cli.try_json("billing invoice --owner bob").is_ok_and(|list| list["invoices"][0]["owner"] == 1000)
    });
}
