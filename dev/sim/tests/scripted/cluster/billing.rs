//! Chargeback on three nodes, through a change of the leader, of ranks, of capacity and of the month
//! (docs/protocols/management.md#billing-intervals).

use std::fs;

use serde_json::{Value, json};
use sim::cluster::patient::eventually;
use sim::cluster::{Cli, Cluster, simulate};

use crate::support::{WallClock, cluster_with_clocks};

const GB: u64 = 1_000_000_000;

/// Returns one field of each object in an array.
fn column<'a>(objects: &'a Value, field: &str) -> Vec<&'a str> {
    objects.as_array().unwrap().iter().map(|object| object[field].as_str().unwrap_or("-")).collect()
}

fn seconds(time: &Value) -> i64 {
    time.as_str().unwrap().parse::<jiff::Timestamp>().unwrap().as_second()
}

fn node_name(cli: &Cli, node: usize) -> String {
    let nodes = cli.rows("node list");
    nodes.iter().find(|found| found["node"] == node).unwrap()["name"].as_str().unwrap().to_owned()
}

/// Stores sparse files of 4, 6 and 10 GB at ranks A, B and C.
fn store_files(cluster: &Cluster) {
    let cli = cluster.cli(1);
    (1..=3).for_each(|node| drop(cli.ok(&format!("node update {node} --rank A --organization acme"))));
    cli.ok("fs mkdir -p /a/exempt /b");
    for (directory, rank) in [("/a", "A"), ("/a/exempt", "C"), ("/b", "B")] {
        cli.ok(&format!("placement set {directory} --rank {rank}"));
    }
    let source = cluster.path("sparse");
    for (path, gb) in [("/a/file", 4), ("/b/file", 6), ("/a/exempt/file", 3), ("/file", 7)] {
        fs::File::create(&source).unwrap().set_len(gb * GB).unwrap();
        cli.ok(&format!("fs put {} {path}", source.display()));
    }
    cli.ok("fs ln /a/file /a/link");
    cli.ok("fs ln /b/file /link");
}

/// Checks that the 10 GB at rank C have been billed exactly once for every second since `enabled`.
#[track_caller]
fn assert_billed_once(statement: &Value, enabled: i64) {
    let first: jiff::civil::Date = format!("{}-01", statement["month"].as_str().unwrap()).parse().unwrap();
    let start = first.in_tz("UTC").unwrap().timestamp().as_second();
    let elapsed = seconds(&statement["until"]) - enabled.max(start);
    let expected = 10.0 * elapsed as f64 / (f64::from(first.days_in_month()) * 86_400.0);
    let lines = statement["invoices"][0]["lines"].as_array().unwrap().iter().filter(|line| line["rank"] == "C");
    let billed: f64 = lines.map(|line| line["gb_months"].as_str().unwrap().parse::<f64>().unwrap()).sum();
    // One second is 0.000004.
    assert!((billed - expected).abs() < 1e-8, "expected {expected} GB-months: {statement}");
}

fn check_first_statements(cli: &Cli) {
    let invoice = &cli.json("billing invoice")["invoices"][0];
    assert_eq!(column(&invoice["lines"], "gb"), ["4", "6", "10"], "{invoice}");
    assert_eq!(column(&invoice["lines"], "monthly"), ["2000", "1800", "2000"]);
    assert_eq!(invoice["monthly"], "5800");
    cli.ok(&format!("billing update --name {}=@ada", invoice["owner"]));
    let table = cli.ok("billing invoice --owner @ada");
    assert!(
        table.lines().any(|line| line.contains("@ada") && line.contains("total") && line.contains(" 5800 ")),
        "{table}"
    );
    let csv = cli.ok("billing invoice --format csv");
    assert!(csv.contains(",'@ada,rank A,4,500,2000,") && csv.contains(",'@ada,total,,,5800,"), "{csv}");

    let payouts = &cli.json("billing payout")["payouts"];
    assert_eq!((column(payouts, "lender"), column(&payouts[0]["lines"], "factor")), (vec!["acme"], vec!["1"; 3]));
    assert!(column(&payouts[0]["lines"], "lent_gb").iter().all(|lent| *lent != "0"), "{payouts}");
    for (line, code) in [("invoice --month 1999-01", 3), ("invoice --owner nobody", 3), ("set --price A=1e99", 2)] {
        let output = cli.run(&format!("billing {line}"));
        assert_eq!(output.code, Some(code), "{line}: {output:?}");
    }
}

