//! File operations across nodes.

use testkit::cluster::Cluster;
use testkit::compare::{CompareOptions, compare};
use testkit::tree::{TreeOptions, make};

#[test]
fn tree_round_trips() {
    let cluster = Cluster::formed(3).unwrap();
    let [tree, back] = ["tree", "back"].map(|name| cluster.path(name));
    make(&tree, TreeOptions { entries: 300, bytes_max: 16 << 20 }, &testkit::seed()).unwrap();

    cluster.cli(1).ok(&["fs", "put", "-r", &tree.display().to_string(), "/tree"]);
    cluster.cli(2).ok(&["fs", "get", "-r", "/tree", &back.display().to_string()]);

    let comparison = compare(&tree, &back, CompareOptions::default()).unwrap();
    assert_eq!(comparison.differences, []);
}