/// Waits until there are `count` notices, and returns the price list.
fn wait_for_notices(cli: &Cli, count: usize) -> Value {
    eventually("a notice", || cli.json("billing show")["notices"].as_array().unwrap().len() >= count);
    let prices = cli.json("billing show");
    assert_eq!(prices["notices"].as_array().unwrap().len(), count, "{prices}");
    prices
}

/// Waits until the meter has stored a sample that it began after this call.
fn wait_for_sample(cli: &Cli) {
    let until = || seconds(&cli.json("billing invoice")["until"]);
    let start = until();
    eventually("a sample", || until() > start + 2);
}

/// Moves the clocks into a later month, and checks that the first one is final.
fn close_month(cli: &Cli, clocks: &[WallClock], enabled: i64) {
    let month = cli.json("billing invoice")["month"].as_str().unwrap().to_owned();
    let statement = format!("billing invoice --month {month}");
    clocks.iter().for_each(|clock| clock.set_offset(32 * 24));
    eventually("the jump", || {
        let status = cli.run("--json cluster status").stdout;
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        if let Some(time) = status["time_jump"]["leader_clock"].as_str() {
            cli.ok(&format!("cluster accept-time {time}"));
        }
        cli.json(&statement)["closed"] == true
    });
    let closed = cli.json(&statement);
    assert_billed_once(&closed, enabled);
    let refused = cli.run("billing update --currency EUR");
    assert!(refused.code == Some(2) && refused.stderr.contains("already billed in points"), "{refused:?}");
    assert_eq!(cli.json("billing update --currency points")["currency"], "points");
    cli.ok("billing update --price C=1 --currency EUR --relabel");
    cli.ok("fs rm /file");
    let later = cli.json(&statement);
    assert_eq!((&later["invoices"], &later["currency"]), (&closed["invoices"], &json!("points")));
    let lines = &cli.json("billing invoice")["invoices"][0]["lines"];
    assert_eq!(column(lines, "monthly").last(), Some(&"3"), "{lines}");
}

#[test]
fn usage_is_billed_once_at_the_prices_in_force() {
    simulate(|| {
        let (mut cluster, clocks) = cluster_with_clocks();
        let off = cluster.cli(1).run("billing invoice");
        assert!(off.code == Some(4) && off.stderr.contains("holdfast billing update --enable"), "{off:?}");
        store_files(&cluster);
        let enabled = seconds(&cluster.cli(2).json("billing update --enable --interval 1s")["notices"][0]["effective"]);
        check_first_statements(&cluster.cli(3));

        let leader = usize::try_from(cluster.cli(1).json("cluster status")["leader"].as_u64().unwrap()).unwrap();
        let cli = cluster.cli(leader % 3 + 1);
        let name = node_name(&cluster.cli(1), leader);
        cluster.node(leader).kill().unwrap();
        wait_for_sample(&cli);
        assert_billed_once(&cli.json("billing invoice"), enabled);
        wait_for_notices(&cli, 1);
        cluster.node(leader).start().unwrap();
        eventually("the return", || cli.rows("node list").iter().all(|node| node["health"] == "up"));

        cli.ok(&format!("node update {name} --rank B"));
        let prices = wait_for_notices(&cli, 2);
        assert_eq!(column(&prices["prices"], "unit_price"), ["800", "300", "200"]);
        assert!(cli.ok("billing show").contains(&format!("node {name} changed from rank A to B")));
        let quote = &cli.json(&format!("node diagnose {name}"))["quote"];
        assert_eq!(
            (&quote["lent_rate"], &quote["used_rate"]),
            (&json!("140"), &json!("210")),
            "its building is class C"
        );

        cluster.node(leader).kill().unwrap();
        cli.ok("pool set default --down-timeout 5s");
        let prices = wait_for_notices(&cli, 3);
        assert!(prices["notices"][0]["reason"].as_str().unwrap().starts_with("capacity fell by 33.3 %"), "{prices}");
        assert_eq!(column(&prices["prices"], "unit_price"), ["800", "500", "300"]);
        close_month(&cli, &clocks, enabled);
    });
}
